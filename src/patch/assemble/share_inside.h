/* Inside a share: share.c keeps the copies of parts, share_correct.c takes the daemon's corrections of them, and
 * share_tiles.c sees them as tiles and encodes those. */
#ifndef GW_PATCH_SHARE_INSIDE_H
#define GW_PATCH_SHARE_INSIDE_H

#include "base/arena.h"
#include "patch/assemble/share.h"
#include "patch/diff/diff_inside.h"

enum gw_copy_state {
	GW_COPY_EMPTY,	  /* It is new or damaged, or the share compares with the base. */
	GW_COPY_FRESH,	  /* It has the bits that were just put, for want of older ones. */
	GW_COPY_UNSUMMED, /* It has other old bits than it had, whose sums are not known yet. */
	GW_COPY_SUMMED,
};

struct gw_copy {
	struct gw_copy *next; /* of the same tensor, by their first elements */
	uint32_t tensor;
	unsigned width;
	enum gw_copy_state state;
	uint64_t elements, first, last; /* The two are elements of the tensor. */
	uint64_t put_in, published_in;	/* versions, as the share counts them */
	struct gw_previous previous;	/* the old bits, in C order */
	uint64_t prints[4];		/* the old fingerprint, and the new */
	uint64_t checksum, new_checksum;
	uint64_t compared_checksum; /* of the old bits, as this version's comparison has read them */
	int has_compared_checksum;
	int is_unverified; /* A GPU has compared its own cache, and nobody has read these bits yet. */
	/* The changes of this version: */
	size_t changes;
	uint32_t *at;
	uint8_t *old_bits, *new_bits;
	uint8_t *slices; /* For each, the slice that it lies in. It is NULL unless tiles lie side by side. */
	uint64_t ranges[];
};

struct gw_share_tensor {
	const struct gw_tensor *is;
	struct gw_copy *copies;
	uint32_t companion; /* as it was described */
	uint32_t users;	    /* the tensors whose companion it is */
	uint8_t axis, is_mirrored;
	struct gw_diff_row *row; /* NULL unless the planned version has elements of it */
};

/* A tensor of the planned version. */
struct gw_share_row {
	uint32_t first_part, parts;
	uint64_t covered, changes;
	uint8_t *owns;	      /* for each tile */
	uint64_t *checksums;  /* of the old bits of each tile that the encoder has read, or NULL */
	uint32_t owned_users; /* the users of which this rank owns all that belongs to its parts */
};

struct gw_share_worker {
	struct gw_changes_buf changes;
	uint8_t *rounded;
	struct gw_wr bodies;
};

struct gw_share {
	struct gw_pool *pool;
	struct gw_slabs slabs;
	struct gw_share_worker *workers;
	struct gw_share_tensor *tensors;
	uint32_t count;
	const uint8_t *base; /* of the daemon, or NULL */
	uint64_t base_bytes;
	uint64_t version, published; /* Versions are counted from 1. */
	uint32_t added, new_parts;   /* in this version */
	/* The plan, from the claims on: */
	struct gw_arena arena;
	struct gw_copy **parts; /* that have elements, in the order of their claims */
	uint32_t part_count;
	struct gw_diff diff; /* A row's item is the number of its tensor. */
	struct gw_diff_source source;
	struct gw_share_row *rows;
	int is_corrected;
	struct gw_wr arriving;		 /* the correction of one part */
	struct gw_tile_decoder *decoder; /* NULL until a correction needs it */
};

static inline void gw_copy_box(const struct gw_share *s, const struct gw_copy *c, struct gw_box *box)
{
	gw_box_of_ranges(box, s->tensors[c->tensor].is, c->ranges);
}

/* Checks the copies that are still unverified. GW_EDIGEST if one is damaged. */
int gw_share_verify(struct gw_share *s, struct gw_diag *why);
/* Makes the new bits the old ones too. */
void gw_copy_assume_unchanged(struct gw_copy *c);
/* Keeps the new bits, and takes `old` as the old ones. NULL stands for the new bits. */
int gw_copy_correct(struct gw_share *s, struct gw_copy *c, const uint8_t *old);

#endif
