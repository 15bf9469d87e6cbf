/*
 * Batches: how a rank tells what its part of a version is. It compares its tensors with the base where they lie, and
 * only the changes travel. Format: proto/PUBLISH.md. This is the writer; patch/assemble/assembly.h reads.
 */
#ifndef GW_PATCH_BATCH_H
#define GW_PATCH_BATCH_H

#include "patch/assemble/box.h"
#include "patch/diff/scan.h"

enum {
	GW_PUT_PROTOCOL = 1,
	GW_PUT_RANKS_MAX = 4096,
	GW_BATCH_MAX = 240 * 1024,     /* bytes */
	GW_BATCH_STRETCH = 224 * 1024, /* bytes of the elements that one record tells of, at most */
	GW_RING_SLOTS = 32,	       /* batches of a rank under way */
	GW_RING_BYTES = GW_RING_SLOTS * GW_BATCH_MAX,
};

enum gw_batch_record { GW_BATCH_PART = 1, GW_BATCH_CHANGES = 2, GW_BATCH_BITS = 3 };

struct gw_batch_writer {
	uint8_t *p; /* room for GW_BATCH_MAX bytes */
	size_t n;
	uint64_t compared; /* bytes that those tell of */
	/* Takes the n bytes at p, and sets p to room for the next. */
	int (*send)(void *ctx, struct gw_batch_writer *w);
	void *ctx;
	struct gw_changes_buf changes;
	uint8_t *rounded; /* room for GW_BATCH_STRETCH bytes, if any part is rounded */
};

/* A part of a tensor, and what is known of its old bits: `base`, or `copy` if `known`, or nothing. */
struct gw_batch_part {
	uint32_t tensor;
	unsigned width;
	const struct gw_box *box;
	const uint8_t *bits; /* the box's elements */
	const uint8_t *base; /* the whole tensor, or NULL */
	uint8_t *copy;	     /* the box's elements, or NULL; it becomes what was sent */
	int known;
	/* If not NULL, `bits` are twice as wide, and this rounds n of them into `out` while they are in the cache. */
	int (*round)(const uint8_t *bits, uint64_t n, uint8_t *out);
};

/* Errors are those of send and round. */
int gw_batch_put(struct gw_batch_writer *w, const struct gw_batch_part *part);
int gw_batch_flush(struct gw_batch_writer *w);
/* Adds the records that another writer holds. */
int gw_batch_append(struct gw_batch_writer *w, const struct gw_batch_writer *from);

/* The changes of n elements of a box from `first` on, numbered from 0; how many. */
size_t gw_batch_scan(struct gw_changes_buf *b, const struct gw_box *box, uint64_t first, uint32_t n, unsigned width,
		     const uint8_t *tensor, const uint8_t *bits);

#endif
