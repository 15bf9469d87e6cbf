/*
 * The formats in which engines serve weights: which tensors a weight becomes, and which weights do (proto/PROJECT.md).
 * A weight is a matrix "MODULE.weight"; the names of its tensors are its own with a suffix, or MODULE with a suffix
 * that begins with a dot.
 */
#ifndef GW_WEIGHTS_FORMAT_H
#define GW_WEIGHTS_FORMAT_H

#include "weights/checkpoint.h"

/* The formats of one scheme share their rules (weights/rule.h). */
enum gw_scheme {
	GW_SCHEME_BF16,
	GW_SCHEME_FP8,
	GW_SCHEME_NVFP4,
	GW_SCHEME_MXFP4,
	GW_SCHEME_INT4,
	GW_SCHEME_MXFP8,
	GW_SCHEME_FP8_TENSOR,	 /* It has a global scale and no others, so each element is a group. */
	GW_SCHEME_NVFP4_INVERSE, /* The global scale divides the values instead of multiplying them. */
	GW_SCHEME_COUNT,
};

/* The tensors of a quantised weight. */
enum gw_stored {
	GW_STORED_VALUES,
	GW_STORED_SCALES,
	GW_STORED_GLOBAL,
	GW_STORED_SHAPE,
	GW_STORED_INPUT_SCALE, /* No format makes this one, but a projection may copy it from its reference. */
	GW_STORED_COUNT,
};

enum { GW_FORMAT_NAME_MAX = GW_SAFETENSORS_NAME_MAX + 32, GW_FUSED_MAX = 3 };

struct gw_format {
	const char *name;
	enum gw_scheme scheme;
	unsigned group_rows, group_cols; /* what has one scale; 0 columns: all */
	unsigned packed;		 /* values in a storage element; above 1, groups must be whole */
	struct {
		const char *suffix; /* NULL: the format has no such tensor */
		enum gw_dtype dtype;
	} stored[GW_STORED_COUNT];
};

/* A quantised weight of a checkpoint. */
struct gw_weight {
	const struct gw_format *format;
	const struct gw_tensor *stored[GW_STORED_COUNT];
	uint64_t size[2];
	/* If not 0, it is a stack of so many matrices, whose rows `size` counts together. The masters then have the
	 * shape [experts, columns, rows], as in gpt-oss. */
	uint64_t experts;
};

/* Whether the tensors that `find` returns hold a weight of that name, which is not empty, in any known layout. */
int gw_format_weight(const struct gw_tensor *(*find)(const void *ctx, const char *name), const void *ctx,
		     const char *name, struct gw_weight *out);
int gw_format_weight_in(const struct gw_checkpoint *c, const char *name, struct gw_weight *out);
/* The name of the weight whose values a tensor of that name would hold. Returns out. */
const char *gw_format_weight_name(const char *values, char out[GW_FORMAT_NAME_MAX]);
/* Writes the contents of GW_STORED_SHAPE. */
void gw_format_put_shape(const struct gw_format *f, const uint64_t size[2], uint8_t out[16]);
/* Whether a weight's columns must be a multiple of its groups'. */
int gw_format_has_whole_groups(const struct gw_format *f);
/* Whether gw_format_at has it. Other programs' layouts are written only like a checkpoint that has them. */
int gw_format_is_own(const struct gw_format *f);

/* Stands for the formats of a reference that has several. It is not our own, and no weight has it. */
const struct gw_format *gw_format_mixed(void);
/* NULL behind the last. */
const struct gw_format *gw_format_at(unsigned i);
/* GW_EINVAL lists those that there are. */
int gw_format_find(const struct gw_format **out, const char *name, struct gw_diag *why);

/* Names of weights have at most GW_SAFETENSORS_NAME_MAX bytes. Returns out. */
const char *gw_format_name(const struct gw_format *f, enum gw_stored which, const char *weight,
			   char out[GW_FORMAT_NAME_MAX]);
/* The shape that a matrix of that size has there; returns the rank. Where a slice starts maps the same way. */
unsigned gw_format_shape(const struct gw_format *f, enum gw_stored which, const uint64_t size[2], uint64_t out[2]);
uint64_t gw_format_bytes(const struct gw_format *f, enum gw_stored which, const uint64_t size[2]);

/* The length of MODULE in "MODULE.weight"; 0 for any other name. */
size_t gw_format_module(const char *name);
/* Whether the tensor belongs to the checkpoint's draft model (proto/FOLDERS.md), and not to the policy. */
int gw_format_is_draft(const char *name);
/* Whether it stays unquantised by default: embeddings, heads and the like. */
int gw_format_leaves(const char *name);
/* Whether the name contains one of the words, which are separated by commas and may be NULL. */
int gw_format_holds_any(const char *name, const char *words);
/* Whether a part of the name matches one of the shell patterns, which are separated by commas and may be NULL. */
int gw_format_matches(const char *name, const char *patterns);
/* Whether engines hold it in fp32 in a model of bf16. */
int gw_format_stays_f32(const char *name);
/* Name i of the weights that engines fuse with this one, itself among them; NULL behind the last. */
const char *gw_format_fused(const char *weight, unsigned i, char out[GW_FORMAT_NAME_MAX]);
/* A number below 8 for their kind. It is stored (weights/rule.h). */
unsigned gw_format_fused_set(const char *weight);
/* For the first of them the module that they become, else NULL. */
const char *gw_format_fusion(const char *weight, char out[GW_FORMAT_NAME_MAX]);

/* Names the i-th tensor with which other quantisers change the meaning of a weight's codes, or returns NULL after the
 * last. A weight that has such a tensor is in none of these formats. */
const char *gw_format_calibration(const char *weight, unsigned i, char out[GW_FORMAT_NAME_MAX]);

#endif
