/* From a client's request to the engine's: heads are written anew from what was read, so that both see the same. */
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "base/map.h"
#include "base/utf8.h"
#include "daemon/front/front.h"
#include "gate/pick.h"

#define ACCEPT "policy-version-accept"

/* --- answers of ours --- */

static void malformed(struct gw_front_client *c, int err, const char *why)
{
	enum gw_answer what = err == GW_ELIMIT     ? GW_ANSWER_HEAD_MAX
			      : err == GW_EUNSUP   ? GW_ANSWER_UNSUPPORTED
			      : err == GW_EVERSION ? GW_ANSWER_VERSION
						   : GW_ANSWER_MALFORMED;

	c->close = 1;
	c->body.done = 0; /* nobody knows where the next request would begin */
	gw_front_fail(c, what, why);
}

static void refuse_as_too_large(struct gw_front_client *c)
{
	const struct gw_front_config *cfg = &c->front->cfg;
	char text[256];

	(void)snprintf(text, sizeof text, "the request body is larger than %llu bytes, which is gate.body_max on %s%.64s",
		       (unsigned long long)cfg->body_max_bytes, cfg->host ? "the host " : "this host",
		       cfg->host ? cfg->host : "");
	gw_front_fail(c, GW_ANSWER_BODY_MAX, text);
}

/* Returns 1 if it has refused the request. Some clients name a character set there, which does no harm. */
static int refuse_compressed(struct gw_front_client *c, const struct gw_http_head *h)
{
	static const char *const codings[] = {"gzip", "deflate", "zstd", "compress", "br"};
	const struct gw_http_field *f = gw_http_find(h, "content-encoding");
	char text[128];

	if (!f)
		return 0;
	(void)snprintf(text, sizeof text, "%.*s", (int)f->value.n, f->value.p);
	for (size_t i = 0; i < sizeof codings / sizeof *codings; i++) {
		if (!strcasestr(text, codings[i]))
			continue;
		(void)snprintf(text, sizeof text, "Content-Encoding: %s is not supported; send the body uncompressed",
			       codings[i]);
		gw_front_fail(c, GW_ANSWER_ENCODING, text);
		return 1;
	}
	return 0;
}

/* --- heads --- */

static void put(struct gw_wr *w, struct gw_http_text t)
{
	gw_wr_bytes(w, t.p, t.n);
}

/* Whether that field is sent on as it stands. */
static int passes(const struct gw_http_head *h, const struct gw_http_field *f, int is_held, const char *const dropped[2])
{
	if (gw_http_is(f->name, "expect") || gw_http_is_hop(h, f))
		return 0;
	if ((dropped[0] && gw_http_is(f->name, dropped[0])) || (dropped[1] && gw_http_is(f->name, dropped[1])))
		return 0;
	/* What is edited changes its length, and stamps need to read the reply. */
	return !is_held || (!gw_http_is(f->name, "content-length") && !gw_http_is(f->name, "accept-encoding"));
}

int gw_front_request_head(struct gw_front_client *c, const struct gw_http_head *h, int is_held,
			  const char *const dropped[2], const char *key)
{
	struct gw_wr *w = &c->front->text;
	int err;

	put(w, h->method);
	gw_wr_bytes(w, " ", 1);
	put(w, h->target);
	gw_wr_bytes(w, " HTTP/1.1\r\n", 11);
	for (size_t i = 0; i < h->field_n; i++) {
		const struct gw_http_field *f = &h->fields[i];

		if (!passes(h, f, is_held, dropped) || (key && gw_http_is(f->name, "authorization")))
			continue;
		put(w, f->name);
		gw_wr_bytes(w, ": ", 2);
		put(w, f->value);
		gw_wr_bytes(w, "\r\n", 2);
	}
	if (key) {
		gw_wr_print(w, "Authorization: Bearer ");
		gw_wr_bytes(w, key, strlen(key));
		gw_wr_bytes(w, "\r\n", 2);
	}
	if (!gw_http_find(h, "host"))
		gw_wr_bytes(w, "Host: localhost\r\n", 17); /* HTTP/1.0 need not say */
	if (!is_held && h->body == GW_BODY_CHUNKED)
		gw_wr_bytes(w, "Transfer-Encoding: chunked\r\n", 28);
	if (!is_held)
		gw_wr_bytes(w, "\r\n", 2);
	err = w->err ? 0 : gw_gate_bytes_add(&c->request, w->p, w->n);
	return err ? err : gw_front_text_done(c->front);
}

int gw_front_request_append(struct gw_front_client *c)
{
	char line[48];
	int err = gw_gate_bytes_add(&c->request, line, (size_t)snprintf(line, sizeof line, "Content-Length: %zu\r\n\r\n", c->held.n));

	return err ? err : gw_gate_bytes_add(&c->request, c->held.p, c->held.n);
}

/* SGLang's router drops unknown headers, except for those with the prefix of the second name. */
static int accepted(struct gw_front_client *c, const struct gw_http_head *h, struct gw_diag *why)
{
	int err = 0;

	gw_want_any(&c->want);
	for (const struct gw_http_field *f = h->fields; !err && f < h->fields + h->field_n; f++)
		if (gw_http_is(f->name, ACCEPT) || gw_http_is(f->name, "x-request-id-" ACCEPT))
			err = gw_want_header(&c->want, f->value.p, f->value.n, why);
	return err;
}

/* A pool's requests get the default age of the pool's host, where the trainer has set it, not that of an island. */
static int read_session(struct gw_front_client *c, const struct gw_http_head *h, struct gw_diag *why)
{
	static const char *const headers[] = {"x-session-id",	  "x-smg-routing-key",	     "x-sgl-routing-key",
					      "modal-session-id", "x-multi-turn-session-id", "x-session-affinity"};
	unsigned ages = 0;

	c->session = 0;
	for (size_t i = 0; i < sizeof headers / sizeof headers[0] && !c->session; i++) {
		const struct gw_http_field *name = gw_http_find(h, headers[i]);

		c->session = name && name->value.n ? gw_siphash13(0, 0, name->value.p, name->value.n) : 0;
	}
	c->max_cache_age = c->is_of_pool ? 0 : c->front->cfg.max_cache_age;
	for (size_t i = 0; i < h->field_n; i++) {
		const struct gw_http_text value = h->fields[i].value;

		if (gw_http_is(h->fields[i].name, "policy-max-cache-age") &&
		    (ages++ || !gw_pick_digits(value.p, value.n, INT64_MAX, &c->max_cache_age)))
			return gw_diag_set(why, GW_EMALFORMED, "Policy-Max-Cache-Age must be one non-negative integer");
	}
	return 0;
}

static void note_held_run(struct gw_front_client *c, const struct gw_http_head *h)
{
	const struct gw_http_field *f = c->is_of_pool ? gw_http_find(h, "policy-held-run") : NULL;
	char digits[2 * sizeof c->held_run + 1] = "";

	if (f && f->value.n == sizeof digits - 1)
		memcpy(digits, f->value.p, f->value.n);
	c->has_held_run = digits[0] && !gw_unhex(c->held_run, sizeof c->held_run, digits);
}

/* vLLM also takes a request's id from this header. */
static void note_id(struct gw_front_client *c, const struct gw_http_head *h)
{
	const struct gw_http_field *f = gw_http_find(h, "x-request-id");

	c->abort_form = gw_abort_form_of(h->target);
	c->reports_abort = (uint8_t)gw_route_reports_abort(h->target);
	c->request_id[0] = 0;
	if (f && f->value.n < sizeof c->request_id && gw_utf8_printable(f->value.p, f->value.n))
		(void)snprintf(c->request_id, sizeof c->request_id, "%.*s", (int)f->value.n, f->value.p);
}

static void begin(struct gw_front_client *c, const struct gw_http_head *h)
{
	struct gw_access *access = &c->front->cfg.access;
	struct gw_diag why = {""};

	gw_gate_count(&c->front->requests, 1);
	c->old = !h->minor;
	c->only_head = (uint8_t)gw_http_is(h->method, "HEAD");
	c->close = !h->keep_alive || c->is_of_pool;
	c->expects = h->expect_continue;
	c->begun = c->is_aborted = c->is_control_call = c->waits_for_room = c->is_evaluation = 0;
	gw_http_body_init(&c->body, h);
	note_id(c, h);
	note_held_run(c, h);
	gw_trace_id(c->trace_id, h);
	if (h->upgrade)
		malformed(c, GW_EUNSUP, "protocol upgrades are not supported");
	else if (!c->is_of_pool && !gw_access_admits(access, c->is_listed, h))
		gw_front_fail(c, access->token.path[0] ? GW_ANSWER_TOKEN : GW_ANSWER_ADDRESS, NULL);
	else if (accepted(c, h, &why) || read_session(c, h, &why))
		gw_front_fail(c, GW_ANSWER_WORDS, why.text);
	else
		c->front->backend->begin(c, h);
}

/* --- bodies --- */

void gw_front_hold(struct gw_front_client *c, const struct gw_http_head *h)
{
	uint64_t max = c->front->cfg.body_max_bytes;

	if (h->body == GW_BODY_LENGTH && h->length > max) {
		refuse_as_too_large(c);
		return;
	}
	if ((c->route == GW_ROUTE_VERSIONED || c->is_control_call) && refuse_compressed(c, h))
		return;
	gw_wr_init(&c->held, h->body == GW_BODY_LENGTH ? gw_max_u64(h->length, 1) : max);
	gw_front_room_ask(c);
}

static int hold(struct gw_front_client *c, struct gw_bytes data)
{
	struct gw_front *f = c->front;

	if (!c->waits_for_room) {
		if (!gw_front_has_budget(f, data.n, c->is_control_call))
			return GW_EAGAIN;
		c->held_bytes += data.n;
		gw_gate_count(&f->held_bytes, data.n);
	} else if (c->held.n + data.n > c->charged_bytes) {
		gw_front_charge(c, c->held.n + data.n);
	}
	if (c->held.n < c->held.cap && data.p == c->held.p + c->held.n)
		c->held.n += data.n; /* It was received in place. */
	else
		gw_wr_bytes(&c->held, data.p, data.n);
	return c->held.err;
}

/* Adds to what the engine gets; in chunks where it came so. */
static int pass(struct gw_front_client *c, struct gw_bytes data)
{
	char size[24];
	int chunked = c->body.kind == GW_BODY_CHUNKED;
	int n = chunked ? snprintf(size, sizeof size, "%zx\r\n", data.n) : 0;
	int err = gw_gate_bytes_add(&c->request, size, data.n ? (size_t)n : 0);

	if (!err)
		err = gw_gate_bytes_add(&c->request, data.p, data.n);
	if (!err && chunked && data.n)
		err = gw_gate_bytes_add(&c->request, "\r\n", 2);
	return !err && chunked && c->body.done ? gw_gate_bytes_add(&c->request, "0\r\n\r\n", 5) : err;
}

static size_t take_body(struct gw_front_client *c, const uint8_t *p, size_t n)
{
	struct gw_bytes data;
	size_t used;
	int err = gw_http_body_read(&c->body, p, n, &used, &data);

	c->expects = 0;
	if (err) {
		malformed(c, err, "a chunk of the body is malformed");
		return 0;
	}
	err = c->stage == GW_GATE_HOLD ? hold(c, data) : pass(c, data);
	if (err == GW_ELIMIT || err == GW_EAGAIN) {
		c->body.done = 0;
		if (err == GW_ELIMIT)
			refuse_as_too_large(c);
		else
			gw_front_fail(c, GW_ANSWER_BUDGET, NULL);
	} else if (err) {
		gw_front_gone(c);
	}
	return used;
}

size_t gw_front_request_take(struct gw_front_client *c, const uint8_t *p, size_t n)
{
	struct gw_diag why = {""};
	size_t used;
	int err;

	if ((c->stage == GW_GATE_HOLD || c->stage == GW_GATE_PASS) && !c->body.done)
		return take_body(c, p, n);
	if (c->stage != GW_GATE_HEAD)
		return 0;
	err = gw_http_request(&c->front->head, p, n, &used, &why);
	if (err == GW_EAGAIN)
		return 0;
	if (err) {
		c->only_head = 0; /* the one before was */
		malformed(c, err, why.text);
		return 0;
	}
	c->front->head.target = gw_route_normalise(c->front->head.target, c->front->target);
	begin(c, &c->front->head);
	return used;
}

void gw_front_request_push(struct gw_front_client *c)
{
	static const char more[] = "HTTP/1.1 100 Continue\r\n\r\n";
	const struct iovec v = {(void *)(uintptr_t)more, sizeof more - 1};

	if (c->stage != GW_GATE_HOLD && c->stage != GW_GATE_PASS)
		return;
	if (c->expects && !c->body.done)
		gw_front_put(c, &v, 1);
	c->expects = 0;
	if ((c->stage == GW_GATE_HOLD && c->body.done) || c->stage == GW_GATE_PASS)
		c->front->backend->body(c);
}
