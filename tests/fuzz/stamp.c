/* However a reply is cut into pieces, the same leaves; it is the reply with one stamp in it, at the place that a slow
 * reader finds; and nothing of an event stream stays behind but what may become [DONE]. The first byte says what it is,
 * the second how it is cut. */
#include "fuzz.h"

#include <assert.h>
#include <string.h>

#include "base/rng.h"
#include "gate/event_stamp.h"
#include "gate/stamp.h"

const char fuzz_name[] = "stamp";

enum { OUT_MAX = 1 << 17 };

static const struct gw_admit_span span = {.start = 1, .end = 2};

static size_t put(uint8_t *to, size_t n, const struct gw_stamp_out *out)
{
	for (size_t i = 0; i < out->part_n; i++) {
		assert(out->parts[i].n <= OUT_MAX - n);
		memcpy(to + n, out->parts[i].p, out->parts[i].n);
		n += out->parts[i].n;
	}
	return n;
}

static size_t stamp(uint8_t *to, const char *type, const uint8_t *p, size_t n, size_t most, uint64_t seed)
{
	struct gw_stamp_out out;
	struct gw_stamp s;
	struct gw_rng rng;
	size_t sent = 0;

	gw_rng_init(&rng, seed);
	gw_stamp_init(&s, type, strlen(type), UINT64_MAX, 0);
	for (size_t at = 0, step; at < n; at += step) {
		step = 1 + (size_t)gw_rng_below(&rng, most);
		step = step < n - at ? step : n - at;
		gw_stamp_pass(&s, p + at, step, &span, &out);
		sent = put(to, sent, &out);
		assert(s.kind != GW_STAMP_EVENTS || !s.held_n ||
		       (s.held_n < 12 && !memcmp(s.held, "data:", s.held_n < 5 ? s.held_n : 5)));
	}
	gw_stamp_end(&s, &span, &out);
	return put(to, sent, &out);
}

static void stamp_events(struct gw_wr *to, const uint8_t *p, size_t n, size_t step)
{
	struct gw_event_stamp s;

	gw_event_stamp_init(&s);
	gw_wr_init(to, SIZE_MAX);
	for (size_t at = 0; at < n; at += step) {
		struct gw_bytes piece = {p + at, step < n - at ? step : n - at};
		struct gw_wr out;

		gw_wr_init(&out, SIZE_MAX);
		piece = gw_event_stamp_pass(&s, piece, at + step >= n, &span, &out);
		if (piece.n)
			gw_wr_bytes(to, piece.p, piece.n);
		gw_wr_free(&out);
	}
}

/* Events gain the same members however they are cut, only before a closing brace, and lose nothing. */
static void check_event_members(const uint8_t *p, size_t n, size_t step)
{
	static const char added[] = ",\"weight_version_start\":1,\"weight_version_end\":2}";
	struct gw_wr whole, pieces;
	size_t at = 0;

	stamp_events(&whole, p, n, n);
	stamp_events(&pieces, p, n, step);
	assert(whole.n == pieces.n && !memcmp(whole.p, pieces.p, whole.n));
	for (size_t i = 0; i < n; i++, at++) {
		if (p[i] == '}' && whole.n - at >= strlen(added) && !memcmp(whole.p + at, added, strlen(added)))
			at += strlen(added) - 1;
		assert(at < whole.n && whole.p[at] == p[i]);
	}
	assert(at == whole.n);
	gw_wr_free(&whole);
	gw_wr_free(&pieces);
}

/* Whether an event begins at p[i]: before it ends a line, and before that an empty one. */
static int begins_event(const uint8_t *p, size_t i)
{
	for (int lines = 0; lines < 2; lines++) {
		if (!i)
			return 1;
		if (p[i - 1] != '\n' && p[i - 1] != '\r')
			return 0;
		i -= i > 1 && p[i - 1] == '\n' && p[i - 2] == '\r' ? 2 : 1;
	}
	return 1;
}

/* Where the stamp belongs. */
static size_t place(const uint8_t *p, size_t n, int events)
{
	size_t end = n;

	for (size_t i = 0; events && i < n; i++)
		if (begins_event(p, i) && ((n - i >= 12 && !memcmp(p + i, "data: [DONE]", 12)) ||
					   (n - i >= 11 && !memcmp(p + i, "data:[DONE]", 11))))
			return i;
	while (!events && end && memchr(" \t\r\n", p[end - 1], 4))
		end--;
	for (size_t i = 0; !events && i < end; i++)
		if (!memchr(" \t\r\n", p[i], 4))
			return p[i] == '{' && p[end - 1] == '}' && n - end < GW_STAMP_HELD_MAX ? end - 1 : n;
	return n;
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	static uint8_t whole[OUT_MAX], pieces[OUT_MAX];
	int events = n > 2 && p[0] & 1;
	const char *type = events ? "text/event-stream" : "application/json";
	size_t whole_n, at;

	if (n <= 2)
		return 0;
	if (events)
		check_event_members(p + 2, n - 2, 1 + p[1] % 32u);
	whole_n = stamp(whole, type, p + 2, n - 2, OUT_MAX, 0);
	assert(stamp(pieces, type, p + 2, n - 2, 1 + p[1] % 32, p[1]) == whole_n);
	assert(!memcmp(whole, pieces, whole_n));
	at = place(p + 2, n - 2, events);
	assert(!memcmp(whole, p + 2, at));
	assert(whole_n > n - 2 && !memcmp(whole + whole_n - (n - 2 - at), p + 2 + at, n - 2 - at));
	assert(memchr(events ? ":\r\n" : ", ", whole[at], events ? 3 : 2));
	return 0;
}
