/*
 * The served view of a training checkpoint (proto/PROJECT.md): a folder of a folder, a file of a file, whole or not at
 * all. Weights go through in bands, so a worker needs a few MiB whatever the model. Any pool gives the same bytes.
 */
#ifndef GW_WEIGHTS_PROJECT_H
#define GW_WEIGHTS_PROJECT_H

#include "base/pool.h"
#include "base/progress.h"
#include "weights/checkpoint.h"
#include "weights/quantise.h"

/* Supplies the masters that are not in one piece, whose `p` is NULL. They have rank 3, so they are never quantised. */
struct gw_project_reader {
	/* Copies n bytes of whole elements, from `at` on. It is called on any worker. */
	void (*read)(const void *ctx, const struct gw_tensor *t, uint64_t at, uint64_t n, uint8_t *out);
	const void *ctx;
};

struct gw_project_options {
	const struct gw_format *format;	 /* NULL, with `like` and `weights_only`, gives each weight its own */
	const char *leave;		 /* words, separated by commas, in the names of weights to leave unquantised */
	const char *skip;		 /* shell patterns, separated by commas, for further weights to leave unquantised */
	const struct gw_checkpoint *like; /* if not NULL, each tensor is stored as this checkpoint stores it */
	uint64_t rules;			 /* of `like` */
	int weights_only;		 /* for a stream, which also passes on tensors that are quantised already */
	void (*left)(void *ctx, const char *weight); /* if not NULL, called for each matrix that stays unquantised */
	void *left_ctx;
	const struct gw_checkpoint *old; /* a projection whose scales stay where they fit, or NULL */
	struct gw_project_reader reader;
	int measure;			 /* the distortion */
	struct gw_progress *watch;	 /* may be NULL */
};

struct gw_project_report {
	uint32_t quantised, cast, copied; /* tensors of the masters */
	uint64_t master_bytes, bytes;	  /* of tensors */
	struct gw_distortion distortion;  /* of those quantised */
	struct gw_findings findings;
};

/* GW_EEXIST where path is there; GW_EUNSUP names a tensor that the format cannot hold. */
int gw_project(const struct gw_checkpoint *masters, struct gw_fs *fs, struct gw_pool *pool,
	       const struct gw_project_options *opt, const char *path, struct gw_project_report *report,
	       struct gw_diag *why);

/* What gw_project would write without `like`, from the masters' headers alone. */
struct gw_project_outline {
	uint64_t elements; /* of storage */
	uint64_t bytes;	   /* of all files, roughly */
};
/* Appends the new config.json to `config`, if the masters have one. */
int gw_project_outline(const struct gw_checkpoint *masters, const struct gw_project_options *opt,
		       struct gw_project_outline *out, struct gw_wr *config, struct gw_diag *why);

/* A projection like a reference, without files. *out is NULL if no tensor needs converting, and is otherwise to be
 * freed after an error too. Errors of all these calls go to `why`. */
struct gw_project_stream;
int gw_project_stream_new(struct gw_project_stream **out, const struct gw_checkpoint *masters,
			  struct gw_project_reader reader, const struct gw_checkpoint *like, uint64_t rules,
			  struct gw_pool *pool, struct gw_diag *why);
/* The tensors that it makes. Those that are copied have the masters' `p`, and for the others it is NULL. */
const struct gw_checkpoint *gw_project_stream_result(const struct gw_project_stream *s);
/* Gives the sink the bits of those whose `p` is NULL. `origin` is where the run's first checkpoint was. */
int gw_project_stream_run(struct gw_project_stream *s, struct gw_fs *fs, const char *origin,
			  const struct gw_tensor_sink *sink, struct gw_findings *found);
void gw_project_stream_free(struct gw_project_stream *s);

/* Whether the reference stores the master weight in a narrower dtype, or quantised. */
int gw_project_would_convert(const struct gw_checkpoint *reference, const struct gw_tensor *master);
/* The format in which the reference holds the masters. It is bf16 if none of them is quantised, and is not our own if
 * there are several. */
int gw_project_format_of(const struct gw_format **out, const struct gw_checkpoint *reference,
			 const struct gw_checkpoint *masters, struct gw_diag *why);

#endif
