#include "report/fleet_view.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/err.h"
#include "base/num.h"

enum { NAME_BYTES = 65, UPDATING_LAG = 1 }; /* A host is that far behind while it takes an ordinary update. */

/* --- what hosts say --- */

/* A silent host has no record, so only its place in an island shows that it should serve. */
static int is_island_host(const struct gw_r_host_status *h)
{
	return h->for_engines || (!gw_record_answered(h) && h->island.n);
}

/* Its engine was stopped on purpose. It is shown only as long as the pool's table has its island. */
static bool is_retired(const struct gw_r_host_status *h)
{
	return !h->for_engines && h->prospect;
}

/* A host may have lost only one of its engines. */
static int is_down(const struct gw_r_host_status *h)
{
	const enum gw_trouble t = gw_record_trouble(h);

	return t == GW_TROUBLE_DOWN || (t == GW_TROUBLE_ENGINE_GONE && h->served < 0);
}

static int cannot_follow(const struct gw_r_host_status *h)
{
	switch (gw_record_trouble(h)) {
	case GW_TROUBLE_POISONED:
	case GW_TROUBLE_ENGINE_FAILED:
	case GW_TROUBLE_PRECISION_DROPPED:
		return 1;
	default:
		return gw_trouble_is_engine_down(gw_record_trouble(h)) || gw_record_is_stalled(h);
	}
}

static enum gw_row_state state_of(const struct gw_r_host_status *h, int64_t head)
{
	if (is_down(h))
		return GW_ROW_DOWN;
	if (cannot_follow(h))
		return GW_ROW_STUCK;
	if (!gw_record_answered(h))
		return GW_ROW_UNKNOWN;
	if (gw_record_is_drained(h))
		return GW_ROW_DRAINED;
	if (is_retired(h) && h->prospect == GW_PROSPECT_NO_ENGINE)
		return GW_ROW_STOPPED;
	if (gw_record_is_engine_down(h))
		return GW_ROW_STARTING;
	if (h->is_held)
		return GW_ROW_HELD;
	if (h->trouble == GW_TROUBLE_ENGINE_BUSY)
		return GW_ROW_LONG_STEP;
	if (h->served < 0)
		return h->ranks && h->state != GW_HOST_WAITING ? GW_ROW_CATCHING_UP : GW_ROW_STARTING;
	return gw_record_lag(h, head) > UPDATING_LAG ? GW_ROW_CATCHING_UP : GW_ROW_SERVING;
}

static int urgency_of_state(enum gw_row_state state)
{
	static const int urgencies[GW_ROW_STATES] = {
		[GW_ROW_DOWN] = 11,	[GW_ROW_STUCK] = 10,	  [GW_ROW_UNKNOWN] = 9,	   [GW_ROW_DISCONNECTED] = 8,
		[GW_ROW_DRAINED] = 7,	[GW_ROW_LEAVING] = 6,	  [GW_ROW_RESTARTING] = 5, [GW_ROW_QUEUED] = 4,
		[GW_ROW_STARTING] = 3,	[GW_ROW_CATCHING_UP] = 2, [GW_ROW_HELD] = 1,	   [GW_ROW_SERVING] = 0,
		[GW_ROW_LONG_STEP] = 2, [GW_ROW_STOPPED] = 7};

	return urgencies[state];
}

static int urgency_of_trouble(enum gw_trouble t)
{
	return (t != GW_TROUBLE_NONE) + gw_trouble_is_unhealthy(t);
}

/* The pool forms the same name (daemon/pool/pool_precisions.c). */
static void name_precision(char out[GW_VIEW_PRECISION_BYTES], struct gw_text declared, struct gw_text converts_to)
{
	if (declared.n && converts_to.n)
		(void)snprintf(out, GW_VIEW_PRECISION_BYTES, "%.*s-from-%.*s", (int)converts_to.n, converts_to.p,
			       (int)declared.n, declared.p);
	else if (declared.n)
		(void)snprintf(out, GW_VIEW_PRECISION_BYTES, "%.*s", (int)declared.n, declared.p);
}

static struct gw_view_island island_of_host(const struct gw_view_policy *policy, const struct gw_r_host_status *h)
{
	struct gw_view_island it = {.row = {.name = h->island.n ? h->island : h->name,
					    .version = gw_record_is_engine_down(h) ? -1 : h->served,
					    .tokens_per_s = -1,
					    .requests = -1,
					    .queue = -1},
				    .region = h->region,
				    .hosts = 1,
				    .hosts_state = state_of(h, policy->head),
				    .trouble = gw_record_trouble(h),
				    .lost_ns = gw_max_u64(h->last_lost_ns, h->last_pause_ns)};

	name_precision(it.precision, gw_precisions_name(policy->precisions, h->policy), h->converts_to);
	return it;
}

/* An island is as far as its slowest host, and as ill as its worst. */
static void add_host(struct gw_view_island *it, const struct gw_view_island *host)
{
	if (!it->hosts || urgency_of_state(host->hosts_state) > urgency_of_state(it->hosts_state))
		it->hosts_state = host->hosts_state;
	if (!it->is_in_table && host->row.version < it->row.version)
		it->row.version = host->row.version;
	if (!it->precision[0])
		memcpy(it->precision, host->precision, sizeof it->precision);
	if (urgency_of_trouble(host->trouble) > urgency_of_trouble(it->trouble))
		it->trouble = host->trouble;
	if (!it->hosts++)
		it->region = host->region;
	it->lost_ns = gw_max_u64(it->lost_ns, host->lost_ns);
}

/* --- what the pool says --- */

static size_t count_rows(const struct gw_r_host_status *h)
{
	struct gw_island_row row;
	struct gw_rd r;
	size_t n = 0;

	for ((void)gw_island_rows_open(&r, h->pool_table); gw_island_rows_next(&r, &row);)
		n++;
	return n;
}

/* Of several pools, the one that a scaler talks to knows more islands, and the trainer's has the requests. */
static int is_better_pool(const struct gw_r_host_status *h, const struct gw_r_host_status *other)
{
	const size_t rows = count_rows(h), other_rows = count_rows(other);

	return rows != other_rows ? rows > other_rows : h->pool_in_flight > other->pool_in_flight;
}

static const struct gw_r_host_status *choose_pool(const struct gw_r_host_status *hosts, size_t n)
{
	const struct gw_r_host_status *best = NULL;

	for (const struct gw_r_host_status *h = hosts; h < hosts + n; h++)
		if (h->has_pool && h->pool_table.n && (!best || is_better_pool(h, best)))
			best = h;
	return best;
}

static void add_table(struct gw_fleet_view *view, const struct gw_view_policy *policy)
{
	const int has_other_run = memcmp(view->pool->run, policy->run, sizeof view->pool->run) != 0;
	struct gw_island_row row;
	struct gw_rd rows;

	view->is_table_complete = gw_island_rows_open(&rows, view->pool->pool_table);
	while (gw_island_rows_next(&rows, &row)) {
		struct gw_view_island *it = &view->islands[view->n++];

		*it = (struct gw_view_island){.row = row, .is_in_table = 1, .hosts_state = GW_ROW_UNKNOWN};
		it->row.is_of_other_run = row.version >= 0 && (row.is_of_other_run || has_other_run);
		name_precision(it->precision, row.precision, gw_text_of(""));
	}
}

/* --- both --- */

/* A row of the table comes before the hosts of its island. */
static int by_name(const void *x, const void *y)
{
	const struct gw_view_island *a = x, *b = y;
	int order = gw_text_order(a->row.name, b->row.name);

	if (!order)
		order = b->is_in_table - a->is_in_table;
	return order ? order : gw_text_order(a->region, b->region);
}

/* The pool knows an island by its name alone, whereas the mesh allows each region to use that name. */
static int belongs_to(const struct gw_view_island *it, const struct gw_view_island *host)
{
	return !host->is_in_table && !gw_text_order(it->row.name, host->row.name) &&
	       (it->is_in_table || !gw_text_order(it->region, host->region));
}

static void join_hosts(struct gw_fleet_view *view)
{
	size_t n = 0;

	qsort(view->islands, view->n, sizeof *view->islands, by_name);
	for (size_t i = 0; i < view->n; i++) {
		if (n && belongs_to(&view->islands[n - 1], &view->islands[i]))
			add_host(&view->islands[n - 1], &view->islands[i]);
		else if (view->islands[i].hosts_state != GW_ROW_STOPPED)
			view->islands[n++] = view->islands[i];
	}
	view->n = n;
}

/* The table calls the island `starting`, although it has served before. */
static enum gw_row_state state_of_lost_island(const struct gw_view_island *it)
{
	if (it->row.fails || it->trouble == GW_TROUBLE_ENGINE_GONE)
		return GW_ROW_DOWN;
	switch (it->hosts_state) {
	case GW_ROW_STUCK:
		return GW_ROW_DOWN;
	case GW_ROW_UNKNOWN:
		return it->row.is_connected ? GW_ROW_UNKNOWN : GW_ROW_DOWN;
	case GW_ROW_STARTING:
		return GW_ROW_RESTARTING;
	default:
		return it->row.is_connected ? GW_ROW_RESTARTING : GW_ROW_DISCONNECTED;
	}
}

static void settle_state(struct gw_view_island *it)
{
	const enum gw_row_state listed = it->row.state;
	const bool is_idle_by_order = it->hosts_state == GW_ROW_DRAINED || it->hosts_state == GW_ROW_STOPPED;

	if (!it->is_in_table) {
		it->row.state = it->hosts_state;
	} else if (is_idle_by_order && (listed == GW_ROW_STARTING || listed == GW_ROW_STUCK)) {
		/* The table takes a long drain or stop for an engine that does not come back. */
		it->row.state = it->hosts_state;
		it->row.reason.n = 0;
	} else if (it->trouble == GW_TROUBLE_ENGINE_BUSY && it->row.is_connected && !it->row.fails &&
		   listed <= GW_ROW_SERVING) {
		it->row.state = GW_ROW_LONG_STEP; /* The pool sees only that the island falls behind, or has left. */
	} else if (listed == GW_ROW_STARTING && it->hosts_state == GW_ROW_DOWN) {
		it->row.state = GW_ROW_DOWN;
	} else if (listed == GW_ROW_STARTING && it->row.has_served) {
		it->row.state = state_of_lost_island(it);
	}
}

static void finish(struct gw_view_island *it, const struct gw_fleet_view *view, int64_t head)
{
	const int has_version = it->row.version >= 0 && !it->row.is_of_other_run && head >= 0;

	settle_state(it);
	/* A version may be published while the question is on its way. */
	it->lag = !has_version ? -1 : it->row.version > head ? 0 : head - it->row.version;
	if (!it->is_in_table && view->is_table_complete && it->row.state == GW_ROW_SERVING)
		it->row.reason = gw_text_of("the pool has no connection to it");
}

/* A mere note, such as that of a slower route, may be on every island for a whole run, so the state comes before it. */
static int compare_kinds(const struct gw_view_island *a, const struct gw_view_island *b)
{
	const int orders[] = {
		gw_trouble_is_unhealthy(b->trouble) - gw_trouble_is_unhealthy(a->trouble),
		urgency_of_state(b->row.state) - urgency_of_state(a->row.state),
		(int)b->trouble - (int)a->trouble,
		gw_text_order(b->row.reason, a->row.reason),
		b->row.is_of_other_run - a->row.is_of_other_run,
		(b->lag != 0) - (a->lag != 0),
		strcmp(a->precision, b->precision),
	};

	for (size_t i = 0; i < sizeof orders / sizeof *orders; i++)
		if (orders[i])
			return orders[i];
	return 0;
}

int gw_fleet_view_are_alike(const struct gw_view_island *a, const struct gw_view_island *b)
{
	return !compare_kinds(a, b);
}

static const char *terminated(char out[NAME_BYTES], struct gw_text name)
{
	const size_t n = gw_min_u64(name.n, NAME_BYTES - 1);

	if (n)
		memcpy(out, name.p, n);
	out[n] = 0;
	return out;
}

static int by_urgency(const void *x, const void *y)
{
	const struct gw_view_island *a = x, *b = y;
	char first[NAME_BYTES], second[NAME_BYTES];
	int order = compare_kinds(a, b);

	if (!order)
		order = strverscmp(terminated(first, a->row.name), terminated(second, b->row.name));
	return order ? order : gw_text_order(a->region, b->region);
}

int gw_fleet_view_make(struct gw_fleet_view *view, const struct gw_view_policy *policy,
		       const struct gw_r_host_status *hosts, size_t n)
{
	size_t most;

	*view = (struct gw_fleet_view){.pool = choose_pool(hosts, n)};
	most = n + (view->pool ? count_rows(view->pool) : 0);
	view->islands = calloc(most + 1, sizeof *view->islands);
	if (!view->islands)
		return GW_ENOMEM;
	if (view->pool)
		add_table(view, policy);
	for (size_t i = 0; i < n; i++)
		if (is_island_host(&hosts[i]) || is_retired(&hosts[i]))
			view->islands[view->n++] = island_of_host(policy, &hosts[i]);
	assert(view->n <= most);
	join_hosts(view);
	for (size_t i = 0; i < view->n; i++)
		finish(&view->islands[i], view, policy->head);
	qsort(view->islands, view->n, sizeof *view->islands, by_urgency);
	return 0;
}
