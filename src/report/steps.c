#include "report/steps.h"

#include <assert.h>
#include <math.h>
#include <stdio.h>

#include "base/num.h"
#include "report/record.h"

bool gw_step_log_is_other_run(const struct gw_step_log *log, const uint8_t run[GW_RUN_BYTES], const char *name)
{
	return memcmp(log->run, run, sizeof log->run) != 0 && (!name || strcmp(name, log->run_name) != 0);
}

void gw_step_log_follow_run(struct gw_step_log *log, const uint8_t run[GW_RUN_BYTES], const char *name)
{
	if (!memcmp(log->run, run, sizeof log->run))
		return;
	if (gw_step_log_is_other_run(log, run, name))
		log->n = 0;
	memcpy(log->run, run, sizeof log->run);
	(void)snprintf(log->run_name, sizeof log->run_name, "%s", name ? name : "");
	for (size_t i = 0; i < log->n; i++)
		log->v[i].is_complete = true;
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

static void remove_record(struct gw_step_log *log, size_t i)
{
	memmove(log->v + i, log->v + i + 1, (--log->n - i) * sizeof *log->v);
}

static bool is_same_series(const struct gw_step_record *a, const struct gw_step_record *b)
{
	return a->is_abandoned == b->is_abandoned && !strcmp(a->adapter, b->adapter);
}

/* Two neighbours in a series, which is a job's abandoned records or its other ones. */
struct pair {
	size_t first, second;
	size_t series_length;
	uint64_t steps;
};

/* Returns a zeroed pair if the record cannot be merged with the next of its series before `end`. */
static struct pair pair_at(const struct gw_step_log *log, size_t first, size_t end)
{
	const struct gw_step_record *v = log->v;
	struct pair p = {.first = first};

	for (size_t i = 0; i < log->n; i++) {
		if (!is_same_series(&v[first], &v[i]))
			continue;
		p.series_length++;
		if (i > first && !p.second)
			p.second = i;
	}
	if (!p.second || p.second >= end || v[p.second].version <= v[first].version)
		return (struct pair){0};
	p.steps = v[first].steps + v[p.second].steps;
	return p;
}

/* The longest series gives way, so that a fast job does not cost a slow one its records. Its pair with the fewest steps
 * is merged, which keeps it evenly covered. An old rewind goes first, since it is no step. Returns whether that has
 * made room. */
static bool merge_older_records(struct gw_step_log *log)
{
	const size_t end = log->n - gw_min_u64(log->n, GW_STEPS_RECENT);
	struct gw_step_record *v = log->v, merged;
	struct pair best = {0};

	for (size_t i = 0; i < end; i++) {
		const struct pair p = pair_at(log, i, end);

		if (v[i].is_rewind && gw_step_log_previous(log, v[i].adapter, &v[i])) {
			remove_record(log, i);
			return true;
		}
		if (p.series_length > best.series_length ||
		    (p.series_length == best.series_length && p.steps < best.steps))
			best = p;
	}
	if (!best.series_length)
		return false;
	merged = v[best.second];
	merged.steps = best.steps;
	merged.is_complete = true;
	for (enum gw_step_figure figure = 0; figure < GW_STEP_FIGURES; figure++)
		merged.figures[figure] = merge_figure(&v[best.first], &v[best.second], figure);
	v[best.second] = merged;
	remove_record(log, best.first);
	return true;
}

/* The oldest record is lost only if there are so many jobs that none has two older ones. */
static void make_room(struct gw_step_log *log)
{
	while (log->n > GW_STEPS_RECENT && (log->n == GW_STEPS_MAX || !gw_step_log_fits_answer(log)))
		if (!merge_older_records(log))
			remove_record(log, 0);
	assert(log->n < GW_STEPS_MAX);
}

/* --- adding --- */

/* A merged record may cover steps on both sides of the version to which its job goes back. */
static void split_at(struct gw_step_log *log, const char *adapter, uint64_t version)
{
	for (struct gw_step_record *r = log->v; r < log->v + log->n; r++) {
		const uint64_t later_steps = r->version - version;

		if (r->is_abandoned || r->version <= version || strcmp(r->adapter, adapter) != 0)
			continue;
		if (later_steps >= r->steps || r->serial <= (r > log->v ? r[-1].serial : 0) + 1)
			return;
		memmove(r + 1, r, (size_t)(log->v + log->n++ - r) * sizeof *r);
		r[1].steps = later_steps;
		r->steps -= later_steps;
		r->version = version;
		r->published_ns = gw_min_u64(r->published_ns, --r->serial);
		return;
	}
}

/* A version of the model takes the records of the adapters that followed it along. */
static void abandon_after(struct gw_step_log *log, const char *adapter, uint64_t version)
{
	bool has_lost_base = false;

	split_at(log, adapter, version);
	for (struct gw_step_record *r = log->v; r < log->v + log->n; r++) {
		const bool is_later = !r->is_abandoned && r->version > version && !strcmp(r->adapter, adapter);

		has_lost_base |= is_later && !adapter[0];
		r->is_abandoned |= is_later || has_lost_base;
	}
}

struct gw_step_record *gw_step_log_add(struct gw_step_log *log, const char *adapter, uint64_t version,
				       uint64_t published_ns)
{
	const struct gw_step_record *previous = gw_step_log_previous(log, adapter, log->v + log->n);
	struct gw_step_record r = {.version = version, .published_ns = published_ns, .steps = 1};

	r.serial = log->last_serial = gw_max_u64(published_ns, log->last_serial + 1);
	r.is_rewind = previous && version <= previous->version;
	memcpy(r.run, log->run, sizeof r.run);
	(void)snprintf(r.adapter, sizeof r.adapter, "%s", adapter);
	for (size_t i = 0; i < GW_STEP_FIGURES; i++)
		r.figures[i] = NAN;
	if (previous && !r.is_rewind && !gw_step_is_inherited(log, previous) && published_ns > previous->published_ns)
		r.figures[GW_STEP_STEP_S] = (double)(published_ns - previous->published_ns) / 1e9;
	if (r.is_rewind) {
		make_room(log);
		abandon_after(log, adapter, version);
	}
	make_room(log);
	log->v[log->n] = r;
	return &log->v[log->n++];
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

const struct gw_step_record *gw_step_log_previous(const struct gw_step_log *log, const char *adapter,
						  const struct gw_step_record *end)
{
	for (size_t i = (size_t)(end - log->v); i-- > 0;)
		if (!log->v[i].is_abandoned && !strcmp(log->v[i].adapter, adapter))
			return &log->v[i];
	return NULL;
}
