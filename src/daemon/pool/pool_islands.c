/* What the pool hears from its islands' gates. */
#include <stdio.h>
#include <string.h>

#include "base/map.h"
#include "daemon/pool/pool_request.h"
#include "io/os/threads/thread.h"
#include "wire/codec.h"

#define UNUSED_LASTS_NS 3000000000ull /* a few ticks */

enum { SUSPECT_S = 3 }; /* An island that has been silent for so long gets no new requests. */

static const char *policy_of(const struct gw_pool_island *l)
{
	return gw_pool_at(l)->settings.precisions[l->link.precision].policy;
}

static void take_load(struct gw_pool_island *l, struct gw_bytes packed)
{
	struct gw_island_pool *pool = gw_pool_at(l);
	struct gw_engine_load load;

	gw_engine_load_unpack(&load, packed);
	if (!load.is_known)
		return;
	if (load.v[GW_LOAD_GENERATION_TOKENS] > l->load.v[GW_LOAD_GENERATION_TOKENS] ||
	    load.v[GW_LOAD_PROMPT_TOKENS] > l->load.v[GW_LOAD_PROMPT_TOKENS])
		gw_outliers_progress(&pool->outliers, &l->target, gw_loop_now_ns(pool->front.loop));
	gw_engine_load_count(&pool->counted, &l->load, &load);
	l->load = load;
}

static void on_load_polled(struct gw_pool_island *l, unsigned status)
{
	const struct gw_bytes reply = {l->load_probe.reply.p, l->load_probe.reply.n};
	struct gw_wr body;

	gw_wr_init(&body, reply.n);
	if (status == 200)
		(void)gw_front_reply_read(&gw_pool_at(l)->front.head, reply, &body, &status);
	gw_engine_load_parse_sglang(&l->polled_load, (struct gw_bytes){body.p, body.n});
	gw_wr_free(&body);
}

/* SGLang has no /metrics by default. The pool itself asks for its load, so that this works behind every gate. */
static void measure(struct gw_pool_island *l)
{
	static const struct gw_engine_control_ask ask = {"GET", "/v1/loads?include=core", ""};
	struct gw_target *t = &l->target;

	gw_routing_tick(gw_pool_at(l)->routing, t, l->load.is_known ? &l->load : &l->polled_load);
	if (!t->outstanding)
		l->polled_load.is_known = 0;
	else if (t->kind == GW_KIND_SGLANG && t->rules.takes_requests && !l->load_probe.stream)
		gw_pool_send_probe(l, &l->load_probe, &ask, on_load_polled);
}

static void take_membership(struct gw_pool_island *l, const struct gw_m_pool_state *s)
{
	struct gw_m_island_hold hold = {
		.serial = s->hold_serial, .version = s->hold_version, .left_ns = s->hold_left_ns};
	struct gw_fleet_gate *g = &l->member;
	const int is_ending = s->leaving && !s->is_planned;

	memcpy(hold.run, s->hold_run, sizeof hold.run);
	gw_pool_at(l)->islands_changed |=
		is_ending != g->is_ending || hold.serial != g->hold.serial || !hold.left_ns != !g->hold.left_ns;
	g->is_ending = is_ending;
	g->hold = hold;
}

/* Only a gate that takes requests knows whether its engine converts. Until then the island is taken to do as before, so
 * that a restart of its daemon does not end its hold. */
static int find_precision(struct gw_pool_island *l, const struct gw_m_pool_state *s, unsigned *out)
{
	const unsigned last =
		l->is_target ? l->target.precision : gw_fleet_last_precision(&gw_pool_at(l)->fleet, l->link.island);

	*out = last;
	if (!s->takes_requests && last >= GW_PRECISIONS_MAX)
		return 0;
	return gw_pool_precision_of(gw_pool_at(l), l->link.precision, s->converts_to, out);
}

/* Returns why the tunnel must end, or NULL. */
static const char *take_state(struct gw_pool_island *l, const struct gw_m_pool_state *s)
{
	struct gw_island_pool *pool = gw_pool_at(l);
	struct gw_admit_rules r = {.takes_requests = s->takes_requests,
				   .served = s->served,
				   .changing = s->changing,
				   .to = s->to,
				   .any_newest = s->any_newest,
				   .newest = s->newest};
	enum gw_engine_kind kind = GW_KIND_GENERIC;
	unsigned precision;
	char name[32];

	if (find_precision(l, s, &precision))
		return "its engine converts the weights, and the pool knows too many such precisions already";
	if (l->is_target && precision != l->target.precision) /* The gate connects again, and is then a new target. */
		return "its engine now computes in another precision";
	if (!l->is_target) {
		(void)snprintf(name, sizeof name, "%.*s", (int)s->kind.n, s->kind.p);
		(void)gw_engine_kind_of(name, &kind);
		l->target = (struct gw_target){.island = gw_siphash13(0, 0, l->link.island, strlen(l->link.island)),
					       .kind = kind,
					       .precision = precision};
		if (gw_routing_add(pool->routing, &l->target))
			return "out of memory";
		l->member.target = &l->target;
		if (gw_fleet_connect(&pool->fleet, &l->member, l->link.island, gw_loop_now_ns(pool->front.loop))) {
			gw_routing_remove(pool->routing, &l->target);
			return "the pool's table of islands is full";
		}
		l->is_target = pool->islands_changed = 1;
	}
	l->target.record.patience_ns = s->patience_ns;
	l->heard_ns = gw_loop_now_ns(pool->front.loop);
	l->keeps_kv_cache = s->keeps_kv_cache;
	memcpy(r.run, s->run, sizeof r.run);
	memcpy(r.to_run, s->to_run, sizeof r.to_run);
	memcpy(r.newest_run, s->newest_run, sizeof r.newest_run);
	if (l->is_leaving != s->leaving || !gw_admit_rules_same(&r, &l->target.rules))
		gw_attempts_catch_up(l);
	l->is_leaving = s->leaving;
	if (r.takes_requests && !l->target.rules.takes_requests)
		gw_pool_end_doubt(l, 0);
	else if (!r.takes_requests && l->target.rules.takes_requests)
		gw_pool_doubt(l);
	if (s->leaving)
		gw_pool_note_leaving(l, s->is_planned);
	pool->islands_changed |= !gw_admit_rules_same(&r, &l->target.rules);
	gw_routing_update(pool->routing, &l->target, &r);
	take_membership(l, s);
	gw_pool_take_adapter_report(l, s);
	gw_pool_note_weights(l);
	take_load(l, s->load);
	if (pool->islands_changed) /* No request may see its new rules with its old standing. */
		gw_pool_refresh_fleet(pool);
	return NULL;
}

static const char *on_message(void *ctx, const struct gw_msg *m)
{
	const char *wrong;

	if (m->type != GW_MSG_pool_state)
		return NULL;
	if (!m->u.pool_state.reports_adapters)
		return "its daemon is older than " GW_OLDEST_RELEASE "; upgrade Godwit on that island";
	wrong = gw_tunnel_link_greeted(ctx, policy_of(ctx), m->u.pool_state.policy);
	return wrong ? wrong : take_state(ctx, &m->u.pool_state);
}

/* An island that advances no faster than the pool's lowest acceptable version never gets a request. Using it, or
 * catching up, is progress. So that one slow update is no alarm, that version must also have risen by two. */
static void judge_use(struct gw_island_pool *pool, struct gw_pool_island *l)
{
	const struct gw_routing_promises *promised = gw_routing_promises(pool->routing);
	const struct gw_admit_rules *r = &l->target.rules;
	const uint64_t now_ns = gw_loop_now_ns(pool->front.loop), turn = gw_routing_turn(pool->routing);
	const int lags = r->takes_requests && !l->target.is_ejected && !l->target.outstanding && promised->has_floor &&
			 !l->target.is_held && gw_is_same_job(r->run, promised->floor_run) &&
			 r->served < promised->floor;
	const uint64_t lag = promised->floor - r->served;
	const uint64_t unused_ns = gw_stall_observe(&l->unused, lags && (!l->unused.has_work || lag >= l->least_lag),
						    l->target.last_used, now_ns);

	if (!unused_ns) {
		l->least_lag = lag;
		l->unused_floor = promised->floor;
		l->unused_turn = turn;
	}
	if (promised->floor < l->unused_floor + 2 || turn == l->unused_turn)
		return;
	pthread_mutex_lock(&pool->lock);
	if (unused_ns >= pool->troubles.unused_ns || now_ns >= pool->troubles.unused_until_ns) {
		(void)snprintf(pool->troubles.unused_island, sizeof pool->troubles.unused_island, "%s", l->link.island);
		pool->troubles.unused_ns = unused_ns;
		pool->troubles.unused_until_ns = now_ns + UNUSED_LASTS_NS;
	}
	pthread_mutex_unlock(&pool->lock);
}

/* A trainer's pause must not wait until a silent engine is known to hang. */
static void end_aborted_requests(const struct gw_pool_island *l)
{
	for (struct gw_routed *q = l->target.sent.first, *next; q; q = next) {
		next = q->next;
		if (gw_pool_request_at(q)->client->is_aborted)
			gw_front_abort_one(gw_pool_request_at(q)->client);
	}
}

static void on_tick(void *ctx, unsigned silent_s)
{
	struct gw_pool_island *l = ctx;
	struct gw_island_pool *pool = gw_pool_at(l);
	struct gw_admit_rules r = l->target.rules;

	gw_tunnel_say(l->link.tunnel,
		      &(struct gw_msg){.type = GW_MSG_pool_hello, .u.pool_hello.policy = gw_text_of(policy_of(l))});
	if (l->is_target && gw_pool_judge_silence(pool, l)) {
		gw_attempts_catch_up(l);
		gw_pool_note_crash(l); /* A request may hang every engine that it is sent to. */
		while (l->target.sent.first)
			gw_attempt_abandon(gw_pool_request_at(l->target.sent.first));
		gw_pool_end_doubt(l, 0);
	}
	if (l->target.record.is_silent &&
	    gw_loop_now_ns(pool->front.loop) - l->target.record.silent_since_ns > SUSPECT_S * 1000000000ull)
		end_aborted_requests(l);
	if (l->doubt.present && r.takes_requests && !l->crash_check.stream)
		gw_pool_check_engine(l);
	judge_use(pool, l);
	if (l->is_target)
		measure(l);
	for (struct gw_routed *q = l->target.sent.first; q; q = q->next) {
		gw_pool_body_tick(gw_pool_request_at(q));
		gw_continuation_note_mobility(gw_pool_request_at(q));
		if (gw_pool_request_at(q)->pace.is_stalled)
			gw_pool_reply_pace(gw_pool_request_at(q));
	}
	if (silent_s < SUSPECT_S || !l->is_target)
		return;
	r.takes_requests = 0; /* Its next state takes this back. */
	gw_routing_update(pool->routing, &l->target, &r);
	pool->islands_changed = 1;
}

static void on_lost(void *ctx)
{
	struct gw_pool_island *l = ctx;

	l->is_lost = 1;
	gw_attempts_catch_up(l);
	gw_pool_end_doubt(l, 1);
	if (l->is_target && !l->is_leaving) {
		gw_pool_at(l)->losses = gw_pool_recent_losses(gw_pool_at(l)) + 1;
		gw_pool_at(l)->lost_ns = gw_loop_now_ns(gw_pool_at(l)->front.loop);
	}
	if (l->is_target) {
		gw_fleet_disconnect(&gw_pool_at(l)->fleet, &l->member, gw_loop_now_ns(gw_pool_at(l)->front.loop));
		gw_routing_remove(gw_pool_at(l)->routing, &l->target);
	}
	gw_adapter_report_free(&l->target.adapters);
	gw_pool_at(l)->islands_changed = 1;
}

static void settle(void *pool)
{
	gw_front_settle(pool);
}

int gw_pool_islands_begin(struct gw_island_pool *pool, uint64_t memory_bytes)
{
	const unsigned workers = (unsigned)pool->publisher.env->cfg->limits_workers;
	const struct gw_tunnel_set_config cfg = {
		.loop = pool->front.loop,
		.link_bytes = sizeof(struct gw_pool_island),
		.memory_bytes = memory_bytes,
		.threads = workers ? workers : gw_thread_cpus(),
		.hooks = {.message = on_message, .tick = on_tick, .lost = on_lost, .settle = settle, .thread = pool}};

	return gw_tunnel_set_init(&pool->tunnels, &cfg);
}

void gw_island_pool_take_tunnel(struct gw_island_pool *pool, const struct gw_tunnel_end *end)
{
	gw_tunnel_set_take(&pool->tunnels, end);
}
