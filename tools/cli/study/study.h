/*
 * `godwit study`: what changes between the versions of a run. A study is rows of one kind, in sections; table, JSON,
 * CSV and plot all show these rows. Sizes are those of real patches.
 */
#ifndef GW_TOOLS_STUDY_H
#define GW_TOOLS_STUDY_H

#include "base/buf.h"
#include "base/map.h"
#include "tools/cli/cmd.h"
#include "weights/checkpoint.h"

/* All but the distances are of consecutive versions. */
enum study_by { BY_STEP, BY_DISTANCE, BY_DTYPE, BY_TENSOR, BY_EXPONENT, BY_ULPS, STUDY_SECTIONS };

/* Sums over pairs of versions. Elements are storage elements. */
struct study_row {
	enum gw_dtype dtype; /* none for steps and distances */
	int number;	     /* the newer version; the distance; the exponent; 1, 2, 4 … ulps, up to the next */
	uint64_t pairs, elements, changed;
	uint64_t raw_bytes, patch_bytes, tiles, dense_tiles; /* not of exponents and ulps */
	char name[];					     /* of a tensor */
};

struct study {
	struct gw_map rows[STUDY_SECTIONS]; /* of struct study_row; in the order in which they are shown */
};

/* --- study_count.c --- */
/* Of the checkpoints that a's arguments name. scratch: a file that it may write. s is to be freed either way. */
int study_count(struct study *s, struct args *a, struct gw_pool *pool, unsigned distance_max, const char *scratch);
void study_free(struct study *s);
/* Walks a section: *at starts as 0; NULL at the end. */
const struct study_row *study_next(const struct study *s, enum study_by by, size_t *at);

/* --- study_floats.c --- */
enum { STUDY_EXPONENTS = 256, STUDY_ULPS = 9, STUDY_FLOATS = 5 };

extern const struct study_float {
	enum gw_dtype dtype;
	unsigned mantissa;
	int bias;
} study_floats[STUDY_FLOATS];

/* By the old value's exponent field, and by the change's size. */
struct study_tally {
	uint64_t elements[STUDY_EXPONENTS], changed[STUDY_EXPONENTS], ulps[STUDY_ULPS];
};

/* Adds a pair to tallies[worker * STUDY_FLOATS + float]. */
int study_tally(struct study_tally *tallies, struct gw_pool *pool, const struct gw_checkpoint *old,
		const struct gw_checkpoint *new_);

/* --- study_report.c, study_plot.c --- */
/* 0 where the whole is. */
double study_percent(uint64_t part, uint64_t whole);
void study_table(const struct study *s);
json_t *study_json(const struct study *s);
void study_csv(const struct study *s, struct gw_wr *w);
void study_svg(const struct study *s, struct gw_wr *w);

#endif
