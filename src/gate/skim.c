#include "gate/skim.h"

#include <string.h>

#include "base/hex.h"

static int fail(struct gw_skim *r, const char *what)
{
	if (!r->what)
		r->what = what;
	return -1;
}

int gw_skim_peek(struct gw_skim *r)
{
	const uint8_t *p = r->p;
	size_t at = r->at, n = r->n;

	while (at < n && (p[at] == ' ' || p[at] == '\t' || p[at] == '\n' || p[at] == '\r'))
		at++;
	r->at = at;
	return at < n ? p[at] : -1;
}

int gw_skim_take(struct gw_skim *r, int c, const char *what)
{
	if (gw_skim_peek(r) != c)
		return fail(r, what);
	r->at++;
	return 0;
}

int gw_skim_string(struct gw_skim *r)
{
	const uint8_t *at, *end = r->p + r->n, *quote;

	if (gw_skim_take(r, '"', "a string is expected"))
		return -1;
	/* Prompts are long: what memchr passes over costs next to nothing. */
	for (at = r->p + r->at; (quote = memchr(at, '"', (size_t)(end - at))); at = quote + 1) {
		const uint8_t *backslashes = quote;

		while (backslashes[-1] == '\\')
			backslashes--;
		if ((quote - backslashes) % 2 == 0) {
			r->at = (size_t)(quote + 1 - r->p);
			return 0;
		}
	}
	r->at = r->n;
	return fail(r, "a string is not terminated");
}

static int is_scalar_byte(int c)
{
	return (c >= '0' && c <= '9') || ((c | 0x20) >= 'a' && (c | 0x20) <= 'z') || c == '-' || c == '+' || c == '.';
}

static int scalar(struct gw_skim *r)
{
	const uint8_t *p = r->p;
	size_t from = r->at, at = from, n = r->n;

	if (gw_skim_peek(r) == '"')
		return gw_skim_string(r);
	while (at < n && is_scalar_byte(p[at]))
		at++;
	r->at = at;
	return at > from ? 0 : fail(r, "a value is expected");
}

/* --- token ids, sixteen bytes at a time --- */

typedef uint8_t bytes16 __attribute__((vector_size(16)));
typedef uint64_t words2 __attribute__((vector_size(16)));

/* Whether each byte is a digit, a comma after a digit, or a space after a comma. */
static int continues_numbers(const uint8_t *p)
{
	bytes16 v, before;
	words2 good;

	memcpy(&v, p, sizeof v);
	memcpy(&before, p - 1, sizeof v);
	good = (words2)((v - '0' < 10) | ((v == ',') & (before - '0' < 10)) | ((v == ' ') & (before == ',')));
	return (good[0] & good[1]) == UINT64_MAX;
}

/* From where a number of a list is expected to where another one is, over "12,34, 56,": 0 where that is no step. */
static int skip_numbers(struct gw_skim *r)
{
	const size_t from = r->at;
	size_t at = from;

	while (r->n - at >= sizeof(bytes16) && continues_numbers(r->p + at))
		at += sizeof(bytes16);
	while (at > from && r->p[at - 1] != ',')
		at--;
	r->at = at;
	return at > from;
}

/* --- values --- */

static int key(struct gw_skim *r)
{
	return gw_skim_string(r) ? -1 : gw_skim_take(r, ':', "a colon is expected");
}

static void push(struct gw_skim *r, size_t depth, int object)
{
	uint8_t bit = (uint8_t)(1u << depth % 8), *byte = &r->object[depth / 8];

	*byte = (uint8_t)(object ? *byte | bit : *byte & ~bit);
}

static int is_object(const struct gw_skim *r, size_t depth)
{
	return r->object[depth / 8] >> depth % 8 & 1;
}

/* Behind a value inside `depth` brackets: closes those that end here, and goes on to the next value of the one that
 * does not. */
static int close_brackets(struct gw_skim *r, size_t *depth)
{
	for (; *depth; --*depth) {
		int object = is_object(r, *depth - 1), c = gw_skim_peek(r);

		if (c != ',' && c != (object ? '}' : ']'))
			return fail(r, "a comma or the closing bracket is expected");
		r->at++;
		if (c == ',')
			return object ? key(r) : 0;
	}
	return 0;
}

int gw_skim_value(struct gw_skim *r)
{
	size_t depth = 0;

	do {
		int c = gw_skim_peek(r), object = c == '{';

		if (object || c == '[') {
			if (depth == GW_SKIM_DEPTH_MAX)
				return fail(r, "values are nested too deeply");
			push(r, depth++, object);
			r->at++;
			if (gw_skim_peek(r) != (object ? '}' : ']')) {
				if (object && key(r))
					return -1;
				continue;
			}
		} else if (depth && !is_object(r, depth - 1) && skip_numbers(r)) {
			continue;
		} else if (scalar(r)) {
			return -1;
		}
		if (close_brackets(r, &depth))
			return -1;
	} while (depth);
	return 0;
}

/* Of the four digits behind "\u", or -1. */
static int hex4(const uint8_t *p)
{
	int v = 0;

	for (int i = 0; i < 4; i++) {
		const int digit = gw_hex_digit(p[i]);

		if (digit < 0)
			return -1;
		v = v << 4 | digit;
	}
	return v;
}

int gw_skim_spells(const struct gw_skim *r, size_t from, size_t to, const char *name)
{
	for (; *name; name++) {
		int c = from < to ? r->p[from] : -1;

		if (c == '\\' && to - from >= 6 && r->p[from + 1] == 'u') {
			c = hex4(r->p + from + 2);
			from += 5;
		}
		if (c != *name)
			return 0;
		from++;
	}
	return from == to;
}
