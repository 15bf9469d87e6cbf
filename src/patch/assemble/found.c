#include "patch/assemble/found.h"

#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/num.h"
#include "patch/assemble/box.h"

enum { ROW_WORDS = GW_FOUND_BLOCK_SIDE / 2, AHEAD = 24, PENDING_MAX = 1024 };

/* Words are taken in batches, so that the old bits of later ones can be prefetched. */
struct expansion {
	const struct gw_previous *previous;
	unsigned width;
	struct gw_found_changes *out;
	uint64_t next_byte;
	int err;
	size_t pending;
	uint64_t words[PENDING_MAX + AHEAD]; /* the offset in bytes << 16 | the new bits */
};

struct gw_found_place gw_found_place_of(const struct gw_box *box, unsigned width)
{
	const uint64_t units = width == 8 ? 2 : 1;
	uint64_t left, first, pitch;

	if (!box->elements || box->elements * units > UINT32_MAX)
		return (struct gw_found_place){0};
	first = gw_box_element(box, 0, &left);
	pitch = box->run < box->elements ? gw_box_element(box, box->run, &left) - first : 0;
	/* No two runs are closer than the first two, so all are that close if the last one is where it should be. */
	if (gw_box_element(box, box->elements - box->run, &left) != first + (box->elements / box->run - 1) * pitch)
		return (struct gw_found_place){0};
	return (struct gw_found_place){first * units, pitch * units, (uint32_t)(box->run * units),
				       width >= 4 ? 2 : width / 2};
}

size_t gw_found_most(const struct gw_previous *p, unsigned width)
{
	size_t entries = 0;

	for (uint32_t i = 0; i < p->found.unit_count; i++)
		entries += p->found.units[i].entries;
	return (width == 1 ? 2 : 1) * entries + 1;
}

/* Both bytes are written, and those that have changed stay. The last word of a part may have only one. */
static inline size_t add_bytes(const struct gw_previous *p, struct gw_found_changes out, uint64_t at, unsigned word)
{
	for (unsigned i = 0; i < 2 && at + i < p->bytes; i++) {
		out.at[out.n] = (uint32_t)(at + i);
		out.old_bits[out.n] = p->bits[at + i];
		out.new_bits[out.n] = (uint8_t)(word >> 8 * i);
		out.n += p->bits[at + i] != (uint8_t)(word >> 8 * i);
	}
	return out.n;
}

static inline size_t add_word(const struct gw_previous *p, struct gw_found_changes out, uint64_t at, unsigned word,
			      unsigned width)
{
	const uint32_t element = (uint32_t)(at / width);

	if (width == 2 || !out.n || out.at[out.n - 1] != element) {
		out.at[out.n] = element;
		memcpy(out.old_bits + out.n * width, p->bits + (size_t)element * width, width);
		memcpy(out.new_bits + out.n++ * width, p->bits + (size_t)element * width, width);
	}
	gw_put_le16(out.new_bits + (out.n - 1) * width + at % width, (uint16_t)word);
	return out.n;
}

static inline __attribute__((always_inline)) void take_pending_of(struct expansion *e, unsigned width)
{
	const struct gw_previous previous = *e->previous;
	struct gw_found_changes out = *e->out;

	for (size_t i = 0; i < e->pending; i++) {
		const uint64_t at = e->words[i] >> 16;
		const unsigned word = e->words[i] & 0xffff;

		__builtin_prefetch(previous.bits + (e->words[i + AHEAD] >> 16));
		out.n = width == 1 ? add_bytes(&previous, out, at, word) : add_word(&previous, out, at, word, width);
	}
	e->out->n = out.n;
	e->pending = 0;
}

static void take_pending(struct expansion *e)
{
	if (e->width == 1)
		take_pending_of(e, 1);
	else if (e->width == 2)
		take_pending_of(e, 2);
	else
		take_pending_of(e, e->width);
}

static inline void add(struct expansion *e, uint64_t at, uint32_t entry)
{
	if (at < e->next_byte || at >= e->previous->bytes) {
		e->err = GW_EDEVICE;
		return;
	}
	e->next_byte = at + 2;
	e->words[e->pending++] = at << 16 | (entry & 0xffff);
	if (e->pending == PENDING_MAX)
		take_pending(e);
}

static void expand_flat(struct expansion *e)
{
	const struct gw_found f = e->previous->found;

	for (uint64_t unit = 0; unit < f.unit_count; unit++)
		for (const uint32_t *entry = f.entries + f.units[unit].first, *end = entry + f.units[unit].entries;
		     entry < end; entry++)
			if ((*entry >> 16) - f.first_word < f.words)
				add(e, 2 * (unit * f.words + (*entry >> 16) - f.first_word), *entry);
}

/* Each row of the matrix passes through all blocks of its strip. */
static void expand_blocks(struct expansion *e)
{
	const struct gw_found f = e->previous->found;
	const uint32_t across = (uint32_t)gw_div_up(f.columns, GW_FOUND_BLOCK_SIDE);
	struct gw_found_unit *left = calloc(across, sizeof *left);

	e->err = left ? 0 : GW_ENOMEM;
	for (uint64_t row = 0; left && row < e->previous->bytes / f.columns; row++) {
		if (row % GW_FOUND_BLOCK_SIDE == 0)
			memcpy(left, f.units + row / GW_FOUND_BLOCK_SIDE * across, across * sizeof *left);
		for (uint64_t i = 0; i < across; i++)
			for (struct gw_found_unit *u = &left[i];
			     u->entries && (f.entries[u->first] >> 16) / ROW_WORDS == row % GW_FOUND_BLOCK_SIDE;
			     u->first++, u->entries--)
				add(e, row * f.columns + 2 * (i * ROW_WORDS + (f.entries[u->first] >> 16) % ROW_WORDS),
				    f.entries[u->first]);
	}
	free(left);
}

int gw_found_expand(const struct gw_previous *p, unsigned width, struct gw_found_changes *out)
{
	struct expansion e = {.previous = p, .width = width, .out = out};

	out->n = 0;
	if (p->found.columns)
		expand_blocks(&e);
	else
		expand_flat(&e);
	take_pending(&e);
	return e.err;
}
