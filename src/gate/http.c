#include "gate/http.h"

#include <string.h>
#include <strings.h>

#include "gate/http_char.h"

/* Where a head is read. The first thing that is wrong decides: a head cut anywhere is refused alike, or goes on. */
struct reader {
	const char *p;
	size_t n, at;
	struct gw_diag *why;
};

/* --- characters --- */

static int is_target(uint8_t c)
{
	return c > ' ' && c < 0x7f && c != '#';
}

static int is_space(char c)
{
	return c == ' ' || c == '\t';
}

/* How many bytes from `at` on are of that kind. */
static inline size_t span(struct gw_http_text t, size_t at, int (*is)(uint8_t c))
{
	size_t n = at;

	while (n < t.n && is((uint8_t)t.p[n]))
		n++;
	return n - at;
}

/* --- texts --- */

int gw_http_is(struct gw_http_text t, const char *text)
{
	return t.n == strlen(text) && !strncasecmp(t.p, text, t.n);
}

static struct gw_http_text trimmed(const char *p, size_t n)
{
	while (n && is_space(p[0]))
		p++, n--;
	while (n && is_space(p[n - 1]))
		n--;
	return (struct gw_http_text){p, n};
}

/* Takes the next word off a list with commas; 0 at its end. */
static int next_word(struct gw_http_text *list, struct gw_http_text *word)
{
	const char *comma;
	size_t n;

	if (!list->n)
		return 0;
	comma = memchr(list->p, ',', list->n);
	n = comma ? (size_t)(comma - list->p) : list->n;
	*word = trimmed(list->p, n);
	list->p += n + (comma != NULL);
	list->n -= n + (comma != NULL);
	return 1;
}

/* --- lines --- */

/* The next line without its CRLF. */
static int next_line(struct reader *r, struct gw_http_text *line)
{
	size_t end = r->n < GW_HTTP_HEAD_MAX ? r->n : GW_HTTP_HEAD_MAX;
	const char *from = r->p + r->at, *lf = memchr(from, '\n', end - r->at);

	if (!lf)
		return end == GW_HTTP_HEAD_MAX
			       ? gw_diag_set(r->why, GW_ELIMIT, "the HTTP header section exceeds %d bytes",
					     GW_HTTP_HEAD_MAX)
			       : GW_EAGAIN;
	r->at = (size_t)(lf - r->p) + 1;
	if (lf == from || lf[-1] != '\r')
		return gw_diag_set(r->why, GW_EMALFORMED, "an HTTP header line does not end in CR LF");
	*line = (struct gw_http_text){from, (size_t)(lf - from) - 1};
	return 0;
}

/* "HTTP/1.0" or "HTTP/1.1" at the start of p. */
static int version(struct reader *r, struct gw_http_text t, unsigned *minor)
{
	if (t.n < 8 || memcmp(t.p, "HTTP/", 5) || t.p[5] < '0' || t.p[5] > '9' || t.p[6] != '.' || t.p[7] < '0' ||
	    t.p[7] > '9')
		return gw_diag_set(r->why, GW_EMALFORMED, "the message is not HTTP");
	if (t.p[5] != '1' || t.p[7] > '1')
		return gw_diag_set(r->why, GW_EVERSION, "HTTP/%c.%c is not supported; use HTTP/1.1", t.p[5], t.p[7]);
	*minor = t.p[7] == '1';
	return 0;
}

static int request_line(struct reader *r, struct gw_http_head *h)
{
	struct gw_http_text line, rest;
	size_t method, target;
	int err = next_line(r, &line);

	if (err)
		return err;
	method = span(line, 0, gw_http_is_token);
	target = method < line.n ? span(line, method + 1, is_target) : 0;
	if (!method || !target || line.p[method] != ' ' || method + 1 + target == line.n ||
	    line.p[method + 1 + target] != ' ')
		return gw_diag_set(r->why, GW_EMALFORMED,
				   "the request line does not have the form METHOD TARGET HTTP/1.1");
	h->method = (struct gw_http_text){line.p, method};
	h->target = (struct gw_http_text){line.p + method + 1, target};
	rest = (struct gw_http_text){line.p + method + target + 2, line.n - method - target - 2};
	if (rest.n != 8)
		return gw_diag_set(r->why, GW_EMALFORMED, "the request line does not end in HTTP/1.1");
	return version(r, rest, &h->minor);
}

static int status_line(struct reader *r, struct gw_http_head *h)
{
	struct gw_http_text line;
	int err = next_line(r, &line);

	if (!err)
		err = version(r, line, &h->minor);
	if (err)
		return err;
	for (size_t i = 9; i < 12 && i < line.n && line.p[i] >= '0' && line.p[i] <= '9'; i++)
		h->status = 10 * h->status + (unsigned)(line.p[i] - '0');
	if (line.n < 12 || line.p[8] != ' ' || h->status < 100 || h->status > 599 || (line.n > 12 && line.p[12] != ' '))
		return gw_diag_set(r->why, GW_EMALFORMED,
				   "the status line does not have the form HTTP/1.1 STATUS REASON");
	/* Some servers leave the blank before an empty reason out. */
	h->reason = line.n > 13 ? (struct gw_http_text){line.p + 13, line.n - 13}
				: (struct gw_http_text){line.p + line.n, 0};
	if (span(h->reason, 0, gw_http_is_text) != h->reason.n)
		return gw_diag_set(r->why, GW_EMALFORMED, "the status line contains a control character");
	return 0;
}

static int fields(struct reader *r, struct gw_http_head *h)
{
	struct gw_http_text line;
	int err;

	for (err = next_line(r, &line); !err && line.n; err = next_line(r, &line)) {
		size_t name = span(line, 0, gw_http_is_token);

		/* A line that starts with a blank would go on with the one before. */
		if (!name || name == line.n || line.p[name] != ':')
			return gw_diag_set(r->why, GW_EMALFORMED, "a header line does not have the form NAME: VALUE");
		if (span(line, name + 1, gw_http_is_text) != line.n - name - 1)
			return gw_diag_set(r->why, GW_EMALFORMED, "the header %.*s contains a control character",
					   (int)(name < 64 ? name : 64), line.p);
		if (h->field_n == GW_HTTP_FIELDS_MAX)
			return gw_diag_set(r->why, GW_ELIMIT, "the message has more than %d headers",
					   GW_HTTP_FIELDS_MAX);
		h->fields[h->field_n++] =
			(struct gw_http_field){{line.p, name}, trimmed(line.p + name + 1, line.n - name - 1)};
	}
	return err;
}

/* --- what the fields say together --- */

const struct gw_http_field *gw_http_find(const struct gw_http_head *h, const char *name)
{
	for (size_t i = 0; i < h->field_n; i++)
		if (gw_http_is(h->fields[i].name, name))
			return &h->fields[i];
	return NULL;
}

/* Whether a Connection field has that word. */
static int connection_says(const struct gw_http_head *h, struct gw_http_text word)
{
	for (size_t i = 0; i < h->field_n; i++) {
		struct gw_http_text list = h->fields[i].value, one;

		if (!gw_http_is(h->fields[i].name, "connection"))
			continue;
		while (next_word(&list, &one))
			if (one.n == word.n && !strncasecmp(one.p, word.p, one.n))
				return 1;
	}
	return 0;
}

int gw_http_is_hop(const struct gw_http_head *h, const struct gw_http_field *f)
{
	static const char *const always[] = {"connection", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"};

	for (size_t i = 0; i < sizeof always / sizeof always[0]; i++)
		if (gw_http_is(f->name, always[i]))
			return 1;
	/* A client may not have the length taken out: what follows would be read as another request. */
	if (gw_http_is(f->name, "content-length") || gw_http_is(f->name, "host"))
		return 0;
	return (f->name.n > 6 && !strncasecmp(f->name.p, "proxy-", 6)) || connection_says(h, f->name);
}

static int length_of(struct gw_http_text t, uint64_t *out)
{
	uint64_t v = 0;

	/* 18 digits are below 2^63. */
	if (!t.n || t.n > 18)
		return GW_EMALFORMED;
	for (size_t i = 0; i < t.n; i++) {
		if (t.p[i] < '0' || t.p[i] > '9')
			return GW_EMALFORMED;
		v = 10 * v + (uint64_t)(t.p[i] - '0');
	}
	*out = v;
	return 0;
}

/* How long the body is: what two readers must never see differently. */
static int framing(struct reader *r, struct gw_http_head *h)
{
	const struct gw_http_field *coding = NULL, *length = NULL;

	for (size_t i = 0; i < h->field_n; i++) {
		const struct gw_http_field *f = &h->fields[i];
		int is_coding = gw_http_is(f->name, "transfer-encoding"),
		    is_length = gw_http_is(f->name, "content-length");

		if ((is_coding && coding) || (is_length && length))
			return gw_diag_set(r->why, GW_EMALFORMED, "the header %.*s is given twice",
					   (int)f->name.n, f->name.p);
		coding = is_coding ? f : coding;
		length = is_length ? f : length;
	}
	if (coding && (length || !h->minor))
		return gw_diag_set(r->why, GW_EMALFORMED, "Transfer-Encoding is not allowed %s",
				   length ? "together with Content-Length" : "in HTTP/1.0");
	if (coding && !gw_http_is(coding->value, "chunked"))
		return gw_diag_set(r->why, GW_EUNSUP, "only the chunked transfer coding is supported");
	if (length && length_of(length->value, &h->length))
		return gw_diag_set(r->why, GW_EMALFORMED, "Content-Length is not a valid number");
	h->body = coding ? GW_BODY_CHUNKED : length ? GW_BODY_LENGTH : GW_BODY_NONE;
	return 0;
}

/* A whole head of either kind. */
static int head(struct reader *r, struct gw_http_head *h, int (*first)(struct reader *r, struct gw_http_head *h))
{
	int err;

	memset(h, 0, offsetof(struct gw_http_head, fields));
	memset(&h->field_n, 0, sizeof *h - offsetof(struct gw_http_head, field_n));
	err = first(r, h);
	if (!err)
		err = fields(r, h);
	if (!err)
		err = framing(r, h);
	h->keep_alive = !err && !connection_says(h, (struct gw_http_text){"close", 5}) &&
			(h->minor || connection_says(h, (struct gw_http_text){"keep-alive", 10}));
	return err;
}

int gw_http_request(struct gw_http_head *h, const uint8_t *p, size_t n, size_t *used, struct gw_diag *why)
{
	struct reader r = {(const char *)p, n, 0, why};
	const struct gw_http_field *expect, *upgrade;
	unsigned hosts = 0;
	int err = head(&r, h, request_line);

	if (err)
		return err;
	for (size_t i = 0; i < h->field_n; i++)
		hosts += (unsigned)gw_http_is(h->fields[i].name, "host");
	if (hosts > 1 || (!hosts && h->minor))
		return gw_diag_set(why, GW_EMALFORMED, hosts ? "the Host header is given twice" : "the Host header is missing");
	expect = gw_http_find(h, "expect");
	h->expect_continue = h->minor && expect && gw_http_is(expect->value, "100-continue");
	upgrade = gw_http_find(h, "upgrade");
	h->upgrade = gw_http_is(h->method, "CONNECT") || (upgrade && !gw_http_is(upgrade->value, "h2c"));
	*used = r.at;
	return 0;
}

int gw_http_response(struct gw_http_head *h, struct gw_http_text method, const uint8_t *p, size_t n, size_t *used,
		     struct gw_diag *why)
{
	struct reader r = {(const char *)p, n, 0, why};
	int err = head(&r, h, status_line);

	if (err)
		return err;
	h->upgrade = h->status == 101;
	if (h->status < 200 || h->status == 204 || h->status == 304 || gw_http_is(method, "HEAD"))
		h->body = GW_BODY_NONE;
	else if (h->body == GW_BODY_NONE)
		h->body = GW_BODY_CLOSE;
	h->keep_alive = h->keep_alive && h->body != GW_BODY_CLOSE;
	*used = r.at;
	return 0;
}
