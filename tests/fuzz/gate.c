/* What the gate reads beside HTTP itself. The first byte picks one:
 *   0, 1  what a request accepts, as header and as member of the body: refused, or written again in either way it is
 * the same 2     a request's target: what is open is so however the query behind it reads, and is never another
 * spelling 3     what an engine answers, each answer's status and length before it: one question at a time, of the
 * table's */
#include "fuzz.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "gate/control.h"
#include "gate/want.h"

const char fuzz_name[] = "gate";

/* Names as the header has them, or as the body does. */
static size_t spell(char *out, size_t cap, const struct gw_want *w, int json)
{
	const char *name = json ? "\"%s\": %" PRIu64 ", " : "%s=%" PRIu64 ", ";
	size_t n = (size_t)snprintf(out, cap, json ? "{" : "");

	if (w->run_digits) {
		n += (size_t)snprintf(out + n, cap - n, json ? "\"run\": \"" : "run=");
		for (unsigned i = 0; i < w->run_digits; i++)
			out[n++] = "0123456789abcdef"[w->run[i / 2] >> (i % 2 ? 0 : 4) & 15];
		n += (size_t)snprintf(out + n, cap - n, json ? "\", " : ", ");
	}
	n += (size_t)snprintf(out + n, cap - n, name, json ? "min_version" : "min", w->min);
	if (w->max != GW_WANT_ANY)
		n += (size_t)snprintf(out + n, cap - n, name, json ? "max_version" : "max", w->max);
	if (w->lag != GW_WANT_ANY)
		n += (size_t)snprintf(out + n, cap - n, name, json ? "max_lag" : "max-lag", w->lag);
	if (w->wait_ns != GW_WANT_ANY)
		n += (size_t)snprintf(out + n, cap - n, json ? "\"wait_ms\": %" PRIu64 ", " : "wait=%" PRIu64 "ms, ",
				      w->wait_ns / 1000000);
	return n + (size_t)snprintf(out + n, cap - n, json ? "\"single\": %s}" : "span=%s",
				    w->single ? json ? "true" : "single"
				    : json    ? "false"
					      : "any");
}

static int same(const struct gw_want *a, const struct gw_want *b)
{
	return !memcmp(a->run, b->run, sizeof a->run) && a->run_digits == b->run_digits && a->single == b->single &&
	       a->min == b->min && a->max == b->max && a->lag == b->lag && a->wait_ns == b->wait_ns;
}

static void check_want(const uint8_t *p, size_t n, int json)
{
	struct gw_want first, again;
	char text[512];

	gw_want_any(&first);
	if (json ? gw_want_json(&first, p, n, NULL) : gw_want_header(&first, (const char *)p, n, NULL))
		return;
	assert(first.min <= first.max && first.run_digits <= 32);
	n = spell(text, sizeof text, &first, 0);
	gw_want_any(&again);
	assert(!gw_want_header(&again, text, n, NULL) && same(&first, &again));
	n = spell(text, sizeof text, &first, 1);
	assert(!gw_want_json(&again, (const uint8_t *)text, n, NULL) && same(&first, &again));
	gw_want_any(&again);
	assert(!gw_want_json(&again, (const uint8_t *)text, n, NULL) && same(&first, &again));
	assert(gw_want_takes(&first, first.run, first.min) && gw_want_takes(&first, first.run, first.max));
	assert(!first.min || !gw_want_takes(&first, first.run, first.min - 1));
}

static void check_route(const char *p, size_t n)
{
	const char *space = memchr(p, ' ', n);
	struct gw_http_text method = {p, space ? (size_t)(space - p) : 0}, target;
	const char *query;

	if (!space)
		return;
	target = (struct gw_http_text){space + 1, n - method.n - 1};
	query = memchr(target.p, '?', target.n);
	for (int kind = GW_KIND_GENERIC; kind <= GW_KIND_SGLANG; kind++) {
		enum gw_route route = gw_route_find((enum gw_engine_kind)kind, method, target);
		struct gw_http_text bare = {target.p, query ? (size_t)(query - target.p) : target.n};

		assert(route == gw_route_find((enum gw_engine_kind)kind, method, bare));
		assert(route == GW_ROUTE_BLOCKED || (bare.n && bare.p[0] == '/' && !memmem(bare.p, bare.n, "/../", 4) &&
						     !memmem(bare.p, bare.n, "//", 2) && !memchr(bare.p, ' ', bare.n)));
	}
}

static void check_control(const uint8_t *p, size_t n)
{
	static const unsigned statuses[] = {0, 200, 404, 503};
	struct gw_engine_control_ask ask, second;
	struct gw_engine_control c;
	uint64_t now = 1;

	if (!n)
		return;
	gw_engine_control_init(&c, (enum gw_engine_kind)(p[0] % 3), 10);
	for (size_t i = 1; i + 1 < n; now += 1 + p[i++] / 16) {
		size_t len = p[i + 1] < n - i - 2 ? p[i + 1] : n - i - 2;

		if (p[i] % 8 == 4)
			gw_engine_control_serves(&c, now, p[i + 1]);
		else if (p[i] % 8 == 5)
			gw_engine_control_changes(&c);
		else if (p[i] % 8 == 6)
			gw_engine_control_probes(&c);
		if (p[i] % 8 > 3 || !gw_engine_control_next(&c, now, &ask))
			continue;
		assert(c.rests || (c.probes && !strcmp(ask.path, "/health")));
		assert(ask.path[0] == '/' && !gw_engine_control_next(&c, now, &second));
		gw_engine_control_reply(&c, now, statuses[p[i] % 4], (const char *)p + i + 2, len);
		assert(c.state == GW_ENGINE_WELL || c.silent >= (c.has_answered ? 3 : 1) || c.paused_ns);
		i += 1 + len;
	}
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	if (!n)
		return 0;
	if (p[0] % 4 < 2)
		check_want(p + 1, n - 1, p[0] % 4);
	else if (p[0] % 4 == 2)
		check_route((const char *)p + 1, n - 1);
	else
		check_control(p + 1, n - 1);
	return 0;
}
