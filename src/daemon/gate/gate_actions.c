/* Carries out what the admission rules have decided, on the front's thread. */

#include "daemon/gate/gate_inside.h"

void gw_gate_rules_told(struct gw_post *post)
{
	struct gw_gate *g = (struct gw_gate *)((char *)post - offsetof(struct gw_gate, post));

	pthread_mutex_lock(&g->lock);
	g->posted = 0;
	pthread_mutex_unlock(&g->lock);
	g->asked = g->state_may_differ = 1;
	gw_gate_control_look(g);
	gw_gate_handover_look(g);
	gw_gate_adapters_look(g);
	gw_front_settle(&g->front);
}

static void admitted(struct gw_front_client *c, const struct gw_admit_action *a)
{
	struct gw_gate *g = gate_of(c);

	if (c->route == GW_ROUTE_ADMIT) {
		gw_gate_own_admitted(c);
		return;
	}
	gw_gate_count(&g->admitted, 1);
	gw_front_under_way(c, 1);
	gw_histogram_ns(&g->waits, gw_loop_now_ns(g->front.loop) - gated(c)->asked_ns);
	if (a->lag != GW_WANT_ANY)
		gw_histogram_versions(&g->lags, a->lag);
	gw_gate_versioned_admitted(c);
}

static void refused(struct gw_front_client *c, const struct gw_admit_action *a)
{
	gw_gate_count(&gate_of(c)->refused[a->refusal], 1);
	gw_gate_rules_give_back(c);
	gw_gate_versioned_refused(c, a);
}

static void act(struct gw_gate *g, const struct gw_admit_action *a)
{
	int about_request = a->kind == GW_AA_ADMIT || a->kind == GW_AA_REFUSE || a->kind == GW_AA_ENDED;
	struct gw_front_client *c = about_request ? g->by_slot[a->slot] : NULL;

	if (about_request && !c)
		return; /* it left meanwhile */
	switch (a->kind) {
	case GW_AA_ADMIT:
		admitted(c, a);
		break;
	case GW_AA_REFUSE:
		refused(c, a);
		break;
	case GW_AA_ENDED:
		gw_gate_count(&g->ended, 1);
		gw_gate_versioned_ended(c);
		break;
	case GW_AA_READY:
		g->cfg.ready(g->cfg.ctx, a->run, a->version);
		break;
	case GW_AA_WAKE:
		g->cfg.wake(g->cfg.ctx, a->version);
		break;
	case GW_AA_TIMER:
		if (gw_timer_set(g->front.loop, &g->timer, a->at_ns))
			gw_abort("out of memory for a gate's timer");
		break;
	}
}

void gw_gate_rules_act(struct gw_gate *g)
{
	while (g->asked) {
		struct gw_admit_actions said;

		g->asked = 0;
		pthread_mutex_lock(&g->lock);
		said = g->said;
		g->said = g->doing;
		pthread_mutex_unlock(&g->lock);
		g->doing = said;
		/* What was said of slots that rest is among these, or past. */
		g->slot_n += g->resting_n;
		g->resting_n = 0;
		for (size_t i = 0; i < g->doing.n; i++)
			act(g, &g->doing.v[i]);
		g->doing.n = 0;
	}
}
