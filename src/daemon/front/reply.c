/* The heads and the framing of replies that a backend passes on, and the replies that both backends give. */
#include <stdio.h>
#include <string.h>

#include "daemon/common/metrics.h"
#include "daemon/front/front.h"

/* --- replies that are passed on --- */

static void write_text(struct gw_wr *w, const char *text)
{
	gw_wr_bytes(w, text, strlen(text));
}

static const char *connection_line(const struct gw_front_client *c)
{
	return c->close ? "Connection: close\r\n" : c->old ? "Connection: keep-alive\r\n" : "";
}

void gw_front_reply_head(struct gw_front_client *c, const struct gw_http_head *h)
{
	struct gw_wr *w = &c->front->text;

	gw_wr_print(w, "HTTP/1.1 %u ", h->status);
	gw_wr_bytes(w, h->reason.p, h->reason.n);
	write_text(w, "\r\n");
	for (size_t i = 0; i < h->field_n; i++) {
		const struct gw_http_field *f = &h->fields[i];

		/* A reply without a body may still say how long it would be. */
		if ((h->body != GW_BODY_NONE && gw_http_is(f->name, "content-length")) || gw_http_is_hop(h, f))
			continue;
		gw_wr_bytes(w, f->name.p, f->name.n);
		write_text(w, ": ");
		gw_wr_bytes(w, f->value.p, f->value.n);
		write_text(w, "\r\n");
	}
}

void gw_front_reply_begin(struct gw_front_client *c, const struct gw_http_head *h, uint64_t length)
{
	const int has_body = h->body != GW_BODY_NONE, is_sized = has_body && length != UINT64_MAX;
	struct gw_wr *w = &c->front->text;

	c->chunked = has_body && !is_sized && !c->old;
	c->to_the_end = has_body && !is_sized && c->old;
	c->close |= c->to_the_end;
	if (is_sized)
		gw_wr_print(w, "Content-Length: %llu\r\n", (unsigned long long)length);
	else if (c->chunked)
		write_text(w, "Transfer-Encoding: chunked\r\n");
	write_text(w, connection_line(c));
	write_text(w, "\r\n");
	if (is_sized && c->stream)
		gw_stream_cork(c->stream);
	c->begun = 1;
	c->deadline_ns = GW_GATE_NEVER;
}

static struct iovec iovec_of(const void *p, size_t n)
{
	return (struct iovec){(void *)p, n};
}

static const char *chunk_end(int is_last)
{
	return is_last ? "\r\n0\r\n\r\n" : "\r\n";
}

void gw_front_reply_send(struct gw_front_client *c, const struct gw_bytes *parts, size_t n, int is_last)
{
	struct iovec v[3 + GW_FRONT_PARTS_MAX] = {iovec_of(c->front->text.p, c->front->text.n)};
	size_t bytes = 0;
	char size[24];
	int count = 2;

	for (size_t i = 0; i < n; i++) {
		bytes += parts[i].n;
		v[count++] = iovec_of(parts[i].p, parts[i].n);
	}
	if (c->chunked) {
		const char *after = bytes ? chunk_end(is_last) : is_last ? "0\r\n\r\n" : "";

		v[1] = iovec_of(size, bytes ? (size_t)snprintf(size, sizeof size, "%zx\r\n", bytes) : 0);
		v[count++] = iovec_of(after, strlen(after));
	}
	gw_front_put(c, v, count);
	if (gw_front_text_done(c->front))
		gw_front_gone(c); /* There was no memory for its head. */
}

int gw_front_reply_give(struct gw_front_client *c, struct gw_gate_bytes *body, int is_last)
{
	enum { LARGE_BYTES = 1 << 20 };

	if (body->n < LARGE_BYTES || c->stream)
		return 0;
	if (c->chunked) {
		gw_wr_print(&c->front->text, "%zx\r\n", body->n);
		if (gw_gate_bytes_add(body, chunk_end(is_last), strlen(chunk_end(is_last))))
			c->front->text.err = GW_ENOMEM;
	}
	gw_front_reply_send(c, NULL, 0, 0);
	if (c->stage == GW_GATE_GONE)
		return 1; /* The body has been freed with its request. */
	if (gw_gate_bytes_left(&c->out)) {
		const struct iovec v = {body->p, body->n};

		body->n = 0;
		gw_front_put(c, &v, 1);
		return 1;
	}
	gw_gate_count(&c->front->tx_bytes, body->n);
	gw_gate_bytes_free(&c->out);
	c->out = *body;
	*body = (struct gw_gate_bytes){0};
	c->deadline_ns = gw_loop_now_ns(c->front->loop) + c->front->cfg.idle_ns;
	gw_front_watch(c);
	return 1;
}

int gw_front_gather(struct gw_http_body *b, uint8_t *p, size_t n, struct gw_bytes *all, size_t *used)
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

int gw_front_reply_read(struct gw_http_head *head, struct gw_bytes in, struct gw_wr *body, unsigned *status)
{
	static const struct gw_http_text method = {"GET", 3};
	struct gw_http_body at = {0};
	size_t from = 0, used;
	int err;

	do {
		err = gw_http_response(head, method, in.p + from, in.n - from, &used, NULL);
		from += err ? 0 : used;
	} while (!err && head->status < 200);
	if (err)
		return err != GW_EAGAIN;
	gw_http_body_init(&at, head);
	while (from < in.n && !at.done) {
		struct gw_bytes data = {0};

		if (gw_http_body_read(&at, in.p + from, in.n - from, &used, &data))
			return 1;
		gw_wr_bytes(body, data.p, data.n);
		from += used;
	}
	*status = head->status;
	return at.done;
}

/* --- routes of both backends --- */

void gw_front_ok(struct gw_front_client *c, const char *type, const char *body, size_t n)
{
	struct gw_wr *w = &c->front->text;

	gw_wr_print(w, "Content-Type: %s\r\nContent-Length: %zu\r\n%s\r\n", type, n, connection_line(c));
	gw_wr_bytes(w, body, n);
	gw_front_answer(c);
}

void gw_front_alive(struct gw_front_client *c)
{
	c->close |= !c->body.done;
	write_text(&c->front->text, "HTTP/1.1 200 OK\r\n");
	gw_front_ok(c, "text/plain", "alive\n", strlen("alive\n"));
}

void gw_front_metrics(struct gw_front_client *c, struct gw_scrape *s, struct gw_bytes more)
{
	struct gw_wr body;

	c->close |= !c->body.done;
	gw_wr_init(&body, GW_METRICS_TEXT_MAX);
	gw_scrape_end(s, &body);
	gw_wr_bytes(&body, more.p, more.n);
	c->front->text.err = body.err;
	write_text(&c->front->text, "HTTP/1.1 200 OK\r\n");
	gw_front_ok(c, GW_METRICS_TYPE, (const char *)body.p, body.n);
	gw_wr_free(&body);
}

/* Some proxies know no other refusal than 403. */
unsigned gw_front_denied_with(struct gw_http_text target)
{
	static const char deny[] = "?deny=403";
	const char *query = memchr(target.p, '?', target.n);

	return query && (size_t)(target.p + target.n - query) == strlen(deny) && !memcmp(query, deny, strlen(deny))
		       ? 403
		       : 0;
}
