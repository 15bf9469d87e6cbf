/* What the tests of layouts share: specs in few words, random ones, and the page's formula taken literally. */
#ifndef GW_TESTS_PATCH_LAYOUT_H
#define GW_TESTS_PATCH_LAYOUT_H

#include <string.h>

#include "base/num.h"
#include "base/rng.h"
#include "patch/device/layout.h"
#include "tests/unit/support/unit.h"

#define DIGITS(...)                                                                                                    \
	(const struct gw_digit[]){__VA_ARGS__}, sizeof((const struct gw_digit[]){__VA_ARGS__}) / sizeof(struct gw_digit)

struct gw_layout layout_spec(unsigned width, unsigned unit_bits, enum gw_codec codec);
void layout_digits(struct gw_layout *spec, unsigned axis, const struct gw_digit *digit, size_t n);
struct gw_layout *layout_make(const struct gw_layout *spec);
/* Expects the refusal's text to hold `says`. */
void layout_refused(const struct gw_layout *spec, const char *says);
void layout_unfit(const struct gw_layout *l, const uint64_t from[2], const uint64_t n[2], int err, const char *says);

/* The page's formula. */
uint64_t layout_naive(const struct gw_layout *l, uint64_t r, uint64_t c, unsigned p);

/* A random layout and a range that fits it. Its tables are the caller's to free (layout_random_free). */
struct layout_case {
	struct gw_layout spec;
	struct gw_layout *l;
	uint64_t from[2], n[2];
};
void layout_random(struct layout_case *k, struct gw_rng *rng, uint64_t extent);
void layout_random_free(struct layout_case *k);

TCase *layout_worked_cases(void);
TCase *layout_device_cases(void);

#endif
