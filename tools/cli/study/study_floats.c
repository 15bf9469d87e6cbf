/* Which floats change, and by how much. */
#include <string.h>

#include "base/num.h"
#include "tools/cli/study/study.h"

const struct study_float study_floats[STUDY_FLOATS] = {
	{GW_DT_F8_E4M3, 3, 7}, {GW_DT_F8_E5M2, 2, 15}, {GW_DT_BF16, 7, 127}, {GW_DT_F16, 10, 15}, {GW_DT_F32, 23, 127},
};

struct pair {
	struct study_tally *tallies;
	const struct gw_checkpoint *old, *new_;
};

static uint32_t bits_at(const uint8_t *p, unsigned width)
{
	return width == 1 ? *p : width == 2 ? gw_le16(p) : gw_le32(p);
}

/* log2 of how many numbers they are apart; the two zeros are neighbours. */
static unsigned ulps_class(uint32_t a, uint32_t b, uint32_t sign)
{
	uint32_t ulps = (a ^ b) & sign ? (a & ~sign) + (b & ~sign) + 1 : a > b ? a - b : b - a;

	return (unsigned)gw_min_u64(31 - (unsigned)__builtin_clz(ulps), STUDY_ULPS - 1);
}

static void count(struct study_tally *t, const struct study_float *f, const uint8_t *old, const uint8_t *new_,
		  uint64_t bytes)
{
	unsigned width = gw_dtype_width(f->dtype);
	uint32_t sign = 1u << (8 * width - 1);

	for (uint64_t at = 0; at < bytes; at += width) {
		uint32_t a = bits_at(old + at, width), b = bits_at(new_ + at, width),
			 exponent = (a & ~sign) >> f->mantissa;

		t->elements[exponent]++;
		if (a != b) {
			t->changed[exponent]++;
			t->ulps[ulps_class(a, b, sign)]++;
		}
	}
}

static int tally_tensor(void *arg, size_t i, unsigned worker)
{
	const struct pair *p = arg;
	const struct gw_tensor *t = gw_checkpoint_tensor(p->new_, (uint32_t)i),
			       *old = gw_checkpoint_find(p->old, t->name);

	if (!old || old->dtype != t->dtype || old->rank != t->rank ||
	    (t->rank && memcmp(old->shape, t->shape, t->rank * sizeof *t->shape)))
		return 0;
	for (unsigned f = 0; f < STUDY_FLOATS; f++)
		if (study_floats[f].dtype == t->dtype)
			count(&p->tallies[worker * STUDY_FLOATS + f], &study_floats[f], old->p, t->p, t->bytes);
	return 0;
}

int study_tally(struct study_tally *tallies, struct gw_pool *pool, const struct gw_checkpoint *old,
		const struct gw_checkpoint *new_)
{
	return pool->run(pool, gw_checkpoint_tensors(new_), tally_tensor, &(struct pair){tallies, old, new_});
}
