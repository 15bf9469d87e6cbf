/* What the pool hears from its islands' gates. */
#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "daemon/pool/pool_request.h"
#include "io/os/threads/thread.h"
#include "wire/codec.h"

#define UNUSED_LASTS_NS 3000000000ull /* a few ticks */

enum { SUSPECT_S = 3 }; /* An island that has been silent for so long gets no new requests. */

static const char *policy_of(const struct gw_pool_link *l)
{
	return gw_pool_at(l)->settings.precisions[l->link.precision].policy;
}

static void take_load(struct gw_island_pool *pool, struct gw_target *t, struct gw_bytes packed)
{
	const struct gw_engine_load before = t->reports_load ? t->load : (struct gw_engine_load){};
	struct gw_engine_load load;

	gw_engine_load_unpack(&load, packed);
	if (!load.is_known)
		return;
	if (load.v[GW_LOAD_GENERATION_TOKENS] > before.v[GW_LOAD_GENERATION_TOKENS] ||
	    load.v[GW_LOAD_PROMPT_TOKENS] > before.v[GW_LOAD_PROMPT_TOKENS])
		gw_outliers_progress(&pool->outliers, t, gw_pool_now_ns(pool));
	gw_engine_load_count(&pool->counted, &before, &load);
	t->load = load;
	t->reports_load = true;
}

static void on_load_polled(struct gw_pool_link *l, unsigned status)
{
	const struct gw_bytes reply = {l->load_probe.reply.p, l->load_probe.reply.n};
	struct gw_wr body;

	if (l->target.reports_load)
		return;
	gw_wr_init(&body, reply.n);
	if (status == 200)
		(void)gw_front_reply_read(&gw_pool_at(l)->front.head, reply, &body, &status);
	gw_engine_load_parse_sglang(&l->target.load, (struct gw_bytes){body.p, body.n});
	gw_wr_free(&body);
}

/* SGLang has no /metrics by default. The pool itself asks for its load, so that this works behind every gate. */
static void measure(struct gw_pool_link *l)
{
	static const struct gw_engine_control_ask ask = {"GET", "/v1/loads?include=core", ""};
	struct gw_target *t = &l->target;

	gw_routing_tick(gw_pool_at(l)->routing, t, &t->load);
	if (t->reports_load)
		return;
	if (!t->outstanding)
		t->load.is_known = 0;
	else if (t->kind == GW_KIND_SGLANG && t->rules.takes_requests && !l->load_probe.stream)
		gw_pool_send_probe(l, &l->load_probe, &ask, on_load_polled);
}

static void take_hold(struct gw_island_pool *pool, struct gw_target *t, const struct gw_m_pool_state *s)
{
	pool->islands_changed |= s->hold_serial != t->hold.serial || !s->hold_left_ns != !t->hold.left_ns;
	t->hold = (struct gw_m_island_hold){
		.serial = s->hold_serial, .version = s->hold_version, .left_ns = s->hold_left_ns};
	memcpy(t->hold.run, s->hold_run, sizeof t->hold.run);
}

/* Only a gate that takes requests knows whether its engine converts. Until then the island is taken to do as before, so
 * that a restart of its daemon does not end its hold. */
static int find_precision(struct gw_pool_link *l, const struct gw_m_pool_state *s, unsigned *out)
{
	const unsigned last =
		l->target.island ? l->target.precision : gw_fleet_last_precision(&gw_pool_at(l)->fleet, l->link.island);

	*out = last;
	if (!s->takes_requests && last >= GW_PRECISIONS_MAX)
		return 0;
	return gw_pool_precision_of(gw_pool_at(l), l->link.precision, s->converts_to, out);
}

/* Makes the gate a part of its island when its first state comes. Returns why the tunnel must end, or NULL. */
static const char *join_island(struct gw_pool_link *l, const struct gw_m_pool_state *s)
{
	struct gw_island_pool *pool = gw_pool_at(l);
	enum gw_engine_kind kind = GW_KIND_GENERIC;
	unsigned precision;
	char name[32];

	if (find_precision(l, s, &precision))
		return "its engine converts the weights, and the pool knows too many such precisions already";
	if (l->target.island) /* With another precision the gate connects again, and is then a new target. */
		return precision == l->target.precision ? NULL : "its engine now computes in another precision";
	(void)snprintf(name, sizeof name, "%.*s", (int)s->kind.n, s->kind.p);
	(void)gw_engine_kind_of(name, &kind);
	l->target = (struct gw_target){.kind = kind, .precision = precision};
	if (gw_fleet_connect(&pool->fleet, &l->target, l->link.island, gw_pool_now_ns(pool)))
		return "the pool's table of islands is full";
	pool->islands_changed = 1;
	return NULL;
}

static void take_state(struct gw_pool_link *l, const struct gw_m_pool_state *s)
{
	const enum gw_stop_notice stop = !s->leaving ? GW_STOP_NONE : s->is_planned ? GW_STOP_RESTART : GW_STOP_END;
	struct gw_island_pool *pool = gw_pool_at(l);
	struct gw_target *t = &l->target;
	struct gw_admit_rules r = {.takes_requests = s->takes_requests,
				   .served = s->served,
				   .changing = s->changing,
				   .to = s->to,
				   .any_newest = s->any_newest,
				   .newest = s->newest};
	const struct gw_host_outlook outlook = {
		.prospect = s->prospect, .obstacle = s->obstacle, .activity = s->activity, .done_bytes = s->done_bytes};

	assert(t->island && !l->is_lost);
	memcpy(r.run, s->run, sizeof r.run);
	memcpy(r.to_run, s->to_run, sizeof r.to_run);
	memcpy(r.newest_run, s->newest_run, sizeof r.newest_run);
	if (t->stop != stop || !gw_admit_rules_same(&r, &t->rules)) {
		gw_attempts_catch_up(t);
		pool->islands_changed = 1;
	}
	t->patience_ns = s->patience_ns;
	t->keeps_kv_cache = s->keeps_kv_cache;
	gw_crashes_take_state(&pool->crashes, t, &r, stop, gw_pool_now_ns(pool));
	take_hold(pool, t, s);
	if (s->prospect != t->prospect)
		gw_routing_note_change(pool->routing);
	gw_target_note_outlook(t, &outlook, gw_loop_now_ns(pool->front.loop));
	gw_pool_take_adapter_report(l, s);
	take_load(pool, t, s->load);
	if (gw_pool_has_changed(pool)) /* No request may see its new rules before the table has judged them. */
		gw_pool_refresh_fleet(pool);
}

static const char *on_message(void *ctx, const struct gw_msg *m)
{
	const char *wrong;

	if (m->type != GW_MSG_pool_state)
		return NULL;
	if (!m->u.pool_state.reports_adapters)
		return "its daemon is older than " GW_OLDEST_RELEASE "; upgrade Godwit on that island";
	wrong = gw_tunnel_link_greeted(ctx, policy_of(ctx), m->u.pool_state.policy);
	if (!wrong)
		wrong = join_island(ctx, &m->u.pool_state);
	if (!wrong)
		take_state(ctx, &m->u.pool_state);
	return wrong;
}

static void report_unused(struct gw_island_pool *pool, struct gw_target *t)
{
	const uint64_t now_ns = gw_pool_now_ns(pool), unused_ns = gw_outliers_time_unused(&pool->outliers, t, now_ns);

	if (!unused_ns)
		return;
	pthread_mutex_lock(&pool->lock);
	if (unused_ns >= pool->troubles.unused_ns || now_ns >= pool->troubles.unused_until_ns) {
		(void)snprintf(pool->troubles.unused_island, sizeof pool->troubles.unused_island, "%s",
			       t->island->name);
		pool->troubles.unused_ns = unused_ns;
		pool->troubles.unused_until_ns = now_ns + UNUSED_LASTS_NS;
	}
	pthread_mutex_unlock(&pool->lock);
}

/* A trainer's pause must not wait until a silent engine is known to hang. */
static void end_aborted_requests(const struct gw_target *t)
{
	for (struct gw_routed *q = t->sent.first, *next; q; q = next) {
		next = q->next;
		if (gw_pool_request_at(q)->client->is_aborted)
			gw_front_abort_one(gw_pool_request_at(q)->client);
	}
}

static void abandon_requests(struct gw_island_pool *pool, struct gw_target *t)
{
	gw_attempts_catch_up(t);
	gw_crashes_hangs(&pool->crashes, t, gw_pool_now_ns(pool));
	while (t->sent.first)
		gw_attempt_abandon(gw_pool_request_at(t->sent.first));
	gw_crashes_end_doubt(&pool->crashes, t, gw_pool_now_ns(pool));
}

static void on_tick(void *ctx, unsigned silent_s)
{
	struct gw_pool_link *l = ctx;
	struct gw_island_pool *pool = gw_pool_at(l);
	struct gw_target *t = &l->target;
	struct gw_admit_rules r = t->rules;

	gw_tunnel_say(l->link.tunnel,
		      &(struct gw_msg){.type = GW_MSG_pool_hello, .u.pool_hello.policy = gw_text_of(policy_of(l))});
	if (!t->island)
		return;
	if (gw_pool_judge_silence(l))
		abandon_requests(pool, t);
	if (t->record.is_silent && gw_pool_now_ns(pool) - t->record.silent_since_ns > SUSPECT_S * 1000000000ull)
		end_aborted_requests(t);
	if (t->doubt.present && r.takes_requests && !l->crash_check.stream)
		gw_pool_crash_ports.check_health(t);
	report_unused(pool, t);
	measure(l);
	for (struct gw_routed *q = t->sent.first; q; q = q->next) {
		gw_pool_body_tick(gw_pool_request_at(q));
		gw_continuation_note_mobility(gw_pool_request_at(q));
		if (gw_pool_request_at(q)->pace.is_stalled)
			gw_pool_reply_pace(gw_pool_request_at(q));
	}
	if (silent_s < SUSPECT_S)
		return;
	r.takes_requests = 0; /* Its next state takes this back. */
	t->is_out_of_touch = true;
	gw_routing_update(pool->routing, t, &r);
	pool->islands_changed = 1;
}

static void on_lost(void *ctx)
{
	struct gw_pool_link *l = ctx;
	struct gw_island_pool *pool = gw_pool_at(l);

	l->is_lost = true;
	if (!l->target.island)
		return;
	gw_attempts_catch_up(&l->target);
	gw_crashes_lost(&pool->crashes, &l->target, gw_pool_now_ns(pool));
	gw_fleet_disconnect(&pool->fleet, &l->target, gw_pool_now_ns(pool));
	gw_adapter_report_free(&l->target.adapters);
	pool->islands_changed = 1;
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
		.link_bytes = sizeof(struct gw_pool_link),
		.memory_bytes = memory_bytes,
		.threads = workers ? workers : gw_thread_cpus(),
		.hooks = {.message = on_message, .tick = on_tick, .lost = on_lost, .settle = settle, .thread = pool}};

	return gw_tunnel_set_init(&pool->tunnels, &cfg);
}

void gw_island_pool_take_tunnel(struct gw_island_pool *pool, const struct gw_tunnel_end *end)
{
	gw_tunnel_set_take(&pool->tunnels, end);
}
