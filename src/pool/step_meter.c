#include "pool/step_meter.h"

#include <assert.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/num.h"
#include "gate/pick.h"
#include "gate/want.h"

struct gw_step_name gw_step_name_of_adapter(const char *name, uint64_t version)
{
	const size_t stem = gw_adapter_stem_bytes(name), digits = stem + strlen("-v");
	struct gw_step_name out = {.version = version};
	uint64_t number;

	(void)snprintf(out.adapter, sizeof out.adapter, "%s", name);
	if (stem && stem < sizeof out.adapter &&
	    gw_pick_digits(name + digits, strlen(name) - digits, INT64_MAX, &number)) {
		out.adapter[stem] = 0;
		out.version = number;
	}
	return out;
}

/* --- jobs --- */

static void begin_step(struct gw_step_job *job, uint64_t now_ns)
{
	job->step = (struct gw_step_counts){.began_ns = now_ns};
	job->busy_since_ns = now_ns;
}

/* Requests that are running keep their place, since their ends will be counted there. */
static void begin_job(struct gw_step_job *job, const struct gw_step_name *name, uint64_t now_ns)
{
	*job = (struct gw_step_job){.newest = *name, .used_ns = now_ns, .running = job->running};
	begin_step(job, now_ns);
}

void gw_step_meter_begin(struct gw_step_meter *m, const uint8_t run[GW_RUN_BYTES], uint64_t newest, uint64_t now_ns)
{
	memcpy(m->run, run, sizeof m->run);
	m->has_begun = true;
	m->last_job = 0;
	begin_job(m->jobs, &(struct gw_step_name){.version = newest}, now_ns);
	for (size_t i = 1; i < GW_STEP_JOBS_MAX; i++)
		begin_job(&m->jobs[i], &(struct gw_step_name){0}, 0);
}

static struct gw_step_job *find_job(struct gw_step_meter *m, const char *adapter)
{
	for (size_t i = 0; i < GW_STEP_JOBS_MAX; i++)
		if (!strcmp(m->jobs[i].newest.adapter, adapter))
			return &m->jobs[i];
	return NULL;
}

/* A new adapter takes the place of the one that has not published for longest. */
static struct gw_step_job *open_job(struct gw_step_meter *m, const struct gw_step_name *name, uint64_t now_ns)
{
	struct gw_step_job *job = find_job(m, name->adapter);

	if (job)
		return job;
	job = &m->jobs[1];
	for (size_t i = 2; i < GW_STEP_JOBS_MAX; i++)
		if (m->jobs[i].used_ns < job->used_ns)
			job = &m->jobs[i];
	begin_job(job, name, now_ns);
	return job;
}

void gw_step_meter_note_newest(struct gw_step_meter *m, const struct gw_step_name *name, uint64_t now_ns)
{
	struct gw_step_job *job = open_job(m, name, now_ns);

	job->newest = *name;
	job->used_ns = now_ns;
	m->last_job = (size_t)(job - m->jobs);
}

/* --- a step's figures --- */

/* A trainer that has no rollouts running when it publishes is taken to have waited while it had some. Of any other
 * trainer, only its own report can tell. */
static double find_rollout_wait(const struct gw_step_job *job)
{
	if (job->step.reports)
		return job->step.waited_s;
	if (job->has_reporting_trainer || job->running || !job->step.rollouts)
		return NAN;
	return (double)job->step.busy_ns / 1e9;
}

/* The engines' counts are yet to come if they are below what the replies prove. The next step then gets all of them. */
static bool are_counts_late(const struct gw_step_job *job)
{
	return job->needs_engine_tokens && job->step.engine_tokens < gw_max_u64(job->step.tokens, job->step.rollouts);
}

/* The engines' counters come seconds late and cover all jobs, so they serve only if the replies do not tell. They go on
 * serving in steps without rollouts, which get the late counts. */
static double find_tokens(const struct gw_step_meter *m, const struct gw_step_job *job)
{
	if (!job->needs_engine_tokens)
		return (double)job->step.tokens;
	if (are_counts_late(job))
		return NAN;
	return m->has_engine_tokens && !job->step.is_shared ? (double)job->step.engine_tokens : NAN;
}

struct gw_step_load gw_step_meter_end_step(struct gw_step_meter *m, const struct gw_step_name *name, double step_s,
					   uint64_t now_ns)
{
	struct gw_step_job *job = open_job(m, name, now_ns);
	const struct gw_step_counts *step = &job->step;
	/* The meter hears of each version a varying time after its publication, and the record must agree with itself.
	 */
	const double counted_s = step->is_whole && step_s > 0 ? step_s : (double)(now_ns - step->began_ns) / 1e9;
	const bool is_reported = step->has_update_report && step->updated_version == name->version;
	const uint64_t carried_tokens = are_counts_late(job) ? step->engine_tokens : 0;
	const struct gw_step_load load = {
		.rollouts = (double)step->rollouts,
		.staleness_mean = step->rollouts ? step->staleness_sum / (double)step->rollouts : NAN,
		.staleness_max = step->rollouts ? (double)step->staleness_max : NAN,
		.tokens = find_tokens(m, job),
		.tokens_per_s = counted_s > 0 ? find_tokens(m, job) / counted_s : NAN,
		.rollout_wait_s = find_rollout_wait(job),
		.update_wait_s = is_reported ? step->update_wait_s : NAN,
		.was_idle = !job->running,
		.expects_report = step->has_update_report,
	};

	assert(m->has_begun);
	gw_step_meter_note_newest(m, name, now_ns);
	begin_step(job, now_ns);
	job->step.is_whole = true;
	job->step.engine_tokens = carried_tokens;
	return load;
}

/* --- counting --- */

size_t gw_step_meter_begin_request(struct gw_step_meter *m, const char *adapter, uint64_t now_ns)
{
	struct gw_step_job *job = find_job(m, gw_step_name_of_adapter(adapter, 0).adapter);

	if (!job)
		job = m->jobs;
	if (!job->running++)
		job->busy_since_ns = now_ns;
	return (size_t)(job - m->jobs);
}

void gw_step_meter_end_request(struct gw_step_meter *m, size_t job, uint64_t now_ns)
{
	assert(job < GW_STEP_JOBS_MAX && m->jobs[job].running);
	if (!--m->jobs[job].running)
		m->jobs[job].step.busy_ns += now_ns - gw_min_u64(m->jobs[job].busy_since_ns, now_ns);
}

/* An island may serve a version a moment before the pool's host hears of it. */
static uint64_t versions_behind(uint64_t version, uint64_t newest)
{
	return newest - gw_min_u64(version, newest);
}

void gw_step_meter_add_rollouts(struct gw_step_meter *m, const struct gw_rollouts *rollouts, uint64_t now_ns)
{
	uint64_t staleness = versions_behind(rollouts->version, m->jobs->newest.version);
	struct gw_step_job *job;

	assert(rollouts->completions);
	if (!m->has_begun || !gw_is_same_job(rollouts->run, m->run))
		return;
	job = open_job(m, &rollouts->adapter, now_ns);
	if (job != m->jobs)
		staleness = gw_max_u64(staleness, versions_behind(rollouts->adapter.version, job->newest.version));
	job->needs_engine_tokens = !rollouts->has_tokens || (job->needs_engine_tokens && job->step.rollouts);
	job->step.rollouts += rollouts->completions;
	job->step.staleness_sum += (double)staleness * (double)rollouts->completions;
	job->step.staleness_max = gw_max_u64(job->step.staleness_max, staleness);
	job->step.tokens += rollouts->tokens;
	for (size_t i = 0; i < GW_STEP_JOBS_MAX; i++)
		m->jobs[i].step.is_shared |= &m->jobs[i] != job;
}

void gw_step_meter_add_engine_tokens(struct gw_step_meter *m, uint64_t tokens)
{
	m->has_engine_tokens = true;
	for (size_t i = 0; i < GW_STEP_JOBS_MAX; i++)
		m->jobs[i].step.engine_tokens += tokens;
}

void gw_step_meter_add_report(struct gw_step_meter *m, const char *adapter, double waited_s)
{
	struct gw_step_job *job = adapter ? find_job(m, adapter) : &m->jobs[m->last_job];

	assert(waited_s >= 0);
	if (!job)
		return;
	job->has_reporting_trainer = true;
	job->step.reports++;
	job->step.waited_s += waited_s;
}

void gw_step_meter_add_update_report(struct gw_step_meter *m, const struct gw_step_name *name, double waited_s)
{
	struct gw_step_job *job = find_job(m, name->adapter);

	assert(waited_s >= 0);
	if (!job)
		return;
	job->step.has_update_report = true;
	job->step.updated_version = name->version;
	job->step.update_wait_s = waited_s;
}
