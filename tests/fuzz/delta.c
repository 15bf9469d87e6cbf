/*
 * An index is refused, or says what its delta is. A tensor is decoded exactly where a plain second decoder, which holds
 * all in memory, takes it, and to the same bytes; under another checksum it never is.
 *
 * Input: an index, from '{' on; or a byte of flags, a byte for the tensor's size, and its delta.
 */
#include "fuzz.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>
#include <xxhash.h>
#include <zlib.h>
#include <zstd.h>

#include "base/buf.h"
#include "export/delta.h"

/* FRAME: the delta is compressed already. LARGE: the size counts KiB, so that a tensor has several chunks. */
enum { OVERWRITE = 1, ADLER = 2, FRAME = 4, LARGE = 8, MAX = 256 * 1024 };

const char fuzz_name[] = "delta";

static uint8_t old[MAX], want[MAX], got[MAX], other[5 * MAX + 4];
static size_t got_n;

static int put(void *ctx, uint64_t at, const uint8_t *p, size_t n)
{
	assert(at == got_n && at + n <= ((const struct gw_delta_tensor *)ctx)->bytes);
	memcpy(got + at, p, n);
	got_n += n;
	return 0;
}

static int plain_xor(const uint8_t *p, size_t n, size_t bytes)
{
	for (size_t i = 0; i < n && i < bytes; i++)
		want[i] ^= p[i];
	return n == bytes;
}

static int plain_overwrite(const uint8_t *p, size_t n, size_t bytes)
{
	struct gw_rd r;
	size_t count;

	gw_rd_init(&r, p, n);
	count = gw_rd_u32(&r);
	for (size_t i = 0, floor = 0; 4 + 5 * count <= n && i < count; i++) {
		size_t place = gw_rd_u32(&r);

		if (place < floor || place >= bytes)
			return 0;
		want[place] = p[4 + 4 * count + i];
		floor = place + 1;
	}
	return n == 4 + 5 * count;
}

static void set_sum(struct gw_delta_tensor *t, int adler)
{
	XXH128_hash_t h = XXH3_128bits(want, t->bytes);

	if (adler)
		(void)snprintf(t->sum, sizeof t->sum, "%08lx", adler32_z(1, want, t->bytes));
	else
		(void)snprintf(t->sum, sizeof t->sum, "%016llx%016llx", (unsigned long long)h.high64,
			       (unsigned long long)h.low64);
}

static int decode(const struct gw_delta *d, struct gw_delta_tensor *t)
{
	got_n = 0;
	t->ctx = t;
	return gw_delta_decode(d, t, NULL);
}

static void tensor(unsigned flags, size_t bytes, const uint8_t *p, size_t n)
{
	struct gw_delta d = {.encoding = flags & OVERWRITE ? GW_DELTA_OVERWRITE : GW_DELTA_XOR,
			     .checksum = flags & ADLER ? GW_DELTA_ADLER32 : GW_DELTA_XXH3_128};
	struct gw_delta_tensor t = {.frame = p, .frame_bytes = n, .old = old, .bytes = bytes, .put = put};
	int good, err;

	if (flags & FRAME) {
		n = ZSTD_decompress(other, sizeof other, p, n);
		p = other;
	} else {
		t.frame_bytes = ZSTD_compress(other, sizeof other, p, n, 1);
		t.frame = other;
	}
	memcpy(want, old, bytes);
	good = !ZSTD_isError(n) && (flags & OVERWRITE ? plain_overwrite : plain_xor)(p, n, bytes);
	set_sum(&t, (flags & ADLER) != 0);
	err = decode(&d, &t);
	assert(flags & FRAME || good == !err); /* zstd's own two ways to read differ on odd frames */
	if (err || !good)
		return;
	assert(got_n == bytes && !memcmp(got, want, bytes));
	t.sum[0] ^= 1;
	assert(decode(&d, &t) == GW_EDIGEST);
	t.sum[0] ^= 1;
	t.frame = NULL;
	t.old = want;
	assert(!decode(&d, &t) && !got_n);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_delta d;

	for (size_t i = 0; !old[MAX - 1]; i++)
		old[i] = (uint8_t)(i % 251 + 1);
	if (n < 2 || n > MAX)
		return -1;
	if (p[0] != '{')
		tensor(p[0], (size_t)p[1] << (p[0] & LARGE ? 10 : 0), p + 2, n - 2);
	else if (!gw_delta_parse(&d, p, n, NULL) && d.encoding)
		assert(d.base_version < d.version && d.version <= INT64_MAX);
	return 0;
}
