#include "patch/codec/body.h"

#include <assert.h>
#include <sodium.h>
#include <stdlib.h>
#include <string.h>
#include <zstd.h>

#include "base/err.h"
#include "base/num.h"
#include "patch/codec/encoder.h"
#include "patch/codec/planes.h"
#include "patch/fingerprint.h"

enum { CHECK_BYTES = 4, RAW_MAX = GW_TILE_ELEMENTS_MAX * 8, SPARSE = 16 };

_Static_assert(sizeof(struct gw_hash) >= sizeof(crypto_generichash_state), "room for libsodium's state");

void gw_hash_begin(struct gw_hash *h)
{
	(void)crypto_generichash_init((crypto_generichash_state *)(void *)h->state, NULL, 0, GW_DIGEST_BYTES);
}

void gw_hash_add(struct gw_hash *h, const void *p, size_t n)
{
	if (n)
		(void)crypto_generichash_update((crypto_generichash_state *)(void *)h->state, p, n);
}

void gw_hash_end(struct gw_hash *h, uint8_t out[GW_DIGEST_BYTES])
{
	(void)crypto_generichash_final((crypto_generichash_state *)(void *)h->state, out, GW_DIGEST_BYTES);
}

void gw_hash_of(const void *p, size_t bytes, uint8_t *out, size_t n)
{
	uint8_t d[GW_DIGEST_BYTES];

	assert(n <= sizeof d);
	(void)crypto_generichash(d, sizeof d, p, bytes, NULL, 0);
	memcpy(out, d, n);
}

struct gw_packer {
	struct gw_coder *coder;
	ZSTD_CCtx *zstd;
	uint8_t *planes; /* RAW_MAX for the planes and RAW_MAX for a second frame, made when first needed */
};

int gw_packer_new(struct gw_packer **out)
{
	struct gw_packer *k = calloc(1, sizeof *k);
	int err = k ? gw_coder_new(&k->coder) : GW_ENOMEM;

	if (!err) {
		k->zstd = ZSTD_createCCtx();
		err = k->zstd ? 0 : GW_ENOMEM;
	}
	if (err) {
		gw_packer_free(k);
		return err;
	}
	*out = k;
	return 0;
}

void gw_packer_free(struct gw_packer *k)
{
	if (!k)
		return;
	gw_coder_free(k->coder);
	ZSTD_freeCCtx(k->zstd);
	free(k->planes);
	free(k);
}

struct gw_coder *gw_packer_coder(struct gw_packer *k)
{
	return k->coder;
}

uint32_t gw_body_base(const struct gw_tile_changes *c, unsigned width)
{
	uint64_t bits[2] = {0, 0}, places[2] = {0, 0};

	gw_print_run(bits, width, 0, c->old_bits, c->n);
	gw_print_run(places, sizeof *c->at, 0, c->at, c->n);
	return (uint32_t)((bits[0] + places[1]) >> 32);
}

static uint32_t check_of(const uint8_t *body, size_t n)
{
	uint8_t check[CHECK_BYTES];

	gw_hash_of(body, n, check, sizeof check);
	return gw_le32(check);
}

/* base: of the old bits that the payload says steps from; 0 where it says new bits. */
static size_t finish(uint8_t *out, enum gw_patch_mode mode, size_t payload_bytes, uint32_t base)
{
	out[0] = (uint8_t)mode;
	gw_put_le32(out + 1 + payload_bytes, check_of(out, 1 + payload_bytes) ^ base);
	return 1 + payload_bytes + CHECK_BYTES;
}

int gw_body_pack(struct gw_packer *k, const uint8_t *p, size_t n, unsigned width, uint8_t *out, size_t *size)
{
	enum gw_patch_mode mode = width > 1 ? GW_MODE_PLANES : GW_MODE_ZSTD;
	const uint8_t *planes = p;
	size_t got;

	assert(n && n <= RAW_MAX && n % width == 0);
	if (!k->planes)
		k->planes = malloc((size_t)2 * RAW_MAX);
	if (!k->planes)
		return GW_ENOMEM;
	if (mode == GW_MODE_PLANES) {
		gw_planes_split(p, n, width, k->planes);
		planes = k->planes;
	}
	/* It must save something: room for n - 1 bytes. */
	got = gw_planes_code_entropy(k->zstd, planes, n, width, out + 1, n - 1);
	if (gw_planes_may_repeat(p, n, width)) {
		size_t searched = gw_planes_code_repeats(k->zstd, planes, n, k->planes + RAW_MAX, n - 1);

		if (searched && (!got || searched <= got)) {
			memcpy(out + 1, k->planes + RAW_MAX, searched);
			got = searched;
		}
	}
	if (!got) {
		mode = GW_MODE_RAW;
		memcpy(out + 1, p, n);
		got = n;
	}
	*size = finish(out, mode, got, 0);
	return 0;
}

static int is_sparse(size_t coded, const struct gw_tile_changes *c, size_t n, unsigned width)
{
	return coded && coded <= n / SPARSE && c->n <= n / width / 4;
}

int gw_body_may_be_sparse(size_t changes, size_t n)
{
	return changes <= n / SPARSE; /* A change takes about a byte. */
}

size_t gw_body_pack_encoded(struct gw_encoder *e, size_t n, unsigned width, uint8_t *out)
{
	const struct gw_tile_changes c = gw_notes_changes(&e->notes);
	const size_t coded = gw_encoder_end(e, out + 1, n - 1);

	return is_sparse(coded, &c, n, width) ? finish(out, GW_MODE_CODED, coded, gw_body_base(&c, width)) : 0;
}

size_t gw_body_pack_sparse(struct gw_packer *k, const struct gw_model *m, const struct gw_tile_changes *c,
			   const uint8_t *old, const uint64_t *hot, size_t n, unsigned width, uint8_t *out)
{
	size_t coded = 0;

	if (m && gw_body_may_be_sparse(c->n, n))
		coded = gw_tile_code(k->coder, m, old, (uint32_t)(n / width), hot, c, out + 1, n - 1);
	return is_sparse(coded, c, n, width) ? finish(out, GW_MODE_CODED, coded, gw_body_base(c, width)) : 0;
}

int gw_body_pack_tile(struct gw_packer *k, const struct gw_model *m, const struct gw_tile_changes *c,
		      const uint8_t *old, const uint8_t *raw, const uint64_t *hot, size_t n, unsigned width, uint8_t *out, size_t *size)
{
	size_t coded = m ? gw_tile_code(k->coder, m, old, (uint32_t)(n / width), hot, c, out + 1, n - 1) : 0;
	int err;

	/* The new bits by themselves, which regular ones can make shorter, are tried where that costs little beside what is
	 * coded: not where few elements change. */
	if (is_sparse(coded, c, n, width)) {
		*size = finish(out, GW_MODE_CODED, coded, gw_body_base(c, width));
		return 0;
	}
	err = gw_body_pack(k, raw, n, width, out, size);
	if (err || !coded || coded >= *size - GW_BODY_EXTRA)
		return err;
	coded = gw_tile_code(k->coder, m, old, (uint32_t)(n / width), hot, c, out + 1, n - 1);
	*size = finish(out, GW_MODE_CODED, coded, gw_body_base(c, width));
	return 0;
}

int gw_body_open(const uint8_t *p, size_t n, enum gw_patch_mode *mode, const uint8_t **payload, size_t *payload_bytes,
		 uint32_t *base)
{
	if (n < 1 + CHECK_BYTES)
		return GW_ETRUNC;
	*base = check_of(p, n - CHECK_BYTES) ^ gw_le32(p + n - CHECK_BYTES);
	if (*base && p[0] != GW_MODE_CODED)
		return GW_EDIGEST;
	*mode = (enum gw_patch_mode)p[0];
	*payload = p + 1;
	*payload_bytes = n - 1 - CHECK_BYTES;
	return 0;
}

struct gw_unpacker {
	ZSTD_DCtx *zstd;
	uint8_t *planes; /* RAW_MAX, made when first needed */
};

int gw_unpacker_new(struct gw_unpacker **out)
{
	struct gw_unpacker *u = calloc(1, sizeof *u);

	if (u)
		u->zstd = ZSTD_createDCtx();
	if (!u || !u->zstd) {
		free(u);
		return GW_ENOMEM;
	}
	*out = u;
	return 0;
}

void gw_unpacker_free(struct gw_unpacker *u)
{
	if (!u)
		return;
	ZSTD_freeDCtx(u->zstd);
	free(u->planes);
	free(u);
}

/* Exactly one frame that says it holds n bytes, and does. */
static int unzstd(struct gw_unpacker *u, const uint8_t *p, size_t bytes, size_t n, uint8_t *out)
{
	if (ZSTD_getFrameContentSize(p, bytes) != n || ZSTD_findFrameCompressedSize(p, bytes) != bytes)
		return GW_EMALFORMED;
	return ZSTD_decompressDCtx(u->zstd, out, n, p, bytes) == n ? 0 : GW_EMALFORMED;
}

int gw_body_unpack(struct gw_unpacker *u, enum gw_patch_mode mode, const uint8_t *payload, size_t payload_bytes,
		   size_t n, unsigned width, uint8_t *out, const uint8_t **raw)
{
	int err;

	assert(n <= RAW_MAX && n % width == 0);
	switch (mode) {
	case GW_MODE_RAW:
		*raw = payload;
		return payload_bytes == n ? 0 : GW_EMALFORMED;
	case GW_MODE_ZSTD:
		*raw = out;
		return unzstd(u, payload, payload_bytes, n, out);
	case GW_MODE_PLANES:
		if (width < 2)
			return GW_EMALFORMED;
		if (!u->planes)
			u->planes = malloc(RAW_MAX);
		if (!u->planes)
			return GW_ENOMEM;
		err = unzstd(u, payload, payload_bytes, n, u->planes);
		if (!err)
			gw_planes_join(u->planes, n, width, out);
		*raw = out;
		return err;
	default:
		return GW_EMALFORMED;
	}
}
