/*
 * A checkpoint: one .safetensors file, or a folder of them in Hugging Face layout.
 *
 * Shards are the regular files *.safetensors at the folder's top, and those that
 * model.safetensors.index.json names (plain base names only). With an index, the index is the authority:
 * a tensor is *served* from the shard that the index gives it to, and must be there; whatever else a shard
 * holds is *carried*, not served. Without an index all tensors are served, and a name that occurs twice is
 * an error. The index's "total_size" is advisory.
 *
 * Other regular files at the top (config, tokenizer, the index itself), up to 64 MiB each, travel along
 * whole. Symbolic links to files are followed, and the path itself may be a link.
 *
 * Everything is mapped, nothing is copied but the headers' tables. A file that shrinks meanwhile reads as
 * zeros: whoever computed something from the bytes calls gw_checkpoint_check before believing it.
 */
#ifndef GW_WEIGHTS_CHECKPOINT_H
#define GW_WEIGHTS_CHECKPOINT_H

#include <stddef.h>
#include <stdint.h>

#include "base/file.h"
#include "base/pool.h"
#include "weights/dtype.h"
#include "weights/safetensors.h"

enum {
	GW_OTHER_FILE_MAX = 64 * 1024 * 1024, /* bytes each */
	GW_CHECKPOINT_SHARDS_MAX = 1024,
	GW_CHECKPOINT_OTHERS_MAX = 512,
};

#define GW_INDEX_NAME "model.safetensors.index.json"

/* A tensor of a shard; it and all it points to are the checkpoint's. */
struct gw_tensor {
	const char *name; /* UTF-8, NUL-terminated */
	const uint64_t *shape;
	const uint8_t *p; /* its bytes in the shard's mapping, at any alignment */
	uint64_t bytes;
	uint64_t offset;  /* of p in the shard's file */
	uint32_t shard;
	uint8_t rank;
	uint8_t dtype;    /* enum gw_dtype */
};

struct gw_shard {
	const char *name;              /* base name */
	const uint8_t *p;              /* the whole file */
	uint64_t bytes;
	const struct gw_safetensors *header;
	const struct gw_tensor *carried; /* the shard's tensors that are not served, in data order */
	uint32_t carried_count;
};

struct gw_other_file {
	const char *name; /* base name */
	const uint8_t *p;
	uint64_t bytes;
};

/* Takes bytes `at` to `at + n` of a tensor. Several workers may call it at once. */
struct gw_tensor_sink {
	int (*put)(void *ctx, const char *tensor, uint64_t at, const uint8_t *p, uint64_t n, unsigned worker);
	void *ctx;
};

struct gw_checkpoint;

/* Reads every file, and refuses subdirectories. This is for directories that Godwit wrote, and for --as-is. */
int gw_checkpoint_open(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, struct gw_diag *why);
/* Reads a user's directory. It leaves out what engines do not need, and refuses ambiguous weights (proto/FOLDERS.md). */
int gw_checkpoint_open_model(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, struct gw_diag *why);
/* The same, but the files for which `also` returns true are read in any case. If it is NULL, all are. */
typedef int gw_checkpoint_filter(const void *ctx, const char *name);
int gw_checkpoint_open_with(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, gw_checkpoint_filter *also,
			    const void *ctx, struct gw_diag *why);
/* Like gw_checkpoint_open_model, or gw_checkpoint_open if as_is, for a series of checkpoints. It does not parse the
 * index or a header again if it has the same bytes as in `previous`, which may be NULL and is closed in any case. */
int gw_checkpoint_open_next(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, int as_is,
			    struct gw_checkpoint *previous, struct gw_diag *why);
/* Lets go of the files. Afterwards the checkpoint can only be closed, or be the `previous` one. */
void gw_checkpoint_unmap(struct gw_checkpoint *c);
/* A checkpoint without files. The tensors are in order of names, and stay the caller's. `name` stands for its path. */
int gw_checkpoint_of_tensors(struct gw_checkpoint **out, const char *name, struct gw_tensor *tensors, uint32_t n);
/* One line that says what was left out, or "". */
const char *gw_checkpoint_left_out(const struct gw_checkpoint *c);
/* The name of a safetensors file that was left out because it holds the weights a second time, or NULL. */
const char *gw_checkpoint_second_copy(const struct gw_checkpoint *c);
/* Does on all workers most of the work of unmapping a checkpoint that has been read. It stays usable. */
void gw_checkpoint_shed(const struct gw_checkpoint *c, struct gw_pool *pool);
/* Unmaps all. NULL is fine. */
void gw_checkpoint_close(struct gw_checkpoint *c);

/* GW_ESHRUNK, naming the file, where a mapped one has shrunk since it was opened. */
int gw_checkpoint_check(const struct gw_checkpoint *c, struct gw_diag *why);
/* The same, and GW_ETRUNC where one has been written to, by its size and time. Removing or replacing it does no harm. */
int gw_checkpoint_check_unwritten(const struct gw_checkpoint *c, struct gw_diag *why);

/* 1 where it is a single file: one shard, no other files. */
int gw_checkpoint_is_file(const struct gw_checkpoint *c);
/* As given to open. */
const char *gw_checkpoint_path(const struct gw_checkpoint *c);

/* Served tensors, in bytewise order of names. */
uint32_t gw_checkpoint_tensors(const struct gw_checkpoint *c);
const struct gw_tensor *gw_checkpoint_tensor(const struct gw_checkpoint *c, uint32_t i);
/* The served one of that name, or NULL. */
const struct gw_tensor *gw_checkpoint_find(const struct gw_checkpoint *c, const char *name);
/* Whether both serve tensors of the same names, dtypes and shapes. */
int gw_checkpoint_same_tensors(const struct gw_checkpoint *a, const struct gw_checkpoint *b, struct gw_pool *pool);

/* Replaces the table of served tensors with the caller's, which is in order of names and must outlive its use. The
 * shards' headers do not describe these tensors, so the checkpoint can be read and projected, but not compared. */
void gw_checkpoint_restate(struct gw_checkpoint *c, struct gw_tensor *tensors, uint32_t n);

/* Shards and other files, each in bytewise order of their names. */
uint32_t gw_checkpoint_shards(const struct gw_checkpoint *c);
const struct gw_shard *gw_checkpoint_shard(const struct gw_checkpoint *c, uint32_t i);
uint32_t gw_checkpoint_others(const struct gw_checkpoint *c);
const struct gw_other_file *gw_checkpoint_other(const struct gw_checkpoint *c, uint32_t i);
/* NULL where there is none of that name. */
const struct gw_other_file *gw_checkpoint_find_other(const struct gw_checkpoint *c, const char *name);

#endif
