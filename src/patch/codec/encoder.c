/* Encoding a tile: the symbols that notes.c finds are pushed on the stack, the listed ones piece by piece. */
#include "patch/codec/encoder.h"

#include <assert.h>

#include "patch/codec/stack.h"

uint64_t gw_slot_reciprocals[GW_TABLE_SIZE + 1];

__attribute__((constructor)) static void make_reciprocals(void)
{
	for (unsigned slots = 1; slots <= GW_TABLE_SIZE; slots++)
		gw_slot_reciprocals[slots] = UINT64_MAX / slots;
}

void gw_encoder_begin(struct gw_encoder *e, struct gw_coder *k, const struct gw_model *m, uint32_t n,
		      const struct gw_tile_changes *c, struct gw_encoder_room room)
{
	const size_t words = (WORDS_MAX + 1) / room.encoders;
	uint32_t *base = k->words + room.number * words;

	assert(c->n && room.number < room.encoders);
	gw_notes_begin(&e->notes, k, &m->plan, n, c, room.changes_before);
	e->model = m;
	e->stack = (struct gw_pushing){0, base, base, base + words - 1, 0};
}

static INLINE struct gw_step step_of(const struct gw_model *m, const struct gw_tile_changes *c, size_t i,
				     const struct gw_shape *sh)
{
	return gw_step_of(sh, m->plan.kind, load(sh, c->old_bits, i), load(sh, c->new_bits, i));
}

static INLINE int push_listed(struct gw_encoder *e, uint32_t count, struct gw_prefetch *prefetch,
			      const struct gw_shape sh)
{
	const struct gw_model *m = e->model;
	const uint16_t *codes = e->notes.coder->listed_codes;
	const uint32_t *far = e->notes.coder->far_change;
	struct gw_pushing s = e->stack;
	struct gw_prefetch ahead = *prefetch;

	while (count--) {
		const unsigned symbol = codes[count] & 255;

		gw_prefetch_lines(&ahead, 1);
		if (__builtin_expect(m->extra_bits[symbol] > 0, 0)) {
			const struct gw_step y = step_of(m, &e->notes.changes, *far++, &sh);

			push_long(&s, y.extra, y.extra_bits);
		}
		push_symbol(&s, &m->listed[codes[count] >> 8], symbol, 0);
	}
	*prefetch = ahead;
	e->stack = s;
	return 0;
}

void gw_encoder_add(struct gw_encoder *e, const void *old, uint32_t n, const uint64_t *hot, struct gw_prefetch *ahead)
{
	const uint32_t listed = gw_notes_add(&e->notes, old, n, hot, ahead);

	(void)BY_SHAPE(push_listed, &e->model->plan, e, listed, ahead);
}

/* One timed change: gap, sign or step. */
static INLINE void push_timed(struct gw_pushing *s, const struct gw_model *m, const struct gw_step *y, uint32_t gap)
{
	unsigned extra_bits, symbol;
	uint32_t extra;

	symbol = gw_gap_symbol(gap, &extra_bits, &extra);
	if (m->plan.kind == GW_STEPS_VALUE && y->symbol <= 2) {
		push_bits(s, extra << 1 | (y->symbol - 1), extra_bits + 1);
	} else {
		symbol++;
		if (__builtin_expect(y->extra_bits, 0))
			push_long(s, y->extra, y->extra_bits);
		push_symbol(s, &m->step, y->symbol, 1);
		push_bits(s, extra, extra_bits);
	}
	push_symbol(s, &m->gap, symbol, 1);
}

static INLINE unsigned weight_log(const struct gw_model *m, const struct gw_tile_changes *c, size_t i,
				  const struct gw_shape *sh)
{
	return sh->is_float ? m->plan.weight_log[gw_timed_class(&m->plan, gw_exponent(sh, load(sh, c->old_bits, i)))]
			    : 0;
}

/* The batches go from the last to the first. */
static INLINE int push_all_timed(struct gw_encoder *e, const struct gw_shape sh)
{
	uint32_t sizes[64 + GW_TILE_ELEMENTS_MAX / GW_BATCH], batches = 0, first = e->notes.timed;
	const uint32_t *begin = e->notes.begin, *change = e->notes.timed_change;
	const struct gw_tile_changes *c = &e->notes.changes;
	const struct gw_model *m = e->model;
	struct gw_pushing s = e->stack;

	for (uint32_t left = first; left; left -= sizes[batches++])
		sizes[batches] = batch_of(left);
	while (batches--) {
		uint32_t size = sizes[batches], time[GW_BATCH], base = e->notes.origin;
		struct gw_step y[GW_BATCH];

		first -= size;
		for (uint32_t i = size; i--;) {
			time[i] = begin[first + i] +
				  (sh.is_float ? pull_bits(&s, weight_log(m, c, change[first + i], &sh)) : 0);
			y[i] = step_of(m, c, change[first + i], &sh);
		}
		if (first)
			base = begin[first - 1] + (1u << weight_log(m, c, change[first - 1], &sh));
		for (uint32_t i = size; i--;)
			push_timed(&s, m, &y[i], time[i] - (i ? time[i - 1] + 1 : base));
	}
	e->stack = s;
	return 0;
}

static size_t put_count(uint8_t *out, size_t cap, uint32_t v)
{
	size_t n = 0;

	for (; n < cap; v >>= 7) {
		out[n++] = (uint8_t)(v > 127 ? v | 128 : v);
		if (v <= 127)
			return n;
	}
	return 0;
}

size_t gw_encoder_end(struct gw_encoder *e, uint8_t *out, size_t cap)
{
	size_t head, body;

	assert(!e->notes.elements_left && e->notes.changes_left == e->notes.first_change);
	(void)BY_SHAPE(push_all_timed, &e->model->plan, e);
	head = put_count(out, cap, e->notes.timed);
	if (!head)
		return 0;
	body = put_stack(&e->stack, out + head, cap - head);
	return body == SIZE_MAX ? 0 : head + body;
}

size_t gw_tile_code(struct gw_coder *k, const struct gw_model *m, const void *old, uint32_t n, const uint64_t *hot,
		    const struct gw_tile_changes *c, uint8_t *out, size_t cap)
{
	struct gw_encoder e;

	gw_encoder_begin(&e, k, m, n, c, (struct gw_encoder_room){.encoders = 1});
	while (e.notes.elements_left) {
		struct gw_piece piece = gw_notes_next_piece(&e.notes, old);

		gw_encoder_add(&e, piece.old, piece.elements, hot, &piece.ahead);
	}
	return gw_encoder_end(&e, out, cap);
}
