/* The machine behind its lock: asked on the gate's thread, told on any; what it says is carried out on the gate's. */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "daemon/gate/gate_inside.h"
#include "io/os/clock.h"

/* Under the lock. */
static void step(struct gw_gate *g, const struct gw_admit_event *ev)
{
	if (gw_admit_step(g->admit, ev, &g->said))
		gw_abort("out of memory for a gate's requests"); /* A new daemon asks the engine what it serves. */
}

/* --- told by others --- */

void gw_gate_tell(struct gw_gate *g, const struct gw_admit_event *ev)
{
	struct gw_admit_event now = *ev;
	struct gw_admit_view before;

	now.now_ns = gw_clock_mono_ns();
	pthread_mutex_lock(&g->lock);
	gw_admit_view(g->admit, &before);
	/* Caches are kept only while the same verified engine moves forward in one run. `high` is GW_WANT_ANY while it
	 * is down. */
	if (ev->kind == GW_AE_SERVES && (ev->version < before.high || memcmp(ev->run, before.run, sizeof ev->run) != 0))
		g->cache_epoch++;
	if (ev->kind == GW_AE_SERVES && before.high == GW_WANT_ANY)
		gw_adapter_table_engine_is_back(&g->adapters);
	step(g, &now);
	gw_gate_wake(g);
	pthread_mutex_unlock(&g->lock);
}

int gw_gate_is_ready(struct gw_gate *g, const uint8_t run[16], uint64_t version)
{
	int is;

	pthread_mutex_lock(&g->lock);
	is = gw_admit_is_ready(g->admit, run, version);
	pthread_mutex_unlock(&g->lock);
	return is;
}

void gw_gate_view(struct gw_gate *g, struct gw_admit_view *out)
{
	pthread_mutex_lock(&g->lock);
	gw_admit_view(g->admit, out);
	pthread_mutex_unlock(&g->lock);
}

uint32_t gw_gate_drain(struct gw_gate *g, int on)
{
	struct gw_admit_event ev = {.kind = GW_AE_DRAINED, .drained = on};
	struct gw_admit_view view;

	g->drained = on;
	gw_gate_tell(g, &ev);
	gw_gate_view(g, &view); /* it may have admitted one that the gate's thread has yet to count */
	return (uint32_t)gw_max_u64(view.admitted, g->front.under_way);
}

int gw_gate_rules_would(struct gw_gate *g, const struct gw_want *want, struct gw_admit_action *refusal)
{
	int refused;

	pthread_mutex_lock(&g->lock);
	refused = gw_admit_would(g->admit, want, gw_clock_mono_ns(), refusal);
	pthread_mutex_unlock(&g->lock);
	return refused;
}

/* --- requests --- */

int gw_gate_rules_ask(struct gw_front_client *c)
{
	struct gw_gate *g = gate_of(c);
	struct gw_admit_event ev = {.kind = GW_AE_ASK, .now_ns = gw_clock_mono_ns(), .want = &c->want};

	if (!g->slot_n)
		return GW_ELIMIT;
	gated(c)->slot = ev.slot = g->slots[--g->slot_n];
	/* Those that rest stand behind the free ones. */
	g->slots[g->slot_n] = g->slots[g->slot_n + g->resting_n];
	g->by_slot[gated(c)->slot] = c;
	gated(c)->has_slot = 1;
	gated(c)->asked_ns = gw_loop_now_ns(g->front.loop);
	pthread_mutex_lock(&g->lock);
	step(g, &ev);
	pthread_mutex_unlock(&g->lock);
	g->asked = 1;
	return 0;
}

/* What the machine still says of the slot is not meant for the next request there, so it rests until that is past. */
void gw_gate_rules_give_back(struct gw_front_client *c)
{
	struct gw_gate *g = gate_of(c);

	g->by_slot[gated(c)->slot] = NULL;
	g->slots[g->slot_n + g->resting_n++] = gated(c)->slot;
	gated(c)->has_slot = 0;
	g->asked = 1;
}

void gw_gate_rules_end(struct gw_front_client *c)
{
	struct gw_gate *g = gate_of(c);
	struct gw_admit_event ev = {.kind = GW_AE_END, .slot = gated(c)->slot, .now_ns = gw_clock_mono_ns()};
	int is_free = 0;

	if (!gated(c)->has_slot)
		return;
	pthread_mutex_lock(&g->lock);
	/* A slot that was refused is free already, though the client was not told. */
	for (size_t i = 0; i < g->said.n; i++)
		is_free |= g->said.v[i].kind == GW_AA_REFUSE && g->said.v[i].slot == gated(c)->slot;
	if (!is_free)
		step(g, &ev);
	pthread_mutex_unlock(&g->lock);
	gw_gate_rules_give_back(c);
}

void gw_gate_rules_span(struct gw_front_client *c, struct gw_admit_span *span)
{
	pthread_mutex_lock(&gate_of(c)->lock);
	gw_admit_span(gate_of(c)->admit, gated(c)->slot, span);
	pthread_mutex_unlock(&gate_of(c)->lock);
	span->start = gw_min_u64(span->start, gated(c)->cache_since);
	gw_run_names_apply(&c->front->run_names, span->run);
}

void gw_gate_view_for(struct gw_front_client *c, struct gw_admit_view *view)
{
	gw_gate_view(gate_of(c), view);
	gw_run_names_apply(&c->front->run_names, view->run);
}

void gw_gate_name_run(struct gw_gate *g, const uint8_t run[16])
{
	gw_run_names_note(&g->front.run_names, run);
}

/* --- what it says --- */

static void on_timer(void *ctx)
{
	struct gw_gate *g = ctx;
	struct gw_admit_event ev = {.kind = GW_AE_TIMER, .now_ns = gw_clock_mono_ns()};

	pthread_mutex_lock(&g->lock);
	step(g, &ev);
	pthread_mutex_unlock(&g->lock);
	g->asked = 1;
	gw_front_settle(&g->front);
}

/* --- life --- */

int gw_gate_rules_new(struct gw_gate *g)
{
	uint32_t n = g->cfg.admit.slots;

	g->timer.fire = on_timer;
	g->timer.ctx = g;
	g->posted = 1; /* A server may answer at the engine's address and never attach, so the gate looks at once. */
	gw_loop_post(g->front.loop, &g->post);
	g->slots = calloc(n, sizeof *g->slots);
	g->by_slot = calloc(n, sizeof *g->by_slot);
	if (!g->slots || !g->by_slot)
		return GW_ENOMEM;
	while (g->slot_n < n) {
		g->slots[g->slot_n] = n - 1 - g->slot_n;
		g->slot_n++;
	}
	return gw_admit_new(&g->admit, &g->cfg.admit);
}

void gw_gate_rules_free(struct gw_gate *g)
{
	gw_admit_free(g->admit);
	free(g->said.v);
	free(g->doing.v);
	free(g->slots);
	free(g->by_slot);
}
