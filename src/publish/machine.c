/* Takes an event, and then does all that has become possible. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/slist.h"
#include "publish/rules.h"
#include "trust/rollback_run.h"

enum {
	TICK_MS = 100,
	QUEUE_TICK_MS = 20, /* The end of background work is no event. */
};

int gw_publish_new(struct gw_publish_machine **out, unsigned precisions)
{
	struct gw_publish_machine *m = calloc(1, sizeof *m + precisions * sizeof *m->lanes);

	assert(precisions >= 1 && precisions <= GW_PUBLISH_PRECISIONS_MAX);
	if (!m)
		return GW_ENOMEM;
	m->precisions = precisions;
	*out = m;
	return 0;
}

/* --- runs that are replaced --- */

/* The trainer that is publishing is neither idle nor waiting. */
static int is_other_leader(const struct gw_rank *rank)
{
	return !rank->index && !rank->is_replaced && (rank->phase == GW_RANK_IDLE || rank->phase == GW_RANK_WAITING);
}

static int uses_run(const struct gw_rank *rank)
{
	return rank->begin.turn || rank->has_checkpoint;
}

int gw_publish_has_other_trainer(const struct gw_publish_machine *m)
{
	for (const struct gw_rank *rank = m->lanes->ranks; rank; rank = rank->next)
		if (is_other_leader(rank) && uses_run(rank))
			return 1;
	return 0;
}

static void follow_run(struct gw_publish_machine *m)
{
	const int is_replaced =
		memcmp(m->run, m->facts->run, sizeof m->run) != 0 && !gw_run_is_rollback_of(m->facts->run, m->run);

	for (struct gw_rank *rank = m->lanes->ranks; is_replaced && rank; rank = rank->next) {
		if (!is_other_leader(rank) || !uses_run(rank))
			continue;
		rank->is_replaced = 1;
		/* Before its first version, a trainer knows no run's ID. The name keeps it out of another job's run. */
		if (!rank->begin.turn && !rank->run_name[0])
			(void)snprintf(rank->run_name, sizeof rank->run_name, "%s",
				       m->run_name[0] ? m->run_name : "(unnamed)");
	}
	memcpy(m->run, m->facts->run, sizeof m->run);
	if (strcmp(m->run_name, m->facts->run_name))
		(void)snprintf(m->run_name, sizeof m->run_name, "%s", m->facts->run_name);
}

/* --- the events of ranks --- */

/* A process may be older than the daemon's clock. */
static uint64_t time_before(const struct gw_publish_machine *m, uint64_t age_ms)
{
	if (!age_ms)
		return 0;
	return age_ms < m->now_ns / 1000000 ? m->now_ns - age_ms * 1000000 : 1;
}

static struct gw_rank_origin origin_of(const struct gw_publish_machine *m, const struct gw_m_pub_hello *hello)
{
	return (struct gw_rank_origin){
		.name = hello->launch,
		.loose_name = hello->loose_launch,
		.is_name_given = hello->is_name_given,
		.is_name_reused = hello->launch_age_ms != 0,
		.process = hello->process,
		.born_ns = time_before(m, hello->process_age_ms),
		.launcher = hello->launcher,
		.launched_ns = time_before(m, hello->launch_age_ms ? hello->launch_age_ms : hello->launcher_age_ms),
		.is_forked = hello->is_forked,
		.connected_ns = m->now_ns,
		.seen_ns = m->now_ns,
	};
}

static void welcome(struct gw_publish_machine *m, struct gw_rank *rank)
{
	rank->phase = GW_RANK_IDLE;
	gw_act_on_rank(m, GW_DO_WELCOME, rank);
}

static void on_hello(struct gw_publish_machine *m, const struct gw_publish_event *event)
{
	const struct gw_m_pub_hello *hello = event->hello;
	struct gw_rank *rank = event->rank, **last = &m->lanes[event->precision].ranks;

	assert(rank->phase == GW_RANK_UNKNOWN && hello->rank < hello->ranks && hello->ranks <= GW_PUT_RANKS_MAX);
	assert(hello->process);
	*rank = (struct gw_rank){.precision = event->precision,
				 .index = hello->rank,
				 .count = hello->ranks,
				 .is_local = event->is_local,
				 .is_reconnecting = hello->is_reconnecting,
				 .origin = origin_of(m, hello),
				 .has_checkpoint = hello->checkpoint.n != 0,
				 .rewinds = hello->rewind,
				 .first_version = hello->first_version,
				 .phase = GW_RANK_CHECKING,
				 .serial = ++m->serial,
				 .heard_ns = m->now_ns};
	(void)snprintf(rank->run_name, sizeof rank->run_name, "%.*s", (int)hello->run_name.n,
		       hello->run_name.n ? hello->run_name.p : "");
	while (*last)
		last = &(*last)->next;
	*last = rank;
	gw_jobs_note_hello(m, rank);
	if (!rank->index && (rank->has_checkpoint || gw_rank_continues_run(rank, &m->facts[rank->precision])))
		gw_act_on_rank(m, GW_DO_CHECK, rank);
	else
		welcome(m, rank);
}

static void on_checked(struct gw_publish_machine *m, const struct gw_publish_event *event)
{
	assert(event->rank->phase == GW_RANK_CHECKING);
	if (event->err)
		gw_rank_refuse(m, event->rank, event->err, "%s", event->text);
	else
		welcome(m, event->rank);
}

static void on_begin(struct gw_publish_machine *m, struct gw_rank *rank, const struct gw_m_pub_begin *begin)
{
	struct gw_trainer_job *job;

	assert(rank->phase == GW_RANK_IDLE && begin->token && (rank->index || begin->job));
	/* A child of fork that goes on with its parent's publisher repeats the first turn, perhaps for another rank 0.
	 */
	if (begin->job || (rank->index && begin->turn == 1 && rank->begin.turn))
		rank->job = begin->job;
	rank->begin = *begin;
	rank->begun_ns = m->now_ns;
	rank->deadline_ns = gw_publish_after(m->now_ns, begin->timeout_ms);
	rank->is_shared = rank->is_urgent = 0;
	rank->phase = GW_RANK_WAITING;
	job = gw_jobs_find(&m->lanes[rank->precision].history, rank->job);
	if (job && job->members[rank->index] != GW_JOB_RANK_UNSEEN)
		job->members[rank->index] = GW_JOB_RANK_CONNECTED;
	gw_admission_resume(m, rank);
}

static void on_ping(struct gw_publish_machine *m, struct gw_rank *rank, const struct gw_m_pub_ping *ping)
{
	struct gw_rank_version *v = &m->lanes[rank->precision].version;
	struct gw_rank_place *place = &v->places[rank->index];

	rank->is_urgent |= ping->is_urgent;
	/* A rank sends nothing else while it compares. */
	if (rank->phase == GW_RANK_PUTTING && !ping->is_idle)
		v->progress_ns = m->now_ns;
	if (rank->phase != GW_RANK_ENDED)
		return;
	if (ping->value == GW_PING_WAITING)
		place->awaits_outcome = 1;
	else if (ping->value == GW_PING_FAREWELL)
		place->exit = GW_EXIT_SUCCESS;
	else if (ping->value == GW_PING_FAILING)
		place->exit = GW_EXIT_FAILURE;
}

static void on_intake_ended(struct gw_publish_machine *m, const struct gw_publish_event *event)
{
	struct gw_rank_version *v = &m->lanes[event->rank->precision].version;

	assert(v->intakes);
	v->intakes--;
	if (event->has_batches)
		v->progress_ns = m->now_ns;
	if (event->err)
		gw_version_fail(m, event->rank->precision, GW_FAILED_BY_FAULT, event->err, "%s", event->text);
}

static void on_abort(struct gw_publish_machine *m, const struct gw_publish_event *event)
{
	const struct gw_rank *rank = event->rank;

	/* A version that the rank has ended stands. */
	if (gw_rank_is_in_version(rank) && rank->phase != GW_RANK_ENDED)
		gw_version_fail(m, rank->precision, event->is_fault ? GW_FAILED_BY_FAULT : GW_FAILED_BY_CHOICE,
				GW_EINTR, "rank %u aborted the version: %s", rank->index, event->text);
}

static void on_lost(struct gw_publish_machine *m, struct gw_rank *rank, int err)
{
	if (gw_rank_is_in_version(rank))
		gw_version_lose(m, rank, err);
	GW_SLIST_REMOVE(m->lanes[rank->precision].ranks, rank);
	gw_jobs_note_lost(m, rank);
}

static void on_process_ended(struct gw_publish_machine *m, const struct gw_publish_event *event)
{
	struct gw_trainer_job *job = gw_jobs_find(&m->lanes[event->precision].history, event->job);

	if (!job || job->members[event->index] != GW_JOB_RANK_DISCONNECTED)
		return;
	job->members[event->index] = GW_JOB_RANK_ENDED;
	job->ended_ns = m->now_ns;
}

static void note_heard(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_rank_place *place = &m->lanes[rank->precision].version.places[rank->index];

	rank->heard_ns = m->now_ns;
	if (place->rank == rank)
		place->heard_ns = m->now_ns;
}

/* --- steps --- */

static int is_about_rank(enum gw_publish_event_kind kind)
{
	return kind <= GW_PUBLISH_LOST;
}

static void take(struct gw_publish_machine *m, const struct gw_publish_event *event)
{
	struct gw_rank *rank = event->rank;

	assert(rank || !is_about_rank(event->kind));
	if (rank && event->kind != GW_PUBLISH_HELLO && event->kind != GW_PUBLISH_LOST)
		note_heard(m, rank);
	switch (event->kind) {
	case GW_PUBLISH_HELLO:
		on_hello(m, event);
		break;
	case GW_PUBLISH_CHECKED:
		on_checked(m, event);
		break;
	case GW_PUBLISH_BEGIN:
		on_begin(m, rank, event->begin);
		break;
	case GW_PUBLISH_PING:
		on_ping(m, rank, event->ping);
		break;
	case GW_PUBLISH_PROGRESS:
		m->lanes[rank->precision].version.progress_ns = m->now_ns;
		break;
	case GW_PUBLISH_INTAKE_BEGAN:
		assert(rank->phase == GW_RANK_PUTTING && !m->lanes[rank->precision].version.work.kind);
		m->lanes[rank->precision].version.intakes++;
		break;
	case GW_PUBLISH_INTAKE_ENDED:
		on_intake_ended(m, event);
		break;
	case GW_PUBLISH_PASS_ENDED:
		gw_passes_end(m, rank, event->is_current);
		break;
	case GW_PUBLISH_CORRECTED:
		gw_passes_corrected(m, rank, event->corrections);
		break;
	case GW_PUBLISH_ABORT:
		on_abort(m, event);
		break;
	case GW_PUBLISH_LOST:
		on_lost(m, rank, event->err);
		break;
	case GW_PUBLISH_PROCESS_ENDED:
		on_process_ended(m, event);
		break;
	case GW_PUBLISH_WORK_DONE:
		gw_passes_work_done(m, event);
		break;
	case GW_PUBLISH_SEALED:
		gw_version_end(m, event->precision, event->err, event->text);
		break;
	case GW_PUBLISH_CAUGHT_UP:
		assert(m->catch_up == GW_CATCH_UP_RUNNING);
		m->catch_up = event->err ? GW_CATCH_UP_FAILED : GW_CATCH_UP_NONE;
		(void)snprintf(m->catch_up_error.text, sizeof m->catch_up_error.text, "%s", event->text);
		break;
	case GW_PUBLISH_RESTORED:
		m->restored_ns = m->now_ns;
		break;
	case GW_PUBLISH_REQUEST:
		gw_queue_add(m, event->ticket);
		break;
	case GW_PUBLISH_WITHDRAW:
		gw_queue_withdraw(m, event->ticket);
		break;
	case GW_PUBLISH_RECORDED:
		assert(event->ticket->phase == GW_TICKET_RUNNING);
		event->ticket->phase = GW_TICKET_MIRRORING;
		break;
	case GW_PUBLISH_RAN:
		gw_queue_ran(m, event->ticket, event->err);
		break;
	case GW_PUBLISH_TIMER:
		m->timer_ns = 0;
		break;
	}
}

/* Advancing visits all ranks, so the frequent events that cannot make anything possible leave it to the timer. */
static int may_enable_something(const struct gw_publish_machine *m, const struct gw_publish_event *event)
{
	switch (event->kind) {
	case GW_PUBLISH_PING:
		return event->ping->is_urgent;
	case GW_PUBLISH_PROGRESS:
	case GW_PUBLISH_INTAKE_BEGAN:
		return 0;
	case GW_PUBLISH_PASS_ENDED: /* No work can start before the end of the intake. */
	case GW_PUBLISH_INTAKE_ENDED:
		return event->err || !m->lanes[event->rank->precision].version.intakes;
	case GW_PUBLISH_CORRECTED:
		return event->corrections != GW_CORRECTIONS_SENT;
	default:
		return 1;
	}
}

static void advance(struct gw_publish_machine *m)
{
	for (unsigned precision = 0; precision < m->precisions; precision++) {
		gw_succession_check(m, precision);
		gw_admission_check_rivals(m, precision);
		gw_queue_seal_in_order(m, precision);
	}
	gw_queue_advance(m);
	for (unsigned precision = 0; precision < m->precisions; precision++) {
		gw_admission_advance(m, precision);
		gw_passes_advance(m, precision);
	}
}

/* Returns how soon time alone may change something, or 0 if it cannot. */
static uint64_t next_tick_ms(const struct gw_publish_machine *m)
{
	for (const struct gw_ticket *ticket = m->tickets; ticket; ticket = ticket->next)
		if (ticket->phase == GW_TICKET_WAITING)
			return QUEUE_TICK_MS;
	for (const struct gw_publish_lane *lane = m->lanes; lane < m->lanes + m->precisions; lane++) {
		if (gw_version_can_fail(&lane->version))
			return TICK_MS;
		for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
			if (rank->phase == GW_RANK_WAITING)
				return TICK_MS;
	}
	return m->restored_ns ? TICK_MS : 0;
}

static void set_timer(struct gw_publish_machine *m)
{
	const uint64_t tick_ms = next_tick_ms(m), at_ns = gw_publish_after(m->now_ns, tick_ms);

	if (!tick_ms || (m->timer_ns && m->timer_ns <= at_ns))
		return;
	m->timer_ns = gw_act(m, GW_DO_SET_TIMER, 0)->at_ns = at_ns;
}

static void check_rank(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	assert(gw_rank_is_in_version(rank) == (v->places[rank->index].rank == rank));
	if (!gw_rank_is_in_version(rank))
		return;
	assert(v->phase != GW_VERSION_IDLE && v->phase != GW_VERSION_OVER);
	assert(rank->count == v->ranks && rank->begin.turn == v->begin.turn);
	assert(!v->job || rank->job == v->job->id);
}

static void check_tickets(const struct gw_publish_machine *m, unsigned precision)
{
	const enum gw_version_phase phase = m->lanes[precision].version.phase;
	unsigned running = 0;

	for (const struct gw_ticket *ticket = m->tickets; ticket; ticket = ticket->next) {
		if (ticket->phase != GW_TICKET_RUNNING || ticket->precision != precision)
			continue;
		if (ticket->source == GW_TICKET_ADAPTER)
			continue;
		running++;
		assert(phase == GW_VERSION_IDLE || (ticket->source == GW_TICKET_RANKS && phase == GW_VERSION_SEALING));
	}
	assert(running <= 1);
}

/* The invariants of state.h. A step that has not advanced has changed no rank but that of its event. */
static void check_invariants(const struct gw_publish_machine *m, const struct gw_rank *only)
{
	for (unsigned precision = 0; precision < m->precisions; precision++) {
		const struct gw_rank_version *v = &m->lanes[precision].version;

		assert(v->waiting <= v->taken && v->taken <= v->ranks);
		assert(!v->work.kind || !v->intakes);
		check_tickets(m, precision);
		for (const struct gw_rank *rank = m->lanes[precision].ranks; rank && !only; rank = rank->next)
			check_rank(v, rank);
	}
	if (only)
		check_rank(&m->lanes[only->precision].version, only);
}

void gw_publish_step(struct gw_publish_machine *m, const struct gw_publish_event *event, struct gw_publish_actions *out)
{
	assert(!m->out && event->now_ns && event->now_ns >= m->now_ns && event->precision < m->precisions);
	m->now_ns = event->now_ns;
	m->facts = event->facts;
	m->has_unread_input = event->has_unread_input;
	m->out = out;
	follow_run(m);
	take(m, event);
	if (may_enable_something(m, event)) {
		advance(m);
		set_timer(m);
		check_invariants(m, NULL);
	} else {
		check_invariants(m, event->rank);
	}
	m->facts = NULL;
	m->out = NULL;
}
