/*
 * Staging: a patch becomes one list of (place, old bits, new bits) for each rank, while the engine serves.
 *
 * Each tile is read where it lies in resident memory, or gathered from it (through the ranks' parts; no rank need hold a
 * whole tile), decoded, and its changes are put through every window that holds them. With lists already staged, their
 * new bits are laid over what is gathered, and the result is one list from the resident version to the new
 * one, which replaces them: old bits are always those that lie in memory.
 *
 * A patch that is still arriving is staged in rounds. Each takes the tensors whose bytes are verified by then, in whatever
 * order they came, and then waits for more. Devices get few and large rounds, all ranks at the same time. The
 * lists then have the same records in another order.
 *
 * A device may keep the changes that it decodes, and return only their sums. The rank's list then names them, and has just the
 * other changes. Nothing can be staged over such a list, so it must first be staged again without that.
 *
 * Checked on the way: the patch's old fingerprints against the table; the old bits that the memory holds
 * under each change plus the changes against the patch's new fingerprints.
 */
#ifndef GW_ENGINE_STAGE_H
#define GW_ENGINE_STAGE_H

#include <stdint.h>

#include "base/pool.h"
#include "engine/plan.h"
#include "engine/proof.h"
#include "engine/table.h"
#include "patch/device/list.h"
#include "patch/codec/arriving.h"
#include "patch/codec/patch.h"

struct gw_stage {
	const struct gw_plan *plan;
	const struct gw_rank_mem *ranks;
	struct gw_pool *pool;
	struct gw_pool *waiters;              /* One task uses `pool`, while one for each rank waits for its device. It may be NULL. */
	const struct gw_table *base;          /* what the patch is from: what memory holds, or what is staged over it */
	int unknown;                          /* nobody knows what memory holds (only for an anchor) */
	const struct gw_list_header *const *over; /* lists staged over the memory, one a rank; or NULL */
	const struct gw_patch *patch;
	const struct gw_arriving *arriving;   /* NULL if the patch is complete */
	const uint8_t *run;                   /* 16 bytes */
	uint64_t from;                        /* what memory holds, for the lists' headers */
	uint64_t to;
	uint64_t list_max_bytes;              /* of one rank */
	uint64_t lot_bytes;                   /* about what a device gets at a time; 0 for the default, which tests may lower */
	const struct gw_list_mem *mem;        /* one a rank: where its list grows */
	int discards_kept;                    /* No list names what the devices have kept so far. */
	int may_keep;                         /* They may then keep changes of this patch. */
	uint32_t kept_seed;                   /* random, so that no earlier list has the name of those changes */
	/* results */
	const struct gw_list_header **lists;  /* one a rank, the caller's array */
	struct gw_table *table;               /* of version `to`; the caller frees */
	uint64_t records;                     /* over all ranks */
};

/* On error *no names the tensor where it is about one; the lists' memory holds nothing of use. GW_EOPAQUE: a
 * tensor that changes cannot be patched in place; GW_EBASE: wrong base; GW_EFINGERPRINT: what the tiles say is not
 * what the patch promises. */
int gw_stage_run(struct gw_stage *s, struct gw_refusal *no);
/* The same in two steps, of which the second only reads s->table. The caller frees that even if the second fails. */
int gw_stage_make_table(struct gw_stage *s, struct gw_refusal *no);
int gw_stage_make_lists(struct gw_stage *s, struct gw_refusal *no);

#endif
