#include "pool/json_text.h"

#include <string.h>

#include "base/err.h"
#include "gate/pick.h"
#include "weights/json.h"

int gw_next_member(struct gw_skim *r, struct gw_bytes *name)
{
	size_t from;

	if (r->what || (!name->p && gw_skim_take(r, '{', "an object is expected")))
		return 0;
	if (gw_skim_peek(r) == '}') {
		r->at++;
		return 0;
	}
	if (name->p && gw_skim_take(r, ',', "a comma is expected"))
		return 0;
	(void)gw_skim_peek(r);
	from = r->at;
	if (gw_skim_string(r))
		return 0;
	*name = (struct gw_bytes){r->p + from + 1, r->at - from - 2};
	return !gw_skim_take(r, ':', "a colon is expected");
}

struct gw_bytes gw_next_value(struct gw_skim *r)
{
	size_t from;

	(void)gw_skim_peek(r);
	from = r->at;
	return gw_skim_value(r) ? (struct gw_bytes){0} : (struct gw_bytes){r->p + from, r->at - from};
}

int gw_next_element(struct gw_bytes list, struct gw_bytes *element)
{
	struct gw_skim r = {
		.p = list.p, .n = list.n, .at = element->n ? (size_t)(element->p - list.p) + element->n : 0};

	if (gw_skim_take(&r, element->n ? ',' : '[', "no element follows") || gw_skim_peek(&r) == ']')
		return 0;
	*element = gw_next_value(&r);
	return element->n != 0;
}

struct gw_bytes gw_without_empty_lines(struct gw_bytes event)
{
	while (event.n && (event.p[0] == '\n' || event.p[0] == '\r'))
		event = (struct gw_bytes){event.p + 1, event.n - 1};
	return event;
}

int gw_bytes_begin(struct gw_bytes b, const char *text)
{
	return b.n && b.n >= strlen(text) && !memcmp(b.p, text, strlen(text));
}

int gw_bytes_are(struct gw_bytes b, const char *text)
{
	return b.n == strlen(text) && gw_bytes_begin(b, text);
}

struct gw_bytes gw_inside(struct gw_bytes value)
{
	if (value.n < 2 || (value.p[0] != '[' && value.p[0] != '"'))
		return (struct gw_bytes){0};
	return (struct gw_bytes){value.p + 1, value.n - 2};
}

uint64_t gw_count_numbers(struct gw_bytes list)
{
	uint64_t commas = 0;
	int has_digit = 0;

	for (size_t i = 0; i < list.n; i++) {
		commas += list.p[i] == ',';
		has_digit |= list.p[i] >= '0' && list.p[i] <= '9';
	}
	return has_digit ? commas + 1 : 0;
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

	return gw_pick_number(value, &n) ? n : 0;
}
