#include "report/delivery.h"

#include <assert.h>

#include "base/num.h"
#include "report/record.h"

/* Reads one host's entries of the survey's run, newest first. */
struct entries {
	const struct gw_delivery_survey *survey;
	const struct gw_r_host_status *host;
	struct gw_rd rest;
	struct gw_ledger_facts is;
};

static struct entries entries_of(const struct gw_delivery_survey *survey, const struct gw_r_host_status *host)
{
	struct entries e = {.survey = survey, .host = host};

	gw_rd_init(&e.rest, host->ledger.p, host->ledger.n);
	(void)gw_rd_u8(&e.rest);
	return e;
}

static int next_entry(struct entries *e)
{
	struct gw_text error;

	while (gw_ledger_unpack(&e->rest, e->host->run, &e->is, &error))
		if (gw_ledger_is_same_run(e->is.run, e->survey->run))
			return 1;
	return 0;
}

static const struct gw_r_host_status *find_publisher(const struct gw_delivery_survey *survey)
{
	for (const struct gw_r_host_status *h = survey->records; h < survey->records + survey->count; h++) {
		struct entries e = entries_of(survey, h);

		if (!gw_text_order(h->policy, survey->policy) && next_entry(&e) && e.is.published_here)
			return h;
	}
	return NULL;
}

int64_t gw_delivery_publisher_ahead_ns(const struct gw_delivery_survey *survey)
{
	const struct gw_r_host_status *publisher = find_publisher(survey);

	return publisher ? publisher->clock_ahead_ns : 0;
}

static void take_publisher(struct entries e, struct gw_delivery *deliveries, size_t n)
{
	while (next_entry(&e))
		for (struct gw_delivery *d = deliveries; d < deliveries + n; d++)
			if (d->version == e.is.version)
				d->handed_ns = e.is.handed_ns;
}

/* Clocks differ a little even after their correction, and staging may end before the last piece has been stored. */
static void lengthen(int64_t *longest_ns, uint64_t from_ns, uint64_t to_ns)
{
	const int64_t ns = (int64_t)gw_min_u64(to_ns - gw_min_u64(from_ns, to_ns), INT64_MAX);

	if (ns > *longest_ns)
		*longest_ns = ns;
}

/* The publisher's own engines have nothing to fetch. */
static void take_times(struct gw_delivery *d, const struct gw_ledger_facts *f, uint64_t ahead_ns)
{
	const uint64_t fetched_ns = f->published_here ? f->published_ns : f->at_ns[GW_LEDGER_FETCHED];

	if (fetched_ns)
		lengthen(&d->deliver_ns, d->published_ns, fetched_ns - ahead_ns);
	if (fetched_ns && f->at_ns[GW_LEDGER_STAGED])
		lengthen(&d->stage_ns, fetched_ns, f->at_ns[GW_LEDGER_STAGED]);
	if (f->pause_ns)
		lengthen(&d->pause_ns, 0, f->pause_ns);
}

/* A host that has skipped a version counts from when it served the next one. */
static void take_host(struct entries e, uint64_t ahead_ns, struct gw_delivery *deliveries, size_t n)
{
	uint64_t served_ns = 0;
	int has_entry = next_entry(&e);

	for (size_t i = n; i-- > 0;) {
		struct gw_delivery *d = &deliveries[i];

		for (; has_entry && e.is.version >= d->version; has_entry = next_entry(&e)) {
			if (!e.is.at_ns[GW_LEDGER_SERVING])
				continue;
			served_ns = e.is.at_ns[GW_LEDGER_SERVING] - ahead_ns;
			if (e.is.version == d->version)
				take_times(d, &e.is, ahead_ns);
		}
		d->served_ns = gw_max_u64(d->served_ns, served_ns);
	}
}

/* Nobody waits for a host that has no engine, is held or drained, or has a trouble that needs an operator. */
static int is_late(const struct gw_r_host_status *h, const uint8_t *run, uint64_t version)
{
	if (h->served < 0 && !h->ranks)
		return 0;
	if (h->is_held || h->draining || h->state == GW_HOST_POISONED || gw_trouble_is_unhealthy(h->trouble))
		return 0;
	return !gw_ledger_is_same_run(h->run, run) || h->served < 0 || (uint64_t)h->served < version;
}

void gw_deliveries_find(const struct gw_delivery_survey *survey, struct gw_delivery *deliveries, size_t n)
{
	const struct gw_r_host_status *publisher = find_publisher(survey);
	const uint64_t publisher_ahead_ns = publisher ? (uint64_t)publisher->clock_ahead_ns : 0;

	for (struct gw_delivery *d = deliveries; d < deliveries + n; d++) {
		assert(d == deliveries || d[-1].version < d->version);
		*d = (struct gw_delivery){d->version, d->published_ns, .deliver_ns = -1, .stage_ns = -1,
					  .pause_ns = -1};
	}
	if (publisher)
		take_publisher(entries_of(survey, publisher), deliveries, n);
	for (const struct gw_r_host_status *h = survey->records; h < survey->records + survey->count; h++) {
		if (!h->for_engines || !gw_record_answered(h))
			continue;
		take_host(entries_of(survey, h), (uint64_t)h->clock_ahead_ns - publisher_ahead_ns, deliveries, n);
		for (struct gw_delivery *d = deliveries; d < deliveries + n; d++)
			d->late_hosts += is_late(h, survey->run, d->version) != 0;
	}
}
