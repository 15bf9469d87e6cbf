/* Ends a version, and tells its ranks. Also says whether a version is still alive. */
#include <stdio.h>
#include <string.h>

#include "publish/rules.h"

enum { NAMED_RANKS_MAX = GW_LATE_RANKS_BYTES / 40 };

enum gw_batch_pass gw_version_passes(const struct gw_rank_version *v)
{
	enum gw_batch_pass least = GW_PASSES;

	for (const struct gw_rank_place *place = v->places; least && place < v->places + v->ranks; place++)
		least = place->passes < least ? place->passes : least;
	return least;
}

uint64_t gw_version_tokens(const struct gw_rank_version *v)
{
	uint64_t tokens = 0;

	for (uint32_t i = 0; i < v->ranks; i++)
		tokens ^= v->places[i].token;
	return tokens;
}

void gw_version_list_late(const struct gw_rank_version *v, char names[GW_LATE_RANKS_BYTES])
{
	unsigned named = 0;

	names[0] = 0;
	for (uint32_t i = 0; i < v->ranks && named < NAMED_RANKS_MAX; i++)
		if (!v->places[i].is_waiting)
			(void)sprintf(names + strlen(names), "%s rank %u has %s", named++ ? "," : "", i,
				      v->places[i].is_taken ? "stopped sending" : "not begun");
}

void gw_version_set_phase_of(struct gw_publish_machine *m, struct gw_rank *rank, enum gw_rank_phase phase)
{
	struct gw_rank_version *v = &m->lanes[rank->precision].version;
	struct gw_rank_place *place = &v->places[rank->index];
	const int is_waiting = phase == GW_RANK_PAUSED || phase == GW_RANK_ENDED;

	assert(place->rank == rank && phase >= GW_RANK_PUTTING && phase <= GW_RANK_ENDED);
	rank->phase = phase;
	v->progress_ns = m->now_ns;
	v->waiting += (uint32_t)(is_waiting - place->is_waiting);
	place->is_waiting = is_waiting;
	assert(v->waiting <= v->taken);
}

/* --- outcomes --- */

void gw_version_answer(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_version_outcome *outcome = &m->lanes[rank->precision].outcome;

	if (outcome->err) {
		gw_rank_refuse(m, rank, outcome->err, "%s", outcome->why.text);
		return;
	}
	rank->phase = GW_RANK_IDLE;
	gw_act_on_rank(m, GW_DO_ANSWER, rank);
}

static void set_outcome(struct gw_publish_lane *lane, int err, const char *text)
{
	const struct gw_rank_version *v = &lane->version;

	lane->outcome.err = err;
	(void)snprintf(lane->outcome.why.text, sizeof lane->outcome.why.text, "%s", text);
	for (uint32_t i = 0; i < GW_PUT_RANKS_MAX; i++)
		lane->outcome.tokens[i] = i < v->ranks ? v->places[i].token : 0;
}

static void answer_all(struct gw_publish_machine *m, unsigned precision)
{
	struct gw_rank_version *v = &m->lanes[precision].version;

	v->phase = GW_VERSION_OVER;
	for (struct gw_rank_place *place = v->places; place < v->places + v->ranks; place++) {
		struct gw_rank *rank = place->rank;

		place->rank = NULL;
		if (rank)
			gw_version_answer(m, rank);
	}
}

void gw_version_end(struct gw_publish_machine *m, unsigned precision, int err, const char *text)
{
	struct gw_publish_lane *lane = &m->lanes[precision];
	struct gw_rank_version *v = &lane->version;

	assert(v->phase == GW_VERSION_SEALING && v->taken == v->ranks);
	if (v->job)
		gw_jobs_note_complete(&lane->history, v->job);
	set_outcome(lane, err, text);
	answer_all(m, precision);
}

/* Gives the job to the connected ranks that belong to it, so that they hear of the failure when they begin. */
static void claim_newcomers(struct gw_publish_machine *m)
{
	const struct gw_rank_version *v = &m->lanes->version;

	for (struct gw_rank *rank = m->lanes->ranks; rank; rank = rank->next) {
		if (!gw_rank_is_newcomer(rank) || rank->count != v->ranks || v->places[rank->index].is_taken)
			continue;
		if (gw_newcomer_judge(m, rank).membership == GW_SAME_JOB)
			rank->job = v->job->id;
	}
}

static void remember_failure(struct gw_publish_machine *m, unsigned precision, enum gw_failure_cause cause)
{
	struct gw_publish_lane *lane = &m->lanes[precision];
	struct gw_rank_version *v = &lane->version;
	const struct gw_job_failure failure = {v->begin.turn, m->now_ns, cause == GW_FAILED_BY_TAKEOVER,
					       lane->outcome.err, lane->outcome.why};

	if (!v->job || v->taken == v->ranks)
		return;
	if (!precision && v->begin.turn == 1)
		claim_newcomers(m);
	gw_jobs_note_failure(m, v, &failure);
}

void gw_version_fail(struct gw_publish_machine *m, unsigned precision, enum gw_failure_cause cause, int err,
		     const char *format, ...)
{
	struct gw_publish_lane *lane = &m->lanes[precision];
	struct gw_rank_version *v = &lane->version;
	struct gw_diag why;
	va_list arguments;

	assert(err);
	if (!gw_version_can_fail(v))
		return;
	va_start(arguments, format);
	(void)vsnprintf(why.text, sizeof why.text, format, arguments);
	va_end(arguments);
	if (cause != GW_FAILED_WITH_FIRST) {
		(void)gw_diag_wrap(&why, err, "version %llu was aborted", (unsigned long long)v->number);
		gw_act(m, GW_DO_REPORT_FAILURE, precision)->is_withdrawn = cause == GW_FAILED_BY_CHOICE;
	}
	/* The repair has lost nothing, so the next version may try again. */
	if (cause == GW_FAILED_BY_CHOICE && v->is_collecting)
		v->has_collected = 0;
	set_outcome(lane, err, why.text);
	remember_failure(m, precision, cause);
	answer_all(m, precision);
}

/* --- lost connections --- */

void gw_version_expect_back(struct gw_publish_machine *m, struct gw_rank *rank, uint64_t ms)
{
	struct gw_rank_place *place = &m->lanes[rank->precision].version.places[rank->index];

	assert(place->rank == rank);
	place->rank = NULL;
	place->absent_until_ns = gw_publish_after(m->now_ns, ms);
	rank->phase = GW_RANK_REFUSED;
}

/* A rank on another host may only have lost its connection. */
static int may_return(const struct gw_rank *rank, int err)
{
	return !rank->is_local && (err == GW_ECLOSED || err == GW_ETRUNC);
}

void gw_version_lose(struct gw_publish_machine *m, struct gw_rank *rank, int err)
{
	struct gw_rank_place *place = &m->lanes[rank->precision].version.places[rank->index];

	assert(gw_rank_is_in_version(rank) && place->rank == rank);
	if (rank->phase == GW_RANK_ENDED) {
		place->rank = NULL;
		place->left_serial = m->serial;
		place->may_return_until_ns = rank->is_local ? 0 : gw_publish_after(m->now_ns, GW_RECONNECT_MS);
	} else if (may_return(rank, err)) {
		gw_version_expect_back(m, rank, GW_RECONNECT_MS);
	} else {
		gw_version_fail(m, rank->precision, GW_FAILED_BY_FAULT, err,
				"rank %u disconnected before it had finished sending the version (%s)", rank->index,
				gw_err_text(err));
	}
	assert(!place->rank);
}

/* --- signs of life --- */

int gw_version_is_silent_for(const struct gw_publish_machine *m, unsigned precision, uint64_t ms)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	/* A rank that waits for one precision sends nothing to the others. */
	for (const struct gw_publish_lane *lane = m->lanes; lane < m->lanes + m->precisions; lane++) {
		if (lane->version.intakes || lane->version.work.kind)
			return 0;
		if (!gw_publish_has_passed(m, lane->version.progress_ns, ms))
			return 0;
	}
	return v->phase == GW_VERSION_OPEN && v->waiting < v->ranks;
}

int gw_version_is_deserted(const struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	assert(gw_version_is_open(v));
	for (uint32_t i = 0; i < v->ranks; i++) {
		const struct gw_rank_place *place = &v->places[i];

		if (!place->is_taken && v->job->members[i] > GW_JOB_RANK_CONNECTED)
			return 1;
		if (place->is_taken && (!place->rank || gw_rank_is_frozen(m, place->rank)))
			return 1;
	}
	return 0;
}
