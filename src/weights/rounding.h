/*
 * Rounding of masters (fp32 or bf16, by their width; at any alignment) to small numbers: always to the nearest, ties to
 * even. The scalar kernels are the reference; all others give the same bits.
 */
#ifndef GW_WEIGHTS_ROUNDING_H
#define GW_WEIGHTS_ROUNDING_H

#include "base/num.h"
#include "weights/arithmetic.h"

/* GW_CODE_INT4 first rounds the quotients of bf16 masters to bf16, and GW_CODE_INT4_DIRECT does not. */
enum gw_code { GW_CODE_E4M3, GW_CODE_E2M1, GW_CODE_INT4, GW_CODE_INT4_DIRECT };

enum { GW_ROW_ONE_GROUP = 63 };

/* Element i belongs to group i >> shift. Groups have 32, 128 or all elements; those of E2M1 may have 16, and are whole.
 */
struct gw_row {
	const uint8_t *p;
	uint64_t n;
	unsigned width, shift;
	const uint8_t *next; /* as many bytes that will be wanted soon */
};

/* A divisor, prepared for a shorter way to E4M3. */
struct gw_ramp {
	uint8_t lifts[16];
	uint16_t offset, least;
	float divisor, reciprocal;
};

struct gw_rounding {
	const char *name;
	/* fp32 to bf16. */
	void (*cast)(const uint8_t *p, uint64_t n, uint8_t *out);
	/* Raises peaks[g] to the largest magnitude of group g, as bits of fp32: so NaN is the largest of all. */
	void (*peaks)(const struct gw_row *r, uint32_t *peaks);
	/* Codes of element / divisors[g], which is below 2^31; saturating. Codes of 4 bits: n is even, low nibble
	 * first. */
	void (*encode)(const struct gw_row *r, enum gw_code code, const float *divisors, uint8_t *out);
	/* The same for E4M3, faster where a group has a thousand elements. Both may be NULL. */
	void (*ramp)(float divisor, struct gw_ramp *out);
	void (*encode_ramps)(const struct gw_row *r, const struct gw_ramp *ramps, uint8_t *out);
};

extern const struct gw_rounding gw_rounding_scalar;
/* NULL where the processor has not the instructions. */
const struct gw_rounding *gw_rounding_avx2(void);
const struct gw_rounding *gw_rounding_best(void);

float gw_code_value(enum gw_code code, unsigned bits);

static inline float gw_master_at(const uint8_t *p, unsigned width, uint64_t i)
{
	return gw_f32_of(width == 4 ? gw_le32(p + 4 * i) : (uint32_t)gw_le16(p + 2 * i) << 16);
}

#endif
