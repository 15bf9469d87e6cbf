/*
 * The device table: how lists and fingerprints meet memory. Row 0 is the CPU and the reference; the CUDA
 * row is loaded at run time where a driver is. Every operation of every device is cross-checked with
 * row 0 by the tests.
 *
 * A `struct gw_dev_mem` is one segment as that device addresses it (host pointer, or device pointer).
 * All functions return 0 or a negative GW_E…: GW_EINVAL where the list or window names a place outside of the
 * segments given, or an odd width; GW_EMALFORMED where a run of the list is not sound (use gw_list_check before);
 * GW_EDEVICE where the device failed. `write` finds such errors before it writes anything; after GW_EDEVICE places
 * may hold old or new bits, and the write can be repeated. Any number of threads may use a device; those that do one
 * thing at a time make them wait.
 */
#ifndef GW_PATCH_APPLY_H
#define GW_PATCH_APPLY_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/pool.h"
#include "patch/device/layout.h"
#include "patch/device/list.h"

struct gw_model;

struct gw_dev_mem {
	uint64_t addr; /* (uintptr_t) host pointer, or CUdeviceptr */
	uint64_t bytes;
};

/* What a check of a list against memory found. */
struct gw_list_found {
	uint64_t old_n, new_n; /* records whose place holds the old bits; the new bits (both where equal) */
	uint64_t neither_n;    /* places that hold something else */
	uint32_t bad_segment;  /* the first of those, in list order, where neither_n > 0 */
	uint64_t bad_at;       /* byte offset in the segment */
};

/* The flags of `write`. Without any, it restores the old bits. */
enum { GW_WRITE_NEW = 1, GW_WRITE_SWAPS = 2 };

/* A window of elements in a segment: element (r, c) is element (row0 + r) * tensor_cols + col0 + c of its tensor. Without
 * a layout it lies at base + r * row_pitch + c * col_pitch bytes (see gw_print_window); with one, where the layout puts
 * (from[0] + r, from[1] + c), counted from base; print and gather then also fail with GW_EUNPROVEN, where a unit holds
 * what the layout's codec never writes. */
struct gw_dev_window {
	uint32_t segment;
	unsigned width; /* bytes an element: 1, 2, 4, 8 */
	uint64_t base, row_pitch, col_pitch;
	uint64_t rows, cols;
	uint64_t row0, col0, tensor_cols;
	const struct gw_layout *layout; /* or NULL */
	uint64_t from[2];
};

/* A window whose element (r, c) is element at + r * pitch + c of a tile. */
struct gw_dev_part {
	struct gw_dev_window w;
	uint32_t at, pitch;
};

/* A coded tile (patch/codec/coder.h) of w.rows * w.cols elements. Without parts, w holds them, row by row. */
struct gw_dev_tile {
	struct gw_dev_window w;
	const struct gw_model *model;
	const uint8_t *payload;
	size_t bytes;
	int failed; /* a result */
	const struct gw_dev_part *parts;
	uint32_t part_count;
	/* The tile is the next version of the one before it, and was coded against that result. It has the same w, and no parts or
	 * flips. The tiles of one such chain fail from some tile on. */
	int follows;
	/* The bytes of the coder's bitmap of hot elements that are not zero, and their positions in rising order. */
	uint32_t hot_count;
	const uint16_t *hot_at;
	const uint8_t *hot;
	/* The tile was coded against other bits than memory holds: element flip_at[i] is xored with element i of flips. */
	uint32_t flip_count;
	const uint32_t *flip_at;
	const uint8_t *flips;
};

static inline uint32_t gw_dev_tile_window_count(const struct gw_dev_tile *t)
{
	return t->part_count ? t->part_count : 1;
}

static inline const struct gw_dev_window *gw_dev_tile_window(const struct gw_dev_tile *t, uint32_t i)
{
	return t->part_count ? &t->parts[i].w : &t->w;
}

/* Wider elements are rare, and have two units in a fingerprint. */
enum { GW_DEV_KEPT_WIDTH_MAX = 4 };

/* What a device must know of a tile to keep its changes, and what the host must know of those changes. */
struct gw_dev_kept_tile {
	/* Position i of the tile is element first + i / cols * tensor_cols + i % cols of its tensor. */
	uint64_t first, tensor_cols;
	uint32_t cols;
	uint32_t base;	  /* gw_body_base of the right changes. The tile fails with any other. */
	uint32_t changes; /* This and the next are results. */
	uint64_t lane[2]; /* what the changes add to the tensor's fingerprint */
};

/* A device keeps one set of changes, whose name changes whenever it grows. So a list that has the name stands for exactly the
 * changes whose sums were checked, even if an answer was lost. */
struct gw_dev_keeping {
	uint32_t after; /* the set's present name; 0 discards it and begins an empty one */
	uint32_t name;	/* its name afterwards; not 0, unless there are no tiles */
	struct gw_dev_kept_tile *tiles;
};

/* A window's bits, as `gather` gives them; or, if `bits` is NULL, its part of the fingerprint. */
struct gw_dev_read {
	struct gw_dev_window w;
	void *bits;
	uint64_t lane[2];
};

/* Callers of `read` and `decode` ask for about this much data at a time, at most. */
enum { GW_DEV_BATCH_BYTES = 64 << 20 };

struct gw_device_ops {
	const char *name; /* "cpu", "cuda" */
	/* Reads every place of the list. 0 also where places hold something else: *found tells. A GPU also takes NULL
	 * for `found`, and then only gets its copy of the list, whose bounds the caller must have checked. */
	int (*check)(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		     struct gw_list_found *found);
	/* Overwrites every place with the new bits (GW_WRITE_NEW) or the old, and reads it back: *found tells, as for check.
	 * Plain stores, repeatable; a place at a multiple of its width is stored at once, as are half bytes, so that a
	 * reader sees the old or the new element. Of these the other half is left alone, whoever writes it meanwhile.
	 * On return all is done and visible.
	 *
	 * GW_WRITE_SWAPS makes it a single pass, which compares before it stores and reads nothing back. A place that holds
	 * neither value is left alone and counted in neither_n. All others count only as what they hold afterwards. A swap
	 * may have written some places when it finds that the list is unsound. */
	int (*write)(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		     int flags, struct gw_list_found *found);
	/* Adds the window's contribution to a tensor fingerprint (patch/fingerprint.h) in host memory. */
	int (*print)(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		     uint64_t lane[2]);
	/* Copies the window's elements, row by row, into host memory of rows * cols * width bytes. */
	int (*gather)(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		      void *out);
	/* Decodes tiles of one width against what memory holds. *changes is a staged list in the memory given, whose segment i
	 * is tile i, as its elements without gaps between them; runs of a tile are in order. A tile that failed is to be
	 * decoded from gathered bits, which also tells why; so are all after an error, and where the row has not got this:
	 * NULL. */
	int (*decode)(void *dev, struct gw_dev_tile *tiles, uint32_t n,
		      const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		      const struct gw_list_header **changes);
	void (*close)(void *dev);
	/* Does many prints and gathers with few waits for the device. It is NULL exactly where `decode` is. With
	 * n = 0, it frees the memory that `decode` has kept for its next call. */
	int (*read)(void *dev, struct gw_dev_read *reads, size_t n, const struct gw_dev_mem *mem, uint32_t segments);
	/* Frees the device memory that earlier operations kept. It may be NULL. */
	void (*rest)(void *dev);
	/* Works as `decode` does, but adds the changes of the tiles that do not fail to the kept set, which `check` and `write`
	 * treat as part of a list that names it. They are returned too unless out.grow is NULL. After an error nothing has been
	 * added. GW_ESTATE, here and for such a list, means that the set has another name. It may be NULL. */
	int (*keep)(void *dev, const struct gw_dev_keeping *keeping, struct gw_dev_tile *tiles, uint32_t n,
		    const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		    const struct gw_list_header **changes);
};

struct gw_device {
	const struct gw_device_ops *ops;
	void *dev;
};

/* Row 0. Needs no closing. With a pool the work is spread over its workers; the pool must outlive the device. */
struct gw_device gw_device_cpu(void);
struct gw_device gw_device_cpu_pool(struct gw_pool *pool);

/* For those who write a row. Both GW_EINVAL: unless the window's width is one of four and all of it lies in its
 * segment; unless all places of the list lie in theirs (or GW_EMALFORMED for an unsound run). */
int gw_dev_window_check(const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments);
int gw_list_bounds(const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments);

/* What a batch knows about windows that differ only in their base, as those of a layer's experts do. It is all zero at first. */
struct gw_dev_shapes {
	struct gw_dev_shape {
		const struct gw_dev_window *w;
		uint64_t value;
	} known[509];
};

/* Returns the caller's value for such windows, which is 0 if it is not known. w must outlive `all`. */
uint64_t *gw_dev_shapes_find(struct gw_dev_shapes *all, const struct gw_dev_window *w);

/* GW_EINVAL unless all windows of the tile are in their segments, and all its parts, flips and hot elements are in
 * the tile. One that follows another has no windows of its own. */
int gw_dev_tile_check(const struct gw_dev_tile *t, const struct gw_dev_mem *mem, uint32_t segments,
		      struct gw_dev_shapes *extents);
/* Whether `keep` can take such a tile. */
int gw_dev_tile_can_be_kept(const struct gw_dev_tile *t);
/* Fills the bitmap for a tile that has been checked. Returns NULL if no element is hot. */
const uint64_t *gw_dev_tile_hot(const struct gw_dev_tile *t, uint64_t *bitmap);

/* The different models of some tiles. A chain of patches has one for each patch and dtype. */
struct gw_dev_models {
	const struct gw_model *v[1024];
	uint32_t count;
};

/* Returns the model's number, and adds it if it is new. Returns GW_ELIMIT if there are too many. */
int gw_dev_models_find(struct gw_dev_models *all, const struct gw_model *model);

#endif
