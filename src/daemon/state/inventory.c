#include "daemon/state/inventory.h"

#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/log.h"
#include "daemon/common/env.h"
#include "daemon/state/identity.h"
#include "io/os/clock.h"

/* What no head reaches is mostly dropped, on the workers: other jobs shall not wait behind thousands of those. */
enum { REACHED_A_TURN = 64, OTHERS_A_TURN = 8, JOBS_MANY = 16 };
#define PAUSE_NS 2000000ull
#define NEVER_NS (UINT64_MAX / 2)
#define AGAIN_NS 30000000000ull

static int unreadable(struct gw_inventory *v, const struct gw_digest *id, int err, struct gw_diag *why)
{
	char name[65];

	GW_LOG(object_unreadable, "object", gw_hex(name, id->b, sizeof id->b), "error", gw_err_text(err), NULL);
	/* What is damaged is of no use to anybody; what the disk would not give just now may be. */
	if (err == GW_EDIGEST || err == GW_ELIMIT)
		return gw_store_drop(v->env->store, id, why);
	v->unread = 1;
	return 0;
}

static int tell(struct gw_inventory *v, struct gw_digest id, struct gw_diag *why)
{
	struct gw_manifest m;
	struct gw_event ev = {.kind = GW_EV_MANIFEST, .host = GW_HOST_SELF, .manifest = &m};
	struct gw_diag refused = {""};
	uint8_t *bytes;
	char name[65];
	size_t n;
	int err = gw_store_manifest(v->env->store, &id, &bytes, &n);

	(void)gw_map_del(&v->untold, id.b, sizeof id.b);
	if (err)
		return err == GW_ENOENT ? 0 : unreadable(v, &id, err, why); /* it may have been dropped meanwhile */
	if (!gw_root_open_manifest(gw_notices_root(v->identity->notices), bytes, n, &m, &refused)) {
		v->previous = m.previous;
		ev.raw = (struct gw_bytes){bytes, n};
		gw_env_post(v->env, &ev);
	} else {
		GW_LOG(object_untrusted, "object", gw_hex(name, id.b, sizeof id.b), "error", refused.text, NULL);
	}
	free(bytes);
	return 0;
}

static int is_untold(const struct gw_inventory *v, const struct gw_digest *id)
{
	return gw_map_get(&v->untold, id->b, sizeof id->b) != NULL;
}

/* One that a head leads to, or NULL. */
static const struct gw_digest *next_reached(const struct gw_inventory *v)
{
	const struct gw_digest *id;

	for (size_t i = 0; (id = gw_board_missing(gw_node_board(v->env->node), i)); i++)
		if (is_untold(v, id))
			return id;
	return NULL;
}

/* Of those that are left. Back along the chain where possible: only so does the board see that a step leads on from the
 * version that this host is at. */
static struct gw_digest next_other(const struct gw_inventory *v)
{
	struct gw_digest id = v->previous;
	size_t at = 0;

	if (!is_untold(v, &id))
		memcpy(id.b, gw_map_next(&v->untold, &at)->key, sizeof id.b);
	return id;
}

static int tell_others(struct gw_inventory *v, size_t most, struct gw_diag *why)
{
	int err = 0;

	while (!err && most-- && gw_map_count(&v->untold))
		err = tell(v, next_other(v), why);
	return err;
}

static void tell_some(struct gw_inventory *v)
{
	const struct gw_digest *id;
	size_t n = 0;

	if (!gw_map_count(&v->untold))
		return;
	gw_node_keep_later(v->env->node, NEVER_NS); /* A patch would look useless until its anchor is known. */
	for (; n < REACHED_A_TURN && (id = next_reached(v)); n++)
		(void)tell(v, *id, NULL);
	if (!n && !gw_board_is_starting(gw_node_board(v->env->node)) && gw_workers_pending(v->env->workers) < JOBS_MANY)
		(void)tell_others(v, OTHERS_A_TURN, NULL);
	if (!gw_map_count(&v->untold))
		gw_node_keep_later(v->env->node, gw_clock_mono_ns());
}

static int note(void *ctx, const struct gw_digest *id)
{
	struct gw_inventory *v = ctx;

	return gw_map_put(&v->untold, id->b, sizeof id->b, v, NULL);
}

static int go_on(struct gw_inventory *v)
{
	if (gw_map_count(&v->untold))
		return gw_timer_set(v->env->loop, &v->timer, gw_clock_mono_ns() + PAUSE_NS);
	gw_map_free(&v->untold, NULL);
	gw_map_init(&v->untold, gw_clock_mono_ns());
	return v->unread ? gw_timer_set(v->env->loop, &v->timer, gw_clock_mono_ns() + AGAIN_NS) : 0;
}

static void turn(void *ctx)
{
	struct gw_inventory *v = ctx;

	if (!gw_map_count(&v->untold))
		v->unread = gw_store_list(v->env->store, note, v) != 0;
	tell_some(v);
	(void)go_on(v);
}

int gw_inventory_begin(struct gw_inventory *v, struct gw_diag *why)
{
	int err;

	v->timer = (struct gw_timer){.fire = turn, .ctx = v};
	gw_map_init(&v->untold, gw_clock_mono_ns());
	err = gw_store_list(v->env->store, note, v);
	if (!err && gw_map_count(&v->untold) <= GW_BOARD_LOOSE_MAX)
		err = tell_others(v, GW_BOARD_LOOSE_MAX, why);
	else if (!err)
		gw_node_keep_later(v->env->node, NEVER_NS);
	return err ? err : go_on(v);
}

void gw_inventory_end(struct gw_inventory *v)
{
	gw_timer_stop(v->env->loop, &v->timer);
	gw_map_free(&v->untold, NULL);
}
