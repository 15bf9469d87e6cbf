#include "daemon/gate/adapters_engine.h"

#include <stdio.h>
#include <stdlib.h>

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
	struct gw_gate_question question;
	struct gw_http_head head;
	struct gw_token_file key;
};

static void go_on(struct gw_adapter_engine *e);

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

static void answered(void *ctx, unsigned status, struct gw_bytes body)
{
	struct gw_adapter_engine *e = ctx;
	int is_news;

	gw_gate_question_hang_up(&e->question);
	e->deadline_ns = 0;
	if (!status)
		gw_upstream_failed(e->g->engine);
	pthread_mutex_lock(&e->g->lock);
	is_news = gw_adapter_table_reply(&e->g->adapters, gw_loop_now_ns(e->loop), &e->ask, status, body);
	gw_gate_wake(e->g);
	pthread_mutex_unlock(&e->g->lock);
	if (is_news)
		tell(e, status, body);
	go_on(e);
}

static int send_ask(struct gw_adapter_engine *e)
{
	return gw_gate_question_ask(&e->question, e->g->engine, e->ask.method, e->ask.path, e->ask.body,
				    gw_token_file_text(&e->key));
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
		gw_gate_wake(e->g);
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
	*e = (struct gw_adapter_engine){.loop = loop, .g = gate, .key = gate->cfg.engine_key};
	e->question = (struct gw_gate_question){loop, &e->head, ANSWER_MAX, answered, e, .fd = -1};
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
		gw_gate_question_hang_up(&e->question);
	free(e);
}
