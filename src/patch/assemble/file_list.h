/*
 * What a patch says about the files of a version: their names, sizes and digests. A list owns its names.
 */
#ifndef GW_PATCH_FILE_LIST_H
#define GW_PATCH_FILE_LIST_H

#include "base/arena.h"
#include "base/map.h"
#include "patch/diff/diff_inside.h"

/* A zeroed list is empty. It must be freed after an error too. */
struct gw_file_list {
	struct gw_arena arena;
	struct gw_diff_file *files; /* in order of names; it may also name files that are gone */
	uint32_t count;
};

/* The files in which a patch ends. */
int gw_file_list_of_patch(struct gw_file_list *out, const struct gw_patch *pt);
/* The files of a checkpoint, as a patch from `before` lists them. Those that are fresh point into the checkpoint.
 * `contents` has some of the files of `before`, by digest. */
int gw_file_list_of_checkpoint(struct gw_file_list *out, const struct gw_file_list *before,
			       const struct gw_map *contents, const struct gw_checkpoint *c);
/* The same files as before, except for second copies of the `served` tensors, which would keep their old bits. */
int gw_file_list_unchanged(struct gw_file_list *out, const struct gw_file_list *before,
			   const struct gw_checkpoint *served);
/* Returns NULL if the version has no such file. */
const struct gw_diff_file *gw_file_list_find(const struct gw_file_list *l, const char *name);
void gw_file_list_free(struct gw_file_list *l);

#endif
