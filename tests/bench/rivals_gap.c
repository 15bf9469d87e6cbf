/*
 * The encoding `gap-zstd` of Miles's plugin gpu-delta (github.com/radixark/miles, commit 9c14f88a).
 *
 * It ignores dtypes and divides each tensor into frames of 1 MiB. A frame in which n bytes have changed becomes four
 * planes of n bytes. The first three hold the gaps, from their lowest byte to their highest, and the fourth holds the
 * XOR of the old and the new bytes. A gap is the distance from the frame's previous change, or from its start. The
 * planes of a tensor's frames are joined, and zstd compresses them in independent chunks of 1 MiB.
 *
 * Miles compresses with nvCOMP on a GPU, for which libzstd stands in here. The other differences favour Miles. It
 * aligns frames and chunks to 16 bytes, sends the XOR of a vector uncompressed, and adds a manifest. Here there is no
 * padding, vectors are coded like matrices, and the only metadata is a compressed count for each frame.
 */
#include <zstd.h>

#include "base/num.h"
#include "rivals.h"

enum { FRAME_BYTES = 1 << 20, CHUNK_BYTES = 1 << 20, PLANES = 4, COUNT_BYTES = 4 };

/* The most that zstd adds to a short chunk beyond its margin for the whole stream. */
enum { CHUNK_OVERHEAD_BYTES = 64 };

size_t rival_gap_capacity(const struct bench_pair *p, uint64_t changed)
{
	const uint64_t changed_bytes = gw_min_u64(changed * sizeof(uint64_t), p->bytes);

	return (size_t)(PLANES * changed_bytes + CHUNK_OVERHEAD_BYTES * ((uint64_t)p->count + 1));
}

/* The open frame of the tensor that is being encoded. Offsets are in bytes from the tensor's start. */
struct frame {
	struct rival_stream *counts, *planes;
	uint8_t *records; /* the planes' bytes in the order of the changes, because their number is not known yet */
	size_t changes;
	uint64_t start, previous;
};

static void close_frame(struct frame *f)
{
	uint8_t *out = f->planes->raw + f->planes->raw_n;

	for (size_t plane = 0; plane < PLANES; plane++)
		for (size_t i = 0; i < f->changes; i++)
			out[plane * f->changes + i] = f->records[i * PLANES + plane];
	f->planes->raw_n += PLANES * f->changes;
	gw_put_le32(f->counts->raw + f->counts->raw_n, (uint32_t)f->changes);
	f->counts->raw_n += COUNT_BYTES;
	f->changes = 0;
	f->start += FRAME_BYTES;
	f->previous = f->start;
}

static void add_byte(struct frame *f, uint64_t offset, uint8_t difference)
{
	while (offset - f->start >= FRAME_BYTES)
		close_frame(f);
	gw_put_le32(f->records + f->changes++ * PLANES, (uint32_t)(offset - f->previous) | (uint32_t)difference << 24);
	f->previous = offset;
}

static void add_changes(void *ctx, const struct bench_tensor *t, uint64_t first, const struct gw_tile_changes *c)
{
	for (size_t i = 0; i < c->n; i++)
		for (unsigned byte = 0; byte < t->width; byte++) {
			const uint8_t difference = c->old_bits[i * t->width + byte] ^ c->new_bits[i * t->width + byte];

			if (difference)
				add_byte(ctx, (first + c->at[i]) * t->width + byte, difference);
		}
}

/* Appends the stream's raw bytes from that offset on to its coded ones. */
static int compress_chunks(const struct rival *r, struct rival_work *w, struct rival_stream *s, size_t from)
{
	for (size_t at = from; at < s->raw_n; at += CHUNK_BYTES) {
		const size_t n =
			ZSTD_compressCCtx(w->cctx, s->coded + s->coded_n, ZSTD_compressBound(s->cap) - s->coded_n,
					  s->raw + at, (size_t)gw_min_u64(CHUNK_BYTES, s->raw_n - at), r->level);

		if (ZSTD_isError(n))
			return GW_ENOMEM;
		s->coded_n += n;
	}
	return 0;
}

static int encode_tensor(const struct rival *r, struct rival_work *w, const struct bench_tensor *t)
{
	struct rival_stream *planes = &w->streams[RIVAL_GAP_PLANES];
	/* The decoder's buffer is free while we encode. */
	struct frame f = {.counts = &w->streams[RIVAL_GAP_COUNTS], .planes = planes, .records = planes->back};
	const size_t from = planes->raw_n;
	const int err = bench_each_change(t, &w->changes, add_changes, &f);

	if (err)
		return err;
	while (f.start < t->new_->bytes)
		close_frame(&f);
	return compress_chunks(r, w, planes, from);
}

int rival_gap_encode(const struct rival *r, struct rival_work *w, const struct bench_pair *p)
{
	int err = 0;

	for (int i = 0; i < RIVAL_STREAMS; i++)
		w->streams[i].raw_n = w->streams[i].coded_n = 0;
	for (uint32_t i = 0; i < p->count && !err; i++)
		err = encode_tensor(r, w, &p->tensors[i]);
	return err ? err : compress_chunks(r, w, &w->streams[RIVAL_GAP_COUNTS], 0);
}

/* One call of libzstd reads all chunks. */
static int decompress_chunks(struct rival_work *w, struct rival_stream *s)
{
	s->back_n = ZSTD_decompressDCtx(w->dctx, s->back, s->cap, s->coded, s->coded_n);
	return ZSTD_isError(s->back_n) ? GW_EMALFORMED : 0;
}

static int apply_frame(const uint8_t *planes, size_t changes, uint8_t *frame, uint64_t frame_bytes)
{
	uint64_t offset = 0;

	for (size_t i = 0; i < changes; i++) {
		offset += planes[i] | (uint32_t)planes[changes + i] << 8 | (uint32_t)planes[2 * changes + i] << 16;
		if (offset >= frame_bytes)
			return GW_EMALFORMED;
		frame[offset] ^= planes[3 * changes + i];
	}
	return 0;
}

int rival_gap_decode(const struct rival *, struct rival_work *w, const struct bench_pair *p, uint8_t *model)
{
	struct rival_stream *counts = &w->streams[RIVAL_GAP_COUNTS], *planes = &w->streams[RIVAL_GAP_PLANES];
	size_t counts_at = 0, planes_at = 0;

	if (decompress_chunks(w, counts) || decompress_chunks(w, planes))
		return GW_EMALFORMED;
	for (uint32_t i = 0; i < p->count; i++) {
		const struct bench_tensor *t = &p->tensors[i];

		for (uint64_t start = 0; start < t->new_->bytes; start += FRAME_BYTES) {
			if (counts->back_n - counts_at < COUNT_BYTES)
				return GW_EMALFORMED;
			const size_t changes = gw_le32(counts->back + counts_at);

			if (changes > (planes->back_n - planes_at) / PLANES)
				return GW_EMALFORMED;
			if (apply_frame(planes->back + planes_at, changes, model + t->first + start,
					gw_min_u64(FRAME_BYTES, t->new_->bytes - start)))
				return GW_EMALFORMED;
			counts_at += COUNT_BYTES;
			planes_at += PLANES * changes;
		}
	}
	return counts_at == counts->back_n && planes_at == planes->back_n ? 0 : GW_EMALFORMED;
}
