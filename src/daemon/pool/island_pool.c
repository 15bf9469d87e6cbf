/* The pool's life, and what it knows of its islands. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/map.h"
#include "base/num.h"
#include "config/keys.h"
#include "daemon/pool/pool_inside.h"

#define CALLS_NS 100000000ull /* how often calls that wait look at the time */

enum { SUSPECT_S = 3 }; /* An island that has been silent for so long gets no new requests. */

/* --- islands --- */

const char *gw_endpoint_state(struct gw_gate_link *l, const struct gw_m_pool_state *s)
{
	struct gw_endpoint *e = l->g->endpoint;
	struct gw_admit_rules r = {.takes_requests = s->takes_requests,
				   .served = s->served,
				   .changing = s->changing,
				   .to = s->to,
				   .any_newest = s->any_newest,
				   .newest = s->newest};
	enum gw_engine_kind kind = GW_KIND_GENERIC;
	char name[32];

	if (!l->is_target) {
		(void)snprintf(name, sizeof name, "%.*s", (int)s->kind.n, s->kind.p);
		(void)gw_engine_kind_of(name, &kind);
		l->target =
			(struct gw_target){.island = gw_siphash13(0, 0, l->island, strlen(l->island)), .kind = kind};
		if (gw_routing_add(e->router, &l->target))
			return "out of memory";
		l->is_target = e->islands_changed = 1;
	}
	memcpy(r.run, s->run, sizeof r.run);
	memcpy(r.to_run, s->to_run, sizeof r.to_run);
	memcpy(r.newest_run, s->newest_run, sizeof r.newest_run);
	e->islands_changed |= !gw_admit_rules_same(&r, &l->target.rules);
	gw_routing_update(e->router, &l->target, &r);
	return NULL;
}

/* Its next state takes this back. */
void gw_endpoint_silence(struct gw_gate_link *l, unsigned silent_s)
{
	struct gw_admit_rules r = l->target.rules;

	if (silent_s < SUSPECT_S || !l->is_target)
		return;
	r.takes_requests = 0;
	gw_routing_update(l->g->endpoint->router, &l->target, &r);
	l->g->endpoint->islands_changed = 1;
}

void gw_endpoint_lost(struct gw_gate_link *l)
{
	if (l->is_target)
		gw_routing_remove(l->g->endpoint->router, &l->target);
	l->g->endpoint->islands_changed = 1;
}

/* --- the newest run --- */

static void on_newest_run(struct gw_post *post)
{
	struct gw_gate *g = (struct gw_gate *)((char *)post - offsetof(struct gw_gate, post));

	pthread_mutex_lock(&g->lock);
	g->posted = 0;
	gw_routing_set_newest_run(g->endpoint->router, g->endpoint->newest_run);
	pthread_mutex_unlock(&g->lock);
	g->endpoint->islands_changed = 1;
	gw_gate_settle(g);
}

void gw_endpoint_newest_run(struct gw_gate *g, const uint8_t run[16])
{
	struct gw_endpoint *e = g->endpoint;

	if (e->any_newest && !memcmp(e->newest_run, run, sizeof e->newest_run))
		return;
	pthread_mutex_lock(&g->lock);
	e->any_newest = 1;
	memcpy(e->newest_run, run, sizeof e->newest_run);
	if (!g->posted)
		gw_loop_post(g->loop, &g->post);
	g->posted = 1;
	pthread_mutex_unlock(&g->lock);
}

/* --- going on --- */

static void put(_Atomic uint64_t *to, uint64_t value)
{
	atomic_store_explicit(to, value, memory_order_relaxed);
}

static void publish_counts(struct gw_endpoint *e)
{
	struct gw_routing_islands islands;
	struct gw_routing_counts counts;

	gw_routing_counts(e->router, &counts);
	put(&e->waiting, counts.waiting);
	put(&e->in_flight, counts.in_flight);
	put(&e->paused, (uint64_t)counts.paused);
	if (!e->islands_changed)
		return;
	e->islands_changed = 0;
	e->kinds = 0;
	for (uint32_t i = 0; gw_routing_target(e->router, i); i++)
		e->kinds |= 1u << gw_routing_target(e->router, i)->kind;
	gw_routing_islands(e->router, NULL, 0, &islands);
	put(&e->islands, islands.all);
	put(&e->ready_islands, islands.ready);
}

void gw_endpoint_act(struct gw_endpoint *e)
{
	const uint64_t now_ns = gw_loop_now_ns(e->g->loop);
	struct gw_decision d;
	uint64_t at_ns;

	do {
		while (gw_routing_next(e->router, now_ns, &d))
			gw_endpoint_decided(&d);
	} while (gw_calls_look(e));
	publish_counts(e);
	at_ns = gw_min_u64(gw_routing_deadline(e->router), e->calls ? now_ns + CALLS_NS : UINT64_MAX);
	if (at_ns >= e->timer_ns)
		return;
	e->timer_ns = at_ns;
	if (gw_timer_set(e->g->loop, &e->timer, at_ns))
		abort(); /* as for all of a gate's timers */
}

static void on_timer(void *ctx)
{
	struct gw_endpoint *e = ctx;

	e->timer_ns = UINT64_MAX;
	gw_gate_settle(e->g);
}

/* --- looking --- */

void gw_endpoint_counts(struct gw_gate *g, struct gw_endpoint_counts *out)
{
	const struct gw_endpoint *e = g->endpoint;

	*out = (struct gw_endpoint_counts){(uint32_t)e->waiting, (uint32_t)e->in_flight, (uint32_t)e->islands,
					   (uint32_t)e->ready_islands, e->paused != 0};
}

void gw_endpoint_metrics(struct gw_gate *g, struct gw_scrape *s)
{
	const struct gw_endpoint *e = g->endpoint;
	const struct gw_labels l = {{e->policy}};

	gw_scrape_u64(s, GW_M_godwit_pool_waiting, l, e->waiting);
	gw_scrape_u64(s, GW_M_godwit_pool_in_flight, l, e->in_flight);
	gw_scrape_u64(s, GW_M_godwit_pool_islands, l, e->islands);
	gw_scrape_u64(s, GW_M_godwit_pool_ready_islands, l, e->ready_islands);
	gw_scrape_u64(s, GW_M_godwit_pool_paused, l, e->paused);
	gw_scrape_u64(s, GW_M_godwit_pool_requests_total, l, g->requests);
	gw_scrape_u64(s, GW_M_godwit_pool_retries_total, l, e->retries);
	gw_scrape_u64(s, GW_M_godwit_pool_lost_total, l, e->lost);
}

/* --- life --- */

const char *gw_endpoint_policy(const struct gw_config *cfg)
{
	return gw_config_pool_policy(cfg);
}

int gw_endpoint_new(struct gw_gate *g, const struct gw_config *cfg)
{
	const struct gw_routing_config routing = {(uint32_t)cfg->pool_engine_requests, cfg->gate_wait, cfg->pool_wait,
						 gw_max_u64(cfg->gate_wait_max, cfg->pool_wait)};
	struct gw_endpoint *e = calloc(1, sizeof *e);

	if (!e)
		return GW_ENOMEM;
	g->endpoint = e;
	g->post.fn = on_newest_run;
	e->g = g;
	e->timer = (struct gw_timer){.fire = on_timer, .ctx = e};
	e->timer_ns = UINT64_MAX;
	(void)snprintf(e->policy, sizeof e->policy, "%s", g->cfg.policy);
	g->cfg.policy = e->policy;
	memcpy(e->root, cfg->pool_root, sizeof e->root);
	memcpy(e->run_dir, cfg->host_run, sizeof e->run_dir);
	e->island_wait_ns = cfg->pool_wait;
	e->update_share = cfg->pool_update_share;
	e->update_timeout_ns = cfg->pool_update_timeout;
	return gw_routing_new(&e->router, &routing);
}

void gw_endpoint_free(struct gw_endpoint *e)
{
	if (!e)
		return;
	gw_timer_stop(e->g->loop, &e->timer);
	gw_routing_free(e->router);
	free(e);
}

int gw_endpoint_open(struct gw_gate **out, const struct gw_config *cfg, struct gw_fs *fs, struct gw_diag *why)
{
	struct gw_gate_config c = {
		.listen = cfg->pool_listen,
		.policy = gw_endpoint_policy(cfg),
		.pool = cfg,
		.body_max_bytes = cfg->gate_body_max,
		.body_budget_bytes = cfg->pool_body_budget,
		.idle_ns = cfg->gate_idle,
		.unmet_status = (unsigned)cfg->gate_unmet_status,
		.admit.slots = (uint32_t)cfg->pool_requests,
	};
	int err;

	*out = NULL;
	if (!cfg->pool_listen[0])
		return 0;
	err = gw_gate_token_read(&c.token, fs, cfg->pool_token_file, why);
	if (err)
		return gw_diag_wrap(why, err, "pool.token_file");
	err = gw_gate_new(out, &c, why);
	if (err)
		return gw_diag_wrap(why, err, "pool.listen");
	GW_LOG(pool_open, "address", cfg->pool_listen, "policy", c.policy, NULL);
	return 0;
}
