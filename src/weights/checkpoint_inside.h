/* What checkpoint_files.c, which chooses and maps the files, shares with checkpoint.c, which finds the tensors in them.
 */
#ifndef GW_WEIGHTS_CHECKPOINT_INSIDE_H
#define GW_WEIGHTS_CHECKPOINT_INSIDE_H

#include "base/arena.h"
#include "weights/checkpoint.h"
#include "weights/index.h"
#include "weights/selection.h"

/* A file at the folder's top, mapped. */
struct file {
	char *name;
	int is_shard;
	int mapped;
	struct gw_mapping map;
	struct gw_stat st;	       /* when it was mapped */
	struct gw_safetensors *header; /* of a shard */
	unsigned char *served;	       /* of a shard, while opening: one flag a tensor, in data order */
	uint8_t *text;		       /* a copy of the header or the index, from which it was parsed, or NULL */
	size_t text_bytes, file_bytes;
};

struct gw_checkpoint {
	struct gw_fs *fs;
	char *path;
	gw_checkpoint_filter *also; /* NULL where every file is read */
	const void *also_ctx;
	struct gw_left_out left_out;
	char *second_copy;
	int is_in_series;		/* It keeps the texts and the index, for the next checkpoint. */
	struct gw_checkpoint *previous; /* while opening, or NULL */
	struct gw_index index;
	int is_file;
	struct gw_arena added; /* the files of gw_checkpoint_add_other() */
	struct file *files;    /* bytewise order of names; shards and others mixed */
	uint32_t file_count, file_cap;
	struct gw_shard *shards;
	struct gw_other_file *others;
	uint32_t shard_count, other_count;
	uint32_t *shard_files;	   /* which file a shard is */
	struct gw_tensor *tensors; /* served first, in order of names; behind them the carried ones by shard */
	struct gw_tensor *served;  /* the same, unless they were restated */
	uint32_t tensor_count, served_count;
};

/* Fills c->files and parses the shards' headers. If there is an index, it sets *indexed and fills x, which must be
 * zeroed before and freed afterwards. */
int gw_checkpoint_read_files(struct gw_checkpoint *c, struct gw_index *x, int *indexed, struct gw_diag *why);
void gw_checkpoint_free_file(struct gw_checkpoint *c, struct file *f);

#endif
