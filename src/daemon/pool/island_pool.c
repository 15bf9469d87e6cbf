/* The pool's life, and its table of backend functions. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "base/utf8.h"
#include "config/budgets.h"
#include "config/keys.h"
#include "daemon/common/metrics.h"
#include "daemon/pool/pool_call.h"
#include "daemon/pool/pool_request.h"
#include "daemon/publish/publish_inside.h"
#include "io/os/clock.h"
#include "io/os/process/resources.h"
#include "pool/json_text.h"
#include "trust/rollback_run.h"

#define CALLS_NS 100000000ull /* how often calls that wait look at the time */
#define SHORTAGE_SHOWN_NS 60000000000ull

/* --- the newest version --- */

static void on_newest(struct gw_post *post)
{
	struct gw_island_pool *pool =
		(struct gw_island_pool *)((char *)post - offsetof(struct gw_island_pool, news.post));
	const struct gw_routing_promises *promised = gw_routing_promises(pool->routing);
	uint8_t run[16];
	uint64_t version, floor;

	pthread_mutex_lock(&pool->lock);
	pool->news.posted = 0;
	memcpy(run, pool->news.newest_run, sizeof run);
	version = pool->news.newest;
	floor = pool->news.floor;
	pool->news.floor = 0;
	memcpy(pool->fleet.published, pool->news.published, sizeof pool->news.published);
	pthread_mutex_unlock(&pool->lock);
	/* After a restart it is usually the run of the promises that were restored. */
	if (!promised->any_newest || memcmp(run, promised->newest_run, sizeof run) != 0) {
		/* The job goes on after a rollback, and so do its pause and its pull. */
		if (!gw_run_is_rollback_of(run, promised->newest_run)) {
			pool->counters.paused_since_ns = pool->counters.last_pause_ns = pool->pulled = 0;
			pool->pulled_to[0] = 0;
		}
		gw_routing_set_newest_run(pool->routing, run);
		(void)gw_pool_promise(pool);
	}
	if (floor) {
		gw_routing_set_floor(pool->routing, run, floor);
		(void)gw_pool_promise(pool);
	}
	gw_run_names_note(&pool->front.run_names, run);
	gw_pool_take_adapter_news(pool);
	gw_fleet_note_newest(&pool->fleet, run, version);
	pool->islands_changed = 1;
	gw_front_settle(&pool->front);
}

void gw_island_pool_newest(struct gw_island_pool *pool, const uint8_t run[16], uint64_t version)
{
	if (pool->news.any_newest && pool->news.newest == version &&
	    !memcmp(pool->news.newest_run, run, sizeof pool->news.newest_run))
		return;
	pthread_mutex_lock(&pool->lock);
	if (memcmp(pool->news.newest_run, run, sizeof pool->news.newest_run) != 0)
		pool->news.floor = 0;
	pool->news.any_newest = 1;
	pool->news.newest = version;
	memcpy(pool->news.newest_run, run, sizeof pool->news.newest_run);
	gw_pool_post_news(pool);
	pthread_mutex_unlock(&pool->lock);
}

void gw_island_pool_raise_floor(struct gw_island_pool *pool, const uint8_t run[16], uint64_t version)
{
	if (!version || !pool->news.any_newest || !gw_is_same_job(pool->news.newest_run, run) ||
	    version > pool->news.newest)
		return;
	pthread_mutex_lock(&pool->lock);
	pool->news.floor = gw_max_u64(pool->news.floor, version);
	gw_pool_post_news(pool);
	pthread_mutex_unlock(&pool->lock);
}

/* --- going on --- */

static void put(_Atomic uint64_t *to, uint64_t value)
{
	atomic_store_explicit(to, value, memory_order_relaxed);
}

/* A pause is timed from the answer to the trainer's last call, since that call shows that the trainer is there. */
static void time_pause(struct gw_island_pool *pool, int is_paused)
{
	const uint64_t now_ns = gw_loop_now_ns(pool->front.loop), since_ns = pool->counters.paused_since_ns;
	int has_call = 0;

	for (const struct gw_pool_call *call = pool->calls; call; call = call->next_waiting)
		has_call |= call->update || call->pauses;
	if (!is_paused && since_ns)
		put(&pool->counters.last_pause_ns, now_ns - since_ns);
	put(&pool->counters.paused_since_ns, !is_paused ? 0 : since_ns && !has_call ? since_ns : now_ns);
}

static void publish_counts(struct gw_island_pool *pool)
{
	struct gw_routing_counts counts;

	gw_routing_counts(pool->routing, &counts);
	put(&pool->counters.waiting, counts.waiting + pool->front.queue_n);
	if (pool->front.queue_n || !TAILQ_EMPTY(&pool->replies.stalled))
		put(&pool->counters.short_ns, gw_loop_now_ns(pool->front.loop));
	put(&pool->counters.in_flight, counts.in_flight);
	put(&pool->counters.unfinished,
	    (uint64_t)counts.in_flight + counts.returned + (counts.paused ? 0 : pool->intake.unread));
	put(&pool->counters.paused, (uint64_t)counts.paused);
	time_pause(pool, counts.paused);
	if (!gw_pool_has_changed(pool))
		return;
	pool->islands_changed = pool->outliers.has_changed = pool->crashes.has_changed = false;
	gw_pool_report_ejections(pool);
}

/* Carries out the decisions of routing, and lets waiting calls go on. */
static void act(struct gw_front *f)
{
	struct gw_island_pool *pool = (struct gw_island_pool *)f;
	const uint64_t now_ns = gw_loop_now_ns(pool->front.loop);
	struct gw_routing_choice d;
	uint64_t at_ns = gw_crashes_poll(&pool->crashes, pool->counters.ready_islands != 0, now_ns);

	at_ns = gw_min_u64(at_ns, gw_pool_pause_review(pool, now_ns));
	if (gw_pool_has_changed(pool)) {
		gw_pool_refresh_fleet(pool);
		gw_pool_watch_steps(pool);
	}
	do {
		while (gw_routing_next(pool->routing, now_ns, &d))
			gw_pool_request_decided(&d);
	} while (gw_calls_look(pool) || gw_attempt_recall(pool));
	gw_pool_bodies_send(pool);
	gw_pool_replies_resume(pool);
	if (pool->islands_changed || pool->waits.has_changed)
		gw_pool_review_stuck_waits(pool);
	publish_counts(pool);
	at_ns = gw_min_u64(at_ns, gw_routing_deadline(pool->routing));
	for (const struct gw_pool_call *call = pool->calls; call; call = call->next_waiting)
		at_ns = gw_min_u64(
			at_ns, gw_min_u64(call->again_ns > now_ns ? call->again_ns : UINT64_MAX, now_ns + CALLS_NS));
	at_ns = gw_min_u64(at_ns, gw_pool_promises_save(pool, now_ns));
	if (at_ns >= pool->timer_ns)
		return;
	pool->timer_ns = at_ns;
	if (gw_timer_set(pool->front.loop, &pool->timer, at_ns))
		gw_abort("out of memory for the pool's timer");
}

static void on_timer(void *ctx)
{
	struct gw_island_pool *pool = ctx;

	pool->timer_ns = UINT64_MAX;
	gw_front_settle(&pool->front);
}

/* --- looking --- */

/* `under_way` covers a reply that has yet to leave. */
uint32_t gw_island_pool_drain(struct gw_island_pool *pool)
{
	if (!pool)
		return 0;
	pool->is_stopping = 1;
	return (uint32_t)gw_max_u64(pool->counters.unfinished, pool->front.under_way);
}

void gw_island_pool_counts(struct gw_island_pool *pool, struct gw_island_pool_counts *out)
{
	*out = (struct gw_island_pool_counts){(uint32_t)pool->counters.waiting,
					      (uint32_t)pool->counters.in_flight,
					      (uint32_t)pool->counters.islands,
					      (uint32_t)pool->counters.ready_islands,
					      pool->counters.paused != 0,
					      pool->tunnels.shared.stream_bytes,
					      pool->tunnels.shared.stream_wire_bytes};
}

static enum gw_trouble memory_trouble(struct gw_island_pool *pool, char text[GW_ISLAND_POOL_TEXT_BYTES])
{
	const uint64_t short_ns = pool->counters.short_ns;
	char host[64];

	if (short_ns && gw_clock_mono_ns() < short_ns + SHORTAGE_SHOWN_NS)
		(void)snprintf(text, GW_ISLAND_POOL_TEXT_BYTES,
			       "requests have waited for memory in the last minute; pool.body_budget is %llu bytes",
			       (unsigned long long)pool->front.cfg.body_budget_bytes);
	else if (!gw_tunnel_set_shortage(&pool->tunnels, host))
		return GW_TROUBLE_NONE;
	else if (host[0])
		(void)snprintf(text, GW_ISLAND_POOL_TEXT_BYTES,
			       "repeated bytes are sent again; raise limits.tunnel_memory on %s", host);
	else
		(void)snprintf(text, GW_ISLAND_POOL_TEXT_BYTES,
			       "repeated bytes are sent again; raise pool.body_budget, or limits.tunnel_memory if that "
			       "is set");
	return GW_TROUBLE_POOL_MEMORY;
}

enum gw_trouble gw_island_pool_trouble(struct gw_island_pool *pool, char text[GW_ISLAND_POOL_TEXT_BYTES])
{
	const uint64_t stall_ns = pool->publisher.env->cfg->limits_stall;
	uint64_t paused_ns;
	struct gw_listed_wait wait;
	enum gw_trouble found;

	pool->stall_ns = stall_ns;
	paused_ns = gw_pool_overdue_pause_ns(pool);
	if (paused_ns) {
		(void)snprintf(text, GW_ISLAND_POOL_TEXT_BYTES,
			       "no update call and no resume for %llu s; requests that wait: %llu",
			       paused_ns / 1000000000ull, (unsigned long long)pool->counters.waiting);
		return GW_TROUBLE_POOL_PAUSED;
	}
	pthread_mutex_lock(&pool->lock);
	(void)gw_utf8_clean(text, GW_ISLAND_POOL_TEXT_BYTES, pool->troubles.ejected_text);
	found = text[0] ? GW_TROUBLE_ISLAND_EJECTED : GW_TROUBLE_NONE;
	if (!found && stall_ns && pool->troubles.unused_ns >= stall_ns &&
	    gw_clock_mono_ns() < pool->troubles.unused_until_ns) {
		found = GW_TROUBLE_ISLAND_UNUSED;
		(void)snprintf(text, GW_ISLAND_POOL_TEXT_BYTES,
			       "%s has had no request for %llu s, because it stays behind the version that the pool "
			       "has confirmed",
			       pool->troubles.unused_island, pool->troubles.unused_ns / 1000000000ull);
	}
	if (!found && pool->troubles.shortage_text[0]) {
		found = GW_TROUBLE_DEMAND_UNMET;
		(void)gw_utf8_clean(text, GW_ISLAND_POOL_TEXT_BYTES, pool->troubles.shortage_text);
	}
	if (!found && gw_wait_list_find_stuck(gw_written(&pool->waits.list), &wait)) {
		found = GW_TROUBLE_NO_ISLAND;
		(void)snprintf(text, GW_ISLAND_POOL_TEXT_BYTES, "%.*s", (int)wait.what.n, wait.what.p);
	}
	if (!found && pool->troubles.mismatch_text[0]) {
		found = GW_TROUBLE_CLUSTER_MISMATCH;
		(void)gw_utf8_clean(text, GW_ISLAND_POOL_TEXT_BYTES, pool->troubles.mismatch_text);
	}
	if (!found && gw_clock_mono_ns() < pool->troubles.convicted_until_ns) {
		found = GW_TROUBLE_REQUEST_QUARANTINED;
		(void)gw_utf8_clean(text, GW_ISLAND_POOL_TEXT_BYTES, pool->troubles.convicted_text);
	}
	pthread_mutex_unlock(&pool->lock);
	return found ? found : memory_trouble(pool, text);
}

void gw_island_pool_metrics(struct gw_island_pool *pool, struct gw_scrape *s)
{
	const struct gw_labels l = {{pool->settings.policy}};

	gw_scrape_u64(s, GW_M_godwit_pool_waiting, l, pool->counters.waiting);
	gw_scrape_u64(s, GW_M_godwit_pool_in_flight, l, pool->counters.in_flight);
	gw_scrape_u64(s, GW_M_godwit_pool_islands, l, pool->counters.islands);
	gw_scrape_u64(s, GW_M_godwit_pool_ready_islands, l, pool->counters.ready_islands);
	gw_scrape_u64(s, GW_M_godwit_pool_ejected_islands, l, pool->counters.ejected_islands);
	gw_scrape_u64(s, GW_M_godwit_pool_wanted_islands, l, pool->shown.wanted);
	gw_scrape_u64(s, GW_M_godwit_pool_paused, l, pool->counters.paused);
	gw_scrape_u64(s, GW_M_godwit_pool_requests_total, l, pool->front.requests);
	gw_scrape_u64(s, GW_M_godwit_pool_retries_total, l, pool->counters.retries);
	gw_scrape_u64(s, GW_M_godwit_pool_reruns_total, l, pool->counters.reruns);
	gw_scrape_u64(s, GW_M_godwit_pool_continued_total, l, pool->counters.continued);
	gw_scrape_u64(s, GW_M_godwit_pool_lost_total, l, pool->counters.lost);
	gw_scrape_u64(s, GW_M_godwit_pool_rollout_bytes_total, l, pool->tunnels.shared.stream_bytes);
	gw_scrape_u64(s, GW_M_godwit_pool_wire_bytes_total, l, pool->tunnels.shared.wire_bytes);
}

static void write_engine_load(struct gw_island_pool *pool, struct gw_wr *w)
{
	struct gw_engine_load sum = pool->counted;
	struct gw_target *t;

	sum.v[GW_LOAD_WAITING] = pool->counters.waiting;
	for (uint32_t i = 0; (t = gw_routing_target(pool->routing, i)); i++)
		if (t->reports_load && t->rules.takes_requests && !t->is_ejected)
			gw_engine_load_add(&sum, &t->load);
	gw_engine_load_write(&sum, pool->settings.policy, w);
}

static void answer_metrics(struct gw_front_client *c)
{
	struct gw_scrape s;
	struct gw_wr load;

	gw_scrape_begin(&s);
	gw_island_pool_metrics(gw_island_pool_of(c), &s);
	gw_wr_init(&load, GW_METRICS_TEXT_MAX);
	write_engine_load(gw_island_pool_of(c), &load);
	gw_front_metrics(c, &s, (struct gw_bytes){load.p, load.n});
	gw_wr_free(&load);
}

/* --- clients --- */

static void on_head(struct gw_front_client *c, const struct gw_http_head *h)
{
	const struct gw_call_row *row = gw_call_find(h);

	if (gw_route_find(GW_KIND_GENERIC, h->method, h->target) == GW_ROUTE_METRICS) {
		answer_metrics(c);
	} else if (!row) {
		gw_pool_request_begin(c, h);
	} else if (!gw_call_new(c, row, h)) {
		gw_front_gone(c);
	} else {
		c->route = GW_ROUTE_PASSED;
		c->is_control_call = 1;
		gw_front_hold(c, h);
	}
}

static void on_body(struct gw_front_client *c)
{
	c->stage = GW_GATE_BUSY;
	c->deadline_ns = GW_GATE_NEVER;
	if (gw_pool_call_of(c))
		gw_call_run(gw_pool_call_of(c));
	else
		gw_pool_request_ask(c);
}

static void on_end(struct gw_front_client *c)
{
	if (gw_pool_call_of(c))
		gw_call_end(gw_pool_call_of(c));
	else
		gw_pool_request_end(c);
}

/* --- life --- */

static const struct gw_backend backend = {.client_bytes = sizeof(struct gw_pool_client),
					  .begin = on_head,
					  .body = on_body,
					  .resume = gw_attempt_resume,
					  .end = on_end,
					  .act = act};

static void release(struct gw_island_pool *pool)
{
	gw_tunnel_set_stop_workers(&pool->tunnels);
	gw_workers_free(pool->lookups);
	pool->lookups = NULL;
	gw_pool_promises_close(pool);
	gw_pool_fleet_save_last(pool);
	gw_front_close(&pool->front);
	gw_tunnel_set_free(&pool->tunnels);
	gw_front_free(&pool->front);
	gw_token_file_close(&pool->front.cfg.access.token);
	gw_pool_questions_free(&pool->publisher);
	gw_fleet_free(&pool->fleet);
	gw_wr_free(&pool->shown.out_of_service);
	gw_wr_free(&pool->shown.table);
	gw_wr_free(&pool->waits.list);
	gw_routing_free(pool->routing);
	(void)pthread_mutex_destroy(&pool->lock);
	free(pool);
}

static int start(struct gw_island_pool *pool, const struct gw_config *cfg, const struct gw_front_config *front,
		 struct gw_diag *why)
{
	const struct gw_routing_config routing = {(uint32_t)cfg->pool_engine_requests, cfg->gate_wait, cfg->pool_wait,
						  gw_max_u64(cfg->gate_wait_max, cfg->pool_wait)};
	int err;

	(void)pthread_mutex_init(&pool->lock, NULL);
	TAILQ_INIT(&pool->replies.stalled);
	pool->news.post.fn = on_newest;
	pool->timer = (struct gw_timer){.fire = on_timer, .ctx = pool};
	pool->timer_ns = UINT64_MAX;
	(void)snprintf(pool->settings.policy, sizeof pool->settings.policy, "%s", gw_config_pool_policy(cfg));
	pool->settings.precision_n = gw_config_precisions(pool->settings.precisions, cfg, pool->settings.policy);
	memcpy(pool->settings.root, cfg->pool_root, sizeof pool->settings.root);
	pool->settings.island_wait_ns = cfg->pool_wait;
	pool->stall_ns = cfg->limits_stall;
	pool->settings.update_share = cfg->pool_update_share;
	pool->settings.update_timeout_ns = cfg->pool_update_timeout;
	pool->settings.unmet_status = (unsigned)cfg->gate_unmet_status;
	pool->settings.held_max_bytes =
		gw_max_u64(front->body_max_bytes, gw_min_u64(front->body_budget_bytes / 8, 512 << 20));
	pool->settings.holds_streams = cfg->pool_hold_streams != 0;
	pool->settings.retries_max = (unsigned)cfg->pool_retries;
	err = gw_front_init(&pool->front, front, &backend, why);
	if (!err)
		err = gw_routing_new(&pool->routing, &routing);
	pool->outliers = (struct gw_outliers){.routing = pool->routing, .hang_ns = cfg->pool_hang_timeout};
	pool->crashes = (struct gw_crashes){.routing = pool->routing, .ports = &gw_pool_crash_ports, .owner = pool};
	if (!err)
		err = gw_pool_islands_begin(pool, gw_config_budgets(cfg, gw_resources_read("").memory).pool_tunnels);
	if (!err)
		err = gw_pool_fleet_open(pool, cfg, pool->publisher.env->store, why);
	if (!err)
		err = gw_pool_promises_open(pool, pool->publisher.env->store, why);
	if (!err && pool->settings.root[0])
		err = gw_workers_new(&pool->lookups, pool->front.loop, 1, cfg->pool_requests, why);
	if (err)
		return err;
	if (pool->lookups)
		gw_workers_replace_stalled(pool->lookups);
	gw_pool_refresh_fleet(pool);
	publish_counts(pool);
	err = gw_front_start(&pool->front, why);
	return err ? gw_diag_wrap(why, err, "pool.listen") : 0;
}

int gw_island_pool_open(struct gw_island_pool **out, const struct gw_env *env, const struct gw_publishers *publishers,
			struct gw_diag *why)
{
	const struct gw_config *cfg = env->cfg;
	struct gw_front_config front = {.listen = cfg->pool_listen,
					.host = cfg->host_name,
					.requests = (uint32_t)cfg->pool_requests,
					.body_max_bytes = cfg->gate_body_max,
					.body_budget_bytes = gw_config_budgets(cfg, gw_resources_read("").memory).pool,
					.idle_ns = cfg->gate_idle,
					.max_cache_age = cfg->gate_max_cache_age,
					.has_reserve = 1};
	struct gw_island_pool *pool;
	int err;

	*out = NULL;
	if (!cfg->pool_listen[0])
		return 0;
	(void)gw_allow_parse(&front.access.allow, cfg->pool_allow, NULL); /* It was checked. */
	err = gw_token_file_open(&front.access.token, env->fs, cfg->pool_token_file, GW_CLIENT_TOKEN_MIN, why);
	if (err)
		return gw_diag_wrap(why, err, "pool.token_file");
	pool = calloc(1, sizeof *pool);
	if (!pool) {
		gw_token_file_close(&front.access.token);
		return GW_ENOMEM;
	}
	pool->publisher = (struct gw_pool_publisher){&pool->front, env, publishers, pool->settings.policy, NULL};
	err = start(pool, cfg, &front, why);
	if (err) {
		release(pool);
		return err;
	}
	GW_LOG(pool_open, "address", cfg->pool_listen, "policy", pool->settings.policy, NULL);
	*out = pool;
	return 0;
}

void gw_island_pool_share_load(struct gw_island_pool *pool)
{
	struct gw_publisher *p = pool ? gw_publishers_find(pool->publisher.all, pool->settings.policy) : NULL;

	if (p)
		p->takeover.pool_requests = &pool->counters.unfinished;
}

void gw_island_pool_free(struct gw_island_pool *pool)
{
	if (!pool)
		return;
	gw_front_stop(&pool->front);
	release(pool);
}
