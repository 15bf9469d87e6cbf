/* The tunnels of a gate or of the pool. At a gate, each stream is a client with one request, and each pool is told the
 * state. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"
#include "daemon/pool/pool_inside.h"
#include "trust/key.h"

/* A tunnel on its way to the gate's thread. */
struct gw_gate_arrival {
	struct gw_tunnel_end end;
	struct gw_gate_arrival *next;
};

static void close_end(const struct gw_tunnel_end *end)
{
	(void)shutdown(end->fd, SHUT_RDWR);
	(void)close(end->fd);
}

/* --- a gate's side --- */

static void look(struct gw_gate *g, struct gw_admit_rules *rules)
{
	const struct gw_engine_control *control = &g->control.machine;

	pthread_mutex_lock(&g->lock);
	gw_admit_rules(g->admit, rules);
	pthread_mutex_unlock(&g->lock);
	/* An engine attaches before its HTTP server is up. */
	rules->takes_requests &= control->has_answered || !control->every_ns;
}

static void say_state(struct gw_gate_link *l)
{
	const struct gw_admit_rules *r = &l->g->told;
	const char *kind = gw_engine_kind_name(l->g->cfg.kind);
	struct gw_msg m = {.type = GW_MSG_pool_state};
	struct gw_m_pool_state *s = &m.u.pool_state;

	*s = (struct gw_m_pool_state){.policy = {l->g->cfg.policy, strlen(l->g->cfg.policy)},
				      .kind = {kind, strlen(kind)},
				      .takes_requests = r->takes_requests,
				      .served = r->served,
				      .changing = r->changing,
				      .to = r->to,
				      .any_newest = r->any_newest,
				      .newest = r->newest};
	memcpy(s->run, r->run, sizeof s->run);
	memcpy(s->to_run, r->to_run, sizeof s->to_run);
	memcpy(s->newest_run, r->newest_run, sizeof s->newest_run);
	gw_tunnel_say(l->tunnel, &m);
}

void gw_gate_tunnels_tell(struct gw_gate *g)
{
	struct gw_admit_rules now;

	if (!g->links || g->endpoint)
		return;
	look(g, &now);
	if (gw_admit_rules_same(&now, &g->told))
		return;
	g->told = now;
	for (struct gw_gate_link *l = g->links; l; l = l->next)
		say_state(l);
}

static const char *on_message(void *ctx, const struct gw_msg *m)
{
	struct gw_gate_link *l = ctx;
	const char *policy = l->g->cfg.policy;
	const struct gw_text *theirs = l->g->endpoint ? &m->u.pool_state.policy : &m->u.pool_hello.policy;

	if (m->type != (l->g->endpoint ? GW_MSG_pool_state : GW_MSG_pool_hello))
		return NULL;
	if (theirs->n != strlen(policy) || memcmp(theirs->p, policy, theirs->n) != 0)
		return "the other side is for another policy";
	l->is_greeted = 1;
	return l->g->endpoint ? gw_endpoint_state(l, &m->u.pool_state) : NULL;
}

static int on_opened(void *ctx, struct gw_tunnel_stream *s)
{
	struct gw_gate_link *l = ctx;

	return l->is_greeted && !gw_gate_is_full(l->g) ? gw_gate_client_of_stream(l->g, s) : GW_ELIMIT;
}

/* --- both sides --- */

static void greet(struct gw_gate_link *l)
{
	const char *policy = l->g->cfg.policy;

	if (l->g->endpoint) {
		gw_tunnel_say(l->tunnel, &(struct gw_msg){.type = GW_MSG_pool_hello,
							  .u.pool_hello.policy = {policy, strlen(policy)}});
		return;
	}
	gw_gate_tunnels_tell(l->g);
	say_state(l);
}

static void on_tick(void *ctx, unsigned silent_s)
{
	struct gw_gate_link *l = ctx;

	greet(l);
	if (l->g->endpoint)
		gw_endpoint_silence(l, silent_s);
}

static void on_lost(void *ctx)
{
	struct gw_gate_link *l = ctx, **at = &l->g->links;

	while (*at != l)
		at = &(*at)->next;
	*at = l->next;
	if (l->g->endpoint)
		gw_endpoint_lost(l);
	free(l);
}

static void settle(void *g)
{
	gw_gate_settle(g);
}

static void open_link(struct gw_gate *g, const struct gw_tunnel_end *end)
{
	struct gw_gate_link *l = calloc(1, sizeof *l);
	const struct gw_tunnel_hooks hooks = {on_message, g->endpoint ? NULL : on_opened, on_tick, on_lost, settle, l,
					      g};

	if (!l)
		close_end(end);
	if (!l || gw_tunnel_new(&l->tunnel, g->loop, end, &hooks)) {
		GW_LOG(tunnel_down, "host", end->host, "reason", "out of memory", NULL);
		free(l);
		return;
	}
	l->g = g;
	memcpy(l->host, end->host, sizeof l->host);
	(void)snprintf(l->island, sizeof l->island, "%s", end->island[0] ? end->island : end->host);
	l->next = g->links;
	g->links = l;
	greet(l);
}

static void take_arrivals(struct gw_gate *g, int to_open)
{
	struct gw_gate_arrival *a, *following;

	pthread_mutex_lock(&g->lock);
	a = g->arrivals;
	g->arrivals = NULL;
	pthread_mutex_unlock(&g->lock);
	for (; a; a = following) {
		following = a->next;
		if (to_open)
			open_link(g, &a->end);
		else
			close_end(&a->end);
		gw_wipe(a, sizeof *a);
		free(a);
	}
}

static void on_arrival(struct gw_post *post)
{
	take_arrivals((struct gw_gate *)((char *)post - offsetof(struct gw_gate, arrival)), 1);
}

void gw_gate_take_tunnel(struct gw_gate *g, const struct gw_tunnel_end *end)
{
	struct gw_gate_arrival *a = malloc(sizeof *a);

	if (!a) {
		close_end(end);
		return;
	}
	pthread_mutex_lock(&g->lock);
	*a = (struct gw_gate_arrival){*end, g->arrivals};
	g->arrivals = a;
	if (!a->next)
		gw_loop_post(g->loop, &g->arrival);
	pthread_mutex_unlock(&g->lock);
}

/* Before the loop sleeps. Hooks never free another tunnel than their own. */
static int flush_all(void *ctx)
{
	struct gw_gate *g = ctx;
	int more = 0;

	if (g->state_may_differ)
		gw_gate_tunnels_tell(g);
	g->state_may_differ = 0;
	for (struct gw_gate_link *l = g->links, *following; l; l = following) {
		following = l->next;
		more |= gw_tunnel_flush(l->tunnel);
	}
	if (more)
		gw_gate_settle(g);
	return more;
}

int gw_gate_tunnels_begin(struct gw_gate *g)
{
	g->arrival.fn = on_arrival;
	return gw_loop_idle(g->loop, flush_all, g);
}

void gw_gate_tunnels_free(struct gw_gate *g)
{
	take_arrivals(g, 0);
	while (g->links)
		gw_tunnel_end(g->links->tunnel, "the daemon is stopping");
}
