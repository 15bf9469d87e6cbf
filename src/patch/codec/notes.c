#include "patch/codec/notes.h"

#include <assert.h>
#include <string.h>

#include "patch/codec/coder_scratch.h"

enum { NO_ELEMENT = GW_TILE_ELEMENTS_MAX }; /* Its symbol is written, but never read. */

void gw_notes_begin(struct gw_notes *notes, struct gw_coder *k, const struct gw_plan *p, uint32_t elements,
		    const struct gw_tile_changes *c, uint32_t changes_before)
{
	const size_t end = changes_before + c->n;

	assert(elements <= GW_TILE_ELEMENTS_MAX && end <= GW_TILE_ELEMENTS_MAX);
	*notes = (struct gw_notes){.coder = k,
				   .plan = p,
				   .changes = *c,
				   .elements_left = elements,
				   .changes_left = (uint32_t)c->n,
				   .timed_change = k->timed_change + end,
				   .begin = k->begin + end};
}

struct gw_tile_changes gw_notes_changes(const struct gw_notes *notes)
{
	const struct gw_tile_changes *c = &notes->changes;
	const size_t first = notes->first_change, bytes = first * notes->plan->shape.width;

	return (struct gw_tile_changes){c->n - first, c->at + first, c->old_bits + bytes, c->new_bits + bytes};
}

struct gw_piece gw_notes_next_piece(const struct gw_notes *notes, const uint8_t *tile)
{
	const size_t width = notes->plan->shape.width;
	const size_t at = (notes->elements_left - 1) * width / GW_PIECE_BYTES * GW_PIECE_BYTES;
	const size_t asked = at ? GW_PIECE_BYTES : 0;

	if (!notes->plan->shape.is_float)
		return (struct gw_piece){.elements = notes->elements_left};
	return (struct gw_piece){tile + at, notes->elements_left - (uint32_t)(at / width),
				 gw_prefetch_of(tile + at - asked, asked)};
}

/* Without exponents either all elements are listed, or only the hot ones. */
static void survey_integers(struct gw_survey *v, const struct gw_plan *p, uint32_t n, const uint64_t *hot)
{
	const size_t words = gw_div_up(n, 64);

	if (hot && !p->edge)
		memcpy(v->listed, hot, words * sizeof *hot);
	else
		memset(v->listed, p->edge ? 0xff : 0, words * sizeof *v->listed);
	v->listed[words - 1] &= UINT64_MAX >> (64 * words - n);
}

/* Takes the changes from element `first` on, and returns how many are timed. Their places end at the coder's
 * timed_at + changes.n. Nobody can guess whether a change is listed, so each is written as both kinds. */
static INLINE uint32_t sort_changes(struct gw_notes *notes, uint32_t first, struct gw_prefetch *prefetch,
				    const struct gw_shape sh)
{
	const struct gw_coder *k = notes->coder;
	const struct gw_tile_changes c = notes->changes;
	const enum gw_step_kind kind = notes->plan->kind;
	const uint64_t *listed = k->survey.listed;
	uint32_t *timed_at = k->timed_at + c.n, *timed_change = notes->timed_change, *far = k->far_change;
	uint8_t *symbols = k->symbols;
	const size_t least = notes->first_change;
	size_t i = notes->changes_left, timed = 0;
	struct gw_prefetch ahead = *prefetch;

	for (; i > least && c.at[i - 1] >= first; i--) {
		const uint32_t at = c.at[i - 1] - first, is_listed = (uint32_t)bit_of(listed, at);
		const struct gw_step y =
			gw_step_of(&sh, kind, load(&sh, c.old_bits, i - 1), load(&sh, c.new_bits, i - 1));

		gw_prefetch_lines(&ahead, 2);
		*(timed_at - timed - 1) = at;
		*(timed_change - timed - 1) = (uint32_t)i - 1;
		timed += 1 - is_listed;
		symbols[NO_ELEMENT ^ ((NO_ELEMENT ^ at) & -is_listed)] = (uint8_t)y.symbol;
		if (__builtin_expect(y.extra_bits > 0, 0) && is_listed)
			*far++ = (uint32_t)i - 1;
	}
	notes->changes_left = (uint32_t)i;
	*prefetch = ahead;
	return (uint32_t)timed;
}

static INLINE int note_listed(const struct gw_notes *notes, const uint8_t *old, const uint64_t *hot, uint32_t count,
			      const struct gw_shape sh)
{
	const struct gw_plan plan = *notes->plan;
	const uint32_t *places = notes->coder->listed_at;
	uint16_t *codes = notes->coder->listed_codes;
	uint8_t *symbols = notes->coder->symbols;

	for (size_t i = 0; i < count; i++) {
		const uint32_t at = places[i];
		unsigned class = hot && bit_of(hot, at) ? GW_CLASS_HOT : 0;

		if (sh.is_float)
			class = gw_listed_class(&plan, gw_exponent(&sh, load(&sh, old, at)));
		codes[i] = (uint16_t)(class << 8 | symbols[at]);
		symbols[at] = 0;
	}
	return 0;
}

uint32_t gw_notes_add(struct gw_notes *notes, const uint8_t *old, uint32_t n, const uint64_t *hot,
		      struct gw_prefetch *ahead)
{
	const struct gw_survey_ops *ops = gw_survey_ops();
	const struct gw_plan *p = notes->plan;
	struct gw_coder *k = notes->coder;
	uint32_t listed, timed, *timed_at;

	assert(n && n <= notes->elements_left);
	assert(p->shape.is_float ? !hot : n == notes->elements_left);
	assert(notes->changes_left == notes->first_change ||
	       notes->changes.at[notes->changes_left - 1] < notes->elements_left);
	notes->elements_left -= n;
	k->survey.ahead = *ahead;
	if (p->shape.is_float)
		ops->take(&k->survey, p, old, n);
	else
		survey_integers(&k->survey, p, n, hot);
	*ahead = k->survey.ahead;
	k->survey.ahead = (struct gw_prefetch){0};
	gw_prefetch_lines(ahead, 16);
	listed = p->edge || hot ? ops->listed(&k->survey, n, k->listed_at) : 0;
	timed = BY_SHAPE(sort_changes, p, notes, notes->elements_left, ahead);
	gw_prefetch_lines(ahead, 16);
	(void)BY_SHAPE(note_listed, p, notes, old, hot, listed);

	timed_at = k->timed_at + notes->changes.n - timed;
	notes->timed += timed;
	notes->timed_change -= timed;
	notes->begin -= timed;
	if (!p->shape.is_float) { /* Each element lasts one unit. */
		memcpy(notes->begin, timed_at, timed * sizeof *timed_at);
		return listed;
	}
	gw_prefetch_lines(ahead, 16);
	ops->begin(&k->survey, p, old, n, timed_at, timed, notes->begin);
	notes->origin -= k->survey.before[gw_div_up(n, GW_GROUP)];
	for (uint32_t i = 0; i < timed; i++)
		notes->begin[i] += notes->origin;
	return listed;
}
