#include "base/hex.h"
#include "gate/http.h"

#include <string.h>

#include "gate/http_char.h"

/* A chunk's line with its extensions, or all trailers, in bytes. */
enum { LINE_MAX = 8 * 1024 };

enum state {
	SIZE_FIRST, /* a digit must come */
	SIZE,
	EXTENSION,
	SIZE_LF,
	DATA,
	DATA_CR,
	DATA_LF,
	TRAILER_FIRST, /* a line of the trailers, or the CR of the empty one */
	TRAILER_NAME,
	TRAILER_VALUE,
	TRAILER_LF,
	LAST_LF,
};

void gw_http_body_init(struct gw_http_body *b, const struct gw_http_head *h)
{
	memset(b, 0, sizeof *b);
	b->kind = h->body;
	b->length = h->body == GW_BODY_LENGTH ? h->length : 0;
	b->done = h->body == GW_BODY_NONE || (h->body == GW_BODY_LENGTH && !h->length);
}

/* The state after a byte that is no content, or -1. */
static int next(struct gw_http_body *b, uint8_t c)
{
	switch ((enum state)b->state) {
	case SIZE_FIRST:
	case SIZE:
		if (gw_hex_digit(c) >= 0) {
			b->length = b->length << 4 | (uint64_t)gw_hex_digit(c);
			/* `line` counts from 0 at the first digit. */
			return b->line < 16 ? SIZE : -1;
		}
		return b->state == SIZE_FIRST ? -1 : c == '\r' ? SIZE_LF : c == ';' ? EXTENSION : -1;
	case EXTENSION:
		return c == '\r' ? SIZE_LF : gw_http_is_text(c) ? EXTENSION : -1;
	case SIZE_LF:
		b->line = 0;
		return c != '\n' ? -1 : b->length ? DATA : TRAILER_FIRST;
	case DATA_CR:
		return c == '\r' ? DATA_LF : -1;
	case DATA_LF:
		b->line = 0;
		return c == '\n' ? SIZE_FIRST : -1;
	case TRAILER_FIRST:
		return c == '\r' ? LAST_LF : gw_http_is_token(c) ? TRAILER_NAME : -1;
	case TRAILER_NAME:
		return c == ':' ? TRAILER_VALUE : gw_http_is_token(c) ? TRAILER_NAME : -1;
	case TRAILER_VALUE:
		return c == '\r' ? TRAILER_LF : gw_http_is_text(c) ? TRAILER_VALUE : -1;
	case TRAILER_LF:
		return c == '\n' ? TRAILER_FIRST : -1;
	case LAST_LF:
		b->done = c == '\n';
		return b->done ? LAST_LF : -1;
	case DATA:
		break;
	}
	return -1;
}

/* Up to content or the end. */
static int between_chunks(struct gw_http_body *b, const uint8_t *p, size_t n, size_t *used)
{
	for (*used = 0; *used < n && !b->done && b->state != DATA; ++*used) {
		int state = next(b, p[*used]);

		if (state < 0 || b->line == LINE_MAX)
			return GW_EMALFORMED;
		if (state != SIZE_FIRST && state != DATA)
			b->line++;
		b->state = (uint8_t)state;
	}
	return 0;
}

int gw_http_body_read(struct gw_http_body *b, const uint8_t *p, size_t n, size_t *used, struct gw_bytes *data)
{
	size_t skipped = 0, run;
	int err = b->kind == GW_BODY_CHUNKED ? between_chunks(b, p, n, &skipped) : 0;

	*used = skipped;
	*data = (struct gw_bytes){p + skipped, 0};
	if (err || b->done)
		return err;
	run = n - skipped;
	if (b->kind != GW_BODY_CLOSE && run > b->length)
		run = (size_t)b->length;
	data->n = run;
	*used += run;
	if (b->kind == GW_BODY_CLOSE || !run)
		return 0;
	b->length -= run;
	if (!b->length && b->kind == GW_BODY_CHUNKED)
		b->state = DATA_CR;
	else
		b->done = !b->length;
	return 0;
}

int gw_http_body_end(struct gw_http_body *b)
{
	if (b->kind == GW_BODY_CLOSE)
		b->done = 1;
	return b->done ? 0 : GW_ETRUNC;
}
