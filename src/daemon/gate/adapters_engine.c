#include "daemon/gate/adapters_engine.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "base/utf8.h"
#include "daemon/gate/gate_inside.h"

#define PATIENCE_NS 120000000000ull
enum { ANSWER_MAX = 1 << 20 };

struct gw_adapter_engine {
	struct gw_loop *loop;
	struct gw_gate *g;
	struct gw_adapter_ask ask;
	uint64_t deadline_ns; /* 0: nothing is asked */
	int fd;
	struct gw_watch *watch;
	struct gw_gate_bytes out;
	struct gw_wr in;
	struct gw_http_head head;
	struct gw_token_file key;
};

static void go_on(struct gw_adapter_engine *e);

static void hang_up(struct gw_adapter_engine *e)
{
	gw_loop_unwatch(e->watch);
	if (e->fd >= 0)
		(void)close(e->fd);
	gw_gate_bytes_free(&e->out);
	gw_wr_free(&e->in);
	e->watch = NULL;
	e->fd = -1;
	e->deadline_ns = 0;
}

static void tell(struct gw_adapter_engine *e, unsigned status, struct gw_bytes body)
{
	char raw[300], text[300];

	if (status == 200 && e->ask.verb != GW_ADAPTER_LIST)
		gw_log(e->ask.verb == GW_ADAPTER_LOAD ? GW_LOGGED(adapter_loaded) : GW_LOGGED(adapter_unloaded),
		       "adapter", e->ask.label, "engine", e->g->cfg.engine, NULL);
	if (status == 200)
		return;
	if (e->ask.verb == GW_ADAPTER_LOAD) {
		struct gw_adapter_refusal r;

		gw_adapter_refusal_read(&r, e->g->cfg.kind, status, body);
		GW_LOG(adapter_declined, "adapter", e->ask.label, "engine", e->g->cfg.engine, "error", r.reason, "advice", r.cure, NULL);
		return;
	}
	(void)snprintf(raw, sizeof raw, "%u %.*s", status, (int)gw_min_u64(body.n, 256),
		       body.n ? (const char *)body.p : "");
	(void)gw_utf8_clean(text, sizeof text, status ? raw : "none");
	GW_LOG(adapter_route_failed, "route", e->ask.path, "adapter", e->ask.label, "engine", e->g->cfg.engine,
	       "answer", text, NULL);
}

/* Under the gate's lock. Its thread then looks at the waiting requests, and tells the pools. */
static void wake_gate(struct gw_gate *g)
{
	if (!g->posted)
		gw_loop_post(g->front.loop, &g->post);
	g->posted = 1;
}

static void answered(struct gw_adapter_engine *e, unsigned status, struct gw_bytes body)
{
	int is_news;

	hang_up(e);
	if (!status)
		gw_upstream_failed(e->g->engine);
	pthread_mutex_lock(&e->g->lock);
	is_news = gw_adapter_table_reply(&e->g->adapters, gw_loop_now_ns(e->loop), &e->ask, status, body);
	wake_gate(e->g);
	pthread_mutex_unlock(&e->g->lock);
	if (is_news)
		tell(e, status, body);
	go_on(e);
}

static void on_engine(void *ctx, uint32_t events)
{
	struct gw_adapter_engine *e = ctx;
	uint8_t some[16384];
	unsigned status = 0;
	struct gw_wr body;
	ssize_t n;

	if (events & EPOLLOUT) {
		if (gw_gate_bytes_send(&e->out, e->fd) ||
		    (!gw_gate_bytes_left(&e->out) && gw_loop_watch_events(e->watch, EPOLLIN)))
			answered(e, 0, (struct gw_bytes){0});
		return;
	}
	n = recv(e->fd, some, sizeof some, 0);
	if (n < 0 && (errno == EAGAIN || errno == EINTR))
		return;
	gw_wr_bytes(&e->in, some, n > 0 ? (size_t)n : 0);
	gw_wr_init(&body, ANSWER_MAX);
	if ((e->in.n && gw_front_reply_read(&e->head, (struct gw_bytes){e->in.p, e->in.n}, &body, &status)) ||
	    n <= 0 || e->in.err)
		answered(e, status, (struct gw_bytes){body.p, body.n});
	gw_wr_free(&body);
}

static int send_ask(struct gw_adapter_engine *e)
{
	int fd, err = gw_gate_control_write(&e->out, e->ask.method, e->ask.path, e->ask.body,
					    gw_token_file_text(&e->key));

	gw_wr_init(&e->in, ANSWER_MAX);
	if (!err)
		err = gw_upstream_connect(e->g->engine, &fd);
	if (err)
		return err;
	e->fd = fd;
	return gw_loop_watch(e->loop, fd, EPOLLOUT, on_engine, e, &e->watch);
}

static void go_on(struct gw_adapter_engine *e)
{
	uint64_t now = gw_loop_now_ns(e->loop);
	struct gw_admit_view v;
	int asks;

	gw_gate_view(e->g, &v);
	pthread_mutex_lock(&e->g->lock);
	asks = gw_adapter_table_next(&e->g->adapters, now, v.run, v.low == v.high ? v.low : GW_WANT_ANY, &e->ask);
	pthread_mutex_unlock(&e->g->lock);
	if (asks)
		e->deadline_ns = send_ask(e) ? now : now + gw_max_u64(PATIENCE_NS, e->g->cfg.engine_timeout_ns);
}

void gw_adapter_engine_offer(struct gw_adapter_engine *e, const struct gw_adapter *listed, size_t n)
{
	pthread_mutex_lock(&e->g->lock);
	if (gw_adapter_table_offer(&e->g->adapters, listed, n))
		wake_gate(e->g);
	pthread_mutex_unlock(&e->g->lock);
	if (!e->deadline_ns)
		go_on(e);
	else if (gw_loop_now_ns(e->loop) >= e->deadline_ns)
		answered(e, 0, (struct gw_bytes){0});
}

int gw_adapter_engine_uses(struct gw_adapter_engine *e, const char *label)
{
	int uses;

	pthread_mutex_lock(&e->g->lock);
	uses = gw_adapter_table_find(&e->g->adapters, label) != NULL;
	pthread_mutex_unlock(&e->g->lock);
	return uses;
}

enum gw_adapter_state gw_adapter_engine_state(struct gw_adapter_engine *e, const char *label,
					      char refusal[GW_RECORD_ERROR_MAX])
{
	static const enum gw_adapter_state states[] = {[GW_ADAPTER_AWAITED] = GW_ADAPTER_VERIFIED,
						       [GW_ADAPTER_SERVED] = GW_ADAPTER_LOADED,
						       [GW_ADAPTER_DECLINED] = GW_ADAPTER_REFUSED,
						       [GW_ADAPTER_LEFT_BEHIND] = GW_ADAPTER_OUTDATED};
	enum gw_adapter_state state = GW_ADAPTER_VERIFIED;
	const struct gw_adapter_row *row;

	pthread_mutex_lock(&e->g->lock);
	row = gw_adapter_table_find(&e->g->adapters, label);
	if (row && e->g->adapters.answers)
		state = states[gw_adapter_standing_of(&e->g->adapters, row)];
	if (state == GW_ADAPTER_REFUSED)
		gw_adapter_explain(&e->g->adapters, row, refusal, GW_RECORD_ERROR_MAX);
	pthread_mutex_unlock(&e->g->lock);
	return state;
}

int gw_adapter_engine_is_awaited(struct gw_adapter_engine *e)
{
	int is_awaited;

	pthread_mutex_lock(&e->g->lock);
	is_awaited = e->g->adapters.is_awaited;
	pthread_mutex_unlock(&e->g->lock);
	return is_awaited;
}

int gw_adapter_engine_new(struct gw_adapter_engine **out, struct gw_loop *loop, struct gw_gate *gate, const char *dir)
{
	struct gw_adapter_engine *e = malloc(sizeof *e);

	if (!e)
		return GW_ENOMEM;
	*e = (struct gw_adapter_engine){.loop = loop, .g = gate, .fd = -1, .key = gate->cfg.engine_key};
	pthread_mutex_lock(&gate->lock);
	gate->adapters.kind = gate->cfg.kind;
	gate->adapters.dir = dir;
	pthread_mutex_unlock(&gate->lock);
	*out = e;
	return 0;
}

void gw_adapter_engine_free(struct gw_adapter_engine *e)
{
	if (e)
		hang_up(e);
	free(e);
}
