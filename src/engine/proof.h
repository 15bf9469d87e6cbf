/*
 * Proof: the resident weights, gathered through the maps and summed, against the fingerprints of a
 * version; each copy against its owner. A full scan at memory speed, cut into tasks for a pool.
 */
#ifndef GW_ENGINE_PROOF_H
#define GW_ENGINE_PROOF_H

#include <stdint.h>

#include "base/pool.h"
#include "engine/plan.h"
#include "engine/table.h"
#include "patch/device/apply.h"

/* One rank's memory, as the device sees it. */
struct gw_rank_mem {
	struct gw_device dev;
	const struct gw_dev_mem *mem;
	uint32_t segments;
};

/* Sums of the plan's tensors in [from, to): prints[2 * i] of tensor from + i. Unmapped ones get zeros. A copy that differs
 * from its owner is refused (GW_EFINGERPRINT) with the tensor's name and ranks. */
int gw_proof_sum(const struct gw_plan *p, const struct gw_rank_mem *ranks, struct gw_pool *pool, uint32_t from,
		 uint32_t to, uint64_t *prints, struct gw_refusal *no);

/* The first mapped tensor that the version does not have in that dtype and shape (GW_EINVAL), or whose sum is another
 * (GW_EFINGERPRINT); or 0. */
int gw_proof_compare(const struct gw_plan *p, const struct gw_table *t, uint32_t from, uint32_t to,
		     const uint64_t *prints, struct gw_refusal *no);

/* Sums and compares a few milliseconds' worth of whole tensors on the calling thread, from plan tensor *next on, and
 * advances *next past them. */
int gw_proof_slice(const struct gw_plan *p, const struct gw_rank_mem *ranks, const struct gw_table *t, uint32_t *next);

/* The bytes of a version by how far a proof covers them. */
struct gw_weight_bytes {
	uint64_t in_place;   /* verified in the memory that the engine computes with */
	uint64_t by_loader;  /* verified in host copies, which the engine's own loader reads */
	uint64_t unverified; /* opaque or unmapped */
	uint64_t unused;     /* The engine says that it does not read them. */
	uint32_t verified_tensors, unverified_tensors;
};
struct gw_weight_bytes gw_proof_bytes(const struct gw_plan *p, const struct gw_table *t);

/* The name of a tensor that differs between two versions and that the engine uses without mapping it, or NULL. If there is one, a
 * proof that fits both versions does not say which of them the engine holds. */
const char *gw_proof_unseen_difference(const struct gw_plan *p, const struct gw_table *a, const struct gw_table *b);

/* Adds to a refusal the first element of its tensor that differs from the checkpoint's bytes (all of them, in
 * order), and the rank that holds it. */
void gw_proof_find(const struct gw_plan *p, const struct gw_rank_mem *ranks, const void *bytes, uint64_t n,
		   struct gw_refusal *no);

#endif
