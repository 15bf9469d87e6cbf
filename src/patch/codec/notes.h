/*
 * What has to be coded of a tile under a plan: a symbol for each listed element, and a time for each of the other
 * changes. Encoding and learning both read these notes.
 *
 * The old bits are given in pieces, from the tile's end to its start, because that is the order in which symbols go on
 * the stack. Each piece is read from memory once, and nothing refers to it afterwards. A tile of integers is one piece,
 * whose old bits are not read, and its times count from its start.
 */
#ifndef GW_PATCH_NOTES_H
#define GW_PATCH_NOTES_H

#include "patch/ahead.h"
#include "patch/codec/coder_inside.h"

struct gw_notes {
	struct gw_coder *coder;
	const struct gw_plan *plan;
	struct gw_tile_changes changes;
	uint32_t elements_left, changes_left; /* before the pieces that were added */
	uint32_t first_change;		      /* Entries of `changes` before this one are only room. */
	/* The tile ends at time 0, and times count modulo 2^32. The pieces that were added begin at `origin`. */
	uint32_t origin;
	/* The timed changes of those pieces, in rising order. Both arrays grow downwards. */
	uint32_t timed, *timed_change, *begin;
};

/* Several tiles can use one coder at once, if they have at most GW_TILE_ELEMENTS_MAX changes together. `changes_before`
 * is the number of those that the earlier ones have. The old bits of a change need not be in *c until its piece is
 * added. */
void gw_notes_begin(struct gw_notes *notes, struct gw_coder *k, const struct gw_plan *p, uint32_t elements,
		    const struct gw_tile_changes *c, uint32_t changes_before);
/* For a caller that finds the changes piece by piece. It begins with room for them as *c, fills that from its end, and
 * says before each piece where they begin. */
static inline void gw_notes_know_from(struct gw_notes *notes, uint32_t first_change)
{
	notes->first_change = first_change;
}
/* The changes without that room. */
struct gw_tile_changes gw_notes_changes(const struct gw_notes *notes);
/* Adds the last n of the elements that are left, and returns how many are listed. Their symbols are in the coder's
 * listed_codes until the next call. It advances *ahead while it works. */
uint32_t gw_notes_add(struct gw_notes *notes, const uint8_t *old, uint32_t n, const uint64_t *hot,
		      struct gw_prefetch *ahead);

/* For a tile that lies in one stretch of memory: the piece to add next, and a prefetch of the one after that. */
struct gw_piece {
	const uint8_t *old;
	uint32_t elements;
	struct gw_prefetch ahead;
};
struct gw_piece gw_notes_next_piece(const struct gw_notes *notes, const uint8_t *tile);

#endif
