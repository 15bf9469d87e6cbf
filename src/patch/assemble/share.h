/*
 * A rank's share of a model (proto/PUBLISH.md). It has a copy of the old bits of every part that the rank puts, and
 * encodes the tiles that lie wholly in those parts. A version goes like this:
 *
 *     add and compare for each part;  claim;  take_old, ...;  propose;  take_models;  code;  end
 *
 * The trainer waits only for the comparison. The steps from `claim` on may begin again, as for a restarted daemon. For
 * a daemon that takes no coded tiles, `send_plain` replaces them. Several workers may compare at once; all else runs
 * alone.
 */
#ifndef GW_PATCH_ASSEMBLE_SHARE_H
#define GW_PATCH_ASSEMBLE_SHARE_H

#include "base/pool.h"
#include "patch/assemble/batch.h"
#include "patch/assemble/found.h"
#include "patch/assemble/slab.h"

struct gw_share;
struct gw_copy;

/* Rounds n elements, which are twice as wide as the tensor's, into `out`. */
typedef int gw_share_rounding(const uint8_t *bits, uint64_t n, uint8_t *out);

/* The pool outlives the share. Each of the model's tensors must then be described. */
int gw_share_new(struct gw_share **out, uint32_t tensors, struct gw_pool *pool);
/* The memory of the copies, whose callbacks may be set before the first part is added. */
struct gw_slabs *gw_share_slabs(struct gw_share *s);
void gw_share_free(struct gw_share *s);
/* `t` outlives the share. `companion` is one more than that tensor's number, or 0. If `is_mirrored`, the daemon holds
 * the tensor too, and is sent all its changes. */
int gw_share_describe(struct gw_share *s, uint32_t i, const struct gw_tensor *t, unsigned axis, uint32_t companion,
		      int is_mirrored);

/* Before a version: unless `base` is NULL, the copies are dropped, and parts are compared with the tensors in that
 * memory. Such a version can only be sent plain. */
void gw_share_use_base(struct gw_share *s, const uint8_t *base, uint64_t bytes);
/* Writes the copies of the version that was published last into a whole tensor, if they cover the box. Returns whether
 * they do. */
int gw_share_read_published(const struct gw_share *s, uint32_t tensor, const struct gw_box *box, uint8_t *bits);

/* Makes the part one of this version's, and returns its copy. GW_ELIMIT if it has 2^32 elements or more. */
int gw_share_add(struct gw_share *s, uint32_t tensor, const struct gw_box *box, struct gw_copy **out);
/* The copy's old bits, or NULL if it has none. */
const uint8_t *gw_share_old_bits(const struct gw_copy *c);
/* What a GPU can compare with in place of gw_share_compare, or NULL. With `must_be_current`, it must be of the version
 * that was published last. */
struct gw_previous *gw_share_previous(const struct gw_share *s, struct gw_copy *c, int must_be_current);
/* Notes how the part's new bits differ from the copy. `round` may be NULL. */
int gw_share_compare(struct gw_share *s, struct gw_copy *c, const uint8_t *bits, gw_share_rounding *round,
		     unsigned worker);

/* Whether this version has a part that was not put before, so that `claim` could use a checkpoint. */
int gw_share_has_new_parts(const struct gw_share *s);
/* Writes the fingerprints of all parts. A new part guesses its old bits from `checkpoint`, or from its new bits if that
 * is NULL. GW_EDIGEST if a copy is damaged; the next version then replaces it. */
int gw_share_claim(struct gw_share *s, const struct gw_checkpoint *checkpoint, struct gw_batch_writer *w,
		   struct gw_diag *why);
/* Whether all claimed parts were in the version that was published last. */
int gw_share_is_current(const struct gw_share *s);
/* Takes the records of a pub_old, which correct the guesses. */
int gw_share_take_old(struct gw_share *s, const uint8_t *records, size_t n, struct gw_diag *why);
/* A daemon that repairs its store needs all changes, and the old bits of a range of tensors. */
struct gw_share_repair {
	int is_wanted;
	uint32_t first, end;
};
/* Writes the changes that the daemon needs, and proposes coding tables. */
int gw_share_propose(struct gw_share *s, const struct gw_share_repair *repair, struct gw_batch_writer *w);
int gw_share_take_models(struct gw_share *s, const uint8_t *models, size_t n);
/* Writes the bodies of the tiles that this rank owns. Like gw_share_take_old, it may find a copy damaged. */
int gw_share_code(struct gw_share *s, struct gw_batch_writer *w, struct gw_diag *why);
/* Writes changes if the base is the version that this rank has published last, and otherwise all bits. */
int gw_share_send_plain(struct gw_share *s, int follows_own_version, struct gw_batch_writer *w, struct gw_diag *why);

/* Ends the version, if one has begun. The copies advance if it is published. Those that it lacks are dropped, unless it
 * is partial and this rank has put nothing of their tensor. */
void gw_share_end(struct gw_share *s, int is_published, int is_partial);

#endif
