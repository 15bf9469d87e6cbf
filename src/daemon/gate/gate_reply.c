/* The engine's reply on its way to the client: read, stamped and sent on in one go, whatever its size. */
#include <errno.h>
#include <string.h>
#include <sys/epoll.h>

#include "daemon/gate/gate_inside.h"
#include "gate/info.h"

enum { INFO_MAX = 4 << 20 };

/* The parts of the body that are sent at once. */
struct pieces {
	struct gw_bytes v[2 * GW_STAMP_PARTS_MAX];
	size_t n;
	uint8_t own[2 * sizeof(struct gw_stamp)];
	size_t own_n;
	struct gw_wr events; /* those that have gained the bounds */
	struct gw_wr named;  /* what has got its adapter's name back */
};

_Static_assert(2 * GW_STAMP_PARTS_MAX <= (int)GW_FRONT_PARTS_MAX, "a stamped reply is sent in one go");

/* What lies in the stamp is copied: its next words overwrite it. */
static void add_stamped(struct pieces *o, const struct gw_stamp *s, const struct gw_stamp_out *out)
{
	for (size_t i = 0; i < out->part_n; i++) {
		struct gw_bytes b = out->parts[i];

		if ((uintptr_t)b.p - (uintptr_t)s < sizeof *s) {
			memcpy(o->own + o->own_n, b.p, b.n);
			b.p = o->own + o->own_n;
			o->own_n += b.n;
		}
		o->v[o->n++] = b;
	}
}

/* --- heads --- */

static void start_stamp(struct gw_front_client *c, const struct gw_http_head *h)
{
	const struct gw_http_field *type = gw_http_find(h, "content-type");
	uint64_t length = h->body == GW_BODY_LENGTH ? h->length : UINT64_MAX;

	gated(c)->stamp.kind = GW_STAMP_NONE;
	if (c->route == GW_ROUTE_VERSIONED && h->body != GW_BODY_NONE)
		gw_stamp_init(&gated(c)->stamp, type ? type->value.p : "", type ? type->value.n : 0, length,
			      gw_http_find(h, "content-encoding") != NULL);
	c->has_events = gated(c)->stamp.kind == GW_STAMP_EVENTS;
	gw_event_stamp_init(&gated(c)->event_stamp);
}

static void write_policy(struct gw_front_client *c, struct gw_wr *w)
{
	struct gw_admit_span span;
	struct gw_admit_view view;

	gw_gate_rules_span(c, &span);
	gw_gate_view(gate_of(c), &view);
	gw_policy_headers(w, &span, view.newest);
	if (gated(c)->cache_since != GW_WANT_ANY)
		gw_wr_print(w, "Policy-Cache-Age: %llu\r\n", (unsigned long long)gated(c)->cache_age);
	if (gated(c)->adapter)
		gw_wr_print(w, "Policy-Adapter: %s\r\n", gated(c)->adapter_label);
}

static void write_head(struct gw_front_client *c, const struct gw_http_head *h)
{
	start_stamp(c, h);
	gw_front_reply_head(c, h);
	if (gated(c)->has_slot)
		write_policy(c, &c->front->text);
	if (h->body != GW_BODY_LENGTH || c->has_events || gated(c)->reply_name)
		gw_front_reply_begin(c, h, UINT64_MAX);
	else
		gw_front_reply_begin(c, h, h->length + (gated(c)->stamp.kind ? gw_stamp_grows(&gated(c)->stamp) : 0));
}

static void begin(struct gw_gate_engine *e, const struct gw_http_head *h)
{
	struct gw_front_client *c = e->client;

	e->begun = 1;
	e->keep_alive = h->keep_alive;
	e->is_generating = c->route == GW_ROUTE_VERSIONED && h->status < 400;
	gw_http_body_init(&e->body, h);
	e->is_filtered =
		(c->route == GW_ROUTE_INFO || gated(c)->lists_adapters) && h->status == 200 && h->body != GW_BODY_NONE;
	if (e->is_filtered) {
		gw_wr_init(&c->held, INFO_MAX);
		return;
	}
	write_head(c, h);
	if (c->body.done)
		gw_front_sent(c);
}

/* --- bodies --- */

static void stamp(struct gw_front_client *c, struct pieces *o, struct gw_bytes data, int end)
{
	const struct gw_admit_rules *told = &gate_of(c)->told;
	struct gw_admit_span span;
	struct gw_stamp_out out;

	if (gated(c)->stamp.kind == GW_STAMP_NONE) {
		o->v[o->n++] = data;
		return;
	}
	gw_gate_rules_span(c, &span);
	/* A pool that loses this gate bounds the tokens that it has got by the last state that it was told. */
	if (c->stream && span.end > (told->changing ? told->to : told->served))
		gw_gate_tunnels_tell(gate_of(c));
	if (c->has_events && gated(c)->stamps_events)
		data = gw_event_stamp_pass(&gated(c)->event_stamp, data, end, &span, &o->events);
	gw_stamp_pass(&gated(c)->stamp, data.p, data.n, &span, &out);
	add_stamped(o, &gated(c)->stamp, &out);
	if (end) {
		gw_stamp_end(&gated(c)->stamp, &span, &out);
		add_stamped(o, &gated(c)->stamp, &out);
	}
}

/* `end`: the reply is whole with this. */
static void send_on(struct gw_front_client *c, struct gw_bytes data, int end)
{
	struct pieces o;

	o.n = o.own_n = 0;
	gw_wr_init(&o.events, SIZE_MAX);
	gw_wr_init(&o.named, SIZE_MAX);
	if (gated(c)->reply_name)
		data = gw_reply_name_pass(gated(c)->reply_name, data, end, &o.named);
	stamp(c, &o, data, end);
	if (o.events.err || o.named.err)
		gw_front_gone(c);
	else
		gw_front_reply_send(c, o.v, o.n, end);
	gw_wr_free(&o.events);
	gw_wr_free(&o.named);
}

/* The engine's description of itself or of its models has been collected. */
static void send_filtered(struct gw_front_client *c)
{
	const struct gw_bytes answer = {c->held.p, c->held.n};
	struct gw_wr body;
	int err = c->held.err;

	gw_wr_init(&body, gated(c)->lists_adapters ? INFO_MAX : 2 * GW_HTTP_HEAD_MAX);
	if (!err && gated(c)->lists_adapters)
		gw_gate_adapters_list(gate_of(c), answer, &body);
	else if (!err)
		err = gw_info_filter(&body, answer, NULL);
	if (err || body.err) {
		gw_front_fail(c, GW_ANSWER_FAILED, "the engine did not describe itself as a JSON object");
	} else {
		gw_gate_engine_release(gated(c)->engine, 0);
		gw_reply_write(&c->front->text, 200, "application/json", &body, c->close |= c->old);
		gw_front_answer(c);
	}
	gw_wr_free(&body);
}

static void gw_gate_reply_take(struct gw_gate_engine *e, uint8_t *p, size_t n)
{
	struct gw_front_client *c = e->client;
	struct gw_http_text method = {c->only_head ? "HEAD" : "GET", c->only_head ? 4 : 3};
	struct gw_http_head *h = &c->front->head;
	struct gw_bytes data;
	size_t used;
	int err;

	if (gated(c)->attempt.is_repeat && gw_gate_abandoned_takes_reply(e, (struct gw_bytes){p, n}))
		return;
	while (!e->begun) {
		err = gw_http_response(h, method, p, n, &used, NULL);
		if (err == GW_EAGAIN && !gw_gate_bytes_add(&e->in, p, n))
			return;
		if (err || h->upgrade) {
			gw_gate_engine_fail(e, "the engine's response is not valid HTTP/1.1");
			return;
		}
		p += used;
		n -= used;
		if (gw_gate_abort_is_declined(c, h->status)) {
			gw_gate_abort_instead(c);
			return;
		}
		if (h->status / 100 == 4)
			gw_gate_abort_end(c, 1);
		if (h->status >= 200) /* interim ones were for us */
			begin(e, h);
	}
	err = gw_front_gather(&e->body, p, n, &data, &used);
	e->g->control.reply_parts += e->is_generating && gw_engine_output_is_work(data.p, data.n);
	gw_gate_abandoned_read_reply(c, data);
	if (e->is_filtered) {
		gw_wr_bytes(&c->held, data.p, data.n);
		if (err || c->held.err || e->body.done)
			send_filtered(c);
		return;
	}
	send_on(c, data, !err && e->body.done);
	if (c->stage == GW_GATE_GONE)
		return;
	if (err) {
		gw_gate_engine_fail(e, NULL);
	} else if (e->body.done) {
		gw_gate_engine_release(e,
				       e->keep_alive && used == n && c->body.done && !gw_gate_bytes_left(&c->request));
		gw_front_done(c);
	}
}

static void gw_gate_reply_end(struct gw_gate_engine *e)
{
	struct gw_front_client *c = e->client;

	if (!e->begun || gw_http_body_end(&e->body)) {
		gw_gate_engine_fail(e, NULL);
		return;
	}
	if (e->is_filtered) {
		send_filtered(c);
		return;
	}
	send_on(c, (struct gw_bytes){NULL, 0}, 1);
	if (c->stage == GW_GATE_GONE)
		return;
	gw_gate_engine_release(e, 0);
	gw_front_done(c);
}

/* --- reading --- */

static void read_some(struct gw_gate_engine *e)
{
	struct gw_gate *g = e->g;
	size_t had = gw_gate_bytes_left(&e->in);
	ssize_t n = recv(e->fd, g->from_engine + had, sizeof g->from_engine - had, 0);

	if (n < 0 && (errno == EAGAIN || errno == EINTR))
		return;
	if (n < 0) {
		gw_gate_engine_fail(e, NULL);
		return;
	}
	if (!n) {
		gw_gate_reply_end(e);
		return;
	}
	if (had) {
		memcpy(g->from_engine, e->in.p + e->in.at, had);
		gw_gate_bytes_free(&e->in);
	}
	gw_gate_reply_take(e, g->from_engine, had + (size_t)n);
}

void gw_gate_reply_ready(void *ctx, uint32_t events)
{
	struct gw_gate_engine *e = ctx;
	struct gw_gate *g = e->g;
	struct gw_front_client *c = e->client;

	if (!c) {
		gw_gate_engine_free(e); /* it closed, or speaks unasked */
	} else if (events & EPOLLOUT) {
		gw_gate_engine_push(c);
	} else if (gw_gate_bytes_left(&c->out) || gw_gate_abort_is_pending(c)) {
		/* Nothing is read that the client does not take. Not even errors are waited for: they would come again
		 * and again. */
		gw_loop_unwatch(e->watch);
		e->watch = NULL;
	} else {
		read_some(e);
	}
	gw_front_settle(&g->front);
}
