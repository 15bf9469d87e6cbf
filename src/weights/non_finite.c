#include "weights/non_finite.h"

#include <string.h>

#include "base/num.h"

/* A value is not finite if (bits & mask) == pattern. It is then infinite if its type has a mantissa mask and none of
 * those bits is set. The fp8 types follow "FP8 Formats for Deep Learning" and the OCP's Microscaling Formats. */
struct encoding {
	unsigned bits;
	uint64_t mask, pattern, mantissa;
};

static const struct encoding encodings[] = {
	[GW_DT_F8_E5M2] = {8, 0x7c, 0x7c, 0x03},
	[GW_DT_F8_E4M3] = {8, 0x7f, 0x7f, 0},
	[GW_DT_F8_E8M0] = {8, 0xff, 0xff, 0},
	[GW_DT_F8_E4M3FNUZ] = {8, 0xff, 0x80, 0},
	[GW_DT_F8_E5M2FNUZ] = {8, 0xff, 0x80, 0},
	[GW_DT_F16] = {16, 0x7c00, 0x7c00, 0x03ff},
	[GW_DT_BF16] = {16, 0x7f80, 0x7f80, 0x007f},
	[GW_DT_F32] = {32, 0x7f800000, 0x7f800000, 0x007fffff},
	[GW_DT_C64] = {32, 0x7f800000, 0x7f800000, 0x007fffff},
	[GW_DT_F64] = {64, 0x7ffULL << 52, 0x7ffULL << 52, (1ULL << 52) - 1},
};

static const struct encoding *encoding_of(const char *name, enum gw_dtype dtype)
{
	const char *leaf = strrchr(name, '.');

	if (dtype == GW_DT_U8 && strstr(leaf ? leaf : name, "scale"))
		dtype = GW_DT_F8_E8M0;
	return (size_t)dtype < sizeof encodings / sizeof *encodings && encodings[dtype].bits ? &encodings[dtype] : NULL;
}

static unsigned severity(const struct encoding *e, uint64_t value)
{
	if ((value & e->mask) != e->pattern)
		return 0;
	return e->mantissa && !(value & e->mantissa) ? 1 : 2;
}

/* Missing bytes are zeros, which are finite in every type. */
static uint64_t word_at(const uint8_t *p, size_t at, size_t bytes)
{
	uint8_t word[8] = {0};

	memcpy(word, p + at, gw_min_u64(sizeof word, bytes - at));
	return gw_le64(word);
}

/* Tests all values of a word at once: a value that is not finite leaves a lane of zeros, which borrows. */
static int has_any(const struct encoding *e, const uint8_t *p, size_t bytes)
{
	const uint64_t ones = UINT64_MAX / (UINT64_MAX >> (64 - e->bits));
	const uint64_t mask = e->mask * ones, pattern = e->pattern * ones;
	uint64_t lanes = (word_at(p, bytes / 8 * 8, bytes) & mask) ^ pattern, borrows = (lanes - ones) & ~lanes;

	for (size_t at = 0; at + 8 <= bytes; at += 8) {
		lanes = (gw_le64(p + at) & mask) ^ pattern;
		borrows |= (lanes - ones) & ~lanes;
	}
	return (borrows & ones << (e->bits - 1)) != 0;
}

void gw_non_finite_add(struct gw_non_finite *sum, const char *name, enum gw_dtype dtype, const uint8_t *old_bits,
		       const uint8_t *new_bits, size_t bytes)
{
	const struct encoding *e = bytes ? encoding_of(name, dtype) : NULL;

	if (!e || !(has_any(e, new_bits, bytes) || (old_bits && has_any(e, old_bits, bytes))))
		return;
	for (size_t at = 0; at < bytes; at += 8) {
		const uint64_t old_word = old_bits ? word_at(old_bits, at, bytes) : 0;
		const uint64_t new_word = word_at(new_bits, at, bytes);

		for (unsigned shift = 0; shift < 64; shift += e->bits) {
			const unsigned before = severity(e, old_word >> shift), after = severity(e, new_word >> shift);

			sum->rose += after > before ? after - before : 0;
			sum->fell += after < before ? before - after : 0;
			sum->nans += after == 2 && before != 2;
		}
	}
}
