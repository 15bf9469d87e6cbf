#include "report/runs.h"

#include <assert.h>
#include <math.h>
#include <stdlib.h>

#include "base/array.h"
#include "base/map.h"
#include "base/num.h"
#include "report/record.h"
#include "trust/precision_run.h"

enum { READINGS_MAX = 8192 };
/* Nobody knows what the islands did while the daemon was down for longer than this. */
#define SURVEY_GAP_MAX_NS (300 * UINT64_C(1000000000))

/* --- rows --- */

static bool is_of_log(const struct gw_run_totals *t, const struct gw_step_log *log)
{
	if (strcmp(t->policy, log->policy) != 0)
		return false;
	for (size_t i = 0; i < log->n; i++)
		if (!memcmp(t->run, log->v[i].run, sizeof t->run))
			return true;
	return !memcmp(t->run, log->run, sizeof t->run);
}

/* The totals that have been idle for longest make room. Adapters may take only half of the table from whole runs. */
static void drop_idlest(struct gw_runs *runs)
{
	struct gw_run_totals *idlest = NULL;
	size_t adapters = 0;

	for (size_t i = 0; i < runs->n; i++)
		adapters += runs->v[i].adapter[0] != 0;
	for (struct gw_run_totals *t = runs->v; t < runs->v + runs->n; t++) {
		if (adapters > GW_RUNS_MAX / 2 && !t->adapter[0])
			continue;
		if (!idlest || t->figures[GW_RUN_LAST_NS] <= idlest->figures[GW_RUN_LAST_NS])
			idlest = t;
	}
	assert(idlest);
	memmove(idlest, idlest + 1, (size_t)(runs->v + --runs->n - idlest) * sizeof *idlest);
}

/* Returns the totals of an adapter, or of the whole run, which it makes if they are missing. Others may move. */
static struct gw_run_totals *open_totals(struct gw_runs *runs, const struct gw_step_log *log, const char *adapter)
{
	struct gw_run_totals *t;

	for (size_t i = runs->n; i-- > 0;)
		if (!strcmp(runs->v[i].adapter, adapter) && !memcmp(runs->v[i].run, log->run, sizeof log->run))
			return &runs->v[i];
	if (runs->n >= GW_RUNS_MAX)
		drop_idlest(runs);
	if (GW_ARRAY_ROOM(runs->v, runs->n, runs->cap, 4))
		return NULL;
	t = &runs->v[runs->n++];
	*t = (struct gw_run_totals){.figures[GW_RUN_LAST_NS] = log->v[log->n - 1].published_ns};
	memcpy(t->policy, log->policy, sizeof t->policy);
	memcpy(t->name, log->run_name, sizeof t->name);
	memcpy(t->adapter, adapter, strlen(adapter));
	memcpy(t->run, log->run, sizeof t->run);
	runs->has_changed = 1;
	return t;
}

/* A run keeps its totals when a rewind gives it a new ID. Returns them, or NULL if it has no record yet. */
static struct gw_run_totals *follow_run(struct gw_runs *runs, const struct gw_step_log *log)
{
	for (struct gw_run_totals *t = runs->v; t < runs->v + runs->n; t++) {
		if (!is_of_log(t, log))
			continue;
		runs->has_changed |= memcmp(t->run, log->run, sizeof t->run) != 0;
		memcpy(t->run, log->run, sizeof t->run);
		memcpy(t->name, log->run_name, sizeof t->name);
	}
	return log->n ? open_totals(runs, log, "") : NULL;
}

/* IDs grow, and totals have their run's last one. An earlier ID thus belongs to the next totals, unless it is older
 * than that run, as are the IDs of runs that the table has dropped. */
const char *gw_runs_name_of(const struct gw_runs *runs, const char *policy, const struct gw_manifest *m)
{
	const struct gw_run_totals *next = NULL;

	for (size_t i = 0; i < runs->n; i++) {
		const struct gw_run_totals *t = &runs->v[i];

		if (t->adapter[0] || strcmp(t->policy, policy) != 0 || memcmp(t->run, m->run, GW_RUN_SHARED_BYTES) < 0)
			continue;
		if (!next || memcmp(t->run, next->run, sizeof t->run) < 0)
			next = t;
	}
	if (!next)
		return "";
	if (!memcmp(next->run, m->run, GW_RUN_SHARED_BYTES))
		return next->name;
	return next->figures[GW_RUN_FIRST_NS] && next->figures[GW_RUN_FIRST_NS] <= m->created_ns ? next->name : "";
}

/* --- steps --- */

/* No step leads to the weights that a job begins with, or goes back to. Some jobs publish no adapter before their first
 * step, so there only the number 0 tells. */
static uint64_t steps_in(const struct gw_step_log *log, const struct gw_step_record *r)
{
	if (r->is_rewind)
		return 0;
	if (r->adapter[0])
		return r->version ? r->steps : 0;
	for (size_t i = (size_t)(r - log->v); i-- > 0;)
		if (!log->v[i].adapter[0])
			return r->steps;
	return r->steps - 1;
}

/* A total stops at 2^63 - 1, so that not even a host with absurd counts makes it wrap around. */
static void increase(uint64_t *total, uint64_t amount)
{
	*total += gw_min_u64(amount, INT64_MAX - gw_min_u64(*total, INT64_MAX));
}

/* A merged record has the means of its steps. */
static uint64_t sum_of(const struct gw_step_record *r, double mean)
{
	return isnan(mean) ? 0 : (uint64_t)gw_min_double((mean * (double)r->steps) + 0.5, 1e18);
}

static void count_record(struct gw_run_totals *t, const struct gw_step_log *log, const struct gw_step_record *r)
{
	const double *of = r->figures;
	/* Records that 0.5.0 has made have only the rate. */
	const double tokens =
		isnan(of[GW_STEP_TOKENS]) ? of[GW_STEP_TOKENS_PER_S] * of[GW_STEP_STEP_S] : of[GW_STEP_TOKENS];

	if (!t->figures[GW_RUN_FIRST_NS])
		t->figures[GW_RUN_FIRST_NS] = r->published_ns;
	t->figures[GW_RUN_LAST_NS] = r->published_ns;
	increase(&t->figures[GW_RUN_STEPS], steps_in(log, r));
	increase(&t->figures[GW_RUN_ROLLOUTS], sum_of(r, of[GW_STEP_ROLLOUTS]));
	increase(&t->figures[GW_RUN_TOKENS], sum_of(r, tokens));
	/* Before the first survey, only the records tell how many islands there were. */
	if (!t->adapter[0] && !t->figures[GW_RUN_SURVEYED_NS])
		increase(&t->figures[GW_RUN_ISLAND_MS], sum_of(r, of[GW_STEP_ISLANDS] * of[GW_STEP_STEP_S] * 1000));
}

/* Any counted step may be abandoned later, so these are counted afresh at each rewind. */
static void count_abandoned(struct gw_run_totals *t, const struct gw_step_log *log, uint64_t until_serial)
{
	uint64_t *total = &t->figures[GW_RUN_ABANDONED_STEPS], steps = 0;

	for (const struct gw_step_record *r = log->v; r < log->v + log->n && r->serial < until_serial; r++)
		if (r->is_abandoned && (!t->adapter[0] || !strcmp(t->adapter, r->adapter)))
			steps += steps_in(log, r);
	*total = gw_max_u64(*total, gw_min_u64(steps, t->figures[GW_RUN_STEPS]));
}

void gw_runs_count_steps(struct gw_runs *runs, const struct gw_step_log *log)
{
	struct gw_run_totals *whole = follow_run(runs, log), *own;

	for (const struct gw_step_record *r = log->v; whole && r < log->v + log->n; r++) {
		if (r->serial <= whole->figures[GW_RUN_COUNTED_SERIAL])
			continue;
		if (!r->is_complete)
			return;
		whole->figures[GW_RUN_COUNTED_SERIAL] = r->serial;
		count_record(whole, log, r);
		if (r->adapter[0] && (own = open_totals(runs, log, r->adapter)))
			count_record(own, log, r);
		for (size_t i = 0; r->is_rewind && i < runs->n; i++)
			if (!memcmp(runs->v[i].run, log->run, sizeof log->run))
				count_abandoned(&runs->v[i], log, r->serial);
		runs->has_changed = 1;
		whole = open_totals(runs, log, "");
	}
}

/* --- hosts --- */

static size_t place_of_reading(const struct gw_runs *runs, uint64_t key)
{
	size_t low = 0, high = runs->reading_n;

	while (low < high) {
		const size_t middle = (low + high) / 2;

		if (runs->readings[middle].key < key)
			low = middle + 1;
		else
			high = middle;
	}
	return low;
}

/* The host that has been silent for longest is the least likely to come back with the same counter. */
static void drop_oldest_reading(struct gw_runs *runs)
{
	struct gw_border_reading *v = runs->readings;
	size_t oldest = 0;

	for (size_t i = 1; i < runs->reading_n; i++)
		if (v[i].read_ns < v[oldest].read_ns)
			oldest = i;
	memmove(v + oldest, v + oldest + 1, (--runs->reading_n - oldest) * sizeof *v);
}

static struct gw_border_reading *open_reading(struct gw_runs *runs, uint64_t key)
{
	size_t at = place_of_reading(runs, key);

	if (at < runs->reading_n && runs->readings[at].key == key)
		return &runs->readings[at];
	if (runs->reading_n >= READINGS_MAX) {
		drop_oldest_reading(runs);
		at = place_of_reading(runs, key);
	}
	if (GW_ARRAY_ROOM(runs->readings, runs->reading_n, runs->reading_cap, 16))
		return NULL;
	memmove(runs->readings + at + 1, runs->readings + at, (runs->reading_n++ - at) * sizeof *runs->readings);
	runs->readings[at] = (struct gw_border_reading){.key = key};
	return &runs->readings[at];
}

/* Returns the bytes that the host has received across borders since its last reading. */
static uint64_t read_border_bytes(struct gw_runs *runs, const struct gw_r_host_status *h, uint64_t wall_ns)
{
	const uint64_t key = gw_siphash13(gw_le64(h->identity), gw_le64(h->identity + 8), h->policy.p, h->policy.n);
	struct gw_border_reading *reading = h->policy_border_bytes ? open_reading(runs, key) : NULL;
	uint64_t before;

	if (!reading)
		return 0;
	before = reading->started_ns == h->started_ns ? reading->bytes : 0;
	*reading = (struct gw_border_reading){key, h->started_ns, gw_max_u64(before, h->policy_border_bytes), wall_ns};
	return reading->bytes - before;
}

static int by_value(const void *a, const void *b)
{
	const uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;

	return (x > y) - (x < y);
}

/* An island costs its GPUs from when an engine attaches, also while it loads, is held or is drained. A host without an
 * island's name is an island of its own. Returns -1 without memory. */
static int64_t count_islands(const struct gw_r_host_status *hosts, size_t count)
{
	uint64_t *names = calloc(count + 1, sizeof *names);
	int64_t islands = 0;
	size_t n = 0;

	if (!names)
		return -1;
	for (const struct gw_r_host_status *h = hosts; h < hosts + count; h++) {
		const struct gw_text name = h->island.n ? h->island : h->name;

		if (h->ranks && h->region.n && name.n && gw_record_answered(h))
			names[n++] = gw_siphash13(gw_siphash13(0, 0, h->region.p, h->region.n), 0, name.p, name.n);
	}
	qsort(names, n, sizeof *names, by_value);
	for (size_t i = 0; i < n; i++)
		islands += !i || names[i] != names[i - 1];
	free(names);
	return islands;
}

void gw_runs_count_hosts(struct gw_runs *runs, const struct gw_step_log *log, const struct gw_r_host_status *hosts,
			 size_t count, uint64_t wall_ns)
{
	struct gw_run_totals *t = follow_run(runs, log);
	const int64_t islands = count_islands(hosts, count);
	uint64_t *of, gap_ns, bytes = 0, island_ms = 0;

	if (!t || islands < 0)
		return;
	of = t->figures;
	for (const struct gw_r_host_status *h = hosts; h < hosts + count; h++)
		if (h->policy.n && gw_record_answered(h))
			increase(&bytes, read_border_bytes(runs, h, wall_ns));
	gap_ns = wall_ns - gw_min_u64(of[GW_RUN_SURVEYED_NS], wall_ns);
	if (of[GW_RUN_SURVEYED_NS] && gap_ns <= SURVEY_GAP_MAX_NS)
		island_ms = (of[GW_RUN_ISLANDS] + (uint64_t)islands) * (gap_ns / 1000000) / 2;
	increase(&of[GW_RUN_BORDER_BYTES], bytes);
	increase(&of[GW_RUN_ISLAND_MS], island_ms);
	of[GW_RUN_SURVEYED_NS] = wall_ns;
	of[GW_RUN_ISLANDS] = (uint64_t)islands;
	runs->has_changed |= bytes || island_ms;
}

void gw_runs_free(struct gw_runs *runs)
{
	free(runs->v);
	free(runs->readings);
	*runs = (struct gw_runs){0};
}
