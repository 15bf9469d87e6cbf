/* The document of `ledger --json`. */
#include <stdlib.h>

#include "base/err.h"
#include "base/num.h"
#include "report/claims.h"
#include "report/inside.h"

/* The worst first. */
enum outcome { FAILED, UNKNOWN, UNHEARD, HEARD, FETCHED, STAGED, SKIPPED, SERVED, RELAYED, PUBLISHED };
static const char *const outcomes[] = {"failed", "unknown", "unheard", "heard",	  "fetched",
				       "staged", "skipped", "served",  "relayed", "published"};

enum { PAUSE = GW_LEDGER_STEPS, LOST, ROW_TIMES, TOTAL = ROW_TIMES, TIMES };
static const char *const times[TIMES] = {"heard_ms", "fetched_ms", "staged_ms", "serving_ms",
					 "pause_ms", "lost_ms",	   "total_ms"};

struct row {
	const struct gw_r_host_status *host;
	int whole;   /* it has told all that was asked */
	int went_on; /* it has served a later version */
	/* of the version at hand; zero where it has no entry */
	int has;
	struct gw_ledger_facts is;
	struct gw_text error;
	enum outcome outcome;
};

struct merge {
	struct gw_wr *w;
	struct gw_r_host_status *hosts;
	struct gw_claims claims;
	const struct gw_report_precisions *precisions;
	/* With further precisions: what the hosts tell of the first. */
	struct gw_r_host_status *first_hosts;
	struct gw_claims first_claims;
	struct row *rows, **worst;
	int64_t *sorted;
	size_t n, named;
	struct gw_ledger_facts version; /* at hand */
};

static enum outcome outcome_of(const struct row *r, const struct gw_ledger_facts *v)
{
	const struct gw_r_host_status *h = r->host;
	const uint64_t *at = r->is.at_ns;
	int64_t now_at = !gw_ledger_is_same_run(h->run, v->run) ? -1 : h->for_engines ? h->served : h->fetched;

	if (at[GW_LEDGER_SERVING] || (h->for_engines && now_at >= 0 && (uint64_t)now_at == v->version))
		return SERVED;
	if (!r->has)
		return r->whole ? UNHEARD : UNKNOWN;
	if (!h->for_engines && (r->is.published_here || at[GW_LEDGER_FETCHED]))
		return r->is.published_here ? PUBLISHED : RELAYED;
	if (r->error.n)
		return FAILED;
	if (r->went_on || (now_at >= 0 && (uint64_t)now_at > v->version))
		return SKIPPED;
	return at[GW_LEDGER_STAGED] ? STAGED : at[GW_LEDGER_FETCHED] || r->is.published_here ? FETCHED : HEARD;
}

static struct gw_ledger_facts facts_of(const struct gw_claim *c, const struct gw_r_host_status *hosts)
{
	struct gw_rd entry = c->entry;
	struct gw_ledger_facts f;
	struct gw_text error;

	(void)gw_ledger_unpack(&entry, hosts[c->host].run, &f, &error);
	return f;
}

/* Each precision has its own patch and time of publication. Those of the first describe the version. */
static void describe_version(struct merge *m, const struct gw_claimed *v)
{
	const struct gw_claimed *first = gw_claims_find(&m->first_claims, v->claims), *told = first ? first : v;
	const struct gw_r_host_status *hosts = first ? m->first_hosts : m->hosts;

	m->version = facts_of(told->believed, hosts);
	for (const struct gw_claim *c = told->claims; !m->version.handed_ns && c < told->claims + told->n; c++) {
		const struct gw_ledger_facts f = facts_of(c, hosts);

		if (f.published_here && f.published_ns == m->version.published_ns)
			m->version.handed_ns = f.handed_ns;
	}
}

static void take_version(struct merge *m, const struct gw_claimed *v)
{
	for (struct row *r = m->rows; r < m->rows + m->n; r++)
		*r = (struct row){.host = r->host, .whole = r->whole, .went_on = r->went_on, .error = gw_text_of("")};
	for (const struct gw_claim *c = v->claims; c < v->claims + v->n; c++) {
		struct row *r = &m->rows[c->host];
		struct gw_rd entry = c->entry;

		r->has = gw_ledger_unpack(&entry, r->host->run, &r->is, &r->error);
	}
	describe_version(m, v);
	for (struct row *r = m->rows; r < m->rows + m->n; r++) {
		r->outcome = outcome_of(r, &m->version);
		r->went_on |= r->outcome == SERVED;
	}
}

/* --- writing --- */

/* 0 where it did not happen. */
static int time_of(const struct merge *m, const struct row *r, int which, int64_t *ns)
{
	const int is_span = which == PAUSE || which == LOST;
	uint64_t at = is_span ? gw_max_u64(r->is.pause_ns, which == LOST ? r->is.lost_ns : 0)
			      : r->is.at_ns[which == TOTAL ? GW_LEDGER_SERVING : which];
	uint64_t from = is_span ? 0 : which == TOTAL ? m->version.handed_ns : m->version.published_ns;

	*ns = (int64_t)(at - from);
	return at && (from || which != TOTAL);
}

static int by_size(const void *x, const void *y)
{
	int64_t a = *(const int64_t *)x, b = *(const int64_t *)y;

	return (a > b) - (a < b);
}

/* Percentiles by nearest rank. */
static void put_spread(struct merge *m, const struct row *v, size_t n, int which)
{
	size_t k = 0;

	for (size_t i = 0; i < n; i++)
		k += time_of(m, &v[i], which, &m->sorted[k]) != 0;
	gw_out(m->w, times[which], k ? "{" : "null");
	if (!k)
		return;
	qsort(m->sorted, k, sizeof *m->sorted, by_size);
	gw_out_u64(m->w, "hosts", k);
	gw_out_ms(m->w, "min", m->sorted[0]);
	gw_out_ms(m->w, "p50", m->sorted[gw_div_up(k, 2) - 1]);
	gw_out_ms(m->w, "p99", m->sorted[gw_div_up(k * 99, 100) - 1]);
	gw_out_ms(m->w, "max", m->sorted[k - 1]);
	gw_out_end(m->w, "}");
}

/* Negative if there is none. Both numbers come from other hosts, so the result is bounded. */
static int64_t rate_of(uint64_t bytes, uint64_t ns)
{
	const double rate = ns ? (double)bytes * 1e9 / (double)ns : -1;

	return rate < 1e18 ? (int64_t)rate : -1;
}

static void put_sums(struct gw_wr *w, const struct row *v, size_t n)
{
	uint64_t border = 0, catch_up = 0, passed = 0, failed = 0, scrubs = 0, longest_ns = 0;

	for (size_t i = 0; i < n; i++) {
		const uint64_t *at = v[i].is.at_ns;

		if (v[i].is.border_bytes && at[GW_LEDGER_HEARD] && at[GW_LEDGER_FETCHED] > at[GW_LEDGER_HEARD])
			longest_ns = gw_max_u64(longest_ns, at[GW_LEDGER_FETCHED] - at[GW_LEDGER_HEARD]);
		border += v[i].is.border_bytes;
		catch_up += v[i].is.catch_up_bytes;
		passed += v[i].is.checks_passed;
		failed += v[i].is.checks_failed;
		scrubs += v[i].is.scrubs;
	}
	gw_out_u64(w, "border_bytes", border);
	gw_out_count(w, "border_bytes_per_s", rate_of(border, longest_ns));
	gw_out_u64(w, "catch_up_bytes", catch_up);
	gw_out(w, "checks", "{");
	gw_out_u64(w, "passed", passed);
	gw_out_u64(w, "failed", failed);
	gw_out_u64(w, "scrubs", scrubs);
	gw_out_end(w, "}");
}

static void put_totals(struct merge *m, const struct row *v, size_t n)
{
	uint64_t engines = 0, failed = 0;

	for (size_t i = 0; i < n; i++) {
		engines += v[i].host->for_engines;
		failed += v[i].outcome == FAILED;
	}
	gw_out_u64(m->w, "engines", engines);
	gw_out_u64(m->w, "failed", failed);
	for (int which = 0; which < TIMES; which++)
		put_spread(m, v, n, which);
	put_sums(m->w, v, n);
}

static void put_row(struct merge *m, const struct row *r)
{
	int64_t ns;

	gw_out(m->w, NULL, "{");
	gw_out_text(m->w, "name", r->host->name);
	gw_out_text(m->w, "region", r->host->region);
	gw_out_text(m->w, "island", r->host->island);
	if (m->precisions->count && r->host->for_engines)
		gw_out_text(m->w, "precision", gw_precisions_name(m->precisions, r->host->policy));
	gw_out_word(m->w, "outcome", outcomes[r->outcome]);
	for (int which = 0; which < ROW_TIMES; which++)
		if (time_of(m, r, which, &ns))
			gw_out_ms(m->w, times[which], ns);
		else
			gw_out(m->w, times[which], "null");
	put_sums(m->w, r, 1);
	gw_out_text(m->w, "error", r->error);
	gw_out_end(m->w, "}");
}

/* Errors first; hosts that have nothing to serve last. */
static int rank_of(const struct row *r)
{
	if (r->error.n)
		return r->outcome == FAILED ? -2 : -1;
	return (int)r->outcome + (r->host->for_engines || r->outcome == UNKNOWN ? 0 : PUBLISHED);
}

static int worst_first(const void *x, const void *y)
{
	const struct row *a = *(struct row *const *)x, *b = *(struct row *const *)y;
	uint64_t at = a->is.at_ns[GW_LEDGER_SERVING], bt = b->is.at_ns[GW_LEDGER_SERVING];

	if (rank_of(a) != rank_of(b))
		return rank_of(a) - rank_of(b);
	return at != bt ? (at < bt) - (at > bt) : (a > b) - (a < b);
}

static void put_regions(struct merge *m)
{
	gw_out(m->w, "regions", "[");
	for (size_t i = 0, k; i < m->n; i += k) {
		k = gw_report_region(m->hosts + i, m->n - i);
		gw_out(m->w, NULL, "{");
		gw_out_text(m->w, "name", m->hosts[i].region);
		put_totals(m, m->rows + i, k);
		gw_out_end(m->w, "}");
	}
	gw_out_end(m->w, "]");
}

static void put_phase(struct merge *m, const struct row *r, enum gw_phase phase)
{
	const struct gw_phase_cost *c = &r->is.phases[phase];
	uint64_t from = m->version.handed_ns ? m->version.handed_ns : m->version.published_ns;

	gw_out(m->w, NULL, "{");
	gw_out_text(m->w, "host", r->host->name);
	gw_out_word(m->w, "name", gw_phase_name(phase));
	gw_out_ms(m->w, "start_ms", (int64_t)(c->began_ns - from));
	gw_out_ms(m->w, "wall_ms", (int64_t)c->used.wall_ns);
	gw_out_ms(m->w, "cpu_ms", (int64_t)c->used.cpu_ns);
	gw_out_ms(m->w, "serial_ms", (int64_t)c->used.serial_ns);
	gw_out_u64(m->w, "written_bytes", c->used.written_bytes);
	gw_out_end(m->w, "}");
}

/* In the order in which they began. */
static void put_phases_of(struct merge *m, const struct row *r)
{
	const struct gw_phase_cost *costs = r->is.phases;
	enum gw_phase order[GW_PHASES];
	size_t n = 0;

	for (enum gw_phase phase = 0; phase < GW_PHASES; phase++) {
		size_t at = n;

		if (!costs[phase].began_ns)
			continue;
		for (n++; at && costs[order[at - 1]].began_ns > costs[phase].began_ns; at--)
			order[at] = order[at - 1];
		order[at] = phase;
	}
	for (size_t i = 0; i < n; i++)
		put_phase(m, r, order[i]);
}

/* The publisher comes first, even if it is not among the hosts that are listed. */
static void put_phases(struct merge *m)
{
	const struct row *publisher = NULL;

	for (const struct row *r = m->rows; !publisher && r < m->rows + m->n; r++)
		if (m->version.handed_ns && r->is.handed_ns == m->version.handed_ns)
			publisher = r;
	gw_out(m->w, "phases", "[");
	if (publisher)
		put_phases_of(m, publisher);
	for (size_t i = 0; i < m->named; i++)
		if (m->worst[i] != publisher)
			put_phases_of(m, m->worst[i]);
	gw_out_end(m->w, "]");
}

/* Hosts may have fetched a bridge in place of an anchor. The median host counts. */
static uint64_t patch_bytes(struct merge *m)
{
	size_t n = 0;

	for (const struct row *r = m->rows; m->version.anchor && r < m->rows + m->n; r++)
		if (r->is.at_ns[GW_LEDGER_FETCHED] && !gw_precisions_is_further(m->precisions, r->host->policy))
			m->sorted[n++] = (int64_t)gw_min_u64(r->is.patch_bytes, m->version.patch_bytes);
	qsort(m->sorted, n, sizeof *m->sorted, by_size);
	return n ? (uint64_t)m->sorted[n / 2] : m->version.patch_bytes;
}

static void put_version(struct merge *m)
{
	gw_out(m->w, NULL, "{");
	gw_out_run(m->w, m->version.run);
	gw_out_u64(m->w, "version", m->version.version);
	gw_out_word(m->w, "kind", m->version.anchor ? "anchor" : "transition");
	gw_out_u64(m->w, "published_ns", m->version.published_ns);
	gw_out_count(m->w, "handed_over_ns", m->version.handed_ns ? (int64_t)m->version.handed_ns : -1);
	gw_out_u64(m->w, "patch_bytes", patch_bytes(m));
	put_totals(m, m->rows, m->n);
	put_regions(m);
	qsort(m->worst, m->n, sizeof *m->worst, worst_first);
	gw_out(m->w, "hosts", "[");
	for (size_t i = 0; i < m->named; i++)
		put_row(m, m->worst[i]);
	gw_out_end(m->w, "]");
	gw_out_u64(m->w, "hosts_omitted", m->n - m->named);
	put_phases(m);
	gw_out_end(m->w, "}");
}

/* Returns how many have told all. */
static size_t open_rows(struct merge *m)
{
	size_t whole = 0;

	for (size_t i = 0; i < m->n; i++) {
		struct row *r = m->worst[i] = &m->rows[i];

		r->host = &m->hosts[i];
		r->whole = r->host->ledger.n && !r->host->ledger.p[0];
		whole += r->whole != 0;
	}
	return whole;
}

static int put_document(struct merge *m, const struct gw_report *r)
{
	size_t answered = open_rows(m);

	gw_report_begin(r, m->w);
	gw_out_count(m->w, "newest", r->policy.policy.n ? (int64_t)r->policy.newest : -1);
	gw_out_flag(m->w, "partial", answered < m->n);
	gw_out(m->w, "summary", "{");
	gw_out_u64(m->w, "hosts", m->n);
	gw_out_u64(m->w, "answered", answered);
	gw_out_end(m->w, "}");
	gw_out(m->w, "versions", "[");
	for (size_t i = 0; i < m->claims.n; i++) {
		take_version(m, &m->claims.versions[i]);
		put_version(m);
	}
	gw_out_end(m->w, "]}");
	return m->w->err;
}

static int weigh_first_precision(struct merge *m, const struct gw_report *r)
{
	struct gw_report first = *r;
	size_t n;

	first.precisions.count = 0;
	m->first_hosts = gw_report_hosts(&first, &n);
	return m->first_hosts ? gw_claims_weigh(&m->first_claims, &first, m->first_hosts, n) : GW_ENOMEM;
}

int gw_report_ledger(const struct gw_report *r, struct gw_wr *w)
{
	struct merge m = {.w = w, .precisions = &r->precisions};
	int err;

	m.hosts = gw_report_hosts(r, &m.n);
	m.named = r->all ? m.n : gw_min_u64(m.n, GW_REPORT_ROWS);
	m.rows = calloc(m.n + 1, sizeof *m.rows);
	m.worst = calloc(m.n + 1, sizeof *m.worst);
	m.sorted = calloc(m.n + 1, sizeof *m.sorted);
	err = m.hosts && m.rows && m.worst && m.sorted ? gw_claims_weigh(&m.claims, r, m.hosts, m.n) : GW_ENOMEM;
	if (!err && r->precisions.count)
		err = weigh_first_precision(&m, r);
	if (!err)
		err = put_document(&m, r);
	gw_claims_free(&m.first_claims);
	free(m.first_hosts);
	gw_claims_free(&m.claims);
	free(m.sorted);
	free(m.worst);
	free(m.rows);
	free(m.hosts);
	return err;
}
