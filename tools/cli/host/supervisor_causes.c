/* Decides whether a running engine has to end. proto/TIMEOUTS.md has the rule for engines that hang. */
#include <assert.h>

#include "tools/cli/host/supervisor.h"

/* A daemon repeats the notice of an engine for ten seconds after that engine has gone. */
#define OLD_NOTICE_NS (12 * SECOND_NS)
/* The daemon may hear of a detachment this long after the worker's end was seen. */
#define NOTICED_NS (5 * SECOND_NS)
/* An engine that is known to be damaged is restarted if no repair has been under way for this long. */
#define REPAIR_NS (60 * SECOND_NS)
/* After a longer gap, the machine was frozen or the daemon was away, and nobody has watched the engine. */
#define GAP_NS (5 * SECOND_NS)

/* This makes 30 minutes of the default limit. SGLang expects a compilation to take up to 20. */
enum { BUSY_FACTOR = 6 };
/* Health checks and the engines' polling threads stay below these. */
enum { BUSY_PERCENT = 5, WORK_BYTES = 1 << 20 };

bool supervisor_needs_health(const struct supervisor *m, pid_t daemon)
{
	return !m->start.is_announced || daemon != m->start.announced_by || m->start.hang.is_stalled;
}

bool supervisor_needs_usage(const struct supervisor *m, uint64_t now_ns)
{
	return m->start.hang.is_stalled && now_ns - m->start.hang.sampled_ns >= SECOND_NS;
}

uint64_t supervisor_limit_ns(const struct look *l)
{
	return gw_max_u64(l->own_limit_ns, l->stall_ns);
}

uint64_t supervisor_patience_ns(const struct look *l)
{
	return l->stall_ns ? (BUSY_FACTOR + 1) * supervisor_limit_ns(l) : UINT64_MAX;
}

/* --- Its health --- */

static bool is_damaged(struct supervisor *m, const struct look *l)
{
	const struct daemon_view *d = &l->daemon;
	const bool is_wrong = d->is_poisoned && l->has_current;
	const bool lacks_memory = d->has_error && d->notice == GW_ENGINE_NOTICE_NO_MEMORY;
	struct start *t = &m->start;

	if (m->state < SUPERVISOR_VERIFIED || !(is_wrong || lacks_memory))
		t->damaged_ns = 0;
	else if (!d->is_poisoned || !d->is_working) /* Otherwise a repair is on its way. */
		t->damaged_ns += gw_min_u64(l->now_ns - t->looked_ns, GAP_NS);
	return t->damaged_ns > gw_max_u64(REPAIR_NS, l->stall_ns);
}

/* Neither sign is enough alone: the daemon also detaches an engine that is in a long step, and a healthy engine has
 * helpers that end. The other workers do not matter, since they may spin while they wait for the lost one. */
static bool has_lost_worker(struct start *t, const struct look *l)
{
	const struct daemon_view *d = &l->daemon;

	if (d->is_attached || d->trouble == GW_TROUBLE_RELOADS || d->pid != t->verified_by) {
		t->loss.detached_ns = 0;
		return false;
	}
	if (!t->loss.detached_ns) {
		t->loss.detached_ns = l->now_ns;
		t->loss.was_sudden = !t->hang.is_stalled;
	}
	if (!t->loss.process_ended_ns || l->now_ns - t->loss.detached_ns <= DETACHED_NS)
		return false;
	if (t->loss.process_ended_ns + NOTICED_NS < t->loss.detached_ns)
		return false;
	return t->loss.was_sudden || t->loss.process_ended_ns <= t->loss.detached_ns + NOTICED_NS;
}

static bool is_stalled(const struct supervisor *m, const struct look *l)
{
	const struct daemon_view *d = &l->daemon;
	const bool is_late = d->trouble == GW_TROUBLE_ENGINE_BUSY || d->trouble == GW_TROUBLE_ENGINE_NOT_FOLLOWING;

	if (m->state < SUPERVISOR_VERIFIED && !d->is_verified) {
		if (d->is_attached || d->has_cause || l->waits_for_shard)
			return false;
		/* The plugin's watch may hang. Without it, or on several hosts, a start may wait for a good reason. */
		if (m->start.is_unwatched || m->spans_hosts)
			return false;
	}
	if (!d->is_attached)
		return true;
	if (d->is_poisoned)
		return false;
	if (is_late && d->has_error && d->served == m->start.served)
		return true;
	return d->trouble == GW_TROUBLE_ENGINE_SILENT && !d->gate_is_ready;
}

/* Finished compiler runs and bulk reads are real work, and start the time again. Processor time alone is not, because a
 * process that waits for a hung GPU spins. It may be a long computation, though, so it slows the clock. So does an
 * engine's part on other hosts, which cannot be seen. */
static void count_stalled_time(struct hang *h, const struct look *l, bool spans_hosts)
{
	const uint64_t elapsed_ns = l->now_ns - h->sampled_ns;
	const struct usage *before = &h->usage, *now = &l->usage;
	const bool has_compiled = now->ended_processor_ns >= before->ended_processor_ns + SECOND_NS;
	const bool has_read = now->read_bytes >= before->read_bytes + WORK_BYTES * (elapsed_ns / SECOND_NS);
	const bool computes = now->processor_ns > before->processor_ns + elapsed_ns / 100 * BUSY_PERCENT;

	assert(elapsed_ns >= SECOND_NS);
	if (!h->sampled_ns || has_compiled || has_read)
		h->stalled_ns = 0;
	else if (computes || now->is_runnable || spans_hosts)
		h->stalled_ns += gw_min_u64(elapsed_ns, GAP_NS) / BUSY_FACTOR;
	else
		h->stalled_ns += gw_min_u64(elapsed_ns, GAP_NS);
	h->usage = *now;
	h->sampled_ns = l->now_ns;
}

static bool hangs(struct supervisor *m, const struct look *l)
{
	struct hang *h = &m->start.hang;

	if (!is_stalled(m, l)) {
		/* A commit opens the gate of a silent engine for a while, which is no recovery. */
		if (!l->daemon.gate_is_ready || l->answers_health)
			*h = (struct hang){};
		return false;
	}
	h->is_stalled = true;
	if (l->has_usage)
		count_stalled_time(h, l, m->spans_hosts);
	return l->stall_ns && h->stalled_ns > supervisor_limit_ns(l);
}

static enum end_cause judge_health(struct supervisor *m, const struct look *l)
{
	enum end_cause cause = END_NONE;

	if (is_damaged(m, l))
		cause = END_DAMAGED;
	else if (has_lost_worker(&m->start, l))
		cause = END_LOST_WORKER;
	else if (hangs(m, l))
		cause = END_HANGS;
	m->start.served = l->daemon.served;
	m->start.looked_ns = l->now_ns;
	return cause;
}

/* --- What it needs, and what it says --- */

static enum end_cause find_planned(const struct supervisor *m, const struct look *l)
{
	const struct daemon_view *d = &l->daemon;
	const bool is_loading = m->state < SUPERVISOR_VERIFIED;
	const bool is_in_service = m->start.is_announced && !l->has_died;

	if (l->has_stream_failed)
		return END_STREAM_FAILED;
	if (l->has_other_policy && d->has_answered && !is_in_service)
		return END_OTHER_POLICY;
	/* The daemon closes the gate when the requests that need the old version have ended. */
	if (l->has_other_files && (!is_in_service || (d->has_answered && !d->gate_is_ready)))
		return END_OTHER_FILES;
	if (l->has_wrong_base && is_loading)
		return END_WRONG_BASE;
	return l->has_died && l->has_checkpoint_vanished && is_loading ? END_CHECKPOINT_GONE : END_NONE;
}

static enum end_cause read_notice(const struct supervisor *m, const struct look *l)
{
	const struct daemon_view *d = &l->daemon;

	/* The daemon poisons an engine that needs other files, and may still be writing their directory. */
	if (!d->has_stopped || d->is_poisoned || l->now_ns - m->start.began_ns <= OLD_NOTICE_NS)
		return END_NONE;
	if (d->notice == GW_ENGINE_NOTICE_INCOMPLETE)
		return END_INCOMPLETE;
	if (d->notice == GW_ENGINE_NOTICE_HOOK_REQUIRED)
		return END_HOOK_REQUIRED;
	if (l->has_died)
		return END_DIED;
	/* An engine that cannot reload safely takes each version by a restart. */
	return d->notice == GW_ENGINE_NOTICE_CANNOT_LOAD && l->has_current_moved ? END_CANNOT_LOAD : END_STOPPED;
}

enum end_cause supervisor_find_cause(struct supervisor *m, const struct look *l)
{
	enum end_cause cause = find_planned(m, l);

	assert(supervisor_runs_engine(m));
	if (l->has_lost_process)
		m->start.loss.process_ended_ns = l->now_ns;
	if (cause == END_NONE)
		cause = read_notice(m, l);
	if (cause != END_NONE)
		return cause;
	if (l->has_died)
		return END_DIED;
	return l->daemon.has_answered ? judge_health(m, l) : END_NONE;
}
