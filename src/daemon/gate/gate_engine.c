/* Connections to the engine: taken from the idle ones or made. A request is sent once, because a connection that ends
 * without a reply does not tell whether the engine had begun it. */
#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "daemon/gate/gate_inside.h"

/* Servers close a connection that is idle for some seconds (uvicorn: 5), and a request that meets that moment is lost. */
#define REUSE_NS 500000000ull

static int watch(struct gw_gate_engine *e, uint32_t events)
{
	return e->watch ? gw_loop_watch_events(e->watch, events)
			: gw_loop_watch(e->g->front.loop, e->fd, events, e->g->on_engine, e, &e->watch);
}

/* --- taking and giving back --- */

static int make(struct gw_gate *g, struct gw_gate_engine **out)
{
	struct gw_gate_engine *e = calloc(1, sizeof *e);
	int err = e ? gw_upstream_connect(g->engine, &e->fd) : GW_ENOMEM;

	if (err) {
		free(e);
		return err;
	}
	e->g = g;
	gw_gate_count(&g->engine_n, 1);
	*out = e;
	return 0;
}

static void unlink_idle(struct gw_gate_engine *e)
{
	*e->link = e->next;
	if (e->next)
		e->next->link = e->link;
	e->g->idle_n--;
}

/* The engine may have closed it since the loop last looked. */
static int is_usable(const struct gw_gate_engine *e)
{
	uint64_t reuse_ns = e->g->cfg.reuse_ns ? e->g->cfg.reuse_ns : REUSE_NS;
	uint8_t byte;

	return gw_loop_now_ns(e->g->front.loop) - e->idle_ns < reuse_ns && recv(e->fd, &byte, 1, MSG_PEEK) < 0 &&
	       errno == EAGAIN;
}

static int take(struct gw_front_client *c)
{
	struct gw_gate *g = gate_of(c);
	struct gw_gate_engine *e;
	int err;

	while (g->idle && !is_usable(g->idle))
		gw_gate_engine_free(g->idle);
	e = g->idle;
	err = e ? 0 : make(g, &e);
	if (err)
		return err;
	if (e->used)
		unlink_idle(e);
	e->client = c;
	gated(c)->engine = e;
	return 0;
}

void gw_gate_engine_free(struct gw_gate_engine *e)
{
	if (!e->client && e->used)
		unlink_idle(e);
	gw_loop_unwatch(e->watch);
	(void)close(e->fd);
	gw_gate_count(&e->g->engine_n, (uint64_t)-1);
	gw_gate_bytes_free(&e->in);
	free(e);
}

void gw_gate_engine_release(struct gw_gate_engine *e, int reusable)
{
	struct gw_gate *g = e->g;

	gated(e->client)->engine = NULL;
	if (!reusable || e->deaf || g->idle_n == GW_GATE_IDLE_ENGINES_MAX) {
		gw_gate_engine_free(e);
		return;
	}
	e->client = NULL;
	e->used = 1;
	e->begun = 0;
	e->idle_ns = gw_loop_now_ns(g->front.loop);
	e->next = g->idle;
	e->link = &g->idle;
	if (e->next)
		e->next->link = &e->next;
	g->idle = e;
	g->idle_n++;
	if (watch(e, EPOLLIN | EPOLLRDHUP))
		gw_gate_engine_free(e);
}

/* --- sending --- */

void gw_gate_engine_push(struct gw_front_client *c)
{
	struct gw_gate *g = gate_of(c);
	struct gw_gate_engine *e;
	const int err = gated(c)->engine ? 0 : take(c);
	int more;

	if (err == GW_ELIMIT) {
		gw_front_fail(c, GW_ANSWER_BUDGET, "the gate is short of file descriptors; retry shortly, or raise the daemon's limit on open files");
		return;
	}
	if (err) {
		gw_gate_count(&g->engine_failures, 1);
		gw_front_fail(c, GW_ANSWER_FAILED, NULL);
		return;
	}
	e = gated(c)->engine;
	if (c->stage == GW_GATE_BUSY && !c->begun)
		c->deadline_ns =
			g->cfg.engine_timeout_ns ? gw_loop_now_ns(g->front.loop) + g->cfg.engine_timeout_ns : GW_GATE_NEVER;
	/* An engine that closed may have answered before: what it sent tells. */
	e->deaf |= gw_gate_bytes_send(&c->request, e->fd) != 0;
	gated(c)->has_left |= c->request.at != 0;
	more = gw_gate_bytes_left(&c->request) && !e->deaf;
	if (!more && !gated(c)->attempt.is_repeat)
		gw_front_sent(c);
	if (watch(e, EPOLLIN | EPOLLRDHUP | (more ? EPOLLOUT : 0)))
		gw_gate_engine_fail(e, NULL);
	else if (c->stage == GW_GATE_PASS)
		gw_front_watch(c);
}

/* --- receiving --- */

void gw_gate_engine_fail(struct gw_gate_engine *e, const char *text)
{
	struct gw_front_client *c = e->client;
	const int says_why = c->is_of_pool; /* The pool's clients get one event with the cause. */

	gw_gate_count(&gate_of(c)->engine_failures, 1);
	gw_upstream_failed(gate_of(c)->engine);
	if (!c->begun) {
		gw_front_fail(c, GW_ANSWER_FAILED, text);
		return;
	}
	text = text && *text ? text : "the engine's response ended prematurely";
	gw_front_log(c, text);
	if (says_why)
		gw_front_break(c, GW_ANSWER_FAILED, text);
	else
		gw_front_cut(c);
}

void gw_gate_engine_resume(struct gw_gate_engine *e)
{
	int more = gw_gate_bytes_left(&e->client->request) && !e->deaf;

	if (!e->watch && watch(e, EPOLLIN | EPOLLRDHUP | (more ? EPOLLOUT : 0)))
		gw_gate_engine_fail(e, NULL);
}
