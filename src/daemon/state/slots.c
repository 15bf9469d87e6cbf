#include "daemon/state/slots.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/common/bounded.h"

#define RETRY_NS 1000000000ull

struct gw_slot {
	struct gw_slot *next;
	const char *name; /* constant text */
	size_t n;
	uint8_t value[];
};

/* Returns the link that points to the slot's late value, or else the end of the list. */
static struct gw_slot **find_late(struct gw_slots *s, const char *name)
{
	struct gw_slot **at = &s->late;

	while (*at && strcmp((*at)->name, name))
		at = &(*at)->next;
	return at;
}

static void remove_late(struct gw_slot **at)
{
	struct gw_slot *slot = *at;

	if (slot)
		*at = slot->next;
	free(slot);
}

static void try_again(void *ctx)
{
	struct gw_slots *s = ctx;

	for (struct gw_slot **at = &s->late; *at;) {
		if (gw_bounded_put(s->store, (*at)->name, (*at)->value, (*at)->n, NULL)) {
			at = &(*at)->next;
			continue;
		}
		GW_LOG(state_durable, "slot", (*at)->name, NULL);
		remove_late(at);
	}
	if (s->late)
		(void)gw_timer_set(s->loop, &s->timer, gw_loop_now_ns(s->loop) + RETRY_NS);
	gw_sink_written(s->sink, gw_slots_error(s)); /* not at once: the step that this leads to may persist again */
}

void gw_slots_init(struct gw_slots *s, struct gw_store *store, struct gw_loop *loop, struct gw_sink sink)
{
	memset(s, 0, sizeof *s);
	s->store = store;
	s->loop = loop;
	s->sink = sink;
	s->timer.fire = try_again;
	s->timer.ctx = s;
}

void gw_slots_end(struct gw_slots *s)
{
	if (s->loop)
		gw_timer_stop(s->loop, &s->timer);
	while (s->late)
		remove_late(&s->late);
	memset(s, 0, sizeof *s);
}

static int keep(struct gw_slots *s, const char *name, struct gw_bytes data)
{
	struct gw_slot **at = find_late(s, name), *slot = malloc(sizeof *slot + data.n);

	if (!slot)
		return GW_ENOMEM;
	remove_late(at);
	*slot = (struct gw_slot){*at, name, data.n};
	if (data.n)
		memcpy(slot->value, data.p, data.n);
	*at = slot;
	return s->timer.node ? 0 : gw_timer_set(s->loop, &s->timer, gw_loop_now_ns(s->loop) + RETRY_NS);
}

int gw_slots_put(struct gw_slots *s, const char *name, struct gw_bytes data)
{
	struct gw_diag why = {""};
	int err = gw_bounded_put(s->store, name, data.p, data.n, &why);

	if (!err) {
		remove_late(find_late(s, name));
		return 0;
	}
	GW_LOG(state_not_durable, "slot", name, "error", why.text[0] ? why.text : gw_err_text(err), NULL);
	s->err = err;
	return keep(s, name, data) ? GW_ENOMEM : err;
}

int gw_slots_error(const struct gw_slots *s)
{
	return s->late ? s->err : 0;
}

int gw_slots_late(const struct gw_slots *s, const char *name)
{
	for (const struct gw_slot *slot = s->late; slot; slot = slot->next)
		if (!strcmp(slot->name, name))
			return 1;
	return 0;
}
