#include "patch/assemble/batch.h"

#include <string.h>

#include "patch/element.h"

/* Tensors that hardly change fill no batch, and would not be coded while the next are put. */
enum { COMPARED_MAX = 32 << 20 };

size_t gw_batch_scan(struct gw_changes_buf *b, const struct gw_box *box, uint64_t first, uint32_t n, unsigned width,
		     const uint8_t *tensor, const uint8_t *bits)
{
	size_t count = 0;

	for (uint64_t at = 0, run; at < n; at += run) {
		uint64_t element = gw_box_element(box, first + at, &run);

		run = gw_min_u64(run, n - at);
		count = gw_scan_run(b, count, tensor + element * width, bits + at * width, run, width, (uint32_t)at);
	}
	return count;
}

int gw_batch_flush(struct gw_batch_writer *w)
{
	int err = w->n ? w->send(w->ctx, w) : 0;

	w->n = 0;
	w->compared = 0;
	return err;
}

int gw_batch_append(struct gw_batch_writer *w, const struct gw_batch_writer *from)
{
	int err = w->n + from->n > GW_BATCH_MAX || w->compared > COMPARED_MAX ? gw_batch_flush(w) : 0;

	if (err)
		return err;
	memcpy(w->p + w->n, from->p, from->n);
	w->n += from->n;
	w->compared += from->compared;
	return 0;
}

/* Begins a record; *rest is room for so many bytes behind its number. */
static int record(struct gw_batch_writer *w, enum gw_batch_record kind, uint32_t number, size_t bytes, uint8_t **rest)
{
	int err = w->n + 5 + bytes > GW_BATCH_MAX || w->compared > COMPARED_MAX ? gw_batch_flush(w) : 0;

	if (err)
		return err;
	w->p[w->n] = (uint8_t)kind;
	gw_put_le32(w->p + w->n + 1, number);
	*rest = w->p + w->n + 5;
	w->n += 5 + bytes;
	return 0;
}

static int put_bits(struct gw_batch_writer *w, const uint8_t *bits, uint32_t n, size_t width, uint8_t *copy)
{
	uint8_t *p;
	int err = record(w, GW_BATCH_BITS, n, n * width, &p);

	if (err)
		return err;
	memcpy(p, bits, n * width);
	if (copy)
		memcpy(copy, p, n * width);
	return 0;
}

static int put_changes(struct gw_batch_writer *w, size_t count, uint32_t n, unsigned width, uint8_t *copy)
{
	const struct gw_changes_buf c = w->changes;
	uint8_t *p;
	int err = record(w, GW_BATCH_CHANGES, n, 4 + count * (4 + width), &p);

	if (err)
		return err;
	gw_put_le32(p, (uint32_t)count);
	for (size_t i = 0; i < count; i++)
		gw_put_le32(p + 4 + 4 * i, c.at[i]);
	memcpy(p + 4 + 4 * count, c.new_bits, count * width);
	for (size_t i = 0; copy && i < count; i++)
		gw_element_store(copy + (size_t)c.at[i] * width, width, gw_element_load(c.new_bits + i * width, width));
	return 0;
}

static int put_stretch(struct gw_batch_writer *w, const struct gw_batch_part *t, uint64_t first, uint32_t n)
{
	const uint8_t *bits = t->round ? w->rounded : t->bits + first * t->width;
	uint8_t *copy = t->copy ? t->copy + first * t->width : NULL;
	size_t count = n, bytes = (size_t)n * t->width;
	int err = t->round ? t->round(t->bits + 2 * first * t->width, n, w->rounded) : 0;

	if (err)
		return err;
	if (t->base)
		count = gw_batch_scan(&w->changes, t->box, first, n, t->width, t->base, bits);
	else if (t->known)
		count = gw_scan_run(&w->changes, 0, copy, bits, n, t->width, 0);
	w->compared += bytes;
	return count * (4 + t->width) < bytes ? put_changes(w, count, n, t->width, copy)
					      : put_bits(w, bits, n, t->width, copy);
}

int gw_batch_put(struct gw_batch_writer *w, const struct gw_batch_part *part)
{
	const struct gw_box *b = part->box;
	uint64_t most = GW_BATCH_STRETCH / part->width;
	uint8_t *p = NULL;
	int err = record(w, GW_BATCH_PART, part->tensor, 16 * (size_t)b->dims, &p);

	for (size_t i = 0; !err && i < b->dims; i++) {
		gw_put_le64(p + 16 * i, b->start[i]);
		gw_put_le64(p + 16 * i + 8, b->size[i]);
	}
	for (uint64_t at = 0; !err && at < b->elements; at += most)
		err = put_stretch(w, part, at, (uint32_t)gw_min_u64(most, b->elements - at));
	return err;
}
