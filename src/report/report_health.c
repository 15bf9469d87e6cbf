/* The document of `health --json`. */
#include <stdlib.h>

#include "base/err.h"
#include "base/num.h"
#include "report/fleet_view.h"
#include "report/inside.h"
#include "report/waits.h"
#include "trust/manifest.h"

enum { SOURCES_MAX = 257, SOURCE_NAME_MAX = 64 };

/* --- a host --- */

/* A record has one trouble, so that of an engine that is only starting would hide a stuck wait at the host's pool. */
static enum gw_trouble trouble_of(const struct gw_r_host_status *h)
{
	const enum gw_trouble t = gw_record_trouble(h);

	if (t == GW_TROUBLE_NO_ENGINE && gw_wait_list_find_stuck(h->pool_waits, &(struct gw_listed_wait){}))
		return GW_TROUBLE_NO_ISLAND;
	return t;
}

/* The remedy for a wait depends on its cause, which only the pool knows. */
static void put_trouble(struct gw_wr *w, const struct gw_r_host_status *h)
{
	const enum gw_trouble t = trouble_of(h);
	struct gw_listed_wait wait;

	gw_out(w, "trouble", t ? "{" : "null");
	if (!t)
		return;
	gw_out_word(w, "code", gw_trouble_code(t));
	gw_out_flag(w, "unhealthy", gw_trouble_is_unhealthy(t));
	gw_out_word(w, "what", gw_trouble_what(t));
	if (t == GW_TROUBLE_NO_ISLAND && gw_wait_list_find_stuck(h->pool_waits, &wait))
		gw_out_text(w, "remedy", wait.remedy);
	else
		gw_out_word(w, "remedy", gw_trouble_remedy(t));
	gw_out_end(w, "}");
}

static void put_adapters(struct gw_wr *w, struct gw_bytes packed)
{
	static const char *const states[] = {"fetching", "refused", "verified", "loaded", "outdated"};
	struct gw_rd r;

	gw_rd_init(&r, packed.p, packed.n);
	gw_out(w, "adapters", "[");
	for (int i = 0; i < GW_HEAD_ADAPTERS_MAX; i++) {
		struct gw_text name = gw_text_unpack(&r);
		uint64_t version = gw_rd_varint(&r), state = gw_rd_varint(&r);

		if (r.err)
			break;
		gw_out(w, NULL, "{");
		gw_out_text(w, "name", name);
		gw_out_u64(w, "version", version);
		gw_out_word(w, "state", state <= GW_ADAPTER_OUTDATED ? states[state] : "unknown");
		gw_out_end(w, "}");
	}
	gw_out_end(w, "]");
}

/* These are unknown for a host that has not answered. */
static void put_self_reported(struct gw_wr *w, const struct gw_r_host_status *h)
{
	static const char *const keys[] = {"rx_bytes_per_s", "tx_bytes_per_s", "release",
					   "clock_ahead_ms", "draining",       "adapters"};

	if (!h->release.n) {
		for (size_t i = 0; i < sizeof keys / sizeof *keys; i++)
			gw_out(w, keys[i], "null");
		return;
	}
	gw_out_u64(w, "rx_bytes_per_s", h->rx_bytes_per_s);
	gw_out_u64(w, "tx_bytes_per_s", h->tx_bytes_per_s);
	gw_out_text(w, "release", h->release);
	gw_out_ms(w, "clock_ahead_ms", h->clock_ahead_ns);
	gw_out_flag(w, "draining", gw_record_is_drained(h));
	put_adapters(w, h->adapters);
}

static void put_bytes(struct gw_wr *w, const struct gw_r_host_status *h, const char *key, uint64_t bytes)
{
	if (h->counts_bytes)
		gw_out_u64(w, key, bytes);
	else
		gw_out(w, key, "null");
}

static void put_pool(struct gw_wr *w, const struct gw_r_host_status *h)
{
	const int has_counted = h->pool_wire_bytes || (h->pool_table.n && h->pool_islands);

	if (h->has_pool && h->pool_demand_reason.n) {
		gw_out(w, "demand", "{");
		gw_out_u64(w, "islands", h->pool_wanted_islands);
		gw_out_text(w, "reason", h->pool_demand_reason);
		gw_out_end(w, "}");
	}
	gw_out(w, "pool", h->has_pool ? "{" : "null");
	if (!h->has_pool)
		return;
	gw_out_u64(w, "waiting", h->pool_waiting);
	gw_out_u64(w, "in_flight", h->pool_in_flight);
	gw_out_u64(w, "islands", h->pool_islands);
	gw_out_u64(w, "ready_islands", h->pool_ready_islands);
	gw_out_flag(w, "paused", h->pool_paused);
	gw_out_count(w, "rollout_bytes", has_counted ? (int64_t)h->pool_rollout_bytes : -1);
	gw_out_count(w, "wire_bytes", has_counted ? (int64_t)h->pool_wire_bytes : -1);
	gw_wait_list_out(w, h->pool_waits);
	gw_out_end(w, "}");
}

static void put_crashes(struct gw_wr *w, const struct gw_r_host_status *h)
{
	gw_out(w, "crashes", h->crashes || h->kills ? "{" : "null");
	if (!h->crashes && !h->kills)
		return;
	gw_out_u64(w, "crashed", h->crashes);
	gw_out_u64(w, "killed", h->kills);
	gw_out_count(w, "age_s", h->crashes ? (int64_t)h->crash_age_s : -1);
	gw_out_text(w, "cause", h->crash_cause);
	gw_out_end(w, "}");
}

static void put_host(struct gw_wr *w, const struct gw_r_host_status *h, int64_t head)
{
	gw_out(w, NULL, "{");
	gw_out_text(w, "name", h->name);
	gw_out_word(w, "state",
		    gw_record_is_stalled(h)			 ? "stalled"
		    : h->is_held && h->state == GW_HOST_SERVING  ? "held"
		    : h->draining && h->state == GW_HOST_SERVING ? "draining"
								 : gw_host_state_name(h->state));
	gw_out_count(w, "served", h->served);
	gw_out_count(w, "staged", h->staged);
	gw_out_count(w, "fetched", h->fetched);
	gw_out_count(w, "lag", gw_record_lag(h, head));
	gw_out_text(w, "engine", h->engine);
	gw_out_flag(w, "engine_down", gw_record_is_engine_down(h));
	gw_out_u64(w, "ranks", h->ranks);
	gw_out_u64(w, "rx_bytes", h->rx_bytes);
	gw_out_u64(w, "tx_bytes", h->tx_bytes);
	gw_out_u64(w, "border_rx_bytes", h->border_rx_bytes);
	gw_out_u64(w, "border_tx_bytes", h->border_tx_bytes);
	gw_out_ms(w, "last_apply_ms", (int64_t)h->last_apply_ns);
	gw_out_ms(w, "last_pause_ms", (int64_t)h->last_pause_ns);
	gw_out_ms(w, "last_lost_ms", (int64_t)gw_max_u64(h->last_lost_ns, h->last_pause_ns));
	gw_out_text(w, "last_error", h->last_error);
	put_self_reported(w, h);
	put_bytes(w, h, "bytes_in_place", h->bytes_in_place);
	put_bytes(w, h, "bytes_by_loader", h->bytes_by_loader);
	put_bytes(w, h, "bytes_unverified", h->bytes_unverified);
	if (h->bytes_unused)
		gw_out_u64(w, "bytes_unused", h->bytes_unused);
	gw_out_text_or_null(w, "notice", h->notice);
	put_pool(w, h);
	put_crashes(w, h);
	put_trouble(w, h);
	gw_out_end(w, "}");
}

int gw_report_host(const struct gw_r_host_status *h, struct gw_wr *w)
{
	put_host(w, h, h->head);
	return w->err;
}

/* --- many --- */

struct summary {
	uint64_t answered, engines, serving_head, stale, poisoned, stalled, troubled;
	uint64_t pause_ns, lost_ns, rx_per_s, tx_per_s, border_rx, border_tx, links, rtt_ns;
	int64_t lag;
};

static void add(struct summary *s, const struct gw_r_host_status *h, int64_t head)
{
	enum gw_trouble t = trouble_of(h);
	int64_t lag = gw_record_lag(h, head);

	s->answered += gw_record_answered(h) != 0;
	s->engines += h->for_engines;
	s->serving_head += lag == 0 && !gw_record_is_engine_down(h);
	s->stale += h->state == GW_HOST_STALE || t == GW_TROUBLE_STALE;
	s->poisoned += h->state == GW_HOST_POISONED || t == GW_TROUBLE_POISONED;
	s->stalled += gw_record_is_stalled(h) != 0;
	s->troubled += gw_trouble_is_unhealthy(t) != 0;
	s->lag = lag > s->lag && !h->is_held ? lag : s->lag;
	s->pause_ns = gw_max_u64(s->pause_ns, h->last_pause_ns);
	s->lost_ns = gw_max_u64(s->lost_ns, h->last_lost_ns);
	s->rx_per_s += h->rx_bytes_per_s;
	s->tx_per_s += h->tx_bytes_per_s;
	s->border_rx += h->border_rx_bytes;
	s->border_tx += h->border_tx_bytes;
	s->links += h->linked;
	s->rtt_ns = gw_max_u64(s->rtt_ns, h->rtt_ns);
}

static struct summary put_summary(struct gw_wr *w, const struct gw_r_host_status *v, size_t n, int64_t head)
{
	struct summary s = {.lag = -1};

	for (size_t i = 0; i < n; i++)
		add(&s, &v[i], head);
	gw_out(w, "summary", "{");
	gw_out_u64(w, "hosts", n);
	gw_out_u64(w, "answered", s.answered);
	gw_out_u64(w, "engines", s.engines);
	gw_out_u64(w, "serving_head", s.serving_head);
	gw_out_u64(w, "stale", s.stale);
	gw_out_u64(w, "poisoned", s.poisoned);
	gw_out_u64(w, "unreachable", n - s.answered);
	gw_out_u64(w, "stalled", s.stalled);
	gw_out_u64(w, "troubled", s.troubled);
	gw_out_count(w, "max_lag", s.lag);
	gw_out_ms(w, "max_pause_ms", (int64_t)s.pause_ns);
	gw_out_ms(w, "max_lost_ms", (int64_t)gw_max_u64(s.lost_ns, s.pause_ns));
	gw_out_u64(w, "rx_bytes_per_s", s.rx_per_s);
	gw_out_u64(w, "tx_bytes_per_s", s.tx_per_s);
	gw_out_u64(w, "border_rx_bytes", s.border_rx);
	gw_out_u64(w, "border_tx_bytes", s.border_tx);
	gw_out_end(w, "}");
	return s;
}

/* The first is without a name: what is not attributed. */
struct flows {
	struct gw_text from[SOURCES_MAX];
	uint64_t bytes[SOURCES_MAX];
	size_t n;
};

static size_t source_of(struct flows *f, struct gw_text from)
{
	for (size_t i = 0; i < f->n; i++)
		if (!gw_text_order(f->from[i], from))
			return i;
	if (f->n == SOURCES_MAX || from.n > SOURCE_NAME_MAX)
		return 0;
	f->from[f->n] = from;
	return f->n++;
}

static void add_flows(struct flows *f, const struct gw_r_host_status *h)
{
	uint64_t left = h->border_rx_bytes;
	struct gw_rd r;

	for (gw_rd_init(&r, h->flows.p, h->flows.n); !r.err;) {
		struct gw_text from = gw_text_unpack(&r);
		uint64_t bytes = gw_min_u64(gw_rd_varint(&r), left);

		if (bytes)
			f->bytes[source_of(f, from)] += bytes;
		left -= bytes;
	}
	f->bytes[0] += left;
}

static void put_flows(struct gw_wr *w, const struct gw_r_host_status *v, size_t n)
{
	struct flows f = {.n = 1};

	for (size_t i = 0; i < n; i++)
		add_flows(&f, &v[i]);
	gw_out(w, "flows", "[");
	for (size_t i = f.bytes[0] ? 0 : 1; i < f.n; i++) {
		gw_out(w, NULL, "{");
		gw_out_text(w, "from", f.from[i]);
		gw_out_u64(w, "bytes", f.bytes[i]);
		gw_out_end(w, "}");
	}
	gw_out_end(w, "]");
}

static void put_islands(struct gw_wr *w, const struct gw_r_host_status *v, size_t n, int64_t head)
{
	gw_out(w, "islands", "[");
	for (size_t i = 0; i < n;) {
		struct gw_text island = v[i].island;

		gw_out(w, NULL, "{");
		gw_out_text(w, "name", island);
		gw_out(w, "hosts", "[");
		for (; i < n && !gw_text_order(v[i].island, island); i++)
			put_host(w, &v[i], head);
		gw_out_end(w, "]}");
	}
	gw_out_end(w, "]");
}

static void put_region(struct gw_wr *w, const struct gw_r_host_status *v, size_t n, int64_t head)
{
	struct summary s;

	gw_out(w, NULL, "{");
	gw_out_text(w, "name", v->region);
	s = put_summary(w, v, n, head);
	gw_out_u64(w, "links", s.links);
	if (s.rtt_ns)
		gw_out_ms(w, "rtt_ms", (int64_t)s.rtt_ns);
	else
		gw_out(w, "rtt_ms", "null");
	put_flows(w, v, n);
	put_islands(w, v, n, head);
	gw_out_end(w, "}");
}

static void put_head(struct gw_wr *w, const struct gw_report *r, int64_t head)
{
	gw_out(w, "head", head < 0 ? "null" : "{");
	if (head < 0)
		return;
	gw_out_count(w, "version", head);
	gw_out_s(w, "age_s", (int64_t)(r->wall_ns - r->policy.created_ns));
	gw_out_s(w, "expires_in_s", (int64_t)(r->policy.expires_ns - r->wall_ns));
	gw_out_flag(w, "stale", r->policy.stale);
	gw_out_end(w, "}");
}

/* In another run the same number is another version. */
static void keep_to_run(struct gw_r_host_status *h, const struct gw_report *r)
{
	if (!memcmp(h->run, r->policy.run, sizeof h->run))
		return;
	h->served = h->staged = h->fetched = -1;
	if (r->policy.policy.n && h->head >= 0 && !gw_trouble_is_unhealthy(gw_record_trouble(h)))
		h->trouble = GW_TROUBLE_OTHER_RUN;
}

/* Such a host serves the newest version that it knows of, and that head expires in the end. Neither is the cause. */
static void mark_dropped_precisions(struct gw_r_host_status *v, size_t n, const struct gw_report *r)
{
	for (size_t k = 0; k < r->precisions.count; k++) {
		const struct gw_text policy = gw_text_of(r->precisions.further[k]);

		if (!gw_precisions_is_dropped(&r->precisions, r->records, r->count, policy))
			continue;
		for (struct gw_r_host_status *h = v; h < v + n; h++) {
			const enum gw_trouble t = gw_record_trouble(h);

			if (!gw_text_order(h->policy, policy) && (!gw_trouble_is_unhealthy(t) || t == GW_TROUBLE_STALE))
				h->trouble = GW_TROUBLE_PRECISION_DROPPED;
		}
	}
}

static void put_run_name(struct gw_wr *w, const struct gw_r_host_status *v, size_t n, const struct gw_report *r)
{
	struct gw_text name = gw_text_of("");

	for (size_t i = 0; i < n; i++)
		if (v[i].run_name.n && !memcmp(v[i].run, r->policy.run, sizeof v[i].run))
			name = v[i].run_name;
	gw_out_text_or_null(w, "run_name", name);
}

static void put_further_policies(struct gw_wr *w, const struct gw_report_precisions *p)
{
	gw_out(w, "further_policies", "[");
	for (size_t i = 0; i < p->count; i++)
		gw_out_word(w, NULL, p->further[i]);
	gw_out_end(w, "]");
}

int gw_report_health(const struct gw_report *r, struct gw_wr *w)
{
	int64_t head = r->policy.policy.n ? (int64_t)r->policy.newest : -1;
	const struct gw_view_policy policy = {&r->precisions, r->policy.run, head};
	struct gw_fleet_view fleet;
	size_t n;
	struct gw_r_host_status *v = gw_report_hosts(r, &n);
	struct summary s;

	if (!v)
		return GW_ENOMEM;
	mark_dropped_precisions(v, n, r);
	for (size_t i = 0; i < n; i++)
		keep_to_run(&v[i], r);
	if (gw_fleet_view_make(&fleet, &policy, v, n)) {
		free(v);
		return GW_ENOMEM;
	}
	gw_report_begin(r, w);
	put_run_name(w, v, n, r);
	put_further_policies(w, &r->precisions);
	put_head(w, r, head);
	s = put_summary(w, v, n, head);
	gw_out_flag(w, "healthy", s.answered == n && !s.troubled && !r->policy.stale);
	gw_out_flag(w, "partial", s.answered < n);
	gw_report_fleet(w, &fleet);
	gw_out(w, "regions", "[");
	for (size_t i = 0, k; i < n; i += k) {
		k = gw_report_region(v + i, n - i);
		put_region(w, v + i, k, head);
	}
	gw_out_end(w, "]}");
	free(fleet.islands);
	free(v);
	return w->err;
}
