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

static void begin_step(struct gw_step_meter *m, uint64_t now_ns)
{
	m->step = (struct gw_step_counts){.began_ns = now_ns};
	if (m->busy_since_ns)
		m->busy_since_ns = now_ns;
}

void gw_step_meter_begin(struct gw_step_meter *m, const uint8_t run[GW_RUN_BYTES], uint64_t newest, uint64_t now_ns)
{
	memcpy(m->run, run, sizeof m->run);
	memset(m->adapters, 0, sizeof m->adapters);
	m->newest = newest;
	m->has_begun = 1;
	m->has_reporting_trainer = 0;
	begin_step(m, now_ns);
}

/* Returns the last place if the adapter has none. */
static size_t place_of(const struct gw_step_meter *m, const char *adapter)
{
	size_t i = 0;

	while (i + 1 < GW_HEAD_ADAPTERS_MAX && strcmp(m->adapters[i].adapter, adapter) != 0)
		i++;
	return i;
}

void gw_step_meter_note_newest(struct gw_step_meter *m, const struct gw_step_name *name)
{
	if (!name->adapter[0]) {
		m->newest = name->version;
		return;
	}
	memmove(m->adapters + 1, m->adapters, place_of(m, name->adapter) * sizeof *m->adapters);
	m->adapters[0] = *name;
}

/* A trainer that has no rollouts running when it publishes is taken to have waited while it had some. Of any other
 * trainer, only its own report can tell. */
static double find_rollout_wait(const struct gw_step_meter *m)
{
	if (m->step.reports)
		return m->step.waited_s;
	if (m->has_reporting_trainer || m->busy_since_ns || !m->step.rollouts)
		return NAN;
	return (double)m->step.busy_ns / 1e9;
}

struct gw_step_load gw_step_meter_end_step(struct gw_step_meter *m, const struct gw_step_name *name, double step_s,
					   uint64_t now_ns)
{
	const struct gw_step_counts *step = &m->step;
	/* The meter hears of each version a varying time after its publication, and the record must agree with itself.
	 */
	const double counted_s = step->is_whole && step_s > 0 ? step_s : (double)(now_ns - step->began_ns) / 1e9;
	struct gw_step_load load = {(double)step->rollouts, NAN, NAN, NAN, find_rollout_wait(m)};

	assert(m->has_begun);
	if (step->rollouts) {
		load.staleness_mean = step->staleness_sum / (double)step->rollouts;
		load.staleness_max = (double)step->staleness_max;
	}
	if (m->counts_tokens && counted_s > 0)
		load.tokens_per_s = (double)step->tokens / counted_s;
	gw_step_meter_note_newest(m, name);
	begin_step(m, now_ns);
	m->step.is_whole = 1;
	return load;
}

/* An island may serve a version a moment before the pool's host hears of it. */
static uint64_t versions_behind(uint64_t version, uint64_t newest)
{
	return newest - gw_min_u64(version, newest);
}

void gw_step_meter_add_rollout(struct gw_step_meter *m, const struct gw_rollout_origin *origin)
{
	const struct gw_step_name *used = &origin->adapter, *newest = &m->adapters[place_of(m, used->adapter)];
	uint64_t staleness = versions_behind(origin->version, m->newest);

	if (!m->has_begun || !gw_is_same_job(origin->run, m->run))
		return;
	if (used->adapter[0] && !strcmp(used->adapter, newest->adapter))
		staleness = gw_max_u64(staleness, versions_behind(used->version, newest->version));
	m->step.rollouts++;
	m->step.staleness_sum += (double)staleness;
	m->step.staleness_max = gw_max_u64(m->step.staleness_max, staleness);
}

void gw_step_meter_add_tokens(struct gw_step_meter *m, uint64_t tokens)
{
	m->counts_tokens = 1;
	m->step.tokens += tokens;
}

void gw_step_meter_add_report(struct gw_step_meter *m, double waited_s)
{
	assert(waited_s >= 0);
	m->has_reporting_trainer = 1;
	m->step.reports++;
	m->step.waited_s += waited_s;
}

void gw_step_meter_set_busy(struct gw_step_meter *m, int is_busy, uint64_t now_ns)
{
	if (m->busy_since_ns)
		m->step.busy_ns += now_ns - gw_min_u64(m->busy_since_ns, now_ns);
	m->busy_since_ns = is_busy ? now_ns : 0;
}
