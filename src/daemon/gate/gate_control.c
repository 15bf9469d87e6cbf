/* Carries out gate/control.h: a connection of its own for each question, so that an engine that stalls or lies there
 * holds up no request. */
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/gate/gate_inside.h"
#include "io/os/clock.h"
#include "wire/poll_header.h"

enum { ANSWER_MAX = 4 << 20 }; /* for the metrics of an engine with many data-parallel ranks */

static void go_on(struct gw_gate *g);

/* The version rules hear when it changes, and whoever reads the log. */
static void tell(struct gw_gate *g)
{
	const struct gw_log_event *const events[] = {
		[GW_ENGINE_WELL] = GW_LOGGED(engine_well),
		[GW_ENGINE_SILENT] = GW_LOGGED(engine_silent),
		[GW_ENGINE_PAUSED] = GW_LOGGED(engine_paused),
		[GW_ENGINE_STALLED] = GW_LOGGED(engine_stalled),
	};
	struct gw_gate_control *c = &g->control;
	struct gw_admit_event ev = {.kind = GW_AE_SILENT, .silent = c->machine.state != GW_ENGINE_WELL};

	c->found_ns = c->machine.found_ns;
	c->is_stalled = c->machine.state == GW_ENGINE_STALLED;
	g->state_may_differ = 1;
	if (c->silent == ev.silent)
		return;
	c->silent = ev.silent;
	if (ev.silent && !c->machine.has_answered) {
		c->starting_ns = gw_clock_mono_ns();
		GW_LOG(engine_starting, "engine", g->cfg.engine, NULL);
	} else {
		gw_log(events[c->machine.state], "engine", g->cfg.engine, NULL);
	}
	gw_gate_tell(g, &ev);
	if (!ev.silent) /* Only now, so that no other thread sees a silence without its excuse. */
		c->starting_ns = 0;
}

void gw_gate_question_hang_up(struct gw_gate_question *q)
{
	gw_loop_unwatch(q->watch);
	q->watch = NULL;
	if (q->fd >= 0)
		(void)close(q->fd);
	q->fd = -1;
	gw_gate_bytes_free(&q->out);
	gw_wr_free(&q->in);
}

static int is_unfinished(const struct gw_front_client *c, const struct gw_abort *a)
{
	(void)a;
	return gw_front_is_unfinished(c);
}

static void handover_answered(struct gw_gate *g, unsigned status)
{
	struct gw_gate_handover *h = &g->handover;
	uint32_t requests;

	if (status / 100 == 2 || h->phase == GW_STAYS)
		return;
	if (g->cfg.kind == GW_KIND_GENERIC && !h->tries_vllm) {
		h->tries_vllm = 1;
		return;
	}
	requests = gw_front_abort(&g->front, &(struct gw_abort){.all = 1}, is_unfinished);
	if (requests)
		GW_LOG(handover_refused, "engine", g->cfg.engine, "status", GW_LOG_U64(status), "requests",
		       GW_LOG_U64(requests), NULL);
}

static struct gw_engine_work work_of(const struct gw_gate *g)
{
	const struct gw_gate_control *c = &g->control;
	struct gw_engine_work w = {
		.stall_ns = c->stall_ns,
		.progress = c->reply_parts + c->load.v[GW_LOAD_PROMPT_TOKENS] + c->load.v[GW_LOAD_GENERATION_TOKENS],
		.has_counters = c->load.is_known,
	};

	for (const struct gw_front_client *client = g->front.clients; client; client = client->next) {
		const struct gw_gate_engine *e = client->route == GW_ROUTE_VERSIONED ? gated(client)->engine : NULL;

		w.requests += e != NULL;
		w.unanswered += e && !e->begun;
	}
	return w;
}

static void answered(void *ctx, unsigned status, struct gw_bytes body)
{
	struct gw_gate *g = ctx;

	gw_gate_question_hang_up(&g->control.question);
	if (g->control.hands_over) {
		g->control.hands_over = 0;
		handover_answered(g, status);
		go_on(g);
		gw_front_settle(&g->front);
		return;
	}
	if (!status)
		gw_upstream_failed(g->engine);
	if (g->control.asks_metrics && status == 200)
		gw_engine_load_parse(&g->control.load, body);
	g->control.machine.wants_metrics = g->tunnels.links != NULL;
	g->control.machine.work = work_of(g);
	gw_engine_control_reply(&g->control.machine, gw_loop_now_ns(g->front.loop), status, (const char *)body.p, body.n);
	tell(g);
	go_on(g);
}

/* --- the answer --- */

static void on_engine(void *ctx, uint32_t events)
{
	struct gw_gate_question *q = ctx;
	uint8_t some[65536];
	struct gw_wr body;
	unsigned status = 0;
	ssize_t n;

	if (events & EPOLLOUT) {
		if (gw_gate_bytes_send(&q->out, q->fd) ||
		    (!gw_gate_bytes_left(&q->out) && gw_loop_watch_events(q->watch, EPOLLIN)))
			q->answered(q->ctx, 0, (struct gw_bytes){0});
		return;
	}
	n = recv(q->fd, some, sizeof some, 0);
	if (n < 0 && (errno == EAGAIN || errno == EINTR))
		return;
	gw_wr_bytes(&q->in, some, n > 0 ? (size_t)n : 0);
	gw_wr_init(&body, q->answer_max_bytes);
	if ((q->in.n && gw_front_reply_read(q->head, (struct gw_bytes){q->in.p, q->in.n}, &body, &status)) || n <= 0 ||
	    q->in.err)
		q->answered(q->ctx, status, (struct gw_bytes){body.p, body.n});
	gw_wr_free(&body);
}

/* --- the question --- */

int gw_gate_question_ask(struct gw_gate_question *q, struct gw_upstream *engine, const char *method, const char *path,
			 const char *body, const char *key)
{
	char head[512 + GW_TOKEN_FILE_MAX];
	int n = snprintf(head, sizeof head,
			 "%s %s HTTP/1.1\r\nHost: engine\r\nConnection: close\r\nContent-Type: application/json\r\n"
			 GW_POLL_HEADER "Content-Length: %zu\r\n%s%s%s\r\n",
			 method, path, strlen(body), key ? "Authorization: Bearer " : "", key ? key : "", key ? "\r\n" : "");
	int fd, err = gw_gate_bytes_add(&q->out, head, (size_t)n);

	gw_wr_init(&q->in, q->answer_max_bytes);
	if (!err)
		err = gw_gate_bytes_add(&q->out, body, strlen(body));
	if (!err)
		err = gw_upstream_connect(engine, &fd);
	if (err)
		return err;
	q->fd = fd;
	return gw_loop_watch(q->loop, fd, EPOLLOUT, on_engine, q, &q->watch);
}

static int send_ask(struct gw_gate *g, const struct gw_engine_control_ask *ask)
{
	struct gw_gate_control *c = &g->control;

	c->asks_metrics = !strcmp(ask->path, "/metrics");
	gw_gate_question_hang_up(&c->question); /* A handover replaces the question that is under way. */
	c->question = (struct gw_gate_question){g->front.loop, &g->front.head, ANSWER_MAX, answered, g, .fd = -1};
	return gw_gate_question_ask(&c->question, g->engine, ask->method, ask->path, ask->body,
				    gw_token_file_text(&g->engine_key));
}

static void go_on(struct gw_gate *g)
{
	struct gw_gate_control *c = &g->control;
	uint64_t now = gw_loop_now_ns(g->front.loop), at;
	struct gw_engine_control_ask ask;

	if (c->question.fd >= 0 || c->hands_over || (!c->machine.rests && !c->machine.probes))
		return;
	if (gw_engine_control_next(&c->machine, now, &ask))
		at = send_ask(g, &ask) ? now : now + GW_ENGINE_PATIENCE * c->machine.every_ns;
	else
		at = gw_max_u64(c->machine.next_ns, now + 1000000);
	if (gw_timer_set(g->front.loop, &c->timer, at))
		gw_abort("out of memory for a gate's timer");
}

/* It did not answer in time, could not be asked, or it is time for the next round. */
static void on_timer(void *ctx)
{
	struct gw_gate *g = ctx;

	if (g->control.machine.asked || g->control.hands_over)
		answered(g, 0, (struct gw_bytes){0});
	else
		go_on(g);
}

void gw_gate_control_hand_over(struct gw_gate *g, const struct gw_engine_control_ask *ask)
{
	struct gw_gate_control *c = &g->control;
	const uint64_t now = gw_loop_now_ns(g->front.loop);

	c->machine.asked = 0;
	c->hands_over = 1;
	if (gw_timer_set(g->front.loop, &c->timer, send_ask(g, ask) ? now : now + GW_HANDOVER_NS))
		gw_abort("out of memory for a gate's timer");
}

/* --- versions --- */

void gw_gate_control_look(struct gw_gate *g)
{
	struct gw_gate_control *c = &g->control;
	struct gw_admit_view v;

	if (!c->machine.every_ns)
		return;
	gw_gate_view(g, &v);
	if (v.low == GW_WANT_ANY && v.down == GW_DOWN_ENGINE) {
		gw_engine_control_probes(&c->machine);
		tell(g);
		go_on(g);
		return;
	}
	if (v.low == GW_WANT_ANY || v.low != v.high) {
		gw_engine_control_changes(&c->machine);
		tell(g);
		return;
	}
	if (c->machine.rests && c->machine.version == v.low && !memcmp(c->run, v.run, sizeof c->run))
		return;
	memcpy(c->run, v.run, sizeof c->run);
	gw_engine_control_serves(&c->machine, gw_loop_now_ns(g->front.loop), v.low);
	c->found_ns = 0;
	go_on(g);
}

uint64_t gw_gate_unattached_ns(struct gw_gate *g)
{
	uint64_t since_ns = g->control.found_ns;

	return since_ns ? gw_clock_mono_ns() - since_ns : 0;
}

uint64_t gw_gate_starting_ns(struct gw_gate *g)
{
	const uint64_t since_ns = g->control.starting_ns;

	return since_ns ? gw_max_u64(gw_clock_mono_ns() - since_ns, 1) : 0;
}

int gw_gate_is_stalled(struct gw_gate *g, uint64_t stall_ns, uint64_t patience_ns)
{
	g->control.patience_ns = patience_ns;
	g->control.stall_ns = stall_ns;
	return g->control.is_stalled;
}

/* --- life --- */

void gw_gate_control_init(struct gw_gate *g)
{
	g->control.question.fd = -1;
	g->control.stall_ns = g->cfg.stall_ns;
	g->control.timer = (struct gw_timer){.fire = on_timer, .ctx = g};
	gw_engine_control_init(&g->control.machine, g->cfg.kind, g->cfg.health_ns);
}

void gw_gate_control_free(struct gw_gate *g)
{
	if (g->front.loop)
		gw_timer_stop(g->front.loop, &g->control.timer);
	gw_gate_question_hang_up(&g->control.question);
}
