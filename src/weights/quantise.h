/*
 * Masters become values and scales (proto/PROJECT.md). Groups are independent, so a weight may be cut between any two
 * and quantised in pieces, on several threads or ranks: the bits are the same.
 */
#ifndef GW_WEIGHTS_QUANTISE_H
#define GW_WEIGHTS_QUANTISE_H

#include "weights/half.h"
#include "weights/rounding.h"
#include "weights/rule.h"

/* The values and the scales of a matrix, each with the bytes from one of its rows to the next. */
struct gw_quantised {
	const uint8_t *p[2];
	uint64_t pitch[2];
	const uint8_t *global; /* or NULL */
};

/* A weight, or a slice that cuts no group; not empty. */
struct gw_matrix {
	const struct gw_format *format; /* not bf16 */
	const uint8_t *p;		/* masters, row by row without gaps */
	unsigned width;			/* 4: fp32, 2: bf16 */
	uint64_t size[2];
	float global, peak; /* If the format has a global scale: that scale as it is stored, and the peak given for it. */
	uint32_t above;	    /* If not 0, the bits of every magnitude in fp32 must be less, or GW_ELIMIT results. */
	const uint8_t *old; /* scales that stay where they fit, or NULL */
	uint64_t old_pitch; /* bytes from one row of them to the next */
	uint64_t rules;
	struct gw_quantised served; /* its previous version, with which the result is compared, or zeros */
	struct gw_quantised origin; /* its first version, whose bits unchanged groups keep, or zeros */
};

/* Sums of squares: of the masters, and of their differences from what is served. */
struct gw_distortion {
	double signal, noise;
};

struct gw_scaling gw_quantise_scaling(const struct gw_matrix *m);
/* values and scales have room for gw_format_bytes. GW_EMALFORMED: a master is infinite or NaN. The later rules of
 * nvfp4 are in weights/nvfp4.h instead. */
int gw_quantise(const struct gw_rounding *with, const struct gw_matrix *m, uint8_t *values, uint8_t *scales);
/* The same by any rule, and groups whose masters are the values of `origin` keep their bits. It adds to `found`. */
int gw_requantise(const struct gw_matrix *masters, uint8_t *values, uint8_t *scales, struct gw_findings *found);
/* Whether n masters are multiples of their peak / top, and not only 0 and the peak. */
int gw_is_on_grid(const uint8_t *p, unsigned width, unsigned n, float top);
struct gw_quantised gw_quantised_at(const struct gw_matrix *m, const uint8_t *values, const uint8_t *scales);
struct gw_quantised gw_quantised_of(const struct gw_weight *w);
/* An element is the product of its code's value and its group's scale, which includes m->global. */
float gw_quantise_code(const struct gw_matrix *m, const struct gw_quantised *q, uint64_t row, uint64_t column);
float gw_quantise_scale(const struct gw_matrix *m, const struct gw_quantised *q, uint64_t row, uint64_t group);
/* Adds that of the result; slow. */
void gw_quantise_distortion(const struct gw_matrix *m, const uint8_t *values, const uint8_t *scales,
			    struct gw_distortion *sum);
/* The message for an error of gw_quantise. */
int gw_quantise_explain(struct gw_diag *why, int err, const char *weight);

/* Rows of a band of about so many elements: whole groups, one at least. */
uint64_t gw_quantise_band_rows(const struct gw_matrix *m, uint64_t elements);
/* So many rows from `first` on, as far as there are any. */
struct gw_matrix gw_quantise_band(const struct gw_matrix *m, uint64_t first, uint64_t rows);

/* The largest magnitude of n masters and `peak`; infinite or NaN where one of them is. */
float gw_quantise_peak(const uint8_t *p, unsigned width, uint64_t n, float peak);
/* The global scale of all weights that are fused, from their peak. `old` stays if it fits. It is as stored, or NULL. */
float gw_quantise_global(const struct gw_format *f, uint64_t rules, float peak, const uint8_t *old);
/* The same, but the served one, which may be NULL, stays if the peak is what it dequantises to. */
float gw_requantise_global(const struct gw_format *f, uint64_t rules, float peak, const uint8_t *old,
			   const uint8_t *served, struct gw_findings *found);
/* These read and write a global scale in the dtype that the format stores. */
float gw_quantise_read_global(const struct gw_format *f, const uint8_t *stored);
void gw_quantise_write_global(const struct gw_format *f, float global, uint8_t out[4]);

#endif
