/*
 * Whatever its attempts answer, a generation gives the same bytes however a stream is cut, sends nothing of a held
 * stream while another attempt may follow, and returns its memory. The first byte says what kind of request it is. Its
 * body and the replies follow, with a NUL between them.
 */
#include "fuzz.h"

#include <assert.h>
#include <string.h>

#include "base/num.h"
#include "gate/pick.h"
#include "pool/generation.h"

const char fuzz_name[] = "generation";

enum { ROUTE_MASK = 7, IS_HELD = 8, IS_LEAVING = 16 };

static struct gw_bytes next_piece(struct gw_bytes *rest)
{
	const uint8_t *end = rest->n ? memchr(rest->p, 0, rest->n) : NULL;
	const struct gw_bytes piece = {rest->p, end ? (size_t)(end - rest->p) : rest->n};

	*rest = (struct gw_bytes){rest->p + piece.n + !!end, rest->n - piece.n - !!end};
	return piece;
}

static enum gw_generation_verdict stream(struct gw_generation *g, struct gw_bytes reply, size_t step,
					 const struct gw_generation_news *news, struct gw_wr *out)
{
	enum gw_generation_verdict verdict = GW_GENERATION_PASS;

	for (size_t at = 0; at < reply.n && !verdict; at += step)
		verdict = gw_generation_events(g, (struct gw_bytes){reply.p + at, gw_min_u64(step, reply.n - at)}, news,
					       out);
	return verdict;
}

/* Every stream but the last loses its island. */
static void run(uint8_t flags, struct gw_bytes body, struct gw_bytes rest, size_t step, struct gw_wr *out)
{
	const enum gw_generation_route route = (flags & ROUTE_MASK) % (GW_GENERATION_CHAT + 1u);
	const struct gw_generation_news news = {
		.highest_version = 3, .is_leaving = flags & IS_LEAVING, .held_max_bytes = 1 << 26};
	struct gw_generation *g;
	struct gw_want want;
	struct gw_wr request;

	gw_want_any(&want);
	gw_wr_init(&request, 1 << 26);
	g = gw_generation_new(route, body, &want);
	if (flags & IS_HELD)
		gw_generation_hold(g);
	while (rest.n) {
		const struct gw_bytes reply = next_piece(&rest);

		request.n = 0;
		gw_generation_attempt(g, route == GW_GENERATION_SGLANG ? GW_KIND_SGLANG : GW_KIND_VLLM, body, &request);
		gw_generation_begin(g, &(struct gw_generation_origin){
					       .version = 3, .island = "a", .defaults = {(const uint8_t *)"{}", 2}});
		if (reply.n && reply.p[0] == '{') {
			if (!gw_generation_whole(g, reply, &news, out))
				break;
		} else if (!stream(g, reply, step, &news, out) && !rest.n && !gw_generation_end(g, out)) {
			break;
		}
		if (gw_generation_interrupt(g)) {
			assert(!(flags & IS_HELD) || out->n);
			break;
		}
		assert(!(flags & IS_HELD) || !out->n);
	}
	gw_generation_free(g);
	gw_wr_free(&request);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_bytes rest = {p + !!n, n - !!n};
	const struct gw_bytes body = next_piece(&rest);
	struct gw_wr whole, cut;

	if (!body.n || !gw_pick_is_object(body))
		return 0;
	gw_wr_init(&whole, 1 << 26);
	gw_wr_init(&cut, 1 << 26);
	run(p[0], body, rest, n, &whole);
	run(p[0], body, rest, 7, &cut);
	assert(whole.n == cut.n && (!whole.n || !memcmp(whole.p, cut.p, whole.n)));
	gw_wr_free(&whole);
	gw_wr_free(&cut);
	return 0;
}
