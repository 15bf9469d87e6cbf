#include "gate/stamp.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/hex.h"

/* What the start of a JSON body says of it. */
enum { JSON_BEGINS, JSON_EMPTY, JSON_FULL, JSON_OTHER };
/* Where the next byte of an event stream stands: at the start of an event, of a later line, inside one, or it does not
 * matter. */
enum { AT_EVENT, AT_LINE, IN_LINE, AFTER_DONE };
static const char done[] = "data: [DONE]";

/* What is given back goes to the start of `text`, what is new behind it. */
enum { NEW_TEXT = GW_STAMP_HELD_MAX, NEW_TEXT_MAX = GW_STAMP_TEXT_MAX - GW_STAMP_HELD_MAX };
enum { MEMBERS_BYTES = 26 + 20 + 24 + 20 };

static int is_type(const char *type, size_t n, const char *name)
{
	size_t len = strlen(name);

	return n >= len && !strncasecmp(type, name, len) && (n == len || strchr("; \t", type[len]));
}

void gw_stamp_init(struct gw_stamp *s, const char *type, size_t type_n, uint64_t length, int encoded)
{
	memset(s, 0, sizeof *s);
	if (encoded || !length)
		return;
	if (is_type(type, type_n, "application/json"))
		s->kind = GW_STAMP_JSON;
	else if (is_type(type, type_n, "text/event-stream"))
		s->kind = GW_STAMP_EVENTS;
}

uint64_t gw_stamp_grows(const struct gw_stamp *s)
{
	return s->kind == GW_STAMP_JSON ? MEMBERS_BYTES : 0;
}

static void part(struct gw_stamp_out *out, const void *p, size_t n)
{
	if (!n)
		return;
	assert(out->part_n < GW_STAMP_PARTS_MAX);
	out->parts[out->part_n++] = (struct gw_bytes){p, n};
}

static void hold(struct gw_stamp *s, const uint8_t *p, size_t n)
{
	assert(n <= sizeof s->held - s->held_n);
	if (n)
		memcpy(s->held + s->held_n, p, n);
	s->held_n = (uint8_t)(s->held_n + n);
}

/* Gives back what was held, from where the next piece does not overwrite it. */
static void release(struct gw_stamp *s, struct gw_stamp_out *out)
{
	memcpy(s->text, s->held, s->held_n);
	part(out, s->text, s->held_n);
	s->held_n = 0;
}

static int is_space(uint8_t c)
{
	return c == ' ' || c == '\t' || c == '\n' || c == '\r';
}

static void json_begins(struct gw_stamp *s, const uint8_t *p, size_t n)
{
	for (size_t i = 0; i < n && s->state <= JSON_EMPTY; i++) {
		if (is_space(p[i]))
			continue;
		if (s->state == JSON_BEGINS)
			s->state = p[i] == '{' ? JSON_EMPTY : JSON_OTHER;
		else if (p[i] != '}')
			s->state = JSON_FULL;
	}
}

/* Holds back the last '}' with the white space behind it. */
static void json_pass(struct gw_stamp *s, const uint8_t *p, size_t n, struct gw_stamp_out *out)
{
	size_t last = n, keep = n;

	json_begins(s, p, n);
	while (last && is_space(p[last - 1]))
		last--;
	if (!last && s->held_n && n <= sizeof s->held - s->held_n) {
		hold(s, p, n);
		return;
	}
	release(s, out);
	if (last && p[last - 1] == '}' && s->state != JSON_OTHER && n - last < sizeof s->held)
		keep = last - 1;
	part(out, p, keep);
	hold(s, p + keep, n - keep);
}

static void json_end(struct gw_stamp *s, const struct gw_admit_span *span, struct gw_stamp_out *out)
{
	char *text = s->text + NEW_TEXT;
	int n;

	if (s->held_n) {
		n = snprintf(text, NEW_TEXT_MAX,
			     "%c \"weight_version_start\": %20" PRIu64 ", \"weight_version_end\": %20" PRIu64,
			     s->state == JSON_EMPTY ? ' ' : ',', span->start, span->end);
		assert(n == MEMBERS_BYTES);
		part(out, text, MEMBERS_BYTES);
		release(s, out);
	} else {
		memset(text, ' ', MEMBERS_BYTES);
		part(out, text, MEMBERS_BYTES);
	}
}

/* A line of its own; where an event may begin, an empty one too, for readers who cut the stream there. */
static void comment(struct gw_stamp *s, const struct gw_admit_span *span, struct gw_stamp_out *out)
{
	const char *line = s->crlf ? "\r\n" : "\n";
	char *text = s->text + NEW_TEXT, run[33];
	int n = snprintf(text, NEW_TEXT_MAX, "%s: policy-version run=%s start=%" PRIu64 " end=%" PRIu64 "%s%s",
			 s->state == IN_LINE ? line : "", gw_hex(run, span->run, 16), span->start, span->end, line,
			 s->state == AT_EVENT ? line : "");

	assert(n > 0 && n < NEW_TEXT_MAX);
	part(out, text, (size_t)n);
}

/* Lines end with LF, CR LF or CR. */
static void event_byte(struct gw_stamp *s, uint8_t c)
{
	if (c == '\n' && s->after_cr)
		s->crlf = 1;
	else if (c == '\n' || c == '\r')
		s->state = s->state == IN_LINE ? AT_LINE : AT_EVENT;
	else
		s->state = IN_LINE;
	s->after_cr = c == '\r';
}

/* Whether the event goes on as `done` does, whose space may be missing. */
static int goes_on(struct gw_stamp *s, uint8_t c)
{
	if (s->state != AT_EVENT)
		return 0;
	if (c == '[' && done[s->matched] == ' ')
		s->matched++;
	if (c != (uint8_t)done[s->matched])
		return 0;
	s->matched++;
	return 1;
}

/* The event that began like `done` is another one. */
static void is_other(struct gw_stamp *s, struct gw_stamp_out *out)
{
	release(s, out);
	s->matched = 0;
	s->after_cr = 0;
	s->state = IN_LINE;
}

static size_t line_bytes(const uint8_t *p, size_t n)
{
	const uint8_t *lf = memchr(p, '\n', n), *cr = memchr(p, '\r', lf ? (size_t)(lf - p) : n);

	return cr ? (size_t)(cr - p) : lf ? (size_t)(lf - p) : n;
}

static void events_pass(struct gw_stamp *s, const uint8_t *p, size_t n, const struct gw_admit_span *span,
			struct gw_stamp_out *out)
{
	size_t passed = 0; /* of p; what is between that and i may become `done` */

	for (size_t i = 0; i < n; i++) {
		if (goes_on(s, p[i])) {
			if (done[s->matched])
				continue;
			part(out, p, passed);
			comment(s, span, out);
			release(s, out);
			part(out, p + passed, n - passed);
			s->state = AFTER_DONE;
			return;
		}
		if (s->matched)
			is_other(s, out);
		event_byte(s, p[i]);
		if (s->state == IN_LINE)
			i += line_bytes(p + i + 1, n - i - 1);
		passed = i + 1;
	}
	part(out, p, passed);
	hold(s, p + passed, n - passed);
}

void gw_stamp_pass(struct gw_stamp *s, const uint8_t *p, size_t n, const struct gw_admit_span *span,
		   struct gw_stamp_out *out)
{
	out->part_n = 0;
	if (s->kind == GW_STAMP_JSON)
		json_pass(s, p, n, out);
	else if (s->kind == GW_STAMP_EVENTS && s->state != AFTER_DONE)
		events_pass(s, p, n, span, out);
	else
		part(out, p, n);
}

void gw_stamp_end(struct gw_stamp *s, const struct gw_admit_span *span, struct gw_stamp_out *out)
{
	out->part_n = 0;
	if (s->kind == GW_STAMP_JSON) {
		json_end(s, span, out);
	} else if (s->kind == GW_STAMP_EVENTS && s->state != AFTER_DONE) {
		if (s->matched)
			is_other(s, out);
		comment(s, span, out);
	}
}
