#include "pool/json_text.h"

#include "base/err.h"
#include "base/num.h"
#include "gate/pick.h"
#include "weights/json.h"

enum { BLOCK_BYTES = 16 };
typedef uint8_t block __attribute__((vector_size(BLOCK_BYTES)));

/* Zeros follow the end of the text. */
static inline block block_at(const struct gw_skim *r, size_t at)
{
	block whole, rest = {0};

	if (r->n - at >= BLOCK_BYTES) {
		memcpy(&whole, r->p + at, BLOCK_BYTES);
		return whole;
	}
	memcpy(&rest, r->p + at, r->n - at);
	return rest;
}

/* Returns a bit for each byte of a comparison's result. */
static inline unsigned bits_of(block matches)
{
#ifdef __SSE2__
	return (unsigned)__builtin_ia32_pmovmskb128((char __attribute__((vector_size(BLOCK_BYTES))))matches);
#else
	const uint64_t tops = 0x8080808080808080u, gather = 0x0002040810204081u;

	return (unsigned)((gw_le64(&matches) & tops) * gather >> 56 |
			  (gw_le64((const uint8_t *)&matches + 8) & tops) * gather >> 56 << 8);
#endif
}

/* These take the place where a value begins, and return where it ends, or 0 if it does not. */
static inline size_t end_of_string(const struct gw_skim *r, size_t at)
{
	for (at++; at < r->n;) {
		const block b = block_at(r, at);
		const unsigned bits = bits_of((block)((b == '"') | (b == '\\')));

		if (!bits) {
			at += BLOCK_BYTES;
			continue;
		}
		at += (unsigned)__builtin_ctz(bits);
		if (r->p[at] == '"')
			return at + 1;
		at += 2;
	}
	return 0;
}

static size_t end_of_brackets(const struct gw_skim *r, size_t at)
{
	size_t depth = 0, escaped = SIZE_MAX;

	for (int is_in_string = 0; at < r->n; at += BLOCK_BYTES) {
		const block b = block_at(r, at), folded = b | 0x20; /* Square brackets become braces. */
		unsigned bits = bits_of((block)((b == '"') | (b == '\\') | (folded == '{') | (folded == '}')));

		for (; bits; bits &= bits - 1) {
			const size_t i = at + (unsigned)__builtin_ctz(bits);

			if (i == escaped)
				continue;
			if (r->p[i] == '"')
				is_in_string = !is_in_string;
			else if (r->p[i] == '\\')
				escaped = i + 1;
			else if (!is_in_string && (r->p[i] | 0x20) == '{')
				depth++;
			else if (!is_in_string && !--depth)
				return i + 1;
		}
	}
	return 0;
}

static inline size_t end_of_word(const struct gw_skim *r, size_t at)
{
	for (; at < r->n; at += BLOCK_BYTES) {
		const block b = block_at(r, at);
		const unsigned bits = bits_of((block)((b <= '"') | (b == ',') | ((b | 0x20) == '}')));

		if (bits)
			return at + (unsigned)__builtin_ctz(bits);
	}
	return r->n;
}

static inline int peek(struct gw_skim *r)
{
	return r->at < r->n && r->p[r->at] > ' ' ? r->p[r->at] : gw_skim_peek(r);
}

static inline int take(struct gw_skim *r, int c)
{
	if (peek(r) != c)
		return 0;
	r->at++;
	return 1;
}

int gw_next_member(struct gw_skim *r, struct gw_bytes *name)
{
	const int has_separator = take(r, name->p ? ',' : '{');
	size_t end;

	if (r->what || (has_separator == !name->p && take(r, '}')))
		return 0;
	if (has_separator && peek(r) == '"' && (end = end_of_string(r, r->at))) {
		*name = (struct gw_bytes){r->p + r->at + 1, end - r->at - 2};
		r->at = end;
		if (take(r, ':'))
			return 1;
	}
	r->what = "a member is expected";
	return 0;
}

struct gw_bytes gw_next_value(struct gw_skim *r)
{
	const int c = peek(r);
	const size_t from = r->at;
	const size_t end = c == '"'		  ? end_of_string(r, from)
			   : c == '[' || c == '{' ? end_of_brackets(r, from)
						  : end_of_word(r, from);

	if (end <= from) {
		r->what = "a value is expected";
		return (struct gw_bytes){0};
	}
	r->at = end;
	return (struct gw_bytes){r->p + from, end - from};
}

int gw_next_element(struct gw_bytes list, struct gw_bytes *element)
{
	struct gw_skim r = {
		.p = list.p, .n = list.n, .at = element->n ? (size_t)(element->p - list.p) + element->n : 0};

	if (!take(&r, element->n ? ',' : '[') || take(&r, ']'))
		return 0;
	*element = gw_next_value(&r);
	return element->n != 0;
}

size_t gw_common_prefix(const uint8_t *a, const uint8_t *b, size_t max)
{
	size_t at = 0;

	for (block x, y; max - at >= BLOCK_BYTES; at += BLOCK_BYTES) {
		memcpy(&x, a + at, BLOCK_BYTES);
		memcpy(&y, b + at, BLOCK_BYTES);
		if (bits_of((block)(x != y)))
			return at + (unsigned)__builtin_ctz(bits_of((block)(x != y)));
	}
	while (at < max && a[at] == b[at])
		at++;
	return at;
}

struct gw_bytes gw_without_empty_lines(struct gw_bytes event)
{
	while (event.n && (event.p[0] == '\n' || event.p[0] == '\r'))
		event = (struct gw_bytes){event.p + 1, event.n - 1};
	return event;
}

struct gw_bytes gw_inside(struct gw_bytes value)
{
	if (value.n < 2 || (value.p[0] != '[' && value.p[0] != '"'))
		return (struct gw_bytes){0};
	return (struct gw_bytes){value.p + 1, value.n - 2};
}

void gw_append_number(struct gw_wr *out, uint64_t n)
{
	uint8_t digits[20];
	size_t at = sizeof digits;

	do
		digits[--at] = (uint8_t)('0' + n % 10);
	while (n /= 10);
	gw_wr_bytes(out, digits + at, sizeof digits - at);
}

void gw_unescape(struct gw_wr *out, struct gw_bytes escaped)
{
	const size_t from = out->n;
	struct gw_json j;
	uint8_t *room;

	if (!escaped.n || !memchr(escaped.p, '\\', escaped.n)) {
		gw_append(out, escaped);
		return;
	}
	/* The reader needs quotes, so a quoted copy goes behind the place of the result, which is never longer. */
	room = gw_wr_reserve(out, 2 * escaped.n + 2);
	if (!room)
		return;
	room[escaped.n] = room[2 * escaped.n + 1] = '"';
	memcpy(room + escaped.n + 1, escaped.p, escaped.n);
	gw_json_init(&j, room + escaped.n, escaped.n + 2);
	out->n = from + gw_json_string(&j, (char *)room, escaped.n);
	if (j.err)
		out->err = GW_EMALFORMED;
}

uint64_t gw_count_characters(struct gw_bytes utf8)
{
	uint64_t n = 0;

	for (size_t i = 0; i < utf8.n; i++)
		n += (utf8.p[i] & 0xc0) != 0x80;
	return n;
}

int gw_is_ascii(struct gw_bytes utf8)
{
	uint8_t all = 0;

	for (size_t i = 0; i < utf8.n; i++)
		all |= utf8.p[i];
	return all < 0x80;
}

uint64_t gw_number_of(struct gw_bytes value)
{
	uint64_t n;

	return gw_pick_count(value, &n) ? n : 0;
}
