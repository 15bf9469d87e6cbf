/*
 * Completes step records. Once the pool serves a version, one ledger query finds how it has reached the engines.
 * Without a pool, the query is repeated until their hosts serve it. A publisher whose pool is on another host also asks
 * that host for its records.
 *
 * The answers also add to the run's totals, for whose sake a publisher goes on asking between steps.
 */
#include <math.h>
#include <stdlib.h>

#include "base/num.h"
#include "daemon/net/surveys.h"
#include "daemon/publish/precisions.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/state/history.h"
#include "daemon/steps/recorder_inside.h"
#include "io/os/clock.h"
#include "report/delivery.h"
#include "report/record.h"

#define MS 1000000ull
/* Queries are so far apart for each member, which is a twentieth of what the mesh can bear. One covers many steps. */
#define PACE_MEMBER_NS (10 * MS)
#define PACE_MIN_NS (200 * MS)
#define BACKOFF_MAX_NS (30000 * MS)
#define POLL_MIN_NS (20 * MS) /* These two bound how often the pool is asked, which costs only a lock. */
#define POLL_MAX_NS (1000 * MS)
#define TOTALS_MIN_NS (3000 * MS) /* These two bound how long the totals wait for a query. */
#define TOTALS_MAX_NS (60000 * MS)
/* A trainer can report its wait only after the version is served. The longer time is for one that has done so before.
 */
#define REPORT_MIN_NS (250 * MS)
#define REPORT_MAX_NS (5000 * MS)

static uint64_t now_of(const struct gw_recorder *r)
{
	return gw_loop_now_ns(r->sources->env->loop);
}

static void wake(struct gw_recorder *r, uint64_t at_ns)
{
	(void)gw_timer_set(r->sources->env->loop, &r->timer, at_ns); /* Without memory, the next version tries again. */
}

void gw_completion_show(struct gw_recorder *r)
{
	struct gw_ledger *ledger = gw_node_ledger(r->sources->env->node);

	if (r->pool)
		gw_island_pool_show_steps(r->pool, r->log);
	if (r->publisher)
		gw_runs_count_steps(&ledger->runs, r->log);
	ledger->steps.has_changed = 1;
	gw_history_look(r->sources->history);
	r->changed_ns = now_of(r);
	wake(r, now_of(r));
}

/* --- figures --- */

static double seconds_between(uint64_t from_ns, uint64_t to_ns)
{
	return (double)(to_ns - gw_min_u64(from_ns, to_ns)) / 1e9;
}

static void set_duration(struct gw_step_record *record, enum gw_step_figure figure, int64_t ns)
{
	if (ns >= 0)
		record->figures[figure] = (double)ns / 1e9;
}

static uint64_t find_end_of_wait(const struct gw_open_step *step)
{
	if (!step->pool.awaited_ns)
		return step->released_ns;
	return gw_max_u64(step->released_ns, step->served_ns ? step->served_ns : gw_clock_wall_ns());
}

/* The trainer is held up until it is released, and again while an update call waits for the islands. */
static void set_trainer_figures(struct gw_step_record *record, const struct gw_open_step *step)
{
	const uint64_t released_ns = step->released_ns ? step->released_ns : record->published_ns;
	const uint64_t finished_ns = gw_max_u64(step->finished_ns, record->published_ns);
	double *figures = record->figures;

	if (!step->handed_ns)
		return;
	figures[GW_STEP_ENCODE_S] = seconds_between(step->handed_ns, record->published_ns);
	if (step->served_ns)
		figures[GW_STEP_SERVED_S] = seconds_between(step->handed_ns, gw_max_u64(step->served_ns, finished_ns));
	if (!step->released_ns)
		return;
	figures[GW_STEP_UPDATE_WAIT_S] = seconds_between(step->handed_ns, released_ns);
	if (step->pool.awaited_ns)
		figures[GW_STEP_UPDATE_WAIT_S] +=
			seconds_between(gw_max_u64(step->pool.awaited_ns, released_ns), find_end_of_wait(step));
}

static void take_delivery(struct gw_recorder *r, struct gw_open_step *step, const struct gw_delivery *d)
{
	struct gw_step_record *record = gw_step_log_at(r->log, step->pool.serial);

	if (!record)
		return;
	set_duration(record, GW_STEP_DELIVER_S, d->deliver_ns);
	set_duration(record, GW_STEP_STAGE_S, d->stage_ns);
	set_duration(record, GW_STEP_PAUSE_S, d->pause_ns);
	if (!step->handed_ns)
		step->handed_ns = d->handed_ns;
	if (step->pool.verdict != GW_POOL_ABSTAINS)
		return;
	step->is_settled = !d->late_hosts;
	step->served_ns = step->is_settled ? d->served_ns : 0;
}

/* The trainer gets its answer when all precisions have the version, by which time the islands of the first may have
 * served it for long. A precision that has failed leaves the publishers idle. */
static void follow_precisions(const struct gw_recorder *r, struct gw_open_step *step)
{
	int is_lacking = 0, is_busy = gw_publisher_is_busy(r->publisher);

	for (const struct gw_publisher *p = r->publisher->next; p; p = p->next) {
		is_busy |= gw_publisher_is_busy(p);
		if (!gw_precision_has_run(p) || p->rec.newest < step->pool.version)
			is_lacking = 1;
		else if (p->rec.newest == step->pool.version)
			step->finished_ns = gw_max_u64(step->finished_ns, p->handover.announced_ns);
	}
	step->awaits_precisions = is_lacking && is_busy;
	/* A trainer that publishes in the background has gone on earlier. */
	if (step->released_ns >= step->published_ns)
		step->released_ns = gw_max_u64(step->released_ns, step->finished_ns);
}

/* --- completing --- */

static int is_listed(const struct gw_recorder *r, const char *adapter)
{
	const struct gw_head *head = gw_board_head(gw_node_board(r->sources->env->node), r->log->policy);

	for (uint32_t i = 0; head && i < head->adapters.count; i++)
		if (!strcmp(head->adapters.v[i].name, adapter))
			return 1;
	return 0;
}

/* No update call would wait any longer, and nobody serves an adapter that has been withdrawn or abandoned. */
static int is_given_up(const struct gw_recorder *r, const struct gw_open_step *step)
{
	const struct gw_step_record *record = gw_step_log_at(r->log, step->pool.serial);

	if (!record || record->is_abandoned)
		return 1;
	if (step->pool.adapter[0] && !is_listed(r, step->pool.adapter))
		return 1;
	return now_of(r) >= step->opened_ns + r->sources->env->cfg->pool_update_timeout;
}

static bool awaits_report(const struct gw_pool_watched *w)
{
	const uint64_t since_ns = gw_clock_wall_ns() - w->served_ns;

	return w->verdict == GW_POOL_SERVES && !w->has_report &&
	       since_ns < (w->expects_report ? REPORT_MAX_NS : REPORT_MIN_NS);
}

static int is_under_way(const struct gw_open_step *step)
{
	return step->awaits_precisions || step->pool.verdict == GW_POOL_WAITS || awaits_report(&step->pool);
}

static struct gw_step_end find_end(const struct gw_step_record *record, const struct gw_open_step *step)
{
	struct gw_step_end end = {.serial = record->serial};

	if (step->released_ns)
		end.after_s = (double)(int64_t)(find_end_of_wait(step) - record->published_ns) / 1e9;
	end.idle_s = step->pool.was_idle ? end.after_s : 0;
	return end;
}

/* Returns the end of the job's previous step, or else the oldest end, whose place the job may take. */
static struct gw_step_end *place_of_end(struct gw_recorder *r, const struct gw_step_record *previous)
{
	struct gw_step_end *oldest = r->ends;

	for (struct gw_step_end *end = r->ends; end < r->ends + GW_STEP_JOBS_MAX; end++) {
		if (previous && end->serial == previous->serial)
			return end;
		if (end->serial < oldest->serial)
			oldest = end;
	}
	*oldest = (struct gw_step_end){0};
	return oldest;
}

/* A trainer that has handed a version over before the last update call ended was not waiting for that call. */
static int begins_with(const struct gw_step_record *record, const struct gw_step_end *last_end)
{
	const double encode_s = isnan(record->figures[GW_STEP_ENCODE_S]) ? 0 : record->figures[GW_STEP_ENCODE_S];

	return last_end->after_s < record->figures[GW_STEP_STEP_S] - encode_s;
}

/* A step ends when the trainer can go on, so that its waits are parts of it. Until now it has been taken to last from
 * one publication to the next. That is also when its tokens were counted, so their rate changes only by idle waits. */
static void end_with_trainer(struct gw_recorder *r, struct gw_step_record *record, const struct gw_open_step *step)
{
	struct gw_step_end *last_end = place_of_end(r, gw_step_log_previous(r->log, record->adapter, record));
	const struct gw_step_end begin = begins_with(record, last_end) ? *last_end : (struct gw_step_end){0};
	const struct gw_step_end end = find_end(record, step);
	const double counted_s = record->figures[GW_STEP_STEP_S];
	const double length_s = counted_s + end.after_s - begin.after_s;
	const double generating_s = counted_s + end.idle_s - begin.idle_s;

	*last_end = end;
	if (length_s > 0)
		record->figures[GW_STEP_STEP_S] = length_s;
	if (generating_s > 0)
		record->figures[GW_STEP_TOKENS_PER_S] *= counted_s / generating_s;
}

static void complete(struct gw_recorder *r, const struct gw_open_step *step)
{
	struct gw_step_record *record = gw_step_log_at(r->log, step->pool.serial);

	if (!record)
		return;
	set_trainer_figures(record, step);
	if (step->pool.has_report)
		record->figures[GW_STEP_UPDATE_WAIT_S] = step->pool.reported_wait_s;
	end_with_trainer(r, record, step);
	record->is_complete = 1;
	if (step->served_ns)
		r->serving_ns = step->served_ns - gw_min_u64(record->published_ns, step->served_ns);
}

static void complete_settled(struct gw_recorder *r)
{
	size_t kept = 0;

	for (const struct gw_open_step *step = r->open; step < r->open + r->open_n; step++) {
		if (step->is_asked && (step->is_settled || is_given_up(r, step)))
			complete(r, step);
		else
			r->open[kept++] = *step;
	}
	if (kept == r->open_n)
		return;
	r->open_n = kept;
	gw_completion_show(r);
}

/* --- queries --- */

static void end_query(struct gw_recorder *r)
{
	r->is_asking = 0;
	complete_settled(r);
	wake(r, now_of(r));
}

/* The pool decides when the version is served, in place of the engines' hosts. */
static void adopt_pool_record(struct gw_recorder *r, struct gw_open_step *step, const struct gw_step_log *theirs)
{
	struct gw_step_record *own = gw_step_log_at(r->log, step->pool.serial);
	const int is_same_run = !memcmp(theirs->run, r->log->run, sizeof theirs->run);
	const struct gw_step_record *other =
		own && is_same_run ? gw_step_log_find(theirs, own->adapter, own->version) : NULL;

	/* The pool's host may not have heard of the version yet. */
	if (theirs->last_serial < step->published_ns)
		step->is_settled = 0;
	if (!other || other->published_ns != step->published_ns)
		return;
	for (enum gw_step_figure figure = 0; figure < GW_STEP_FIGURES; figure++)
		if (isnan(own->figures[figure]))
			own->figures[figure] = other->figures[figure];
	/* A host that does not publish knows this figure only from the trainer's report. */
	step->pool.reported_wait_s = other->figures[GW_STEP_UPDATE_WAIT_S];
	step->pool.has_report = !isnan(step->pool.reported_wait_s);
	step->is_settled = other->is_complete;
	step->served_ns = 0;
	if (step->handed_ns && other->figures[GW_STEP_SERVED_S] >= 0)
		step->served_ns = step->handed_ns + (uint64_t)(other->figures[GW_STEP_SERVED_S] * 1e9);
}

static void on_pool_records(void *recorder, const struct gw_m_status_reply *reply)
{
	struct gw_recorder *r = recorder;
	struct gw_step_log *theirs = reply ? malloc(sizeof *theirs) : NULL;

	for (size_t i = 0; theirs && i < reply->hosts.n; i++) {
		if (!reply->hosts.v[i].has_pool || !gw_step_log_unpack(theirs, reply->hosts.v[i].ledger))
			continue;
		for (struct gw_open_step *step = r->open; step < r->open + r->open_n; step++)
			adopt_pool_record(r, step, theirs);
		break;
	}
	free(theirs);
	end_query(r);
}

/* Returns whether a query has begun. */
static int ask_other_pool(struct gw_recorder *r, const struct gw_delivery_survey *survey)
{
	struct gw_m_ctl_mesh q = gw_history_question(survey->policy, GW_STEPS_QUERY);

	for (const struct gw_r_host_status *h = survey->records; !r->pool && h < survey->records + survey->count; h++) {
		if (!h->has_pool || gw_text_order(h->policy, survey->policy))
			continue;
		q.host = h->name;
		return !gw_surveys_ask(r->sources->surveys, &q, on_pool_records, r);
	}
	return 0;
}

static void take_ledgers(struct gw_recorder *r, const struct gw_delivery_survey *survey)
{
	const uint64_t publisher_ahead_ns = (uint64_t)gw_delivery_publisher_ahead_ns(survey);
	struct gw_delivery deliveries[GW_POOL_WATCHED_MAX];
	struct gw_open_step *steps[GW_POOL_WATCHED_MAX];
	size_t n = 0;

	for (struct gw_open_step *step = r->open; step < r->open + r->open_n; step++) {
		if (!step->is_asked)
			continue;
		if (step->pool.verdict == GW_POOL_SERVES)
			step->served_ns = step->pool.served_ns + publisher_ahead_ns;
		/* Ledgers have no entries for adapters. */
		step->is_settled = step->pool.verdict != GW_POOL_WAITS;
		if (step->pool.adapter[0])
			continue;
		deliveries[n] = (struct gw_delivery){.version = step->pool.version, .published_ns = step->published_ns};
		steps[n++] = step;
	}
	gw_deliveries_find(survey, deliveries, n);
	for (size_t i = 0; i < n; i++)
		take_delivery(r, steps[i], &deliveries[i]);
}

static void on_ledgers(void *recorder, const struct gw_m_status_reply *reply)
{
	struct gw_recorder *r = recorder;
	struct gw_delivery_survey survey = {.policy = gw_text_of(r->log->policy), .run = r->log->run};

	if (reply) {
		survey.records = reply->hosts.v;
		survey.count = reply->hosts.n;
		take_ledgers(r, &survey);
	}
	if (reply && r->publisher) {
		gw_runs_count_hosts(&gw_node_ledger(r->sources->env->node)->runs, r->log, survey.records, survey.count,
				    gw_clock_wall_ns());
		gw_history_look(r->sources->history);
	}
	if (!reply || !r->open_n || !ask_other_pool(r, &survey))
		end_query(r);
}

/* The query asks for two further entries, since versions may be published while it is under way. */
static void ask_ledgers(struct gw_recorder *r)
{
	struct gw_m_ctl_mesh q = {.policy = gw_text_of(r->log->policy), .last = 2};

	for (size_t i = 0; r->open_n && i < r->log->n; i++)
		if (!r->log->v[i].adapter[0] && r->log->v[i].serial >= r->open[0].pool.serial)
			q.last++;
	for (struct gw_open_step *step = r->open; step < r->open + r->open_n; step++)
		step->is_asked = !is_under_way(step) || is_given_up(r, step);
	r->asked_ns = now_of(r);
	r->is_asking = !gw_surveys_ask_all_precisions(r->sources->surveys, &q, on_ledgers, r);
}

/* --- when to ask --- */

/* Without a verdict of the pool, the first query comes when the version should have arrived, and others ever later. */
static uint64_t query_due_ns(const struct gw_recorder *r, const struct gw_open_step *step)
{
	const uint64_t expected_ns = step->opened_ns + gw_min_u64(r->serving_ns + r->serving_ns / 4, BACKOFF_MAX_NS);

	if (is_under_way(step))
		return is_given_up(r, step) ? 0 : UINT64_MAX;
	if (step->pool.verdict != GW_POOL_ABSTAINS)
		return 0;
	if (r->asked_ns < expected_ns)
		return gw_max_u64(expected_ns, step->opened_ns + POLL_MIN_NS);
	return r->asked_ns + gw_min_u64((r->asked_ns - step->opened_ns) / 2, BACKOFF_MAX_NS);
}

/* Hosts go on fetching and serving after a step. The longer ago that was, the less often they are asked. */
static uint64_t totals_due_ns(const struct gw_recorder *r)
{
	const uint64_t quiet_ns = r->asked_ns - gw_min_u64(r->changed_ns, r->asked_ns);

	if (!r->publisher)
		return UINT64_MAX;
	return r->asked_ns + gw_min_u64(gw_max_u64(quiet_ns / 2, TOTALS_MIN_NS), TOTALS_MAX_NS);
}

static uint64_t pace_ns(const struct gw_recorder *r)
{
	const size_t members = gw_roster_count(gw_mesh_roster(gw_node_mesh(r->sources->env->node)));

	return gw_max_u64(members * PACE_MEMBER_NS, PACE_MIN_NS);
}

static void on_timer(void *recorder)
{
	struct gw_recorder *r = recorder;
	const uint64_t now_ns = now_of(r);
	uint64_t due_ns = totals_due_ns(r), poll_ns;

	if (r->is_asking || (!r->open_n && !r->publisher))
		return;
	for (struct gw_open_step *step = r->open; step < r->open + r->open_n; step++) {
		if (r->pool)
			gw_island_pool_judge_step(r->pool, &step->pool);
		if (step->awaits_precisions)
			follow_precisions(r, step);
		due_ns = gw_min_u64(due_ns, query_due_ns(r, step));
	}
	if (now_ns >= gw_max_u64(due_ns, r->asked_ns + pace_ns(r)))
		ask_ledgers(r);
	poll_ns = r->open_n ? (now_ns - r->open[r->open_n - 1].opened_ns) / 8 : POLL_MAX_NS;
	wake(r, now_ns + gw_min_u64(gw_max_u64(poll_ns, POLL_MIN_NS), POLL_MAX_NS));
}

/* --- opening and stopping --- */

void gw_completion_init(struct gw_recorder *r)
{
	r->timer = (struct gw_timer){.fire = on_timer, .ctx = r};
}

/* A record must be complete before it is merged, also if those after it were completed at once. */
static int is_overtaken(const struct gw_recorder *r, const struct gw_open_step *step)
{
	const struct gw_step_log *log = r->log;

	return log->n > GW_POOL_WATCHED_MAX && step->pool.serial < log->v[log->n - GW_POOL_WATCHED_MAX].serial;
}

void gw_completion_add(struct gw_recorder *r, const struct gw_open_step *step)
{
	_Static_assert((int)GW_POOL_WATCHED_MAX < (int)GW_STEPS_RECENT, "an open record must not be merged");

	while (r->open_n && (r->open_n == GW_POOL_WATCHED_MAX || is_overtaken(r, r->open))) {
		complete(r, r->open);
		memmove(r->open, r->open + 1, --r->open_n * sizeof *r->open);
	}
	r->open[r->open_n] = *step;
	r->open[r->open_n++].opened_ns = now_of(r);
	set_trainer_figures(gw_step_log_at(r->log, step->pool.serial), step);
	wake(r, now_of(r));
}

void gw_completion_stop(struct gw_recorder *r)
{
	gw_surveys_cancel(r->sources->surveys, r);
	gw_timer_stop(r->sources->env->loop, &r->timer);
	r->open_n = 0;
	r->is_asking = 0;
	r->serving_ns = 0;
}
