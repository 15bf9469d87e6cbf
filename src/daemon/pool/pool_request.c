/* A request at the pool: held until it is whole, routed, and sent through a tunnel, again if it was certainly not
 * begun. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "daemon/pool/pool_inside.h"

/* A shorter prompt does not fill one block of a prefix cache, so there is nothing to gain from keeping its samples
 * together. */
enum { GROUP_PROMPT_BYTES = 128 };

static struct gw_pooled *pooled_of(struct gw_routed *q)
{
	return (struct gw_pooled *)((char *)q - offsetof(struct gw_pooled, routed));
}

/* --- refusing --- */

static void write_refusal(struct gw_gate_client *c, const struct gw_decision *d, unsigned deny)
{
	struct gw_admit_view view;

	if (!d->by) {
		gw_gate_request_log(c, gw_answer_write(&c->g->text, GW_ANSWER_NO_ISLAND, NULL, c->close));
		return;
	}
	gw_admit_rules_view(&d->by->rules, &view);
	gw_gate_request_log(c, gw_denial_text(d->refusal.refusal, view.down));
	gw_refusal_write(&c->g->text, &d->refusal, &view, c->g->cfg.unmet_status, deny, c->close);
}

static void give_up(struct gw_pooled *p)
{
	struct gw_gate_client *c = p->client;

	if (!p->refusal.n) {
		gw_gate_request_fail(c, GW_ANSWER_NO_ISLAND,
				     "the islands that could serve the request did not take it");
		return;
	}
	/* The gate's reply says that the connection closes. */
	c->close = 1;
	gw_wr_bytes(&c->g->text, p->refusal.p, p->refusal.n);
	gw_gate_client_answer(c);
}

/* --- the pool's own routes --- */

static void probe(struct gw_gate_client *c, const struct gw_http_head *h)
{
	const int asks_version = c->route == GW_ROUTE_ADMIT;
	struct gw_admit_view view;
	struct gw_admit_span span;
	struct gw_decision d;

	c->close |= !c->body.done;
	if (!asks_version)
		gw_want_any(&c->want);
	if (gw_routing_would(c->g->endpoint->router, &c->want, &d)) {
		write_refusal(c, &d, asks_version ? gw_gate_denied_with(h->target) : 503);
		gw_gate_client_answer(c);
		return;
	}
	gw_admit_rules_view(&d.by->rules, &view);
	span = (struct gw_admit_span){.start = view.low, .end = view.high};
	memcpy(span.run, view.run, sizeof span.run);
	gw_wr_print(&c->g->text, "HTTP/1.1 200 OK\r\n");
	gw_policy_headers(&c->g->text, &span, view.newest);
	gw_gate_own_ok(c, "text/plain", "ready\n", asks_version ? 0 : strlen("ready\n"));
}

/* --- the head --- */

/* Islands may run different engines. Returns the route, and the kinds of engine that have it. */
static enum gw_route find_route(const struct gw_http_head *h, unsigned *kinds)
{
	enum gw_route found = GW_ROUTE_BLOCKED;

	*kinds = 0;
	for (enum gw_engine_kind kind = GW_KIND_GENERIC; kind <= GW_KIND_SGLANG; kind++) {
		const enum gw_route route = gw_route_find(kind, h->method, h->target);

		if (route == GW_ROUTE_BLOCKED)
			continue;
		found = route;
		*kinds |= 1u << kind;
	}
	return found == GW_ROUTE_PASSED && (gw_route_is_probe(h->target) || gw_route_is(h->target, "/ready"))
		       ? GW_ROUTE_READYZ
		       : found;
}

static void note_session(struct gw_routed *q, const struct gw_http_head *h)
{
	const struct gw_http_field *f = gw_http_find(h, "x-session-id");

	if (!f)
		f = gw_http_find(h, "x-smg-routing-key");
	if (!f || !f->value.n)
		return;
	q->affinity = GW_AFFINITY_SESSION;
	q->key = gw_siphash13(0, GW_AFFINITY_SESSION, f->value.p, f->value.n);
}

/* A call's answer may name the address at which its client has reached the pool. */
static void note_call(struct gw_pooled *p, const struct gw_http_head *h)
{
	const struct gw_http_field *f = gw_http_find(h, "host");
	const struct gw_http_field *key = p->client->g->cfg.token.is_set ? NULL : gw_http_find(h, "authorization");
	const char *query = memchr(h->target.p, '?', h->target.n);

	if (key && (gw_gate_bytes_add(&p->authorization, "Authorization: ", strlen("Authorization: ")) ||
		    gw_gate_bytes_add(&p->authorization, key->value.p, key->value.n) ||
		    gw_gate_bytes_add(&p->authorization, "\r\n", 2)))
		gw_gate_bytes_free(&p->authorization);
	if (query)
		(void)snprintf(p->query, sizeof p->query, "%.*s", (int)(h->target.p + h->target.n - query), query);
	if (f && f->value.n < sizeof p->host)
		memcpy(p->host, f->value.p, f->value.n);
	if (!p->host[0] ||
	    p->host[strspn(p->host, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_:[]")])
		(void)snprintf(p->host, sizeof p->host, "%s",
			       strncmp(p->client->g->address, "unix:", strlen("unix:")) ? p->client->g->address
											: "localhost");
}

void gw_endpoint_begin(struct gw_gate_client *c, const struct gw_http_head *h)
{
	const struct gw_call_row *row = gw_call_find(h);
	struct gw_pooled *p;
	unsigned kinds = 0;

	c->route = row ? GW_ROUTE_PASSED : find_route(h, &kinds);
	if (c->route == GW_ROUTE_BLOCKED) {
		gw_gate_request_fail(c, GW_ANSWER_BLOCKED, "the pool does not have this route");
	} else if (c->route == GW_ROUTE_READYZ || c->route == GW_ROUTE_ADMIT) {
		probe(c, h);
	} else if (c->route != GW_ROUTE_VERSIONED && c->route != GW_ROUTE_PASSED) {
		gw_gate_own(c, h);
	} else if (!row && c->g->endpoint->kinds && !(c->g->endpoint->kinds & kinds)) {
		gw_gate_request_fail(c, GW_ANSWER_BLOCKED,
				     "this route is for another kind of engine than the islands run");
	} else if (!(p = c->pooled = calloc(1, sizeof *p)) || (!row && gw_gate_request_head(c, h))) {
		gw_gate_client_gone(c);
	} else {
		p->client = c;
		p->row = row;
		p->routed.kinds = kinds;
		p->routed.is_light = c->route == GW_ROUTE_PASSED;
		note_session(&p->routed, h);
		if (row)
			note_call(p, h);
		gw_gate_versioned_begin(c, h);
	}
}

/* --- the body --- */

static int read_body(struct gw_gate_client *c, struct gw_diag *why)
{
	struct gw_routed *q = &c->pooled->routed;
	const struct gw_splice *s = &c->splice;
	int err = gw_splice_scan(&c->splice, c->held.p, c->held.n, NULL, why);

	if (!err && s->version.to)
		err = gw_want_json(&c->want, c->held.p + s->version.from, s->version.to - s->version.from, why);
	if (err)
		return err;
	gw_gate_abort_note(c);
	if (!q->affinity && s->prompt.to - s->prompt.from >= GROUP_PROMPT_BYTES) {
		q->affinity = GW_AFFINITY_GROUP;
		q->key = gw_siphash13(0, GW_AFFINITY_GROUP, c->held.p + s->prompt.from, s->prompt.to - s->prompt.from);
	}
	return 0;
}

void gw_endpoint_ask(struct gw_gate_client *c)
{
	struct gw_endpoint *e = c->g->endpoint;
	struct gw_pooled *p = c->pooled;
	struct gw_routing_counts counts;
	struct gw_diag why = {""};

	c->stage = GW_GATE_BUSY;
	c->deadline_ns = GW_GATE_NEVER;
	gw_routing_counts(e->router, &counts);
	if (p->row) {
		gw_call_run(p);
	} else if (counts.waiting + counts.in_flight >= c->g->cfg.admit.slots) {
		gw_gate_request_fail(c, GW_ANSWER_BUDGET,
				     "the pool already holds pool.requests requests; retry shortly");
	} else if (!p->routed.is_light && read_body(c, &why)) {
		gw_gate_request_fail(c, GW_ANSWER_WORDS, why.text);
	} else if (gw_gate_request_append(c)) {
		gw_gate_client_gone(c);
	} else {
		gw_wr_free(&c->held);
		p->routed.want = c->want;
		if (p->routed.is_light)
			gw_want_any(&p->routed.want);
		gw_routing_ask(e->router, &p->routed);
	}
}

/* --- through a tunnel --- */

static void on_data(void *owner, uint8_t *p, size_t n)
{
	struct gw_gate_engine *e = owner;

	if (!gw_gate_bytes_left(&e->client->out))
		gw_stream_consumed(e->stream);
	gw_gate_engine_feed(e, p, n);
}

static void route_again(struct gw_gate_client *c, int avoid, struct gw_bytes reply)
{
	struct gw_pooled *p = c->pooled;

	gw_gate_engine_release(c->engine, 0);
	gw_gate_under_way(c, 0);
	gw_gate_bytes_free(&p->kept);
	if (reply.n) {
		gw_gate_bytes_free(&p->refusal);
		(void)gw_gate_bytes_add(&p->refusal, reply.p, reply.n);
	}
	gw_gate_count(&c->g->endpoint->retries, 1);
	gw_routing_returned(c->g->endpoint->router, &p->routed, avoid);
}

static void on_ended(void *owner, enum gw_stream_end how, struct gw_bytes reply)
{
	struct gw_gate_engine *e = owner;
	struct gw_gate_client *c = e->client;
	char text[192];

	e->stream = NULL;
	if (how == GW_STREAM_CLOSED) {
		gw_gate_reply_end(e);
	} else if (how != GW_STREAM_LOST && !c->begun) {
		route_again(c, how == GW_STREAM_FAILED, reply);
	} else {
		(void)snprintf(text, sizeof text, "the connection to the island %s ended while it held the request",
			       gw_link_of(c->pooled->routed.target)->island);
		gw_gate_count(&c->g->endpoint->lost, 1);
		e->is_lost = 1;
		gw_gate_engine_fail(e, text);
	}
}

static void send_request(struct gw_pooled *p)
{
	static const struct gw_stream_hooks hooks = {on_data, NULL, on_ended};
	struct gw_gate_client *c = p->client;
	const struct iovec v = {c->request.p, c->request.n};
	struct gw_gate_engine *e = calloc(1, sizeof *e);

	if (e) {
		*e = (struct gw_gate_engine){.g = c->g, .client = c, .fd = -1};
		c->engine = e;
		gw_gate_under_way(c, 1);
	}
	if (!e || gw_stream_open(gw_link_of(p->routed.target)->tunnel, &e->stream, &hooks, e, &p->kept) ||
	    gw_stream_write(e->stream, &v, 1))
		gw_gate_client_gone(c);
}

void gw_endpoint_decided(const struct gw_decision *d)
{
	struct gw_pooled *p = pooled_of(d->request);

	if (d->kind == GW_DECIDE_SEND) {
		send_request(p);
	} else if (d->kind == GW_DECIDE_GIVE_UP) {
		give_up(p);
	} else {
		write_refusal(p->client, d, 0);
		gw_gate_client_answer(p->client);
	}
}

void gw_endpoint_end(struct gw_gate_client *c)
{
	struct gw_pooled *p = c->pooled;

	if (!p)
		return;
	c->pooled = NULL;
	gw_routing_end(c->g->endpoint->router, &p->routed);
	if (p->row)
		gw_call_end(p);
	gw_gate_bytes_free(&p->kept);
	gw_gate_bytes_free(&p->refusal);
	gw_gate_bytes_free(&p->authorization);
	free(p);
}
