/* The member "fleet" of the health document. It has all sums and groups, so that no reader needs a rule of its own. */
#include "base/num.h"
#include "report/fleet_view.h"
#include "report/inside.h"

struct totals {
	int64_t min_version, max_version, max_lag, tokens_per_s, requests, queue; /* -1 if no island has one */
	uint64_t lost_ns;
};

static void add_known(int64_t *sum, int64_t amount)
{
	if (amount >= 0)
		*sum = amount + (*sum > 0 ? *sum : 0);
}

static struct totals add_up(const struct gw_view_island *v, size_t n)
{
	struct totals t = {-1, -1, -1, -1, -1, -1, 0};

	for (const struct gw_view_island *it = v; it < v + n; it++) {
		if (it->row.version >= 0 && (t.min_version < 0 || it->row.version < t.min_version))
			t.min_version = it->row.version;
		if (it->row.version > t.max_version)
			t.max_version = it->row.version;
		if (it->lag > t.max_lag)
			t.max_lag = it->lag;
		add_known(&t.tokens_per_s, it->row.tokens_per_s);
		add_known(&t.requests, it->row.requests);
		add_known(&t.queue, it->row.queue);
		t.lost_ns = gw_max_u64(t.lost_ns, it->lost_ns);
	}
	return t;
}

static void put_load(struct gw_wr *w, const struct totals *t)
{
	gw_out_count(w, "tokens_per_s", t->tokens_per_s);
	gw_out_count(w, "requests", t->requests);
	gw_out_count(w, "queue", t->queue);
	if (t->lost_ns)
		gw_out_ms(w, "lost_ms", (int64_t)gw_min_u64(t->lost_ns, INT64_MAX));
	else
		gw_out(w, "lost_ms", "null");
}

static void put_island(struct gw_wr *w, const struct gw_view_island *it)
{
	const struct totals own = add_up(it, 1);

	gw_out(w, NULL, "{");
	gw_out_text(w, "name", it->row.name);
	gw_out_text_or_null(w, "region", it->region);
	gw_out_u64(w, "hosts", it->hosts);
	gw_out_flag(w, "in_pool", it->is_in_table);
	gw_out_word(w, "state", gw_row_state_name(it->row.state));
	gw_out_text_or_null(w, "reason", it->row.reason);
	gw_out_text_or_null(w, "trouble", gw_text_of(gw_trouble_code(it->trouble)));
	gw_out_flag(w, "unhealthy", gw_trouble_is_unhealthy(it->trouble));
	gw_out_text_or_null(w, "precision", gw_text_of(it->precision));
	gw_out_count(w, "version", it->row.version);
	gw_out_flag(w, "other_run", it->row.is_of_other_run);
	gw_out_count(w, "lag", it->lag);
	put_load(w, &own);
	gw_out_end(w, "}");
}

static void put_group(struct gw_wr *w, const struct gw_view_island *v, size_t n)
{
	const struct totals t = add_up(v, n);

	gw_out(w, NULL, "{");
	gw_out_u64(w, "islands", n);
	gw_out_count(w, "min_version", t.min_version);
	gw_out_count(w, "max_version", t.max_version);
	gw_out_count(w, "lag", t.max_lag);
	put_load(w, &t);
	gw_out_end(w, "}");
}

static void put_summary(struct gw_wr *w, const struct gw_fleet_view *view)
{
	const struct totals t = add_up(view->islands, view->n);
	size_t in_state[GW_ROW_STATES] = {0}, serving_newest = 0;

	for (const struct gw_view_island *it = view->islands; it < view->islands + view->n; it++) {
		in_state[it->row.state]++;
		serving_newest += it->row.state == GW_ROW_SERVING && !it->lag;
	}
	gw_out(w, "summary", "{");
	gw_out_u64(w, "islands", view->n);
	gw_out_count(w, "wanted", view->pool ? (int64_t)view->pool->pool_wanted_islands : -1);
	gw_out_u64(w, "serving_newest", serving_newest);
	gw_out(w, "states", "{");
	for (enum gw_row_state state = 0; state < GW_ROW_STATES; state++)
		gw_out_u64(w, gw_row_state_name(state), in_state[state]);
	gw_out_end(w, "}");
	put_load(w, &t);
	gw_out_end(w, "}");
}

void gw_report_fleet(struct gw_wr *w, const struct gw_fleet_view *view)
{
	gw_out(w, "fleet", "{");
	gw_out_text_or_null(w, "pool", view->pool ? view->pool->name : gw_text_of(""));
	gw_out_flag(w, "partial", view->pool && !view->is_table_complete);
	put_summary(w, view);
	gw_out(w, "islands", "[");
	for (size_t i = 0; i < view->n; i++)
		put_island(w, &view->islands[i]);
	gw_out_end(w, "]");
	gw_out(w, "groups", "[");
	for (size_t first = 0, end = 0; first < view->n; first = end) {
		while (end < view->n && gw_fleet_view_are_alike(&view->islands[first], &view->islands[end]))
			end++;
		put_group(w, &view->islands[first], end - first);
	}
	gw_out_end(w, "]}");
}
