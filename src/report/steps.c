#include "report/steps.h"

#include <assert.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/num.h"
#include "report/record.h"

void gw_step_log_follow_run(struct gw_step_log *log, const uint8_t run[GW_RUN_BYTES], const char *name)
{
	if (!memcmp(log->run, run, sizeof log->run))
		return;
	if (!name || strcmp(name, log->run_name) != 0)
		log->n = 0;
	memcpy(log->run, run, sizeof log->run);
	(void)snprintf(log->run_name, sizeof log->run_name, "%s", name ? name : "");
	for (size_t i = 0; i < log->n; i++)
		log->v[i].is_complete = 1;
}

int gw_step_is_inherited(const struct gw_step_log *log, const struct gw_step_record *record)
{
	return memcmp(record->run, log->run, sizeof log->run) != 0;
}

/* --- merging --- */

/* The mean staleness is that of all rollouts. Any other mean is that of the steps. */
static double weight_of(const struct gw_step_record *r, enum gw_step_figure figure)
{
	const double rollouts = r->figures[GW_STEP_ROLLOUTS];

	return (double)r->steps * (figure == GW_STEP_STALENESS_MEAN && rollouts > 0 ? rollouts : 1);
}

static double merge_figure(const struct gw_step_record *a, const struct gw_step_record *b, enum gw_step_figure figure)
{
	const double x = a->figures[figure], y = b->figures[figure];

	if (isnan(x) || isnan(y))
		return isnan(x) ? y : x;
	if (figure == GW_STEP_STALENESS_MAX)
		return gw_max_double(x, y);
	return x + (y - x) * weight_of(b, figure) / (weight_of(a, figure) + weight_of(b, figure));
}

/* Merging the pair with the fewest steps keeps the older part of the run evenly covered. */
static void merge_smallest_pair(struct gw_step_log *log)
{
	struct gw_step_record *v = log->v, merged;
	size_t best = 0;

	assert(log->n >= GW_STEPS_RECENT + 2);
	for (size_t i = 1; i + 1 < log->n - GW_STEPS_RECENT; i++)
		if (v[i].steps + v[i + 1].steps < v[best].steps + v[best + 1].steps)
			best = i;
	merged = v[best + 1];
	merged.steps += v[best].steps;
	merged.is_complete = 1;
	for (enum gw_step_figure figure = 0; figure < GW_STEP_FIGURES; figure++)
		merged.figures[figure] = merge_figure(&v[best], &v[best + 1], figure);
	v[best + 1] = merged;
	log->n--;
	memmove(v + best, v + best + 1, (log->n - best) * sizeof *v);
}

/* --- adding --- */

/* A version of the model takes the records of the adapters that followed it along. */
static void drop_abandoned(struct gw_step_log *log, const char *adapter, uint64_t version)
{
	size_t kept = 0;

	for (size_t i = 0; i < log->n; i++) {
		const int is_abandoned = log->v[i].version >= version && !strcmp(log->v[i].adapter, adapter);

		if (is_abandoned && !adapter[0])
			break;
		if (!is_abandoned)
			log->v[kept++] = log->v[i];
	}
	log->n = kept;
}

struct gw_step_record *gw_step_log_add(struct gw_step_log *log, const char *adapter, uint64_t version,
				       uint64_t published_ns)
{
	const struct gw_step_record *last = log->n ? &log->v[log->n - 1] : NULL;
	const uint64_t previous_ns = last && !gw_step_is_inherited(log, last) ? last->published_ns : 0;
	struct gw_step_record *r;

	drop_abandoned(log, adapter, version);
	if (log->n == GW_STEPS_MAX)
		merge_smallest_pair(log);
	log->last_serial = gw_max_u64(published_ns, log->last_serial + 1);
	r = &log->v[log->n++];
	*r = (struct gw_step_record){
		.version = version, .published_ns = published_ns, .serial = log->last_serial, .steps = 1};
	memcpy(r->run, log->run, sizeof r->run);
	(void)snprintf(r->adapter, sizeof r->adapter, "%s", adapter);
	for (size_t i = 0; i < GW_STEP_FIGURES; i++)
		r->figures[i] = NAN;
	if (previous_ns && published_ns > previous_ns)
		r->figures[GW_STEP_STEP_S] = (double)(published_ns - previous_ns) / 1e9;
	return r;
}

/* --- finding --- */

struct gw_step_record *gw_step_log_at(struct gw_step_log *log, uint64_t serial)
{
	for (size_t i = log->n; i-- > 0;)
		if (log->v[i].serial == serial && log->v[i].steps == 1)
			return &log->v[i];
	return NULL;
}

const struct gw_step_record *gw_step_log_find(const struct gw_step_log *log, const char *adapter, uint64_t version)
{
	for (size_t i = log->n; i-- > 0;)
		if (log->v[i].version == version && log->v[i].steps == 1 && !strcmp(log->v[i].adapter, adapter))
			return &log->v[i];
	return NULL;
}

const struct gw_step_record *gw_step_log_newest_of_model(const struct gw_step_log *log)
{
	for (size_t i = log->n; i-- > 0;)
		if (!log->v[i].adapter[0] && !gw_step_is_inherited(log, &log->v[i]))
			return &log->v[i];
	return NULL;
}

const struct gw_step_record *gw_step_log_next(const struct gw_step_log *log, uint64_t after_serial)
{
	for (size_t i = 0; i < log->n; i++)
		if (log->v[i].serial > after_serial && log->v[i].steps == 1)
			return log->v[i].is_complete ? &log->v[i] : NULL;
	return NULL;
}

/* --- a host's logs --- */

struct gw_step_log *gw_step_logs_find(const struct gw_step_logs *logs, struct gw_text policy)
{
	for (size_t i = 0; i < logs->n; i++)
		if (!gw_text_order(gw_text_of(logs->v[i]->policy), policy))
			return logs->v[i];
	return NULL;
}

struct gw_step_log *gw_step_logs_open(struct gw_step_logs *logs, const char *policy)
{
	struct gw_step_log *log = gw_step_logs_find(logs, gw_text_of(policy));

	if (log || logs->n == GW_STEP_LOGS_MAX)
		return log;
	log = calloc(1, sizeof *log);
	if (!log)
		return NULL;
	(void)snprintf(log->policy, sizeof log->policy, "%s", policy);
	logs->v[logs->n++] = log;
	return log;
}

void gw_step_logs_free(struct gw_step_logs *logs)
{
	while (logs->n)
		free(logs->v[--logs->n]);
}
