#include "export/delta.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <xxhash.h>
#include <zlib.h>
#include <zstd.h>

#if defined(__x86_64__) && __has_include(<xxh_x86dispatch.h>)
#include <xxh_x86dispatch.h> /* It redirects the calls to the widest vectors that the processor has. */
#endif

#include "base/hex.h"
#include "base/num.h"

enum { CHUNK = 128 * 1024, PLACES = 4096 }; /* bytes that stay in the cache; places read at a time */

enum { LINE = 64, AHEAD = 2048 };

typedef uint64_t vector __attribute__((vector_size(16)));

struct stream {
	ZSTD_DCtx *z;
	ZSTD_inBuffer in;
	int ended;
};

struct decoder {
	const struct gw_delta *d;
	const struct gw_delta_tensor *t;
	struct gw_diag *why;
	/* An overwrite has all places before all values: two streams walk the one frame, and neither is held whole. */
	struct stream values, places;
	uint64_t left, floor; /* places not read yet; the least that the next may be */
	size_t at, n;	      /* in those that are read */
	XXH3_state_t *xxh;
	uLong adler;
	uint8_t place[4 * PLACES], value[PLACES];
};

/* --- frames --- */

/* Until `out` is full or the frame ends. */
static int pull(struct stream *s, ZSTD_outBuffer *out, struct gw_diag *why)
{
	while (out->pos < out->size && !s->ended) {
		size_t before = out->pos + s->in.pos, more = ZSTD_decompressStream(s->z, out, &s->in);

		if (ZSTD_isError(more))
			return gw_diag_set(why, GW_EMALFORMED, "zstd: %s", ZSTD_getErrorName(more));
		s->ended = !more;
		if (more && before == out->pos + s->in.pos)
			return gw_diag_set(why, GW_ETRUNC, "the zstd frame is truncated");
	}
	return 0;
}

static int take(struct stream *s, void *p, size_t n, struct gw_diag *why)
{
	ZSTD_outBuffer out = {p, n, 0};
	int err = pull(s, &out, why);

	return err || out.pos == n ? err : gw_diag_set(why, GW_ETRUNC, "the delta is shorter than the tensor needs");
}

static int take_end(struct stream *s, struct gw_diag *why)
{
	uint8_t byte;
	ZSTD_outBuffer out = {&byte, 1, 0};
	int err = pull(s, &out, why);

	return err || (!out.pos && s->in.pos == s->in.size) ? err
							    : gw_diag_set(why, GW_ETRAILING,
								"the delta is longer than the tensor needs");
}

static int stream_open(struct stream *s, const struct gw_delta_tensor *t)
{
	s->z = ZSTD_createDCtx();
	s->in = (ZSTD_inBuffer){t->frame, t->frame_bytes, 0};
	return s->z ? 0 : GW_ENOMEM;
}

/* --- encodings --- */

static int xor_chunk(struct decoder *c, uint8_t *p, uint64_t at, size_t n)
{
	const uint8_t *old = c->t->old + at;
	int err = take(&c->values, p, n, c->why);
	size_t i = 0;

	if (err)
		return err;
	for (; i + LINE <= n; i += LINE) {
		__builtin_prefetch(old + i + AHEAD);
#pragma GCC unroll 4
		for (size_t k = i; k < i + LINE; k += sizeof(vector)) {
			vector a, b;

			memcpy(&a, p + k, sizeof a);
			memcpy(&b, old + k, sizeof b);
			a ^= b;
			memcpy(p + k, &a, sizeof a);
		}
	}
	for (; i < n; i++)
		p[i] ^= old[i];
	return 0;
}

static int overwrite_begin(struct decoder *c)
{
	int err = stream_open(&c->places, c->t);

	if (!err)
		err = take(&c->places, c->place, 4, c->why);
	if (err)
		return err;
	c->left = gw_le32(c->place);
	if (c->left > c->t->bytes)
		return gw_diag_set(c->why, GW_EMALFORMED, "the delta has more offsets than the tensor has bytes");
	for (uint64_t skip = 4 + 4 * c->left, n; !err && skip; skip -= n) {
		n = gw_min_u64(skip, sizeof c->place);
		err = take(&c->values, c->place, n, c->why);
	}
	return err;
}

static int read_places(struct decoder *c)
{
	int err;

	c->at = 0;
	c->n = gw_min_u64(c->left, PLACES);
	c->left -= c->n;
	err = take(&c->places, c->place, 4 * c->n, c->why);
	return err ? err : take(&c->values, c->value, c->n, c->why);
}

static int overwrite_chunk(struct decoder *c, uint8_t *p, uint64_t at, size_t n)
{
	memcpy(p, c->t->old + at, n);
	while (c->at < c->n || c->left) {
		int err = c->at < c->n ? 0 : read_places(c);
		uint64_t place = gw_le32(c->place + 4 * c->at);

		if (err)
			return err;
		if (place < c->floor || place >= c->t->bytes)
			return gw_diag_set(c->why, GW_EMALFORMED,
					   "offset %llu in the delta is out of order or beyond the end of the tensor",
					   (unsigned long long)place);
		if (place >= at + n)
			break;
		p[place - at] = c->value[c->at++];
		c->floor = place + 1;
	}
	return 0;
}

/* --- checksums --- */

static void sum_add(struct decoder *c, const uint8_t *p, size_t n)
{
	if (c->d->checksum == GW_DELTA_ADLER32)
		c->adler = adler32_z(c->adler, p, n);
	else
		(void)XXH3_128bits_update(c->xxh, p, n);
}

static int sum_check(const struct decoder *c)
{
	char text[GW_DELTA_SUM_CHARS];
	XXH128_canonical_t sum;

	if (c->d->checksum == GW_DELTA_ADLER32) {
		(void)snprintf(text, sizeof text, "%08lx", c->adler);
	} else {
		XXH128_canonicalFromHash(&sum, XXH3_128bits_digest(c->xxh));
		(void)gw_hex(text, sum.digest, sizeof sum.digest);
	}
	if (strcmp(text, c->t->sum))
		return gw_diag_set(c->why, GW_EDIGEST,
				   "the checksum is %s, but the trainer recorded %s: the delta is damaged or was "
				   "made from a different base",
				   text, c->t->sum);
	return 0;
}

static int decode(struct decoder *c)
{
	const struct gw_delta_tensor *t = c->t;
	uint8_t *p = malloc(gw_min_u64(t->bytes + 1, CHUNK));
	int is_xor = c->d->encoding == GW_DELTA_XOR, err = p ? stream_open(&c->values, t) : GW_ENOMEM;

	if (!err && !is_xor)
		err = overwrite_begin(c);
	for (uint64_t at = 0; !err && at < t->bytes; at += CHUNK) {
		size_t n = gw_min_u64(t->bytes - at, CHUNK);

		err = is_xor ? xor_chunk(c, p, at, n) : overwrite_chunk(c, p, at, n);
		if (err)
			break;
		sum_add(c, p, n);
		err = t->put(t->ctx, at, p, n);
	}
	free(p);
	return err ? err : take_end(&c->values, c->why);
}

int gw_delta_decode(const struct gw_delta *d, const struct gw_delta_tensor *t, struct gw_diag *why)
{
	struct decoder c = {.d = d, .t = t, .why = why, .xxh = XXH3_createState(), .adler = 1};
	int err = 0;

	if (!c.xxh)
		return GW_ENOMEM;
	(void)XXH3_128bits_reset(c.xxh);
	if (t->frame)
		err = decode(&c);
	else
		sum_add(&c, t->old, t->bytes);
	if (!err)
		err = sum_check(&c);
	ZSTD_freeDCtx(c.values.z);
	ZSTD_freeDCtx(c.places.z);
	XXH3_freeState(c.xxh);
	return err;
}
