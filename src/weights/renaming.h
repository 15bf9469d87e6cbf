/*
 * Maps tensors as transformers holds them in memory to the tensors of a released checkpoint, and the reverse. Experts
 * may be stacked in three dimensions or stored apart, and some modules have two names (proto/FOLDERS.md, "Experts").
 */
#ifndef GW_WEIGHTS_RENAMING_H
#define GW_WEIGHTS_RENAMING_H

#include "weights/checkpoint.h"
#include "weights/format.h"

/* A tensor or a slice of one, in C order. `bytes` must agree with the dtype and the shape. */
struct gw_slice {
	const char *name;
	enum gw_dtype dtype;
	unsigned rank;
	const uint64_t *shape;
	const uint64_t *start; /* NULL for a whole tensor */
	const uint8_t *p;
	uint64_t bytes;
};

struct gw_renaming {
	/* Returns the checkpoint's tensor of that name, or NULL. */
	const struct gw_tensor *(*find)(void *ctx, const char *name);
	/* Takes one piece under the checkpoint's name. The bits of a piece that has a start may last only for this
	 * call. */
	int (*take)(void *ctx, const struct gw_slice *piece);
	void *ctx;
	/* `take` transposes experts itself: it gets their new shape, but their bits where and as they lie. */
	int take_transposes;
};

/* Calls `take` for each piece of the slice. A slice that needs no mapping, or has none, is passed on unchanged. */
int gw_rename(const struct gw_renaming *r, const struct gw_slice *s);

/* Whether gw_rename would transpose the slice, for which it reads the bits. */
int gw_rename_transposes(const struct gw_renaming *r, const struct gw_slice *s);

/* Writes the checkpoint's name for a tensor of that many dimensions, or for its first piece, and returns the tensor
 * with its values. Only `find` and `ctx` are used. The result is NULL for an expert that the checkpoint has stacked. */
const struct gw_tensor *gw_rename_find(const struct gw_renaming *r, const char *name, unsigned rank,
				       char out[GW_FORMAT_NAME_MAX]);

/* For elements of 2 or 4 bytes. `rows` and `columns` are those of `in`. */
void gw_transpose(uint8_t *out, const uint8_t *in, uint64_t rows, uint64_t columns, unsigned width);

/* Whether the tensor holds one projection of all experts of a layer. */
int gw_is_stacked(const char *name, unsigned rank);

#endif
