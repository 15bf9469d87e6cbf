#include "board/shortcut.h"

#include "base/num.h"

static uint64_t cost(const struct gw_shortcut_way *w)
{
	return w->skip_bytes + w->steps_bytes;
}

/* a > tenths / 10 * b. An object has at most 2^42 bytes, and a way at most 2^10 of them. */
static int over(uint64_t a, unsigned tenths, uint64_t b)
{
	return a * 10 > b * tenths;
}

static uint32_t many(const struct gw_shortcut_way *w)
{
	return w->many && w->many < GW_SHORTCUT_STEPS_MAX ? w->many : GW_SHORTCUT_STEPS_MAX;
}

/* share: of the anchor, that it saves at least. */
static int pays(const struct gw_shortcut_way *w, uint64_t fold_bytes, unsigned share)
{
	return w->steps >= many(w) ||
	       (over(cost(w), 13, fold_bytes) && (cost(w) - fold_bytes) * share >= w->anchor_bytes);
}

int gw_shortcut_pays(const struct gw_shortcut_way *w, uint64_t fold_bytes)
{
	return pays(w, fold_bytes, GW_SHORTCUT_SAVES);
}

enum gw_shortcut gw_shortcut_next(const struct gw_shortcut_way *w)
{
	uint64_t least = gw_max_u64(w->folded_bytes, gw_max_u64(w->skip_bytes, w->largest_bytes));
	int too_long = w->steps >= many(w), hopeless = over(least, 3, w->anchor_bytes);

	if (!too_long && cost(w) < (w->least_bytes ? w->least_bytes : GW_SHORTCUT_LEAST_BYTES))
		return GW_SHORTCUT_NONE;
	if (over(cost(w), hopeless ? 3 : 5, w->anchor_bytes) || w->steps >= 2 * many(w))
		return GW_SHORTCUT_ANCHOR;
	/* A little more than pays: the fold will be somewhat larger than the least that it can be. */
	return w->steps + (w->skip_bytes != 0) > 1 && pays(w, least, GW_SHORTCUT_SAVES * 4 / 5) ? GW_SHORTCUT_SKIP : GW_SHORTCUT_NONE;
}

void gw_shortcut_step(struct gw_shortcut_way *w, uint64_t bytes)
{
	w->steps_bytes += bytes;
	w->steps++;
	w->largest_bytes = gw_max_u64(w->largest_bytes, bytes);
}

static void take_off(struct gw_shortcut_way *w, const struct gw_shortcut_way *then)
{
	w->steps_bytes -= then->steps_bytes;
	w->steps -= then->steps;
	if (!w->steps)
		w->largest_bytes = 0;
}

void gw_shortcut_skipped(struct gw_shortcut_way *w, const struct gw_shortcut_way *then, uint64_t bytes)
{
	take_off(w, then);
	w->skip_bytes = w->folded_bytes = bytes;
}

void gw_shortcut_anchored(struct gw_shortcut_way *w, const struct gw_shortcut_way *then, uint64_t bytes)
{
	take_off(w, then);
	w->anchor_bytes = bytes;
	w->skip_bytes = w->folded_bytes = 0;
}
