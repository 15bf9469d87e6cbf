/*
 * How few bits a stateless coder could take that knows the old bits: the plug-in entropy of what changed.
 * Classes of an element: its old exponent (floats of 2 bytes or more), its old code
 * without the sign (floats of one byte), one class for all (anything else); pooled over all tensors of a dtype.
 *
 * If k of a class's n elements change, their places take n·H(k/n) bits, and their steps take k times the entropy of the
 * signed distances in value order. The bound leaves out the parameters, at ½·log2 of the sample's size for each.
 * Godwit can be slightly below it, because its gaps also exploit that changes cluster in rows.
 */
#ifndef GW_BENCH_BOUND_H
#define GW_BENCH_BOUND_H

#include "pair.h"

struct bench_bound {
	uint64_t elements, changed;
	double place_bits, step_bits; /* in all */
	double parameter_bits;	      /* what the shares themselves would cost: half a log of n each */
};

/* Added up over all dtypes of the pair. */
int bench_bound(const struct bench_pair *p, struct bench_bound *out);

#endif
