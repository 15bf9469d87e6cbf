/* The calls that hold islands at a version (proto/POOL.md, "Holds"). The table of islands places the holds. */
#include <inttypes.h>
#include <string.h>

#include "base/num.h"
#include "board/board.h"
#include "daemon/pool/pool_call.h"
#include "gate/pick.h"
#include "pool/json_text.h"
#include "weights/json.h"

#define SECOND_NS UINT64_C(1000000000)

enum { DEFAULT_S = 3600, LONGEST_S = 7 * 86400, CONFIRM_S = 60 };

static struct gw_fleet *fleet_of(const struct gw_pool_call *call)
{
	return &gw_island_pool_of(call->client)->fleet;
}

/* --- on the daemon's thread --- */

/* Each manifest names the one that was published before it. Returns the first that the board lacks, or zeros. */
static struct gw_digest list_versions(const struct gw_board *board, const struct gw_head *head,
				      struct gw_fleet_versions *out)
{
	struct gw_digest id = head->manifest;

	*out = (struct gw_fleet_versions){.numbers = {head->newest}, .n = 1};
	memcpy(out->run, head->run, sizeof out->run);
	while (out->n < GW_FLEET_VERSIONS_MAX) {
		const struct gw_manifest *m = gw_board_manifest(board, &id, NULL);

		if (!m)
			return id;
		if (memcmp(m->run, head->run, sizeof head->run) != 0)
			break;
		if (m->to < out->numbers[out->n - 1])
			out->numbers[out->n++] = m->to;
		id = m->previous;
	}
	return (struct gw_digest){};
}

void gw_island_pool_follow_versions(struct gw_island_pool *pool, const struct gw_board *board)
{
	for (unsigned i = 0; pool->news.any_newest && i < pool->settings.precision_n; i++) {
		const struct gw_head *head = gw_board_head(board, pool->settings.precisions[i].policy);
		struct gw_fleet_versions *known = &pool->news.published[i];
		struct gw_digest *missing = &pool->news.missing_manifests[i];

		if (!head)
			continue;
		if (known->numbers[0] == head->newest && !memcmp(known->run, head->run, sizeof head->run) &&
		    !gw_board_manifest(board, missing, NULL))
			continue;
		pthread_mutex_lock(&pool->lock);
		*missing = list_versions(board, head, known);
		gw_pool_post_news(pool);
		pthread_mutex_unlock(&pool->lock);
	}
}

/* --- listing --- */

static void write_hold(struct gw_wr *w, const struct gw_island_pool *pool, const struct gw_fleet_hold *h)
{
	gw_wr_print(w, "\"version\": %" PRIu64 ", \"precision\": \"%s\", \"seconds_left\": %" PRIu64, h->version,
		    gw_pool_precision_name(pool, h->precision),
		    (h->until_ns - gw_min_u64(h->until_ns, pool->fleet.now_ns)) / SECOND_NS);
}

static void write_unplaced(struct gw_wr *w, const struct gw_island_pool *pool)
{
	const struct gw_fleet *f = &pool->fleet;

	gw_wr_print(w, ", \"unplaced\": [");
	for (uint32_t i = 0, n = 0; i < f->hold_n; i++) {
		const struct gw_fleet_hold *h = &f->holds[i];
		const uint32_t placed = gw_fleet_count_placed(f, h);

		if (placed >= h->islands)
			continue;
		gw_wr_print(w, "%s{\"islands\": %u, ", n++ ? ", " : "", h->islands - placed);
		write_hold(w, pool, h);
		gw_wr_print(w, ", \"reason\": \"%s\"}", h->loss ? h->loss : "no island that could take it is free");
	}
	gw_wr_print(w, "]");
}

void gw_holds_list(struct gw_pool_call *call)
{
	const struct gw_island_pool *pool = gw_island_pool_of(call->client);
	struct gw_fleet *f = fleet_of(call);
	struct gw_wr w;

	gw_wr_init(&w, GW_CALL_ANSWER_MAX);
	gw_wr_print(&w, "{\"success\": true, ");
	if (call->hold_id)
		gw_wr_print(&w, "\"version\": %" PRIu64 ", ", gw_fleet_find_hold(f, call->hold_id)->version);
	gw_wr_print(&w, "\"holds\": [");
	for (uint32_t i = 0, n = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];
		const struct gw_fleet_hold *h = gw_fleet_find_hold(f, island->hold_id);

		if (!h || (!island->gates && f->now_ns >= island->awaited_ns) ||
		    (call->hold_id && h->id != call->hold_id))
			continue;
		gw_wr_print(&w, "%s{\"island\": ", n++ ? ", " : "");
		gw_json_write_string(&w, island->name, strlen(island->name));
		gw_wr_print(&w, ", ");
		write_hold(&w, pool, h);
		gw_wr_print(&w, ", \"reached\": %s}", island->phase == GW_FLEET_HELD ? "true" : "false");
	}
	gw_wr_print(&w, "]");
	write_unplaced(&w, pool);
	gw_wr_print(&w, "}");
	gw_call_answer_with(call, 200, &w);
}

/* --- holding and releasing --- */

/* An island drops its order if it cannot come to serve the version. Otherwise one must have left. */
static void fail_hold(struct gw_pool_call *call, uint64_t version)
{
	const struct gw_fleet *f = fleet_of(call);
	struct gw_diag why = {""};

	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		if (island->failed_hold_id != call->hold_id || island->version == version)
			continue;
		(void)gw_diag_set(&why, GW_ENOPATH,
				  "the island %s cannot load version %" PRIu64 ", because %s; any others stay held. "
				  "`godwit export --list` shows the versions that can be exported instead",
				  island->name, version,
				  island->version > version
					  ? "it has passed it, and lacks an anchor and patches of the current run that "
					    "lead there, or the room for them"
					  : "no patches lead there, or its engine's weights cannot be verified");
	}
	gw_call_fail(call, 409,
		     why.text[0] ? why.text : "an island has just left; any others stay held. Repeat the call");
}

static int is_confirmed(struct gw_pool_call *call)
{
	struct gw_fleet *f = fleet_of(call);
	struct gw_fleet_hold *h = gw_fleet_find_hold(f, call->hold_id);
	const uint64_t version = h ? h->version : 0;
	const int is_open = gw_fleet_awaits_confirmation(f, call->hold_id);

	if (is_open && gw_call_now_ns(call) < call->until_ns)
		return 0;
	if (is_open) {
		gw_call_fail(call, 504, "an island has not confirmed the order within a minute; see godwit health");
	} else if (call->hold_id && !h) {
		gw_call_fail(call, 409, "the hold has ended before its islands confirmed it; repeat the call");
	} else if (call->hold_id && !gw_fleet_grant_hold(f, h, call->hold_islands)) {
		gw_pool_refresh_fleet(gw_island_pool_of(call->client));
		fail_hold(call, version);
	} else {
		gw_holds_list(call);
	}
	return 1;
}

static void send_orders(struct gw_pool_call *call)
{
	call->until_ns = gw_call_now_ns(call) + CONFIRM_S * SECOND_NS;
	gw_pool_refresh_fleet(gw_island_pool_of(call->client));
}

static int read_request(const struct gw_pool_call *call, struct gw_fleet_hold_request *asked, struct gw_diag *why)
{
	const struct gw_bytes body = gw_call_body(call);
	struct gw_skim r = {.p = body.p, .n = body.n};
	struct gw_bytes name = {0}, value;
	int is_valid = gw_pick_is_object(body) && !strchr(call->query, '=');
	double seconds = DEFAULT_S;
	char text[32];

	*asked = (struct gw_fleet_hold_request){.version = GW_WANT_ANY, .islands = 1};
	while (is_valid && body.n && gw_next_member(&r, &name) && (value = gw_next_value(&r)).n) {
		if (gw_bytes_are(value, "null"))
			continue;
		if (gw_bytes_are(name, "version"))
			is_valid = gw_pick_count(value, &asked->version);
		else if (gw_bytes_are(name, "islands"))
			is_valid = gw_pick_count(value, &asked->islands);
		else if (gw_bytes_are(name, "seconds"))
			seconds = gw_pick_real(value);
		else if (!gw_bytes_are(name, "precision") || !gw_pick_text(value, text, sizeof text))
			is_valid = 0;
		else if (!(asked->precisions = gw_pool_find_precision(gw_island_pool_of(call->client),
								      (struct gw_http_text){text, strlen(text)}, why)))
			return GW_EINVAL;
	}
	if (!is_valid || !asked->islands || !(seconds >= 1 && seconds <= LONGEST_S))
		return gw_diag_set(why, GW_EINVAL,
				   "POST /hold takes no query; the body must be a JSON object with at most a "
				   "precision, the whole numbers version "
				   "and islands "
				   "(at least 1), and seconds (1 to %d)",
				   LONGEST_S);
	asked->for_ns = (uint64_t)(seconds * 1e9);
	return 0;
}

/* A fleet that has been scaled to nothing first has to start. */
static int try_to_hold(struct gw_pool_call *call)
{
	struct gw_diag why = {""};
	struct gw_fleet_hold_request asked;
	int err;

	if (read_request(call, &asked, &why)) {
		gw_call_fail(call, 400, why.text);
		return 1;
	}
	gw_pool_refresh_fleet(gw_island_pool_of(call->client));
	err = gw_fleet_hold(fleet_of(call), &asked, &call->hold_id, &why);
	if (err == GW_EAGAIN && gw_call_now_ns(call) < call->until_ns)
		return 0;
	if (err) {
		gw_call_fail(call, 409, why.text);
		return 1;
	}
	call->hold_islands = asked.islands;
	call->is_done = is_confirmed;
	send_orders(call);
	return 0;
}

void gw_holds_begin(struct gw_pool_call *call)
{
	call->until_ns = gw_call_now_ns(call) + gw_island_pool_of(call->client)->settings.update_timeout_ns;
	gw_call_wait(call, try_to_hold);
}

void gw_holds_release(struct gw_pool_call *call)
{
	char given[GW_PICK_QUOTED_BYTES];
	uint64_t version = GW_WANT_ANY;

	if (gw_pick(gw_call_body(call), "version").n) {
		gw_call_fail(call, 400, "name the version in the query, as in /hold?version=N");
		return;
	}
	if (strlen(call->query) > 1 && !gw_pick_count(gw_pick_parameter(call->query, "version", given), &version)) {
		gw_call_fail(call, 400, "the query must be empty, which releases all islands, or version=N");
		return;
	}
	gw_fleet_release_holds(fleet_of(call), version);
	send_orders(call);
	gw_call_wait(call, is_confirmed);
}
