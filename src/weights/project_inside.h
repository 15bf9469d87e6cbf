/* Inside a projection: project_plan.c decides, project_bands.c converts tensors, project.c writes them,
 * project_config.c the JSON beside them, and project_stream.c passes them on instead. */
#ifndef GW_WEIGHTS_PROJECT_INSIDE_H
#define GW_WEIGHTS_PROJECT_INSIDE_H

#include "base/arena.h"
#include "weights/project.h"

enum { GW_PROJECT_PLAN_BYTES = 1 << 30 };

enum gw_treatment { GW_COPIED, GW_CAST, GW_QUANTISED };

struct gw_project_output {
	struct gw_safetensors_spec spec; /* without a name: there is none */
	uint64_t shape[2];
	uint64_t at, bytes; /* in its shard's data */
	const uint8_t *old; /* of scales that may stay, or of an input scale, which does */
};

/* A tensor of the masters, and what it becomes. */
struct gw_project_item {
	const struct gw_tensor *master;
	enum gw_treatment treatment;
	const struct gw_format *format; /* if it is quantised */
	struct gw_weight like;		/* in the reference, if that has this format, or else zeros */
	int measured;			/* `peak` and `global` are known, or about to be */
	float peak, fused_peak, global;
	struct gw_project_output out[GW_STORED_COUNT];
};

struct gw_projection {
	const struct gw_checkpoint *masters;
	const struct gw_project_options *opt;
	struct gw_checkpoint *origin; /* the run's first checkpoint, or NULL */
	struct gw_fs *fs;
	struct gw_pool *pool;
	struct gw_diag *why;
	struct gw_arena arena;
	struct gw_project_item *items; /* in order of names */
	uint32_t count;
	struct gw_project_report report;
};

/* --- project_plan.c --- */
int gw_project_plan(struct gw_projection *p);
/* If the tensor holds stacked experts, returns the length of the name of their block, and otherwise 0. */
size_t gw_project_stacked_in(const struct gw_tensor *t);
/* Gives the outputs of a shard their places, and appends its header. */
int gw_project_header(struct gw_projection *p, uint32_t shard, struct gw_wr *w);
/* Lists a weight and those that are fused with it, and returns their number. */
unsigned gw_project_fused(const struct gw_projection *p, const struct gw_project_item *item,
			  struct gw_project_item *out[GW_FUSED_MAX]);

/* --- project_bands.c --- */
struct gw_project_store {
	int (*wants)(void *ctx, const struct gw_project_item *item);
	/* Takes bytes `at` to `at + n` of an output, on a worker. */
	int (*put)(void *ctx, const struct gw_project_output *o, uint64_t at, const uint8_t *p, uint64_t n, unsigned worker);
	void *ctx;
};
int gw_project_convert(struct gw_projection *p, const struct gw_project_store *to);

/* --- project_like.c --- */
int gw_project_is_master(const struct gw_tensor *t);
/* Whether the reference holds a quantised weight of these masters' name and shape. */
int gw_project_weight_like(const struct gw_checkpoint *reference, const struct gw_tensor *t, struct gw_weight *w);
/* The format in which the reference holds the weight, or NULL if it does not hold it quantised. */
const struct gw_format *gw_project_quantised_as(const struct gw_checkpoint *reference, const struct gw_tensor *t);
/* If the reference holds the weight quantised in none of the formats, returns a tensor of it that shows this. */
const struct gw_tensor *gw_project_foreign(const struct gw_checkpoint *reference, const struct gw_tensor *t);
/* The dtype to which an unquantised tensor is rounded. It is the tensor's own if it is to be copied. */
enum gw_dtype gw_project_dtype_like(const struct gw_checkpoint *reference, const struct gw_tensor *t);

/* --- project_config.c --- */
int gw_project_config(const struct gw_projection *p, const struct gw_other_file *old, struct gw_wr *w);
int gw_project_index(const struct gw_projection *p, struct gw_wr *w);

#endif
