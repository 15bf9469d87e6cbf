#include "daemon/tunnel/tunnel_codec.h"

#include <assert.h>
#include <sodium.h>
#include <stdlib.h>
#include <string.h>
#include <zstd.h>

#include "base/buf.h"
#include "base/err.h"
#include "base/num.h"
#include "base/rng.h"

enum {
	EXPANDED_MAX = GW_TUNNEL_EXPANDED_FRAME_MAX,
	GEAR_BYTES = 64,    /* on which the rolling hash depends */
	BOUNDARY_BITS = 10, /* A chunk has about 2 KiB. */
	STRIDE = 16,	    /* Base64 of 32-bit numbers repeats its pattern every 16 characters. */
	STRIDE_SAMPLE = 512,
	COLUMN_BLOCKS_MIN = 16 * 1024, /* With fewer bytes, a code for each column costs as much as it saves. */
};

struct gw_tunnel_codec {
	ZSTD_CCtx *compressor;
	ZSTD_DCtx *decompressor;
	uint64_t gear[256];
	/* It is secret and no digest leaves the process, so nobody can search for two chunks with the same one. */
	uint8_t digest_key[crypto_shorthash_siphashx24_KEYBYTES];
	struct gw_wr frame;
	uint8_t literals[EXPANDED_MAX], columns[EXPANDED_MAX], decoded[EXPANDED_MAX];
};

struct gw_tunnel_codec *gw_tunnel_codec_new(void)
{
	struct gw_tunnel_codec *c = calloc(1, sizeof *c);
	uint64_t seed = 0;

	if (!c)
		return NULL;
	for (size_t i = 0; i < sizeof c->gear / sizeof c->gear[0]; i++)
		c->gear[i] = gw_splitmix64(&seed);
	randombytes_buf(c->digest_key, sizeof c->digest_key);
	gw_wr_init(&c->frame, GW_TUNNEL_COMPRESSED_FRAME_MAX);
	c->compressor = ZSTD_createCCtx();
	c->decompressor = ZSTD_createDCtx();
	if (c->compressor && c->decompressor &&
	    !ZSTD_isError(ZSTD_CCtx_setParameter(c->compressor, ZSTD_c_compressionLevel, 1)))
		return c;
	gw_tunnel_codec_free(c);
	return NULL;
}

void gw_tunnel_codec_free(struct gw_tunnel_codec *c)
{
	if (!c)
		return;
	(void)ZSTD_freeCCtx(c->compressor);
	(void)ZSTD_freeDCtx(c->decompressor);
	gw_wr_free(&c->frame);
	free(c);
}

/* Reads a matrix by rows and writes it by columns. The bytes after it are copied as they are. */
static void transpose(uint8_t *restrict to, const uint8_t *restrict from, size_t n, size_t rows, size_t columns)
{
	for (size_t column = 0; column < columns; column++)
		for (size_t row = 0; row < rows; row++)
			to[column * rows + row] = from[row * columns + column];
	memcpy(to + rows * columns, from + rows * columns, n - rows * columns);
}

/* --- encoding --- */

/* Whether at least half of the bytes equal the one a stride before, as they do in an array of small numbers. */
static int has_columns(const uint8_t *p, size_t n)
{
	size_t equal = 0;

	if (n < 4 * STRIDE_SAMPLE)
		return 0;
	for (size_t i = n / 2; i < n / 2 + STRIDE_SAMPLE; i++)
		equal += p[i] == p[i - STRIDE];
	return equal >= STRIDE_SAMPLE / 2;
}

/* Returns the length of the chunk that begins at p, or 0 if it does not end within n bytes. */
static size_t chunk_length(const struct gw_tunnel_codec *c, const uint8_t *p, size_t n)
{
	const size_t end = gw_min_u64(n, GW_CHUNK_MAX);
	uint64_t hash = 0;

	for (size_t i = GW_CHUNK_MIN - GEAR_BYTES; i < end; i++) {
		hash = 2 * hash + c->gear[p[i]];
		if (!(hash >> (64 - BOUNDARY_BITS)) && i >= GW_CHUNK_MIN)
			return i + 1;
	}
	return end == GW_CHUNK_MAX ? end : 0;
}

/* Ends the frame with these bytes, compressed in blocks of equal size. Each block has a Huffman code of its own. */
static int finish_frame(struct gw_tunnel_codec *c, struct gw_bytes in, size_t blocks, struct gw_bytes prefix,
			struct gw_bytes *frame)
{
	ZSTD_outBuffer out = {.size = GW_TUNNEL_COMPRESSED_FRAME_MAX, .pos = c->frame.n};
	ZSTD_inBuffer block = {.src = in.p};

	if (!gw_wr_reserve(&c->frame, out.size - out.pos) ||
	    ZSTD_isError(ZSTD_CCtx_reset(c->compressor, ZSTD_reset_session_only)) ||
	    ZSTD_isError(ZSTD_CCtx_refPrefix(c->compressor, prefix.p, prefix.n)) ||
	    ZSTD_isError(ZSTD_CCtx_setPledgedSrcSize(c->compressor, in.n)))
		return GW_ENOMEM;
	out.dst = c->frame.p;
	for (size_t i = 1; in.n && i <= blocks; i++) {
		block.size = i < blocks ? i * (in.n / blocks) : in.n;
		if (ZSTD_compressStream2(c->compressor, &out, &block, i < blocks ? ZSTD_e_flush : ZSTD_e_end))
			return GW_ENOMEM;
	}
	*frame = (struct gw_bytes){c->frame.p, out.pos};
	return 0;
}

/* Known chunks with consecutive numbers. */
struct run {
	uint64_t first, count;
};

static void end_run(struct gw_wr *w, struct run *run)
{
	if (!run->count)
		return;
	gw_wr_varint(w, 2 * run->count + 1);
	gw_wr_varint(w, run->first);
	run->count = 0;
}

/* Writes the items for the n bytes in c->literals, and moves the new chunks to its front. Returns their length. */
static size_t write_items(struct gw_tunnel_codec *c, struct gw_chunk_cache *cache, size_t n, int holds_tail,
			  size_t *expanded)
{
	size_t at = 0, new_bytes = 0, length;
	struct run run = {0};

	for (; at < n && ((length = chunk_length(c, c->literals + at, n - at)) || !holds_tail); at += length) {
		const struct gw_chunk *known;
		struct gw_chunk_key digest;

		length = length ? length : n - at;
		(void)crypto_shorthash_siphashx24((uint8_t *)digest.v, c->literals + at, length, c->digest_key);
		known = gw_chunk_cache_use(cache, digest);
		if (!known || known->number != run.first + run.count)
			end_run(&c->frame, &run);
		if (known) {
			run.first = known->number - run.count++;
			continue;
		}
		gw_wr_varint(&c->frame, 2 * length);
		if (gw_chunk_cache_add(cache, digest, NULL, length))
			c->frame.err = GW_ENOMEM;
		memmove(c->literals + new_bytes, c->literals + at, length);
		new_bytes += length;
	}
	end_run(&c->frame, &run);
	*expanded = at;
	return new_bytes;
}

int gw_encode_chunks(struct gw_tunnel_codec *c, struct gw_chunk_cache *cache, struct gw_gate_bytes *tail,
		     struct gw_bytes in, int holds_tail, struct gw_bytes *frame, size_t *expanded)
{
	const size_t n = tail->n + in.n;
	size_t new_bytes;
	int is_transposed;

	assert(tail->n < GW_CHUNK_MAX && in.n <= GW_CODEC_INPUT_MAX);
	if (tail->n)
		memcpy(c->literals, tail->p, tail->n);
	if (in.n)
		memcpy(c->literals + tail->n, in.p, in.n);
	c->frame.n = tail->n = 0;
	c->frame.err = 0;
	new_bytes = write_items(c, cache, n, holds_tail, expanded);
	if (gw_gate_bytes_add(tail, c->literals + *expanded, n - *expanded))
		return GW_ENOMEM;
	is_transposed = has_columns(c->literals, new_bytes);
	gw_wr_varint(&c->frame, (uint64_t)is_transposed);
	if (is_transposed)
		transpose(c->columns, c->literals, new_bytes, new_bytes / STRIDE, STRIDE);
	return finish_frame(c, (struct gw_bytes){is_transposed ? c->columns : c->literals, new_bytes},
			    is_transposed && new_bytes >= COLUMN_BLOCKS_MIN ? STRIDE : 1, (struct gw_bytes){0}, frame);
}

int gw_encode_event(struct gw_tunnel_codec *c, struct gw_gate_bytes *previous, struct gw_bytes in,
		    struct gw_bytes *frame)
{
	assert(in.n && in.n <= GW_TUNNEL_FRAME_MAX);
	c->frame.n = 0;
	c->frame.err = 0;
	if (finish_frame(c, in, 1, (struct gw_bytes){previous->p, previous->n}, frame))
		return GW_ENOMEM;
	previous->n = 0;
	return gw_gate_bytes_add(previous, in.p, in.n);
}

/* --- decoding --- */

/* Each chunk takes effect in the cache before the next is read, as it did at the sender. */
static int read_items(struct gw_tunnel_codec *c, struct gw_chunk_cache *cache, struct gw_rd *items,
		      struct gw_rd *literals, size_t *n)
{
	for (uint64_t item; (item = gw_rd_varint(items)) > 1;) {
		const int is_known = item % 2;
		const uint64_t first = is_known ? gw_rd_varint(items) : cache->next_number;

		for (uint64_t i = 0; i < (is_known ? item / 2 : 1); i++) {
			const struct gw_chunk_key key = {{first + i}};
			const struct gw_chunk *known = is_known ? gw_chunk_cache_use(cache, key) : NULL;
			const size_t length = known ? known->n : item / 2;
			const uint8_t *p = known ? known->bytes : is_known ? NULL : gw_rd_bytes(literals, length);

			if (!p || length > GW_CHUNK_MAX || length > EXPANDED_MAX - *n)
				return GW_EMALFORMED;
			memcpy(c->decoded + *n, p, length);
			*n += length;
			if (!is_known && gw_chunk_cache_add(cache, key, p, length))
				return GW_ENOMEM;
		}
	}
	return gw_rd_end(literals) ? GW_EMALFORMED : 0;
}

int gw_decode_chunks(struct gw_tunnel_codec *c, struct gw_chunk_cache *cache, struct gw_bytes frame, uint8_t **p,
		     size_t *n)
{
	struct gw_rd items, literals;
	size_t new_bytes;
	uint64_t item;

	gw_rd_init(&items, frame.p, frame.n);
	while ((item = gw_rd_varint(&items)) > 1)
		if (item % 2)
			(void)gw_rd_varint(&items);
	if (items.err)
		return GW_EMALFORMED;
	new_bytes = ZSTD_decompressDCtx(c->decompressor, item ? c->columns : c->literals, EXPANDED_MAX,
					frame.p + items.at, gw_rd_left(&items));
	if (ZSTD_isError(new_bytes))
		return GW_EMALFORMED;
	if (item)
		transpose(c->literals, c->columns, new_bytes, STRIDE, new_bytes / STRIDE);
	gw_rd_init(&items, frame.p, frame.n);
	gw_rd_init(&literals, c->literals, new_bytes);
	*p = c->decoded;
	*n = 0;
	return read_items(c, cache, &items, &literals, n);
}

int gw_decode_event(struct gw_tunnel_codec *c, struct gw_gate_bytes *previous, struct gw_bytes frame, uint8_t **p,
		    size_t *n)
{
	if (ZSTD_isError(ZSTD_DCtx_refPrefix(c->decompressor, previous->p, previous->n)))
		return GW_ENOMEM;
	*p = c->decoded;
	*n = ZSTD_decompressDCtx(c->decompressor, c->decoded, GW_TUNNEL_FRAME_MAX, frame.p, frame.n);
	previous->n = 0;
	return ZSTD_isError(*n) ? GW_EMALFORMED : gw_gate_bytes_add(previous, *p, *n);
}
