/* The island's lifetime and timer, and the entry points that involve several of its parts. */
#include "island/island.h"

#include <assert.h>
#include <stdlib.h>

#include "island/inner.h"

int gw_island_new(struct gw_island **out, const struct gw_island_config *cfg, struct gw_diag *why)
{
	struct gw_island *i = calloc(1, sizeof *i);
	int err = i ? gw_flip_new(&i->flip, &cfg->flip, why) : GW_ENOMEM;

	assert(cfg->engines <= GW_TEAM_MAX);
	if (err) {
		free(i);
		return err;
	}
	i->cfg = *cfg;
	i->cfg.flip.stored = i->cfg.stored_engines = (struct gw_bytes){0};
	i->served = i->held = i->staged = i->anchor.to = i->stop.number = GW_VERSION_NONE;
	for (uint32_t k = 0; k < cfg->engines; k++) {
		struct gw_island_engine *e = &i->e[k];

		e->island = i;
		e->index = k;
		e->asked = e->doubted = e->load = e->next = GW_VERSION_NONE;
	}
	gw_team_init(&i->team);
	i->last = &i->first;
	i->started_ns = gw_island_now_ns(i);
	if (cfg->stored_engines.n == 1)
		i->engines_before = i->engines_now = cfg->stored_engines.p[0];
	*out = i;
	return 0;
}

void gw_island_begin(struct gw_island *i)
{
	gw_island_wake(i, 0);
	for (uint32_t k = 0; k < i->cfg.engines; k++)
		gw_island_look(&i->e[k]);
}

void gw_island_stop(struct gw_island *i)
{
	if (i)
		i->stopped = 1;
}

void gw_island_free(struct gw_island *i)
{
	if (!i)
		return;
	gw_island_flip_end(i);
	free(i);
}

/* --- Time --- */

static void set_timer(struct gw_island *i)
{
	uint64_t first = 0;

	for (int k = 0; k < GW_ISLAND_DEADLINES; k++)
		if (i->due_ns[k] && (!first || i->due_ns[k] < first))
			first = i->due_ns[k];
	if (first && !i->stopped)
		i->cfg.ports->host.set_timer(i->cfg.ctx, first);
}

void gw_island_due(struct gw_island *i, enum gw_island_deadline which, uint64_t at_ns)
{
	if (i->due_ns[which] && i->due_ns[which] <= at_ns)
		return;
	i->due_ns[which] = at_ns;
	set_timer(i);
}

void gw_island_wake(struct gw_island *i, uint64_t after_ns)
{
	gw_island_due(i, GW_ISLAND_DUE_REVIEW, gw_island_now_ns(i) + after_ns);
}

/* Clears the deadline if it has passed, and says whether it had. */
static int take_deadline(struct gw_island *i, enum gw_island_deadline which)
{
	if (i->stopped || !i->due_ns[which] || gw_island_now_ns(i) < i->due_ns[which])
		return 0;
	i->due_ns[which] = 0;
	return 1;
}

void gw_island_timer(struct gw_island *i)
{
	if (take_deadline(i, GW_ISLAND_DUE_FLIP))
		gw_island_step_flip(i, &(struct gw_flip_event){.kind = GW_FE_TIMER});
	if (take_deadline(i, GW_ISLAND_DUE_SURE))
		gw_island_sure(i);
	if (take_deadline(i, GW_ISLAND_DUE_REVIEW))
		gw_island_tend(i);
	set_timer(i);
}

/* --- From the node --- */

void gw_island_act(struct gw_island *i, const struct gw_action *act)
{
	struct gw_flip_event ev = {.host = act->data.p};

	switch (act->kind) {
	case GW_ACT_PATH:
		gw_island_path(i, &act->object, act->version);
		return;
	case GW_ACT_PEER_UP:
		ev.kind = GW_FE_HOST_UP;
		break;
	case GW_ACT_PEER_DOWN:
		ev.kind = GW_FE_HOST_DOWN;
		break;
	default:
		assert(act->kind == GW_ACT_PEER_MSG);
		ev.kind = GW_FE_MSG;
		ev.msg = act->event.msg;
		break;
	}
	gw_island_step_flip(i, &ev);
}

/* --- From the engines --- */

void gw_island_engine_changed(struct gw_island *i, uint32_t engine)
{
	struct gw_engine_status st;

	gw_island_status(&i->e[engine], &st);
	i->cfg.ports->host.changed(i->cfg.ctx);
	if (st.state == GW_ENGINE_DETACHED)
		gw_island_over(&i->e[engine], GW_ECLOSED);
	else
		gw_island_look(&i->e[engine]);
	gw_island_wake(i, 0);
}

void gw_island_engine_staged(struct gw_island *i, uint32_t engine)
{
	i->e[engine].asked = GW_VERSION_NONE;
	i->cfg.ports->host.changed(i->cfg.ctx);
	gw_island_look(&i->e[engine]);
	gw_island_wake(i, 0);
}

void gw_island_engine_verified(struct gw_island *i, uint32_t engine)
{
	struct gw_island_engine *e = &i->e[engine];

	e->asked = e->load = GW_VERSION_NONE;
	e->not_before_ns = i->left_ns = 0;
	i->error[0] = 0;
	gw_island_over(e, 0);
	gw_island_wake(i, 0);
}

void gw_island_engine_failed(struct gw_island *i, uint32_t engine, uint64_t version, int err, const char *text)
{
	gw_island_failed(&i->e[engine], version, err, text);
	i->cfg.ports->host.changed(i->cfg.ctx);
	gw_island_over(&i->e[engine], err);
}

void gw_island_checkpoint_changed(struct gw_island *i)
{
	gw_island_wake(i, 0);
}

/* If the host has no base, the board has to look for an anchor. */
void gw_island_local_identified(struct gw_island *i)
{
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;

	if (!i->cfg.ports->checkpoint.local(i->cfg.ctx, run, &version) && i->served == GW_VERSION_NONE &&
	    i->held == GW_VERSION_NONE)
		gw_island_post(i, &(struct gw_event){.kind = GW_EV_SERVED, .run = i->run, .version = GW_VERSION_NONE});
	gw_island_wake(i, 0);
}
