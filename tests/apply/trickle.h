/* A copy of a patch whose bodies arrive in small pieces and in random order. Bytes that have not arrived are wrong. */
#ifndef TESTS_APPLY_TRICKLE_H
#define TESTS_APPLY_TRICKLE_H

#include <stddef.h>

#include "base/rng.h"
#include "patch/codec/arriving.h"

struct trickle {
	struct gw_arriving arriving;
	const uint8_t *source;
	uint8_t *bytes, *has; /* the copy, and a flag for each piece */
	size_t n, missing;    /* bytes; pieces */
	unsigned waits;
	struct gw_rng rng;
};

/* The header and the tables are there from the start. It aborts without memory. */
void trickle_init(struct trickle *t, const uint8_t *patch, size_t n, uint64_t seed);
void trickle_free(struct trickle *t);

#endif
