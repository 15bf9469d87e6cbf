/* The tunnels of a gate. Each stream is a client with one request, and each pool is told the gate's state. */
#include <string.h>

#include "base/num.h"
#include "daemon/gate/gate_inside.h"
#include "gate/adapter_report.h"

static struct gw_gate *gate_at(const struct gw_tunnel_link *l)
{
	return l->set->cfg.hooks.thread;
}

static void look(struct gw_gate *g, struct gw_admit_rules *rules, struct gw_m_island_hold *hold)
{
	const struct gw_engine_control *control = &g->control.machine;

	pthread_mutex_lock(&g->lock);
	gw_admit_rules(g->admit, rules);
	*hold = g->hold;
	pthread_mutex_unlock(&g->lock);
	/* An engine attaches before its HTTP server is up. */
	rules->takes_requests &= control->has_answered || !control->every_ns;
}

/* Returns whether they differ from what the pools were told. */
static int look_at_adapters(struct gw_gate *g)
{
	struct gw_wr told = g->told_adapters, *now = &g->told_adapters;
	int differs;

	gw_wr_init(now, GW_ADAPTER_REPORT_MAX);
	pthread_mutex_lock(&g->lock);
	gw_adapter_report_pack(&g->adapters, now);
	pthread_mutex_unlock(&g->lock);
	differs = told.n != now->n || (told.n && memcmp(told.p, now->p, told.n) != 0);
	gw_wr_free(&told);
	return differs;
}

static void say_state(struct gw_tunnel_link *l)
{
	const struct gw_admit_rules *r = &gate_at(l)->told;
	const char *kind = gw_engine_kind_name(gate_at(l)->cfg.kind);
	struct gw_msg m = {.type = GW_MSG_pool_state};
	struct gw_m_pool_state *s = &m.u.pool_state;
	char converts_to[GW_CONVERSION_BYTES];
	struct gw_host_outlook outlook;
	struct gw_wr load;

	pthread_mutex_lock(&gate_at(l)->lock);
	outlook = gate_at(l)->outlook;
	memcpy(converts_to, gate_at(l)->converts_to, sizeof converts_to);
	pthread_mutex_unlock(&gate_at(l)->lock);
	*s = (struct gw_m_pool_state){.policy = {gate_at(l)->cfg.policy, strlen(gate_at(l)->cfg.policy)},
				      .kind = {kind, strlen(kind)},
				      .takes_requests = r->takes_requests,
				      .served = r->served,
				      .changing = r->changing,
				      .to = r->to,
				      .any_newest = r->any_newest,
				      .newest = r->newest,
				      .keeps_kv_cache = gate_at(l)->keeps_kv_cache != 0,
				      .converts_to = {converts_to, strlen(converts_to)},
				      .reports_aborts = 1,
				      .can_hold = 1,
				      .hold_serial = gate_at(l)->told_hold.serial,
				      .hold_version = gate_at(l)->told_hold.version,
				      .hold_left_ns = gate_at(l)->told_hold.left_ns,
				      .leaving = gate_at(l)->handover.told_leaving != 0};
	s->reports_adapters = 1;
	s->prospect = outlook.prospect;
	s->obstacle = outlook.obstacle;
	s->activity = outlook.activity;
	s->done_bytes = outlook.done_bytes;
	s->adapters = (struct gw_bytes){gate_at(l)->told_adapters.p, gate_at(l)->told_adapters.n};
	s->is_planned = gate_at(l)->handover.phase == GW_RESTARTS;
	s->patience_ns = gw_max_u64(gate_at(l)->control.patience_ns, gate_at(l)->control.stall_ns);
	memcpy(s->hold_run, gate_at(l)->told_hold.run, sizeof s->hold_run);
	memcpy(s->run, r->run, sizeof s->run);
	memcpy(s->to_run, r->to_run, sizeof s->to_run);
	memcpy(s->newest_run, r->newest_run, sizeof s->newest_run);
	gw_wr_init(&load, GW_LOAD_PACKED_MAX);
	gw_engine_load_pack(&gate_at(l)->control.load, &load);
	s->load = (struct gw_bytes){load.p, load.n};
	gw_tunnel_say(l->tunnel, &m);
	gw_wr_free(&load);
}

void gw_gate_report_outlook(struct gw_gate *g, struct gw_host_outlook outlook)
{
	pthread_mutex_lock(&g->lock);
	g->outlook = outlook;
	pthread_mutex_unlock(&g->lock);
}

void gw_gate_tunnels_tell(struct gw_gate *g)
{
	const int is_leaving = g->handover.phase != GW_STAYS;
	struct gw_admit_rules now;
	struct gw_m_island_hold hold;

	if (!g->tunnels.links)
		return;
	look(g, &now, &hold);
	if (!look_at_adapters(g) && gw_admit_rules_same(&now, &g->told) && is_leaving == g->handover.told_leaving &&
	    hold.serial == g->told_hold.serial && hold.left_ns == g->told_hold.left_ns)
		return;
	g->told = now;
	g->told_hold = hold;
	g->handover.told_leaving = is_leaving;
	for (struct gw_tunnel_link *l = g->tunnels.links; l; l = l->next)
		say_state(l);
}

/* The pool gets back a request that the engine has not seen, if it is turned away for a reason that another gate may
 * not have. It hears the gate's state first, so that it does not choose this gate again by an older one. */
int gw_gate_gives_back(struct gw_front_client *c)
{
	const struct gw_wr *w = &c->front->text;

	if (!c->stream || gated(c)->has_left || c->is_aborted || w->err || w->n <= strlen("HTTP/1.1 200"))
		return 0;
	if (w->p[strlen("HTTP/1.1 ")] != '5' && memcmp(w->p, "HTTP/1.1 409", 12) != 0 &&
	    memcmp(w->p, "HTTP/1.1 429", 12) != 0)
		return 0;
	gw_gate_tunnels_tell(gate_of(c));
	gw_stream_close(c->stream, gated(c)->is_refused ? GW_FRAME_REFUSAL : GW_FRAME_FAILURE,
			(struct gw_bytes){w->p, w->n});
	c->stream = NULL;
	(void)gw_front_text_done(c->front);
	gw_front_gone(c);
	return 1;
}

static const char *on_message(void *ctx, const struct gw_msg *m)
{
	struct gw_gate *g = gate_at(ctx);

	if (m->type == GW_MSG_island_hold && ((struct gw_tunnel_link *)ctx)->is_greeted) {
		pthread_mutex_lock(&g->lock);
		if (m->u.island_hold.serial > g->hold_order.serial)
			g->hold_order = m->u.island_hold;
		pthread_mutex_unlock(&g->lock);
		g->cfg.wake(g->cfg.ctx, GW_WANT_ANY);
	}
	return m->type == GW_MSG_pool_hello ? gw_tunnel_link_greeted(ctx, g->cfg.policy, m->u.pool_hello.policy) : NULL;
}

static int on_opened(void *ctx, struct gw_tunnel_stream *s)
{
	const struct gw_tunnel_link *l = ctx;
	struct gw_front *f = &gate_at(l)->front;

	return l->is_greeted && !gw_front_is_full(f) ? gw_front_client_of_stream(f, s) : GW_ELIMIT;
}

static void on_tick(void *ctx, unsigned silent_s)
{
	(void)silent_s;
	gw_gate_tunnels_tell(gate_at(ctx));
	say_state(ctx);
}

static void settle(void *gate)
{
	gw_front_settle(gate);
}

static void before_sleep(void *gate)
{
	struct gw_gate *g = gate;

	if (g->state_may_differ)
		gw_gate_tunnels_tell(g);
	g->state_may_differ = 0;
}

int gw_gate_tunnels_begin(struct gw_gate *g)
{
	const struct gw_tunnel_set_config cfg = {
		.loop = g->front.loop,
		.link_bytes = sizeof(struct gw_tunnel_link),
		.memory_bytes = g->cfg.tunnel_memory_bytes,
		.hooks = {.message = on_message, .opened = on_opened, .tick = on_tick, .settle = settle, .thread = g},
		.before_sleep = before_sleep};

	return gw_tunnel_set_init(&g->tunnels, &cfg);
}

void gw_gate_keeps_kv_cache(struct gw_gate *g, int keeps)
{
	g->keeps_kv_cache = keeps;
}

void gw_gate_converts_to(struct gw_gate *g, const char *format)
{
	pthread_mutex_lock(&g->lock);
	(void)snprintf(g->converts_to, sizeof g->converts_to, "%s", format);
	pthread_mutex_unlock(&g->lock);
}

struct gw_m_island_hold gw_gate_hold_order(struct gw_gate *g)
{
	struct gw_m_island_hold order;

	pthread_mutex_lock(&g->lock);
	order = g->hold_order;
	pthread_mutex_unlock(&g->lock);
	return order;
}

void gw_gate_report_hold(struct gw_gate *g, const struct gw_m_island_hold *hold)
{
	pthread_mutex_lock(&g->lock);
	g->hold = *hold;
	gw_gate_wake(g);
	pthread_mutex_unlock(&g->lock);
}

void gw_gate_take_tunnel(struct gw_gate *g, const struct gw_tunnel_end *end)
{
	gw_tunnel_set_take(&g->tunnels, end);
}
