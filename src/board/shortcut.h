/*
 * When a publisher adds a skip or an anchor: the rule alone, on sizes.
 *
 * A newcomer fetches the newest anchor and comes from there to the newest version: over the skip that begins at the
 * anchor, where there is one, and the steps after it. So does an engine that starts again from that anchor's folder. A
 * new skip pays when this way costs over 1.3 times what one patch for all of it would (a fold), since what changes again
 * and again travels once; and when it saves a twentieth of the anchor, since making it reads the whole model: so there is
 * at most one fold for each twentieth that is published in steps. A fold is not smaller than one before from the same
 * anchor, nor than any step of the way, so that none is tried before it can pay. Where the way costs over 0.3 times the
 * anchor and no fold would bring it below that, or over 0.5 times, a new anchor does.
 *
 * Many steps are folded however small they are: each is an object that hosts keep. Where still more of them have come, since no
 * fold was made in time, a new anchor ends the way: however many versions a run has, what is kept of it has a bound.
 *
 * Ways of a few bytes are left alone.
 */
#ifndef GW_BOARD_SHORTCUT_H
#define GW_BOARD_SHORTCUT_H

#include <stdint.h>

enum { GW_SHORTCUT_STEPS_MAX = 256, GW_SHORTCUT_SAVES = 20 };
#define GW_SHORTCUT_LEAST_BYTES (1ull << 20)

/* From the newest anchor to the newest version. */
struct gw_shortcut_way {
	uint64_t anchor_bytes;
	uint64_t skip_bytes;    /* 0: none */
	uint64_t steps_bytes;   /* behind the skip, or the anchor */
	uint64_t largest_bytes; /* of these steps */
	uint64_t folded_bytes;  /* the last fold from this anchor, published or not; 0: none was made */
	uint32_t steps;
	uint32_t many;  /* steps; 0: GW_SHORTCUT_STEPS_MAX, which is the most */
	uint64_t least_bytes; /* 0: GW_SHORTCUT_LEAST_BYTES */
};

enum gw_shortcut { GW_SHORTCUT_NONE, GW_SHORTCUT_SKIP, GW_SHORTCUT_ANCHOR };

/* What to make now. */
enum gw_shortcut gw_shortcut_next(const struct gw_shortcut_way *w);
/* Whether a fold of that size is worth its publication. */
int gw_shortcut_pays(const struct gw_shortcut_way *w, uint64_t fold_bytes);

/* One step more. */
void gw_shortcut_step(struct gw_shortcut_way *w, uint64_t bytes);
/* A skip, or an anchor, replaces what the way was when its making began; steps that came since stay. */
void gw_shortcut_skipped(struct gw_shortcut_way *w, const struct gw_shortcut_way *then, uint64_t bytes);
void gw_shortcut_anchored(struct gw_shortcut_way *w, const struct gw_shortcut_way *then, uint64_t bytes);

#endif
