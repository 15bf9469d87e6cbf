/* The engine's reply on its way to the client: read, stamped and sent on in one go, whatever its size. */
#include <stdio.h>
#include <string.h>

#include "daemon/pool/pool_inside.h"
#include "gate/info.h"

enum { INFO_MAX = 4 << 20 };

/* What is sent at once: head, chunk size, content, end. */
struct pieces {
	struct iovec v[4 + 2 * GW_STAMP_PARTS_MAX];
	int n;
	size_t content; /* bytes */
	char size[24];
	uint8_t own[2 * sizeof(struct gw_stamp)];
	size_t own_n;
};

static void add(struct pieces *o, const void *p, size_t n)
{
	if (n)
		o->v[o->n++] = (struct iovec){(void *)(uintptr_t)p, n};
}

/* What lies in the stamp is copied: its next words overwrite it. */
static void add_stamped(struct pieces *o, const struct gw_stamp *s, const struct gw_stamp_out *out)
{
	for (size_t i = 0; i < out->part_n; i++) {
		struct gw_bytes b = out->parts[i];

		o->content += b.n;
		if ((uintptr_t)b.p - (uintptr_t)s < sizeof *s) {
			memcpy(o->own + o->own_n, b.p, b.n);
			b.p = o->own + o->own_n;
			o->own_n += b.n;
		}
		add(o, b.p, b.n);
	}
}

/* --- heads --- */

static void field(struct gw_wr *w, const struct gw_http_field *f)
{
	gw_wr_bytes(w, f->name.p, f->name.n);
	gw_wr_bytes(w, ": ", 2);
	gw_wr_bytes(w, f->value.p, f->value.n);
	gw_wr_bytes(w, "\r\n", 2);
}

static void line(struct gw_wr *w, const char *text)
{
	gw_wr_bytes(w, text, strlen(text));
}

static void start_stamp(struct gw_gate_client *c, const struct gw_http_head *h)
{
	const struct gw_http_field *type = gw_http_find(h, "content-type");
	uint64_t length = h->body == GW_BODY_LENGTH ? h->length : UINT64_MAX;

	c->stamp.kind = GW_STAMP_NONE;
	if (c->route == GW_ROUTE_VERSIONED && h->body != GW_BODY_NONE)
		gw_stamp_init(&c->stamp, type ? type->value.p : "", type ? type->value.n : 0, length,
			      gw_http_find(h, "content-encoding") != NULL);
	c->has_events = c->stamp.kind == GW_STAMP_EVENTS;
	if (c->pooled) /* The island's gate has stamped it. */
		c->stamp.kind = GW_STAMP_NONE;
}

static void write_policy(struct gw_gate_client *c, struct gw_wr *w)
{
	struct gw_admit_span span;
	struct gw_admit_view view;

	gw_gate_rules_span(c, &span);
	gw_gate_view(c->g, &view);
	gw_policy_headers(w, &span, view.newest);
	if (c->adapter)
		gw_wr_print(w, "Policy-Adapter: %s\r\n", c->adapter_label);
}

/* How the client is told where the body ends. */
static void write_framing(struct gw_gate_client *c, const struct gw_http_head *h, struct gw_wr *w)
{
	int sized = h->body == GW_BODY_LENGTH && c->stamp.kind != GW_STAMP_EVENTS;
	char text[48];

	c->chunked = !sized && h->body != GW_BODY_NONE && !c->old;
	c->to_the_end = !sized && h->body != GW_BODY_NONE && c->old;
	c->close |= c->to_the_end;
	if (sized) {
		(void)snprintf(text, sizeof text, "Content-Length: %llu\r\n",
			       (unsigned long long)(h->length + (c->stamp.kind ? gw_stamp_grows(&c->stamp) : 0)));
		line(w, text);
	} else if (c->chunked) {
		line(w, "Transfer-Encoding: chunked\r\n");
	}
	if (c->close)
		line(w, "Connection: close\r\n");
	else if (c->old)
		line(w, "Connection: keep-alive\r\n");
}

static void write_head(struct gw_gate_client *c, const struct gw_http_head *h)
{
	struct gw_wr *w = &c->g->text;
	char status[32];

	start_stamp(c, h);
	(void)snprintf(status, sizeof status, "HTTP/1.1 %u ", h->status);
	line(w, status);
	gw_wr_bytes(w, h->reason.p, h->reason.n);
	line(w, "\r\n");
	for (size_t i = 0; i < h->field_n; i++) {
		/* A reply without a body may still say how long it would be. */
		int framing = h->body != GW_BODY_NONE && gw_http_is(h->fields[i].name, "content-length");

		if (!framing && !gw_http_is_hop(h, &h->fields[i]))
			field(w, &h->fields[i]);
	}
	if (c->slot != GW_GATE_NO_SLOT)
		write_policy(c, w);
	if (c->pooled)
		gw_wr_print(w, "Policy-Island: %s\r\n", gw_link_of(c->pooled->routed.target)->island);
	write_framing(c, h, w);
	line(w, "\r\n");
}

static void begin(struct gw_gate_engine *e, const struct gw_http_head *h)
{
	struct gw_gate_client *c = e->client;

	e->begun = 1;
	e->keep_alive = h->keep_alive;
	gw_http_body_init(&e->body, h);
	e->is_filtered = c->route == GW_ROUTE_INFO && h->status == 200 && h->body != GW_BODY_NONE;
	if (e->is_filtered) {
		gw_wr_init(&c->held, INFO_MAX);
		return;
	}
	write_head(c, h);
	c->begun = 1;
	c->deadline_ns = GW_GATE_NEVER;
	if (c->body.done)
		gw_gate_request_sent(c);
}

/* --- bodies --- */

/* Content of the next n bytes, in one piece: what lies between chunks is closed up. */
static int gather(struct gw_http_body *b, uint8_t *p, size_t n, struct gw_bytes *all, size_t *used)
{
	uint8_t *end = p;

	*all = (struct gw_bytes){p, 0};
	for (*used = 0; *used < n && !b->done;) {
		struct gw_bytes data;
		size_t taken;
		int err = gw_http_body_read(b, p + *used, n - *used, &taken, &data);

		if (err)
			return err;
		if (!all->n)
			all->p = end = p + (data.p - p);
		else if (data.n)
			memmove(end, data.p, data.n);
		end += data.n;
		all->n += data.n;
		*used += taken;
	}
	return 0;
}

static void stamp(struct gw_gate_client *c, struct pieces *o, struct gw_bytes data, int end)
{
	struct gw_admit_span span;
	struct gw_stamp_out out;

	if (c->stamp.kind == GW_STAMP_NONE) {
		o->content += data.n;
		add(o, data.p, data.n);
		return;
	}
	gw_gate_rules_span(c, &span);
	gw_stamp_pass(&c->stamp, data.p, data.n, &span, &out);
	add_stamped(o, &c->stamp, &out);
	if (end) {
		gw_stamp_end(&c->stamp, &span, &out);
		add_stamped(o, &c->stamp, &out);
	}
}

/* `end`: the reply is whole with this. */
static void send_on(struct gw_gate_client *c, struct gw_bytes data, int end)
{
	struct gw_wr *w = &c->g->text;
	struct pieces o;
	int size_at;

	o.n = 0;
	o.content = o.own_n = 0;
	add(&o, w->p, w->n);
	size_at = o.n;
	o.n += c->chunked;
	stamp(c, &o, data, end);
	if (c->chunked) {
		const char *after = o.content ? end ? "\r\n0\r\n\r\n" : "\r\n" : end ? "0\r\n\r\n" : "";
		int n = o.content ? snprintf(o.size, sizeof o.size, "%zx\r\n", o.content) : 0;

		o.v[size_at] = (struct iovec){o.size, (size_t)n};
		add(&o, after, strlen(after));
	}
	gw_gate_client_put(c, o.v, o.n);
	if (gw_gate_text_done(c->g))
		gw_gate_client_gone(c); /* no memory for its head */
}

/* The engine's description of itself has been collected. */
static void send_filtered(struct gw_gate_client *c)
{
	struct gw_wr body;

	gw_wr_init(&body, 2 * GW_HTTP_HEAD_MAX);
	if (c->held.err || gw_info_filter(&body, (struct gw_bytes){c->held.p, c->held.n}, NULL)) {
		gw_gate_request_fail(c, GW_ANSWER_FAILED, "the engine did not describe itself as a JSON object");
	} else {
		gw_gate_engine_release(c->engine, 0);
		gw_reply_write(&c->g->text, 200, "application/json", &body, c->close |= c->old);
		gw_gate_client_answer(c);
	}
	gw_wr_free(&body);
}

void gw_gate_reply_take(struct gw_gate_engine *e, uint8_t *p, size_t n)
{
	struct gw_gate_client *c = e->client;
	struct gw_http_text method = {c->only_head ? "HEAD" : "GET", c->only_head ? 4 : 3};
	struct gw_http_head *h = &c->g->head;
	struct gw_bytes data;
	size_t used;
	int err;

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
		if (h->status >= 200) /* interim ones were for us */
			begin(e, h);
	}
	err = gather(&e->body, p, n, &data, &used);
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
		gw_gate_client_done(c);
	}
}

void gw_gate_reply_end(struct gw_gate_engine *e)
{
	struct gw_gate_client *c = e->client;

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
	gw_gate_client_done(c);
}
