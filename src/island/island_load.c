/* Versions that engines load from the folder: where a tensor cannot be patched in place, or the patches are not here any more. */
#include <stdio.h>
#include <string.h>

#include "base/num.h"
#include "island/inner.h"

/* How long an engine may take to load a model, and the last one goes on computing for it. */
#define LOAD_NS 600000000000ull

int gw_island_loads(const struct gw_island *i)
{
	return i->left_ns && gw_island_now_ns(i) < i->left_ns + LOAD_NS;
}

/* Whether the island goes on without this engine: another engine of the host serves or waits with a later version, or
 * none that left is still away and another host carries on. */
static int may_leave(const struct gw_island_engine *e, const struct gw_engine_status *own)
{
	struct gw_island *i = e->island;
	struct gw_engine_status st;

	for (uint32_t k = 0; k < i->cfg.engines; k++) {
		gw_island_status(&i->e[k], &st);
		if (k != e->index && st.holds != GW_VERSION_NONE &&
		    (!st.waits || gw_island_is_later(i, st.run, st.holds, own->run, own->holds)))
			return 1;
	}
	if (gw_island_loads(i))
		return 0;
	return gw_flip_may_leave(i->flip, e->run, e->needs);
}

/* How far the stored patches bring CURRENT towards a version of that run, or GW_VERSION_NONE if they end in another. */
static uint64_t farthest_from_folder(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t to)
{
	struct gw_island_step at, s;

	if (!gw_island_checkpoint_version(i, at.run, &at.to))
		return GW_VERSION_NONE;
	if (gw_island_same_run(run, i->stop.run))
		to = gw_min_u64(to, i->stop.number);
	for (size_t n = 0; n < GW_BOARD_STEPS_MAX && gw_island_kept_step(i, at.run, at.to, run, to, &s); n++)
		at = s;
	return gw_island_same_run(at.run, run) ? at.to : GW_VERSION_NONE;
}

int gw_island_folder_leads_on(const struct gw_island *i)
{
	struct gw_island_step s;
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;

	return gw_island_checkpoint_version(i, run, &version) &&
	       gw_island_kept_step(i, run, version, run, UINT64_MAX, &s);
}

static void set_load(struct gw_island_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	memcpy(e->load_run, run, sizeof e->load_run);
	e->load = version;
	e->loads_base = 0;
}

void gw_island_plan_load(struct gw_island_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	memcpy(e->run, run, sizeof e->run);
	e->needs = version;
	set_load(e, run, version);
}

/* Returns 0, and changes nothing, if that version is earlier than the one that the engine needs. */
static int load_instead(struct gw_island_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	if (version == GW_VERSION_NONE || gw_island_is_later(e->island, e->run, e->needs, run, version))
		return 0;
	set_load(e, run, version);
	return 1;
}

/* Aims at the newest version of the head's run to which the stored patches bring the directory, if there is one. */
static void load_farthest(struct gw_island_engine *e)
{
	const struct gw_island *i = e->island;
	const struct gw_head *head = gw_board_head(i->cfg.board, i->cfg.policy);
	struct gw_board_policy p;

	if (head && gw_island_policy(i, head->run, &p) && p.fetched != GW_VERSION_NONE)
		(void)load_instead(e, head->run, farthest_from_folder(i, head->run, p.fetched));
}

/* The engines of a host share one checkpoint directory, so an engine joins a reload that is under way if that goes far enough. */
void gw_island_load_newest(struct gw_island_engine *e, uint64_t needs)
{
	const struct gw_island *i = e->island;
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;

	e->needs = needs;
	set_load(e, e->run, needs);
	for (const struct gw_island_engine *o = i->e; o < i->e + i->cfg.engines; o++)
		if (o != e && load_instead(e, o->load_run, o->load))
			return;
	if (gw_island_checkpoint_version(i, run, &version) && load_instead(e, run, version) && gw_island_loads(i))
		return;
	load_farthest(e);
}

/* Brings CURRENT nearer to the version that the engine is to load. */
static void refresh(struct gw_island_engine *e)
{
	struct gw_island *i = e->island;

	if (i->cfg.ports->checkpoint.advance(i->cfg.ctx, e->load_run, e->load))
		return;
	(void)snprintf(i->error, sizeof i->error,
		       "the engine must reload version %llu, but this host lacks the patches to build that checkpoint",
		       (unsigned long long)e->load);
	e->load = GW_VERSION_NONE; /* it is looked at anew */
	gw_island_rest(e, GW_ISLAND_RETRY_FAILED_NS);
}

/* An engine that takes versions by restarts, more slowly than they come, would never serve. It gets half of the time. */
void gw_island_note_return(struct gw_island_engine *e, const struct gw_engine_status *st, int is_behind)
{
	const uint64_t now_ns = gw_island_now_ns(e->island);
	const int is_late = is_behind && memcmp(e->left_instance, st->instance, sizeof st->instance) != 0;

	e->late_restarts = is_late ? e->late_restarts + 1 : 0;
	e->serves_until_ns = e->late_restarts > 1 ? now_ns + gw_min_u64(now_ns - e->left_ns, LOAD_NS) : 0;
	e->left_ns = 0;
}

/* The directory holds that version. Nothing happens until the gate has drained. */
static void order_reload(struct gw_island_engine *e, const struct gw_engine_status *st, const uint8_t run[GW_RUN_BYTES],
			 uint64_t version)
{
	struct gw_island *i = e->island;
	struct gw_engine_command reload = {
		.kind = GW_EC_RELOAD, .run = run, .reason = e->goes_back ? "the island is held at an earlier version" : i->error};
	const int is_serving = !st->waits && st->holds != GW_VERSION_NONE;
	int err;

	/* A gate drains for one version at a time, and would otherwise be switched between this one and the staged one. */
	(void)gw_island_order(e, GW_EC_UNSTAGE);
	if (is_serving && !gw_island_gate_allows(e, run, version))
		return;
	reload.version = version;
	reload.back_by_ns = gw_island_now_ns(i) + LOAD_NS;
	err = gw_island_command(e, reload);
	if (!err) {
		i->left_ns = e->left_ns = gw_island_now_ns(i);
		memcpy(e->left_instance, st->instance, sizeof e->left_instance);
	}
	if (err == GW_EOPAQUE) /* There will be no reload, and the engine's own error says why it has stopped. */
		i->error[0] = 0;
	if (!err || err == GW_EOPAQUE) { /* That version needs a restart, but a later one may not. */
		e->load = GW_VERSION_NONE;
		gw_island_rest(e, GW_ISLAND_RETRY_FAILED_NS); /* paces an engine whose reloads fail; a proof ends the rest */
	}
}

void gw_island_load(struct gw_island_engine *e, const struct gw_engine_status *st)
{
	struct gw_island *i = e->island;
	uint64_t version;
	uint8_t run[GW_RUN_BYTES];
	const int is_serving = !st->waits && st->holds != GW_VERSION_NONE;

	gw_island_wake(i, GW_ISLAND_RETRY_NS);
	if (is_serving && gw_island_now_ns(i) < e->serves_until_ns) {
		load_farthest(e);
		return;
	}
	if (!gw_island_heads_durable(i))
		return;
	if (!gw_island_checkpoint_version(i, run, &version)) {
		refresh(e);
		return;
	}
	/* The directory never goes back, and a new run's base or anchor may replace it at any time. */
	if (gw_island_is_later(i, run, 0, e->load_run, 0)) {
		set_load(e, run, version);
		load_farthest(e);
	}
	if (gw_island_is_later(i, e->load_run, e->load, run, version)) { /* beyond it is as good: the others will come there */
		refresh(e);
		return;
	}
	if (is_serving && !may_leave(e, st))
		return;
	order_reload(e, st, run, version);
}

/* The board brings the directory to the stop, while the engine goes on serving. All engines then leave at once, since
 * one that serves a later version would keep the others from serving. */
int gw_island_return_to_stop(struct gw_island_engine *e, const struct gw_engine_status *st)
{
	struct gw_island *i = e->island;
	const int has_passed = gw_island_same_run(st->run, i->stop.run) && gw_island_is_beyond_stop(i, st->run, st->holds);
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;

	if (has_passed || e->goes_back)
		e->load = GW_VERSION_NONE;
	e->goes_back = has_passed;
	if (!has_passed)
		return 0;
	gw_island_wake(i, GW_ISLAND_RETRY_NS);
	if (gw_island_checkpoint_version(i, run, &version) && gw_run_version_is(i->stop, run, version)) {
		gw_island_plan_load(e, run, version);
		order_reload(e, st, run, version);
	}
	return 1;
}

void gw_island_checkpoint_advanced(struct gw_island *i, const struct gw_digest *step, int err, const char *text)
{
	if (err) {
		(void)snprintf(i->error, sizeof i->error, "cannot update the checkpoint directory for a reload: %.190s", text);
		for (struct gw_island_engine *e = i->e; e < i->e + i->cfg.engines; e++)
			if (e->load != GW_VERSION_NONE) /* It would ask again at once. */
				gw_island_rest(e, GW_ISLAND_RETRY_FAILED_NS);
		gw_island_put_stage_failed(i, step, err);
	}
	gw_island_wake(i, 0);
}

/* --- what was too long ago --- */

int gw_island_is_lost(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES])
{
	struct gw_board_policy p;

	return gw_island_policy(i, run, &p) && p.lost;
}

int gw_island_goes_back(const struct gw_island *i, struct gw_board_policy *p)
{
	const struct gw_head *head = gw_board_head(i->cfg.board, i->cfg.policy);

	return head && gw_island_policy(i, head->run, p) && p->goes_back_to_base;
}

/* Whether the stored patches lead from the base beyond the engine's version, or the disk has no room for more. */
static int is_worth_going_back(const struct gw_island *i, const struct gw_board_policy *p,
			       const struct gw_engine_status *st)
{
	struct gw_swarm_object front = {0};

	if (!p->steps)
		return 1;
	(void)gw_swarm_object(i->cfg.swarm, p->front, &front);
	return gw_island_is_stored(i, gw_board_next_step(i->cfg.board, i->cfg.policy)) &&
	       (st->holds == GW_VERSION_NONE || !front.wanted ||
		(p->fetched != GW_VERSION_NONE && gw_island_is_later(i, p->run, p->fetched, st->run, st->holds)));
}

/* The engine serves its old version for as long as it can. */
static int go_back_to_base(struct gw_island_engine *e, const struct gw_engine_status *st)
{
	struct gw_island *i = e->island;
	uint8_t run[GW_RUN_BYTES];
	struct gw_board_policy p;
	uint64_t version;

	if (!gw_island_goes_back(i, &p) || !gw_island_checkpoint_version(i, run, &version))
		return 0;
	gw_island_wake(i, GW_ISLAND_RETRY_FAILED_NS);
	if ((st->holds == version && gw_island_same_run(st->run, run)) || !is_worth_going_back(i, &p, st))
		return 1;
	gw_island_plan_load(e, run, version);
	e->loads_base = 1;
	(void)snprintf(i->error, sizeof i->error,
		       "no patches lead on from the engine's version and no anchor fits, so it will reload its base");
	return 1;
}

/* It is not taken back: the folder must be beyond what it holds, or there is nothing newer. */
void gw_island_look_for_folder(struct gw_island_engine *e, const struct gw_engine_status *st)
{
	const uint64_t holds = st->forgotten != GW_VERSION_NONE ? st->forgotten : st->holds;
	struct gw_island *i = e->island;
	uint8_t run[GW_RUN_BYTES];
	struct gw_board_policy p;
	uint64_t version;

	if (go_back_to_base(e, st))
		return;
	if (!st->must_load && (holds == GW_VERSION_NONE || (st->forgotten == GW_VERSION_NONE && !gw_island_is_lost(i, st->run))))
		return;
	gw_island_wake(i, GW_ISLAND_RETRY_FAILED_NS);
	if (!gw_island_checkpoint_version(i, run, &version) || !gw_island_policy(i, run, &p))
		return;
	version = farthest_from_folder(i, run, UINT64_MAX);
	if (!st->must_load && version <= holds && version < gw_head_available(p.head))
		return;
	gw_island_plan_load(e, run, version);
	if (st->must_load)
		(void)snprintf(i->error, sizeof i->error, "the engine's version is unknown, so it will reload version %llu",
			       (unsigned long long)version);
	else
		(void)snprintf(i->error, sizeof i->error,
			       "version %llu is too old to be patched, so the engine will reload version %llu",
			       (unsigned long long)holds, (unsigned long long)version);
}
