/* The scan with NEON, which every aarch64 processor has. */
#include "patch/diff/scan_impl.h"

#if defined(__AARCH64EL__)

#include <arm_neon.h>

#include "patch/diff/scan_vectors.h"

static INLINE uint8x16_t changed_bits(const uint8_t *old, const uint8_t *new_bits, size_t at)
{
	return veorq_u8(vld1q_u8(old + at), vld1q_u8(new_bits + at));
}

static INLINE int differs_neon(const uint8_t *old, const uint8_t *new_bits)
{
	const uint8x16_t low = vorrq_u8(changed_bits(old, new_bits, 0), changed_bits(old, new_bits, 16));
	const uint8x16_t high = vorrq_u8(changed_bits(old, new_bits, 32), changed_bits(old, new_bits, 48));
	const uint32x4_t any = vreinterpretq_u32_u8(vorrq_u8(low, high));

	return vgetq_lane_u64(vreinterpretq_u64_u32(vpmaxq_u32(any, any)), 0) != 0;
}

/* Byte i of the result is 1 << i % 8 if it belongs to an element that has changed, and otherwise 0. */
static INLINE uint8x16_t changed_bytes(const uint8_t *old, const uint8_t *new_bits, size_t at, unsigned width)
{
	const uint8x16_t x = changed_bits(old, new_bits, at);
	const uint16x8_t x16 = vreinterpretq_u16_u8(x);
	const uint32x4_t x32 = vreinterpretq_u32_u8(x);
	const uint64x2_t x64 = vreinterpretq_u64_u8(x);
	const uint8x16_t changed = width == 1	? vtstq_u8(x, x)
				   : width == 2 ? vreinterpretq_u8_u16(vtstq_u16(x16, x16))
				   : width == 4 ? vreinterpretq_u8_u32(vtstq_u32(x32, x32))
						: vreinterpretq_u8_u64(vtstq_u64(x64, x64));

	return vandq_u8(changed, vreinterpretq_u8_u64(vdupq_n_u64(0x8040201008040201)));
}

/* NEON has no instruction that takes one bit from each byte. Three rounds of pairwise additions do that here. */
static INLINE size_t append_neon(const struct gw_changes_buf *b, size_t count, const uint8_t *old,
				 const uint8_t *new_bits, unsigned width, uint32_t base)
{
	const uint8x16_t low =
		vpaddq_u8(changed_bytes(old, new_bits, 0, width), changed_bytes(old, new_bits, 16, width));
	const uint8x16_t high =
		vpaddq_u8(changed_bytes(old, new_bits, 32, width), changed_bytes(old, new_bits, 48, width));
	const uint8x16_t all = vpaddq_u8(low, high);

	return append_marked(b, count, old, new_bits, vgetq_lane_u64(vreinterpretq_u64_u8(vpaddq_u8(all, all)), 0),
			     width, base);
}

static uint64_t sum_neon(const uint8_t *p, size_t bytes)
{
	return sum_words(p, bytes);
}

static size_t run_neon(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits, size_t n,
		       unsigned width, uint32_t base, uint64_t *sum, ptrdiff_t new_ahead)
{
	return by_width(differs_neon, append_neon, b, count, old, new_bits, n, width, base, sum, new_ahead);
}

const struct gw_scan_ops *gw_scan_neon(void)
{
	static const struct gw_scan_ops ops = {run_neon, sum_neon};

	return &ops;
}

#else

const struct gw_scan_ops *gw_scan_neon(void)
{
	return NULL;
}

#endif
