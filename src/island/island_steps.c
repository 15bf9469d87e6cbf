/* Versions on their way into the engines: staged in chains, one over the other, until the island flips. */
#include <stdio.h>
#include <string.h>

#include "board/board.h"
#include "island/inner.h"

static void later(struct gw_island *i, const struct gw_digest *object, uint64_t version)
{
	i->again.object = *object;
	i->again.version = version;
	i->again.wanted = 1;
	gw_island_wake(i, GW_ISLAND_RETRY_NS);
}

void gw_island_put_stage_failed(struct gw_island *i, const struct gw_digest *id, int err)
{
	struct gw_event ev = {.kind = GW_EV_STAGE_FAILED, .object = *id, .err = err};

	gw_island_post(i, &ev);
}

/* Where the steps lead, or what the front holds without any. */
static uint64_t position(const struct gw_island *i, uint8_t run[GW_RUN_BYTES])
{
	uint64_t version = GW_VERSION_NONE;

	if (!i->step_n)
		return gw_team_holds(&i->team, run, &version) ? version : GW_VERSION_NONE;
	memcpy(run, i->steps[i->step_n - 1].run, GW_RUN_BYTES);
	return i->steps[i->step_n - 1].to;
}

/* --- the board: where the way begins, and the next step on it --- */

static int all_staged(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t to)
{
	struct gw_engine_status st;

	for (uint32_t k = 0; k < i->cfg.engines; k++) {
		gw_island_status(&i->e[k], &st);
		if (gw_team_is_front(&i->team, k) && (st.staged != to || !gw_island_same_run(st.staged_run, run)))
			return 0;
	}
	return 1;
}

static void tell(struct gw_island *i, enum gw_event_kind kind, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	struct gw_event ev = {.kind = kind, .run = run, .version = version};

	gw_island_post(i, &ev);
}

/* An engine that must be restarted does not count, and sets *outdated. */
static int has_engine(const struct gw_island *i, int *outdated)
{
	struct gw_engine_status st;

	for (uint32_t k = 0; k < i->cfg.engines; k++) {
		gw_island_status(&i->e[k], &st);
		if (st.state != GW_ENGINE_DETACHED && st.state != GW_ENGINE_PROVING && !st.outdated)
			return 1;
		*outdated |= st.outdated;
	}
	return 0;
}

/* While no engine is there, the folder that one will start from counts: it needs no anchor. One that is there and holds nothing
 * known does. So does one that must be restarted, if the host has only serve.checkpoint, which cannot be brought forward. */
static int folder_holds(const struct gw_island *i, int outdated, uint8_t run[GW_RUN_BYTES], uint64_t *version)
{
	if (gw_island_checkpoint_version(i, run, version)) /* One that has passed the stop is replaced. */
		return !gw_island_same_run(run, i->stop.run) || !gw_island_is_beyond_stop(i, run, *version);
	return !outdated && i->cfg.ports->checkpoint.local(i->cfg.ctx, run, version);
}

static void tell_board(struct gw_island *i)
{
	uint64_t version = GW_VERSION_NONE, served, held;
	uint8_t run[GW_RUN_BYTES];
	int any = gw_team_holds(&i->team, run, &version), computes = any && !gw_team_waits(&i->team);
	int outdated = 0, is_attached = any || has_engine(i, &outdated);
	int by_folder = !is_attached && folder_holds(i, outdated, run, &version), counts = any || by_folder;

	i->has_engine = is_attached;
	i->has_outdated_engine = outdated;
	served = computes ? version : GW_VERSION_NONE;
	held = counts && !computes ? version : GW_VERSION_NONE;
	if (served != i->served || held != i->held || by_folder != i->by_folder || (counts && !gw_island_same_run(run, i->run))) {
		if (counts && !gw_island_same_run(run, i->run) && (i->served != GW_VERSION_NONE || i->held != GW_VERSION_NONE))
			tell(i, GW_EV_SERVED, i->run, GW_VERSION_NONE);
		if (counts)
			memcpy(i->run, run, sizeof i->run);
		i->by_folder = by_folder;
		i->served = served;
		i->held = held;
		i->staged = GW_VERSION_NONE;
		tell(i, held != GW_VERSION_NONE ? GW_EV_HELD : GW_EV_SERVED, i->run, held != GW_VERSION_NONE ? held : served);
		i->cfg.ports->host.changed(i->cfg.ctx);
	}
	version = position(i, run);
	if (i->step_n && any && (version != i->staged || !gw_island_same_run(run, i->staged_run)) && all_staged(i, run, version)) {
		i->staged = version;
		memcpy(i->staged_run, run, sizeof i->staged_run);
		tell(i, GW_EV_STAGED, run, version);
	}
}

/* The policy's newest version, as far as this host has heard; 0 where it has not. */
static uint64_t newest(const struct gw_island *i)
{
	const struct gw_head *h = gw_board_head(i->cfg.board, i->cfg.policy);

	return !h ? 0 : gw_island_is_beyond_stop(i, h->run, h->newest) ? i->stop.number : h->newest;
}

int gw_island_is_later(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t version,
		       const uint8_t other_run[GW_RUN_BYTES], uint64_t other)
{
	const struct gw_head *h = gw_board_head(i->cfg.board, i->cfg.policy);

	if (gw_island_same_run(run, other_run))
		return version > other;
	if (h && (gw_island_same_run(h->run, run) || gw_island_same_run(h->run, other_run)))
		return gw_island_same_run(h->run, run);
	return memcmp(run, other_run, GW_RUN_BYTES) > 0;
}

static int leads_on_from(const struct gw_island *i, const struct gw_island_step *s, const uint8_t run[GW_RUN_BYTES],
			 uint64_t version)
{
	if (s->anchor)
		return gw_island_is_later(i, s->run, s->to, run, version);
	return s->from == version && gw_island_same_run(s->from_run, run);
}

/* Drops the steps that the engines have taken, and those that do not lead on from their version. */
static void drop_steps(struct gw_island *i)
{
	uint64_t version = GW_VERSION_NONE;
	uint8_t run[GW_RUN_BYTES];
	size_t n = 0;

	if (!i->step_n || !gw_team_holds(&i->team, run, &version))
		return;
	for (size_t k = 0; k < i->step_n && !n; k++)
		if (i->steps[k].to == version && gw_island_same_run(i->steps[k].run, run))
			n = k + 1;
	if (!n && !leads_on_from(i, &i->steps[0], run, version))
		n = i->step_n;
	i->step_n -= n;
	memmove(i->steps, i->steps + n, i->step_n * sizeof i->steps[0]);
	if (n) /* Steps that remain begin the next commit, which takes all versions that exist by now. */
		i->goal = newest(i);
}

/* The source of a bridge must be known. */
static struct gw_island_step step_of(const struct gw_island *i, const struct gw_manifest *m)
{
	struct gw_island_step s = {.object = m->id, .from = m->from, .to = m->to, .anchor = m->kind == GW_KIND_ANCHOR,
				   .table_bytes = m->tensor_table_bytes};

	s.patch_bytes = s.anchor ? 0 : m->object_bytes;
	memcpy(s.run, m->run, sizeof s.run);
	memcpy(s.from_run, gw_board_from_run(i->cfg.board, m), sizeof s.from_run);
	return s;
}

int gw_island_policy(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], struct gw_board_policy *p)
{
	const struct gw_board *b = i->cfg.board;

	for (size_t k = 0; k < gw_board_policy_count(b); k++) {
		gw_board_policy(b, k, 0, p);
		if (p->head && gw_island_same_run(p->run, run))
			return 1;
	}
	return 0;
}

/* The write lists of a commit stay in memory, so an engine that is far behind catches up in several commits. */
static int fill_memory(const struct gw_island *i, const struct gw_island_step *steps, size_t count)
{
	uint64_t bytes = 0;

	for (size_t k = 0; k < count; k++)
		bytes += steps[k].patch_bytes;
	return i->cfg.staged_patch_bytes && bytes >= i->cfg.staged_patch_bytes;
}

/* All that there was when the first step was begun goes in one commit. Beyond it what is staged waits for the others of the island,
 * unless one of them has gone further, or has not begun. */
static int may_go_on(struct gw_island *i, const struct gw_manifest *m)
{
	struct gw_board_policy p;
	const int leaves_a_run = m->kind == GW_KIND_BRIDGE || !gw_island_policy(i, m->run, &p);

	if (!i->step_n || leaves_a_run)
		i->goal = newest(i);
	if (!i->step_n || i->step_n == GW_ISLAND_STEPS_MAX)
		return !i->step_n;
	return ((leaves_a_run || m->to <= i->goal) && !fill_memory(i, i->steps, i->step_n)) || gw_flip_may_stage(i->flip);
}

static void take_anchor(struct gw_island *i, const struct gw_manifest *m)
{
	const int leads_to_stop = i->stop.number != GW_VERSION_NONE && gw_island_same_run(m->run, i->stop.run) &&
				  i->served == GW_VERSION_NONE && i->held == GW_VERSION_NONE;
	const int replace = leads_to_stop || (gw_island_is_lost(i, m->run) && !gw_island_folder_leads_on(i));

	i->anchor = step_of(i, m);
	if (i->cfg.ports->checkpoint.write_anchor(i->cfg.ctx, &i->anchor.object, replace))
		later(i, &i->anchor.object, i->anchor.to);
	else /* What was deferred is outdated. An anchor of an earlier run would replace this one. */
		i->again.wanted = 0;
}

/* Sets steps[n] to a stored patch that leads on from the step before it towards `to`, in its run. */
static int find_next_step(const struct gw_island *i, struct gw_island_step *steps, size_t n, uint64_t to)
{
	return n < GW_ISLAND_STEPS_MAX &&
	       gw_island_kept_step(i, steps[n - 1].run, steps[n - 1].to, steps[n - 1].run, to, &steps[n]);
}

void gw_island_path(struct gw_island *i, const struct gw_digest *object, uint64_t version)
{
	const struct gw_manifest *m = gw_board_manifest(i->cfg.board, object, NULL);
	const uint8_t *from_run = m ? gw_board_from_run(i->cfg.board, m) : NULL;
	uint8_t run[GW_RUN_BYTES];

	if (!from_run || i->stopped || strcmp(m->policy, i->cfg.policy))
		return; /* this host relays it */
	if (gw_island_is_beyond_stop(i, m->run, m->to)) {
		later(i, object, version);
	} else if (m->kind == GW_KIND_ANCHOR) {
		take_anchor(i, m);
	} else if (position(i, run) != m->from || !gw_island_same_run(run, from_run)) {
		gw_island_wake(i, 0); /* PATH comes again with what the engines hold, but they may have to reload first. */
	} else if (!may_go_on(i, m) || !gw_island_heads_durable(i)) {
		later(i, object, version);
	} else {
		i->steps[i->step_n++] = step_of(i, m);
		/* The store may also hold patches that are contradicted, have failed, or lead to abandoned versions. */
		while (!fill_memory(i, i->steps, i->step_n) && find_next_step(i, i->steps, i->step_n, i->goal) &&
		       gw_board_is_on_way(i->cfg.board, &i->steps[i->step_n].object))
			i->step_n++;
		gw_island_wake(i, 0);
	}
}

/* An engine that comes loads the folder; those that are there take the anchor in memory, unless they hold a later version. */
void gw_island_anchor_written(struct gw_island *i, const struct gw_island_step *anchor, int err, const char *text)
{
	uint64_t version = GW_VERSION_NONE;
	uint8_t run[GW_RUN_BYTES];

	i->error[0] = 0;
	if (err) {
		(void)snprintf(i->error, sizeof i->error, "cannot write the checkpoint of version %llu: %.180s",
			       (unsigned long long)anchor->to, text);
		gw_island_put_stage_failed(i, &anchor->object, err);
	} else if (!gw_team_holds(&i->team, run, &version)) {
		i->step_n = 0; /* they were for engines that are gone, and would lead those that come away from the folder */
	} else if (gw_island_is_later(i, anchor->run, anchor->to, run, version) &&
		   !memcmp(&anchor->object, &i->anchor.object, sizeof anchor->object)) {
		i->steps[0] = i->anchor;
		i->step_n = 1;
		i->goal = newest(i);
	}
	gw_island_wake(i, 0);
}

/* --- an engine and its next step --- */

static int leads_to(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	for (size_t k = 0; k < i->step_n; k++)
		if (i->steps[k].to == version && gw_island_same_run(i->steps[k].run, run))
			return 1;
	return 0;
}

/* What waits, or is poisoned, is brought forward without anybody's consent; but an engine of the front that waits only when the
 * others of the island compute with a later version, and never beyond them on purpose. */
static const struct gw_island_step *front_step(const struct gw_island *i, const struct gw_engine_status *st)
{
	uint64_t at = st->staged != GW_VERSION_NONE ? st->staged : st->holds;
	const uint8_t *run = st->staged != GW_VERSION_NONE ? st->staged_run : st->run;

	if (st->waits && !gw_flip_is_behind(i->flip))
		return NULL;
	for (size_t k = 0; k < i->step_n; k++)
		if (i->steps[k].anchor ? !leads_to(i, run, at) : i->steps[k].from == at && gw_island_same_run(i->steps[k].from_run, run))
			return &i->steps[k];
	return NULL;
}

/* How many of the island's steps from s on the engine stages as one. */
static size_t front_step_count(const struct gw_island *i, const struct gw_engine_status *st,
			       const struct gw_island_step *s)
{
	size_t n = 1;

	while (!s->anchor && s + n < i->steps + i->step_n &&
	       (!st->waits || gw_flip_has_reached(i->flip, s[n].run, s[n].to)))
		n++;
	return n;
}

int gw_island_is_stored(const struct gw_island *i, const struct gw_manifest *m)
{
	struct gw_swarm_object o;

	return !gw_swarm_object(i->cfg.swarm, &m->id, &o) && o.whole;
}

/* A stored bridge that leaves `from_run` at `from` or later: one into `run` if there is one, and then the nearest. */
static const struct gw_manifest *bridge_out(const struct gw_island *i, const uint8_t *from_run, uint64_t from, const uint8_t *run,
					    uint64_t to)
{
	const struct gw_manifest *m, *best = NULL;
	size_t at = 0;

	while ((m = gw_board_next(i->cfg.board, &at, NULL)) != NULL) {
		const uint8_t *source = m->kind == GW_KIND_BRIDGE ? gw_board_from_run(i->cfg.board, m) : NULL;
		const int arrives = gw_island_same_run(m->run, run);

		if (!source || !gw_island_same_run(source, from_run) || gw_island_same_run(m->run, from_run) || m->from < from ||
		    (arrives && m->to > to) || !gw_island_is_stored(i, m))
			continue;
		if (!best || (arrives != gw_island_same_run(best->run, run) ? arrives : m->from < best->from))
			best = m;
	}
	return best;
}

int gw_island_kept_step(const struct gw_island *i, const uint8_t from_run[GW_RUN_BYTES], uint64_t from,
			const uint8_t run[GW_RUN_BYTES], uint64_t to, struct gw_island_step *s)
{
	const struct gw_manifest *m;
	size_t at = 0;

	if (!gw_island_same_run(from_run, run)) {
		m = bridge_out(i, from_run, from, run, to);
		if (!m)
			return 0;
		*s = step_of(i, m);
		if (m->from == from)
			return 1;
		to = m->from;
	}
	s->to = from;
	while ((m = gw_board_next(i->cfg.board, &at, NULL)) != NULL) {
		const uint8_t *source = gw_board_from_run(i->cfg.board, m);

		if ((m->kind == GW_KIND_TRANSITION || m->kind == GW_KIND_BRIDGE) && m->from == from && m->to > s->to && m->to <= to &&
		    gw_island_same_run(m->run, from_run) && source && gw_island_same_run(source, from_run) && gw_island_is_stored(i, m))
			*s = step_of(i, m);
	}
	return s->to != from;
}

int gw_island_goes_on(const struct gw_island_engine *e, const struct gw_engine_status *st)
{
	const struct gw_island *i = e->island;

	if (st->staged == GW_VERSION_NONE || e->load != GW_VERSION_NONE || gw_island_now_ns(i) < e->not_before_ns ||
	    !leads_to(i, st->staged_run, st->staged))
		return 0;
	return st->staged != i->staged || !gw_island_same_run(st->staged_run, i->staged_run) || front_step(i, st);
}

/* One that came late takes the steps that the others took, as far as they are here; else it loads the folder. */
static size_t late_steps(struct gw_island_engine *e, const struct gw_engine_status *st,
			 struct gw_island_step s[GW_ISLAND_STEPS_MAX])
{
	uint64_t version = GW_VERSION_NONE;
	uint8_t run[GW_RUN_BYTES];
	size_t n = 1;

	if (!gw_team_holds(&e->island->team, run, &version) || !gw_island_is_later(e->island, run, version, st->run, st->holds))
		return 0;
	if (gw_island_is_beyond_stop(e->island, run, version)) /* The others are about to go back. */
		return 0;
	if (!gw_island_kept_step(e->island, st->run, st->holds, run, version, s)) {
		gw_island_plan_load(e, run, version);
		return 0;
	}
	while (gw_island_same_run(s->run, run) && !fill_memory(e->island, s, n) && find_next_step(e->island, s, n, version))
		n++;
	return n;
}

void gw_island_rest(struct gw_island_engine *e, uint64_t ns)
{
	e->not_before_ns = gw_island_now_ns(e->island) + ns;
	gw_island_wake(e->island, ns);
}

/* The board has chosen another route, and the store has evicted a step of the old one. The board is told where the
 * engines really are, and so names the first step again. */
static void start_over(struct gw_island *i)
{
	i->step_n = 0;
	i->staged = GW_VERSION_NONE;
	for (uint32_t k = 0; k < i->cfg.engines; k++)
		(void)gw_island_order(&i->e[k], GW_EC_UNSTAGE);
	tell(i, i->held != GW_VERSION_NONE ? GW_EV_HELD : GW_EV_SERVED, i->run,
	     i->held != GW_VERSION_NONE ? i->held : i->served);
}

void gw_island_stop_at(struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	i->stop = gw_run_version_of(run, version);
	i->goal = newest(i);
	tell(i, GW_EV_STOP_AT, run, version);
	for (uint32_t k = 0; k < i->cfg.engines; k++)
		gw_island_look(&i->e[k]);
	gw_island_wake(i, 0);
}

static int is_evicted(const struct gw_island *i, const struct gw_island_step *s)
{
	const struct gw_manifest *m = gw_board_manifest(i->cfg.board, &s->object, NULL);

	return !m || !gw_island_is_stored(i, m);
}

/* All patches of a chain are open at once, and each then takes about four times the size of its tensor table. */
static size_t count_that_fits(const struct gw_island_step *s, size_t count)
{
	uint64_t bytes = s->table_bytes;
	size_t n = 1;

	while (n < count && (bytes += s[n].table_bytes) <= GW_ISLAND_CHAIN_TABLE_BYTES)
		n++;
	return n;
}

static void stage(struct gw_island_engine *e, const struct gw_island_step *first, size_t count, int commit)
{
	struct gw_island *i = e->island;
	const struct gw_island_step *s = &first[count - 1];
	struct gw_island_step next[2] = {*s};
	const int is_full = i->step_n == GW_ISLAND_STEPS_MAX || fill_memory(i, i->steps, i->step_n);
	const int superseded = !(is_full && s == &i->steps[i->step_n - 1]) && find_next_step(i, next, 1, i->goal);
	int err;

	e->asked = s->to;
	e->asked_steps = count;
	memcpy(e->run, s->run, sizeof e->run);
	err = gw_island_command(e, (struct gw_engine_command){.kind = GW_EC_STAGE, .step = first, .step_count = count,
							      .run = s->run, .version = s->to, .anchor = s->anchor,
							      .commit = commit, .superseded = superseded});
	if (!err) {
		e->single_steps -= e->single_steps > 0;
		return;
	}
	e->asked = GW_VERSION_NONE;
	e->single_steps += count > 1;
	gw_island_rest(e, err == GW_EAGAIN ? GW_ISLAND_RETRY_NS : GW_ISLAND_RETRY_FAILED_NS);
	if (err == GW_EAGAIN && s != &i->anchor && gw_team_is_front(&i->team, e->index) && is_evicted(i, first))
		start_over(i);
}

/* --- what came to nothing --- */

void gw_island_give_up_step(struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t to, int err)
{
	for (size_t k = 0; k < i->step_n; k++)
		if (i->steps[k].to == to && gw_island_same_run(i->steps[k].run, run)) {
			struct gw_digest id = i->steps[k].object;

			i->step_n = k;
			for (uint32_t j = 0; j < i->cfg.engines; j++)
				(void)gw_island_order(&i->e[j], GW_EC_UNSTAGE);
			gw_island_put_stage_failed(i, &id, err);
			return;
		}
}

/* A step that does not fit the weights: it is either of them, which a proof tells. 1 where one has begun. */
static int prove_first(struct gw_island_engine *e, uint64_t version, int err)
{
	if (err != GW_EBASE && err != GW_EFINGERPRINT)
		return 0;
	(void)gw_island_order(e, GW_EC_UNSTAGE);
	if (gw_island_order(e, GW_EC_SCRUB))
		return 0;
	e->doubted = version;
	return 1;
}

/* Weights that are damaged poison the engine, and an anchor cures it: then the step is as good as any. */
void gw_island_engine_scrubbed(struct gw_island *i, uint32_t engine, int err)
{
	struct gw_island_engine *e = &i->e[engine];
	uint64_t version = e->doubted;

	e->doubted = GW_VERSION_NONE;
	if (version != GW_VERSION_NONE && !err)
		gw_island_give_up_step(e->island, e->run, version, GW_EBASE);
	gw_island_wake(e->island, 0);
}

void gw_island_failed(struct gw_island_engine *e, uint64_t version, int err, const char *text)
{
	struct gw_island *i = e->island;
	int staging = e->asked == version;

	e->asked = GW_VERSION_NONE;
	gw_island_rest(e, GW_ISLAND_RETRY_FAILED_NS); /* also where the commit failed, here or on another host */
	/* The failure may have discarded what was staged before the chain, so all steps may have to be taken again. */
	e->single_steps = staging && e->asked_steps > 1 ? GW_ISLAND_STEPS_MAX : 0;
	if (e->single_steps) {
		gw_island_rest(e, 0);
	} else if (staging && err == GW_EOPAQUE) {
		(void)snprintf(i->error, sizeof i->error, "%.255s", text); /* health names the tensor until the engine is through */
		gw_island_load_newest(e, version);
		e->not_before_ns = 0;
		gw_island_wake(i, 0);
	} else if (staging && !gw_err_retryable(err) && !prove_first(e, version, err)) {
		gw_island_give_up_step(i, e->run, version, err);
	}
}

/* --- all of it --- */

static void tend_engine(struct gw_island_engine *e)
{
	struct gw_island *i = e->island;
	const struct gw_island_step *s = NULL;
	struct gw_engine_status st;
	struct gw_island_step late[GW_ISLAND_STEPS_MAX];
	struct gw_board_policy p;
	size_t count = 1;

	gw_island_status(e, &st);
	if (gw_island_now_ns(i) < e->not_before_ns) {
		gw_island_wake(i, e->not_before_ns - gw_island_now_ns(i));
		return;
	}
	if (e->doubted != GW_VERSION_NONE ||
	    (st.state != GW_ENGINE_SERVING && st.state != GW_ENGINE_STAGED && st.state != GW_ENGINE_WAITING &&
	     st.state != GW_ENGINE_POISONED))
		return;
	if (st.has_earlier_jobs) { /* A reload would free what they read, and staging would double their memory. */
		gw_island_wake(i, GW_ISLAND_RETRY_NS);
		return;
	}
	if (gw_island_is_beyond_stop(i, st.staged_run, st.staged)) {
		(void)gw_island_order(e, GW_EC_UNSTAGE);
		gw_island_wake(i, GW_ISLAND_RETRY_NS);
		return;
	}
	if (gw_island_return_to_stop(e, &st))
		return;
	if (gw_island_is_beyond_stop(i, e->load_run, e->load))
		e->load = GW_VERSION_NONE;
	if (e->left_ns)
		gw_island_note_return(e, &st, gw_island_policy(i, st.run, &p) && p.fetched != GW_VERSION_NONE && p.fetched > st.holds);
	if (e->loads_base && e->load != GW_VERSION_NONE && !gw_island_goes_back(i, &p)) {
		e->load = GW_VERSION_NONE;
		i->error[0] = 0;
	}
	if (e->load == GW_VERSION_NONE) {
		if (st.state == GW_ENGINE_POISONED && st.forgotten == GW_VERSION_NONE && !st.must_load)
			s = i->anchor.to != GW_VERSION_NONE ? &i->anchor : NULL;
		else if (gw_team_is_front(&i->team, e->index))
			count = (s = front_step(i, &st)) ? front_step_count(i, &st, s) : 0;
		else if (st.waits && !gw_island_goes_back(i, &p))
			s = (count = late_steps(e, &st, late)) ? late : NULL;
		if (!s && (st.holds == GW_VERSION_NONE || !gw_run_version_is(i->stop, st.run, st.holds)))
			gw_island_look_for_folder(e, &st);
	}
	if ((s || e->load != GW_VERSION_NONE) && st.waits)
		(void)gw_island_order(e, GW_EC_WAIT); /* so that it takes part although it is not told to begin */
	e->single_steps = s ? e->single_steps : 0;
	if (s)
		stage(e, s, e->single_steps ? 1 : count_that_fits(s, count),
		      st.waits || st.state == GW_ENGINE_POISONED);
	else if (e->load != GW_VERSION_NONE)
		gw_island_load(e, &st);
}

void gw_island_tend(struct gw_island *i)
{
	int again = i->again.wanted;

	if (!i->cfg.policy[0])
		return;
	drop_steps(i);
	i->again.wanted = 0; /* what the board is told may bring another */
	if (i->step_n && gw_island_is_beyond_stop(i, i->steps[i->step_n - 1].run, i->steps[i->step_n - 1].to))
		start_over(i);
	if (again)
		gw_island_path(i, &i->again.object, i->again.version);
	tell_board(i);
	gw_island_count(i);
	if (gw_island_loads(i)) /* The other hosts must hear when this one stops expecting its engine back. */
		gw_island_wake(i, GW_ISLAND_RETRY_FAILED_NS);
	for (uint32_t k = 0; k < i->cfg.engines; k++) {
		tend_engine(&i->e[k]);
		gw_island_look(&i->e[k]);
	}
}
