#include "daemon/tunnel/tunnel_codec.h"

#include <assert.h>
#include <pthread.h>
#include <sodium.h>
#include <stdlib.h>
#include <string.h>
#include <zstd.h>

#include "base/buf.h"
#include "base/err.h"
#include "base/num.h"
#include "base/rng.h"
#include "daemon/tunnel/base64_numbers.h"

enum {
	EXPANDED_MAX = GW_TUNNEL_EXPANDED_FRAME_MAX,
	GEAR_BYTES = 64,    /* on which the rolling hash depends */
	BOUNDARY_BITS = 10, /* A chunk has about 2 KiB. */
	STRIDE = 16,	    /* Base64 of 32-bit numbers repeats its pattern every 16 characters. */
	STRIDE_SAMPLE = 512,
	NUMBERS_SAMPLE = 4096,
	COLUMN_BLOCKS_MIN = 16 * 1024, /* With fewer bytes, a code for each column costs as much as it saves. */
};

/* The item that ends a frame's list. A zstd frame never begins with the mark. */
enum { END_PLAIN = 0, END_REARRANGED = 1, NUMBERS_MARK = 0 };

struct gw_tunnel_codec {
	ZSTD_CCtx *compressor;
	ZSTD_DCtx *decompressor;
	struct gw_wr frame;
	uint8_t literals[EXPANDED_MAX], columns[EXPANDED_MAX];
};

__extension__ typedef unsigned __int128 uint128;
typedef uint8_t vector __attribute__((vector_size(STRIDE)));

static uint64_t gear[256];
/* They are secret and no digest leaves the process, so nobody can search for two chunks with the same one. */
static uint64_t nh_key[GW_CHUNK_MAX / sizeof(uint64_t) + 4];
static uint8_t digest_key[crypto_shorthash_siphashx24_KEYBYTES];

static void make_tables(void)
{
	uint64_t seed = 0;

	for (size_t i = 0; i < sizeof gear / sizeof gear[0]; i++)
		gear[i] = gw_splitmix64(&seed);
	randombytes_buf(nh_key, sizeof nh_key);
	randombytes_buf(digest_key, sizeof digest_key);
	gw_base64_numbers_init();
}

struct gw_tunnel_codec *gw_tunnel_codec_new(void)
{
	struct gw_tunnel_codec *c = calloc(1, sizeof *c);
	static pthread_once_t once = PTHREAD_ONCE_INIT;

	if (!c)
		return NULL;
	(void)pthread_once(&once, make_tables);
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

#ifdef __clang__
#define SHUFFLE(a, b, ...) __builtin_shufflevector(a, b, __VA_ARGS__)
#else
#define SHUFFLE(a, b, ...) __builtin_shuffle(a, b, (vector){__VA_ARGS__})
#endif

/* Interleaving the upper rows with the lower ones four times transposes a square of 16 by 16 bytes. */
static void transpose_square(uint8_t *to, size_t to_pitch, const uint8_t *from, size_t from_pitch)
{
	vector v[5][STRIDE];

#pragma GCC unroll 16
	for (size_t i = 0; i < STRIDE; i++)
		memcpy(&v[0][i], from + i * from_pitch, STRIDE);
#pragma GCC unroll 32
	for (size_t step = 0; step < 32; step++) {
		const size_t round = step / 8, i = step % 8;
		const vector a = v[round][i], b = v[round][i + 8];

		v[round + 1][2 * i] = SHUFFLE(a, b, 0, 16, 1, 17, 2, 18, 3, 19, 4, 20, 5, 21, 6, 22, 7, 23);
		v[round + 1][2 * i + 1] = SHUFFLE(a, b, 8, 24, 9, 25, 10, 26, 11, 27, 12, 28, 13, 29, 14, 30, 15, 31);
	}
#pragma GCC unroll 16
	for (size_t i = 0; i < STRIDE; i++)
		memcpy(to + i * to_pitch, &v[4][i], STRIDE);
}

/* Reads a matrix by rows and writes it by columns. The bytes after it are copied as they are. */
static void transpose(uint8_t *restrict to, const uint8_t *restrict from, size_t n, size_t rows, size_t columns)
{
	const size_t square_rows = rows - rows % STRIDE, square_columns = columns - columns % STRIDE;

	for (size_t column = 0; column < square_columns; column += STRIDE)
		for (size_t row = 0; row < square_rows; row += STRIDE)
			transpose_square(to + column * rows + row, rows, from + row * columns + column, columns);
	for (size_t column = square_rows < rows ? 0 : square_columns; column < columns; column++)
		for (size_t row = column < square_columns ? square_rows : 0; row < rows; row++)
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

/* Whether a sample is a list of numbers in which few pairs recur. A match of one number is slow and saves nothing. */
static int has_unrepeated_numbers(const uint8_t *p, size_t n)
{
	uint32_t pairs[512] = {0};
	size_t numbers = 0, repeats = 0;

	if (n < 2 * NUMBERS_SAMPLE)
		return 0;
	p += (n - NUMBERS_SAMPLE) / 2;
	for (const uint8_t *end = p + NUMBERS_SAMPLE; (p = memchr(p, ',', (size_t)(end - p))); p++) {
		const uint32_t hash = (uint32_t)((gw_le64(p) * 31 + gw_le64(p + 6)) * 0x9e3779b97f4a7c15u >> 32);

		numbers += p[2] >= '0' && p[2] <= '9';
		repeats += pairs[hash >> 23] == hash;
		pairs[hash >> 23] = hash;
	}
	return numbers > NUMBERS_SAMPLE / 12 && repeats < numbers / 32;
}

/* Returns the length of the chunk that begins at p, or 0 if it does not end within n bytes. It skips all boundaries in
 * the first `skipped` bytes. */
static size_t chunk_length(const uint8_t *p, size_t skipped, size_t n)
{
	const size_t end = gw_min_u64(n, GW_CHUNK_MAX);
	uint64_t hash = 0;

#pragma GCC unroll 4
	for (size_t i = skipped - GEAR_BYTES; i < end; i++) {
		hash = 2 * hash + gear[p[i]];
		if (__builtin_expect(hash < 1ull << (64 - BOUNDARY_BITS), 0) && i >= skipped)
			return i + 1;
	}
	return end == GW_CHUNK_MAX ? end : 0;
}

static inline uint128 nh_term(const uint8_t *p, const uint64_t *key)
{
	return (uint128)(gw_le64(p) + key[0]) * (gw_le64(p + 8) + key[1]);
}

/* NH on 64-bit words, twice with a shifted key (Black et al., "UMAC", 1999). Two chunks of one length have the same
 * sums with a probability of 2^-128 over the key, whatever they are. SipHash then hides the sums and adds the length.
 */
static struct gw_chunk_key digest_of(const uint8_t *p, size_t n)
{
	const uint64_t *key = nh_key;
	uint128 first = 0, second = 0;
	struct gw_chunk_key digest;
	uint8_t last[16] = {0};

	for (const uint8_t *end = p + n - n % sizeof last; p < end; p += sizeof last, key += 2) {
		first += nh_term(p, key);
		second += nh_term(p, key + 2);
	}
	memcpy(last, p, n % sizeof last);
	const uint128 sums[] = {first + nh_term(last, key), second + nh_term(last, key + 2), n};

	(void)crypto_shorthash_siphashx24((uint8_t *)digest.v, (const uint8_t *)sums, sizeof sums, digest_key);
	return digest;
}

/* A repeated body has its chunks in their old order, which spares the search for their boundaries. */
static const struct gw_chunk *use_predicted(struct gw_chunk_index *index, const uint8_t *p, size_t n)
{
	const size_t length = index->predicted ? index->predicted->n : 0;

	if (!length || length > n || chunk_length(p, length - 1, length) != length)
		return NULL;
	return gw_chunk_index_use(index, digest_of(p, length));
}

/* Ends the frame with these bytes, compressed in blocks of `block_bytes`, the last of which may be shorter. Each block
 * has a Huffman code of its own. With its smallest table and longest matches, zstd soon gives up searching, and spends
 * its time on that code. */
static int finish_frame(struct gw_tunnel_codec *c, struct gw_bytes in, size_t block_bytes, int skips_matches,
			struct gw_bytes prefix, struct gw_bytes *frame)
{
	ZSTD_outBuffer out = {.size = GW_TUNNEL_COMPRESSED_FRAME_MAX, .pos = c->frame.n};
	ZSTD_inBuffer block = {.src = in.p};

	if (!gw_wr_reserve(&c->frame, out.size - out.pos) ||
	    ZSTD_isError(ZSTD_CCtx_reset(c->compressor, ZSTD_reset_session_only)) ||
	    ZSTD_isError(ZSTD_CCtx_setParameter(c->compressor, ZSTD_c_hashLog, skips_matches ? 6 : 0)) ||
	    ZSTD_isError(ZSTD_CCtx_setParameter(c->compressor, ZSTD_c_minMatch, skips_matches ? 7 : 0)) ||
	    ZSTD_isError(ZSTD_CCtx_refPrefix(c->compressor, prefix.p, prefix.n)) ||
	    ZSTD_isError(ZSTD_CCtx_setPledgedSrcSize(c->compressor, in.n)))
		return GW_ENOMEM;
	out.dst = c->frame.p;
	while (block.size < in.n) {
		block.size = gw_min_u64(block.size + block_bytes, in.n);
		if (ZSTD_compressStream2(c->compressor, &out, &block, block.size < in.n ? ZSTD_e_flush : ZSTD_e_end))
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
static size_t write_items(struct gw_tunnel_codec *c, struct gw_chunk_index *index, struct gw_chunked_body *body,
			  size_t n, int holds_tail, size_t *expanded)
{
	size_t at = 0, new_bytes = 0, length, piece;
	struct run run = {0};

	for (; at < n; at += length) {
		const struct gw_chunk *known = use_predicted(index, c->literals + at, n - at);
		struct gw_chunk_key digest = {0};

		length = known ? known->n : chunk_length(c->literals + at, GW_CHUNK_MIN, n - at);
		if (!length && holds_tail)
			break;
		length = length ? length : n - at;
		body->cost_bytes += length + GW_CHUNK_OVERHEAD;
		if (!known) {
			digest = digest_of(c->literals + at, length);
			known = gw_chunk_index_use(index, digest);
		}
		if (!known || known->number != run.first + run.count)
			end_run(&c->frame, &run);
		if (known) {
			run.first = known->number - run.count++;
			continue;
		}
		/* The receiver keeps no chunk that comes in short pieces. */
		piece = gw_chunk_index_admit(index, digest, length, body->cost_bytes) ? length : GW_CHUNK_MIN - 1;
		for (size_t i = 0; i < length; i += piece)
			gw_wr_varint(&c->frame, 2 * gw_min_u64(piece, length - i));
		memmove(c->literals + new_bytes, c->literals + at, length);
		new_bytes += length;
	}
	end_run(&c->frame, &run);
	*expanded = at;
	return new_bytes;
}

/* Ends the list, and then the frame with the n new bytes in c->literals. */
static int write_new_bytes(struct gw_tunnel_codec *c, size_t n, struct gw_bytes *frame)
{
	const struct gw_bytes text = {c->literals, n}, no_prefix = {0};
	size_t unmarked, rows;

	if (!has_columns(text.p, n)) {
		gw_wr_varint(&c->frame, END_PLAIN);
		return finish_frame(c, text, n, has_unrepeated_numbers(text.p, n), no_prefix, frame);
	}
	gw_wr_varint(&c->frame, END_REARRANGED);
	unmarked = c->frame.n;
	gw_wr_u8(&c->frame, NUMBERS_MARK);
	rows = gw_base64_numbers_pack(text, &c->frame, c->columns);
	if (rows)
		return finish_frame(c, (struct gw_bytes){c->columns, rows * GW_ROW_PACKED_BYTES},
				    rows * GW_ROW_LOW_BYTES, 1, no_prefix, frame);
	c->frame.n = unmarked;
	transpose(c->columns, text.p, n, n / STRIDE, STRIDE);
	return finish_frame(c, (struct gw_bytes){c->columns, n}, n < COLUMN_BLOCKS_MIN ? n : n / STRIDE, 1, no_prefix,
			    frame);
}

int gw_encode_chunks(struct gw_tunnel_codec *c, struct gw_chunk_index *index, struct gw_chunked_body *body,
		     struct gw_bytes in, int holds_tail, struct gw_bytes *frame, size_t *expanded)
{
	struct gw_gate_bytes *tail = &body->tail;
	const size_t n = tail->n + in.n;
	size_t new_bytes;

	assert(tail->n < GW_CHUNK_MAX && in.n <= GW_CODEC_INPUT_MAX);
	if (tail->n)
		memcpy(c->literals, tail->p, tail->n);
	if (in.n)
		memcpy(c->literals + tail->n, in.p, in.n);
	c->frame.n = tail->n = 0;
	c->frame.err = 0;
	new_bytes = write_items(c, index, body, n, holds_tail, expanded);
	if (!holds_tail)
		body->cost_bytes = 0;
	if (gw_gate_bytes_add(tail, c->literals + *expanded, n - *expanded))
		return GW_ENOMEM;
	return write_new_bytes(c, new_bytes, frame);
}

int gw_encode_event(struct gw_tunnel_codec *c, struct gw_gate_bytes *previous, struct gw_bytes in,
		    struct gw_bytes *frame)
{
	assert(in.n && in.n <= GW_TUNNEL_FRAME_MAX);
	c->frame.n = 0;
	c->frame.err = 0;
	if (finish_frame(c, in, in.n, 0, (struct gw_bytes){previous->p, previous->n}, frame))
		return GW_ENOMEM;
	previous->n = 0;
	return gw_gate_bytes_add(previous, in.p, in.n);
}

/* --- decoding --- */

/* Each chunk takes effect in the cache before the next is read, as it did at the sender. */
static int read_items(struct gw_chunk_cache *cache, struct gw_rd *items, struct gw_rd *literals, uint8_t *to, size_t *n)
{
	for (uint64_t item; (item = gw_rd_varint(items)) > END_REARRANGED;) {
		const int is_known = item % 2;
		const uint64_t first = is_known ? gw_rd_varint(items) : cache->next_number;

		for (uint64_t i = 0; i < (is_known ? item / 2 : 1); i++) {
			const struct gw_chunk_key key = {{first + i}};
			struct gw_chunk *known = is_known ? gw_chunk_cache_find(cache, key) : NULL;
			const size_t length = known ? known->n : item / 2;
			const uint8_t *p = known ? known->bytes : is_known ? NULL : gw_rd_bytes(literals, length);

			if (!p || length > GW_CHUNK_MAX || length > EXPANDED_MAX - *n)
				return GW_EMALFORMED;
			if (p != to + *n)
				memcpy(to + *n, p, length);
			*n += length;
			if (known)
				gw_chunk_cache_use(cache, known);
			else if (length >= GW_CHUNK_MIN && length + GW_CHUNK_OVERHEAD <= cache->limit_bytes &&
				 !gw_chunk_cache_add(cache, key, p, length))
				return GW_ENOMEM;
		}
	}
	return gw_rd_end(literals) ? GW_EMALFORMED : 0;
}

static int decompress(struct gw_tunnel_codec *c, const struct gw_rd *rest, uint8_t to[EXPANDED_MAX], size_t *n)
{
	if (rest->err)
		return GW_EMALFORMED;
	*n = ZSTD_decompressDCtx(c->decompressor, to, EXPANDED_MAX, rest->p + rest->at, gw_rd_left(rest));
	return ZSTD_isError(*n) ? GW_EMALFORMED : 0;
}

/* Reads what follows the item that has ended the list. */
static int read_new_bytes(struct gw_tunnel_codec *c, uint64_t end, struct gw_rd rest, uint8_t to[EXPANDED_MAX],
			  size_t *n)
{
	struct gw_rd layout;
	size_t packed_bytes;

	if (end == END_PLAIN)
		return decompress(c, &rest, to, n);
	if (!gw_rd_left(&rest) || rest.p[rest.at] != NUMBERS_MARK) {
		if (decompress(c, &rest, c->columns, n))
			return GW_EMALFORMED;
		transpose(to, c->columns, *n, STRIDE, *n / STRIDE);
		return 0;
	}
	(void)gw_rd_u8(&rest);
	layout = rest;
	gw_base64_numbers_skip_layout(&rest);
	if (decompress(c, &rest, c->columns, &packed_bytes))
		return GW_EMALFORMED;
	return gw_base64_numbers_unpack(&layout, (struct gw_bytes){c->columns, packed_bytes}, to, EXPANDED_MAX, n);
}

int gw_decode_chunks(struct gw_tunnel_codec *c, struct gw_chunk_cache *cache, struct gw_bytes frame,
		     uint8_t to[GW_TUNNEL_EXPANDED_FRAME_MAX], size_t *n)
{
	uint8_t *new_bytes = to; /* They are already in place unless known chunks lie between them. */
	struct gw_rd items, literals;
	uint64_t item;
	size_t new_n;

	gw_rd_init(&items, frame.p, frame.n);
	while ((item = gw_rd_varint(&items)) > END_REARRANGED) {
		if (item % 2) {
			(void)gw_rd_varint(&items);
			new_bytes = c->literals;
		}
	}
	if (read_new_bytes(c, item, items, new_bytes, &new_n))
		return GW_EMALFORMED;
	gw_rd_init(&items, frame.p, frame.n);
	gw_rd_init(&literals, new_bytes, new_n);
	*n = 0;
	return read_items(cache, &items, &literals, to, n);
}

int gw_decode_event(struct gw_tunnel_codec *c, struct gw_gate_bytes *previous, struct gw_bytes frame,
		    uint8_t to[GW_TUNNEL_FRAME_MAX], size_t *n)
{
	if (ZSTD_isError(ZSTD_DCtx_refPrefix(c->decompressor, previous->p, previous->n)))
		return GW_ENOMEM;
	*n = ZSTD_decompressDCtx(c->decompressor, to, GW_TUNNEL_FRAME_MAX, frame.p, frame.n);
	previous->n = 0;
	return ZSTD_isError(*n) ? GW_EMALFORMED : gw_gate_bytes_add(previous, to, *n);
}
