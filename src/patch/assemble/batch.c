#include "patch/assemble/batch.h"

#include "base/buf.h"
#include "base/num.h"

int gw_batch_flush(struct gw_batch_writer *w)
{
	int err = w->n ? w->send(w->ctx, w) : 0;

	w->n = 0;
	return err;
}

int gw_batch_record(struct gw_batch_writer *w, enum gw_batch_record kind, uint32_t number, size_t bytes, uint8_t **rest)
{
	int err = w->n + 5 + bytes > GW_BATCH_MAX ? gw_batch_flush(w) : 0;

	*rest = w->p + w->n + 5;
	if (err)
		return err;
	w->p[w->n] = (uint8_t)kind;
	gw_put_le32(w->p + w->n + 1, number);
	w->n += 5 + bytes;
	return 0;
}

int gw_batch_has_only_proposals(const uint8_t *batch, size_t n)
{
	struct gw_rd r;

	for (gw_rd_init(&r, batch, n); !r.err && gw_rd_left(&r); (void)gw_rd_bytes(&r, gw_rd_u32(&r)))
		if (gw_rd_u8(&r) != GW_BATCH_PROPOSAL)
			return 0;
	return !r.err;
}

int gw_batch_part(struct gw_batch_writer *w, uint32_t tensor, const struct gw_box *box, const uint64_t prints[4])
{
	const size_t words = prints ? 4 : 0;
	uint8_t *p;
	int err = gw_batch_record(w, prints ? GW_BATCH_CLAIM : GW_BATCH_PART, tensor, 16 * (size_t)box->dims + 8 * words, &p);

	for (size_t i = 0; !err && i < box->dims; i++, p += 16) {
		gw_put_le64(p, box->start[i]);
		gw_put_le64(p + 8, box->size[i]);
	}
	for (size_t i = 0; !err && i < words; i++)
		gw_put_le64(p + 8 * i, prints[i]);
	return err;
}

int gw_batch_bits(struct gw_batch_writer *w, uint64_t elements, unsigned width, const uint8_t *bits)
{
	int err = 0;

	for (uint64_t first = 0, n; !err && first < elements; first += n) {
		uint8_t *p;

		n = gw_min_u64(GW_BATCH_STRETCH / width, elements - first);
		err = gw_batch_record(w, GW_BATCH_BITS, (uint32_t)n, n * width, &p);
		if (!err)
			memcpy(p, bits + first * width, n * width);
	}
	return err;
}

void gw_batch_pack_changes(uint8_t *out, const uint32_t *at, const uint8_t *bits, size_t count, unsigned width, uint32_t first)
{
	gw_put_le32(out, (uint32_t)count);
	for (size_t i = 0; i < count; i++)
		gw_put_le32(out + 4 + 4 * i, at[i] - first);
	memcpy(out + 4 + 4 * count, bits, count * width);
}

int gw_batch_changes(struct gw_batch_writer *w, uint64_t elements, unsigned width, const struct gw_tile_changes *c)
{
	size_t done = 0;
	int err = 0;

	for (uint64_t first = 0, end; !err && first < elements; first = end) {
		size_t count = 0;
		uint8_t *p;

		end = gw_min_u64(first + GW_BATCH_STRETCH / width, elements);
		if (done + GW_BATCH_CHANGES_MAX < c->n)
			end = gw_min_u64(end, c->at[done + GW_BATCH_CHANGES_MAX]);
		while (done + count < c->n && c->at[done + count] < end)
			count++;
		err = gw_batch_record(w, GW_BATCH_CHANGES, (uint32_t)(end - first), 4 + count * (4 + width), &p);
		if (!err && count)
			gw_batch_pack_changes(p, c->at + done, c->new_bits + done * width, count, width, (uint32_t)first);
		else if (!err)
			gw_put_le32(p, 0);
		done += count;
	}
	return err;
}
