#include "tools/cli/host/supervisor.h"

#include <assert.h>

/* An engine that has run for this long is not counted as failing over and over. */
#define STABLE_NS (600 * SECOND_NS)

/* A link that is slower than the publisher may never complete a stream, but does complete an anchor. */
enum { STREAM_FAILURES_MAX = 3 };
/* A watched start may have died by chance, so at first only one start is unwatched, and then this many times more. */
enum { UNWATCHED_GROWTH = 8 };

static void check_invariants(const struct supervisor *m)
{
	const struct start *t = &m->start;

	assert(m->unwatched_left <= m->unwatched_starts);
	assert(m->failed_starts < FAILED_STARTS_MAX || m->state == SUPERVISOR_FINISHED);
	assert(!m->lacks_room || m->state == SUPERVISOR_PREPARING || m->state == SUPERVISOR_FINISHED);
	assert(!t->is_streamed || !t->is_unwatched);
	if (supervisor_runs_engine(m)) {
		assert(t->cause == END_NONE);
		assert(!t->is_announced || m->state == SUPERVISOR_SERVING);
		assert(!t->is_unwatched || m->unwatched_left);
	}
	if (m->state == SUPERVISOR_ENDING || m->state == SUPERVISOR_BACKING_OFF)
		assert(t->cause != END_NONE && t->reached >= SUPERVISOR_STARTED && t->reached <= SUPERVISOR_SERVING);
	assert(!end_is_final(t->cause) || m->state == SUPERVISOR_ENDING || m->state == SUPERVISOR_FINISHED);
}

/* --- Before a start --- */

/* After failures a directory is only preferred. An engine that might serve must not wait for somebody to free space. */
enum gw_stream_wish supervisor_wish(const struct supervisor *m)
{
	const bool prefers_directory = m->unwatched_left || m->stream_failures >= STREAM_FAILURES_MAX;

	if (!m->can_stream || (prefers_directory && !m->lacks_room))
		return GW_STREAM_WISH_DIRECTORY;
	return m->has_own_loader ? GW_STREAM_WISH_DIRECTORY_IF_ANY : GW_STREAM_WISH_BEST;
}

static bool is_detached(const struct daemon_view *d)
{
	return d->pid < 0 || (d->has_answered && !d->is_attached);
}

static enum order_kind prepare(struct supervisor *m, const struct look *l)
{
	const bool is_streamed = l->source == SOURCE_STREAM;

	if (l->wants_other_precision) {
		m->state = SUPERVISOR_FINISHED;
		return ORDER_NEXT_PRECISION;
	}
	if (l->source == SOURCE_UNDECIDED) {
		m->lacks_room |= l->daemon.trouble == GW_TROUBLE_DISK;
		return ORDER_NONE;
	}
	m->lacks_room = false;
	if (l->source == SOURCE_STREAM_FAILED) {
		m->stream_failures++;
		return ORDER_NONE;
	}
	/* An unwatched engine takes each version from a directory, so it is of no use on a host that has to stream. */
	m->start = (struct start){.is_streamed = is_streamed,
				  .is_unwatched = m->unwatched_left && !is_streamed,
				  .began_ns = l->now_ns,
				  .looked_ns = l->now_ns,
				  .verified_by = -1};
	m->state = is_detached(&l->daemon) ? SUPERVISOR_LOADING : SUPERVISOR_STARTED;
	return ORDER_START;
}

/* --- While the engine runs --- */

static void advance(struct supervisor *m, const struct look *l, struct order *out)
{
	const struct daemon_view *d = &l->daemon;
	const bool was_loading = m->state < SUPERVISOR_VERIFIED;
	struct start *t = &m->start;

	if (d->is_verified)
		t->verified_by = d->pid;
	t->is_announced &= d->pid == t->announced_by;
	if (m->state == SUPERVISOR_STARTED && is_detached(d))
		m->state = SUPERVISOR_LOADING;
	if (m->state == SUPERVISOR_LOADING && d->is_verified)
		m->state = SUPERVISOR_VERIFIED;
	if (m->state == SUPERVISOR_VERIFIED && d->gate_is_ready)
		m->state = SUPERVISOR_OPEN;
	/* An engine attaches before its HTTP server is up. */
	if (!t->is_announced && d->gate_is_ready && l->answers_health) {
		m->state = SUPERVISOR_SERVING;
		t->announced_by = d->pid;
		out->announces = t->is_announced = true;
	}
	/* The plugin reads the weights again if the daemon does not recognise them, so attaching is not enough. */
	out->has_loaded = was_loading && m->state >= SUPERVISOR_VERIFIED;
	if (out->has_loaded)
		m->stream_failures = 0;
	if (m->state >= SUPERVISOR_OPEN && !t->is_unwatched)
		m->unwatched_left = m->unwatched_starts = 0;
}

static struct order follow(struct supervisor *m, const struct look *l)
{
	struct start *t = &m->start;
	struct order out = {};

	if (!l->has_died)
		advance(m, l, &out);
	t->cause = supervisor_find_cause(m, l);
	if (t->cause == END_NONE)
		return out;
	t->reached = m->state;
	t->has_died = l->has_died;
	t->has_usage_error = l->has_died && l->has_usage_error;
	t->has_asked_for_restart = !l->has_died && l->daemon.has_stopped;
	m->state = SUPERVISOR_ENDING;
	out.kind = ORDER_END;
	return out;
}

/* --- After a start --- */

/* A start that has failed may succeed in a plainer way. Returns false if it has not failed, or no such way is left. */
static bool fall_back(struct supervisor *m)
{
	const struct start *t = &m->start;

	if (t->reached >= SUPERVISOR_OPEN || end_is_planned(t->cause) || t->has_usage_error || t->is_unwatched)
		return false;
	/* Another of its hosts may have ended it, and a self-test that asks for a restart has remembered its result. */
	if (!m->failed_starts && (t->has_died ? m->spans_hosts : t->has_asked_for_restart))
		return true;
	if (t->is_streamed && t->has_died && t->reached < SUPERVISOR_VERIFIED)
		m->stream_failures = STREAM_FAILURES_MAX; /* It may read its files in a way that no stream serves. */
	else if (!m->unwatched_left)
		m->unwatched_left = m->unwatched_starts = gw_max_u64(1, UNWATCHED_GROWTH * m->unwatched_starts);
	return true;
}

static void count_start(struct supervisor *m, uint64_t now_ns)
{
	const struct start *t = &m->start;
	const bool is_planned = end_is_planned(t->cause), was_verified = t->reached >= SUPERVISOR_VERIFIED;

	m->has_worked |= was_verified || is_planned;
	m->stream_failures += t->cause == END_STREAM_FAILED;
	if (t->is_unwatched)
		m->unwatched_left -= was_verified || is_planned;
	/* A request may end an engine that serves, so only starts that fail are a reason to give up. */
	m->failed_starts = t->reached >= SUPERVISOR_OPEN || is_planned ? 0 : m->failed_starts + 1;
	if (is_planned || (was_verified && now_ns - t->began_ns > STABLE_NS))
		m->failures = 0;
	m->ended_ns = now_ns;
	m->restart_ns = now_ns + backoff_ns(m->failures);
	m->failures += !is_planned;
}

static enum order_kind review(struct supervisor *m, const struct look *l)
{
	const bool has_plainer_way = fall_back(m);

	count_start(m, l->now_ns);
	m->state = SUPERVISOR_FINISHED;
	if (end_is_final(m->start.cause))
		return ORDER_GIVE_UP;
	/* It has wrong arguments or too little memory. On several hosts it may have met the remains of another start.
	 */
	if (m->start.has_died && !has_plainer_way && !m->has_worked && !m->spans_hosts)
		return ORDER_GIVE_UP;
	if (m->failed_starts == FAILED_STARTS_MAX)
		return ORDER_GIVE_UP_TRYING;
	m->state = SUPERVISOR_BACKING_OFF;
	return ORDER_START_AGAIN;
}

/* The daemon plans a stream for the engine that it takes to be attached, so the last one must have gone. */
static void back_off(struct supervisor *m, const struct look *l)
{
	const bool lingers = m->can_stream && l->daemon.is_verified && l->now_ns < m->ended_ns + DETACHED_NS;

	if (l->now_ns >= m->restart_ns && !lingers)
		m->state = SUPERVISOR_PREPARING;
}

struct order supervisor_step(struct supervisor *m, const struct look *l)
{
	struct order out = {};

	assert(m->state != SUPERVISOR_FINISHED);
	if (m->state == SUPERVISOR_PREPARING)
		out.kind = prepare(m, l);
	else if (supervisor_runs_engine(m))
		out = follow(m, l);
	else if (m->state == SUPERVISOR_ENDING)
		out.kind = review(m, l);
	else
		back_off(m, l);
	check_invariants(m);
	return out;
}
