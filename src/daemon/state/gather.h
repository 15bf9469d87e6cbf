/*
 * Gathers blocks into pieces, and puts complete pieces into the store. A gather holds the blocks of one piece from one
 * host, so a wrong piece has one sender.
 *
 * The swarm decides which blocks count. A lane's thread does not wait for that decision: it adds each block as it
 * arrives (gw_gathers_take), and verifies and writes the piece if the block was its last. This is safe because only
 * verified bytes reach an object. The loop then repeats the block with the swarm's decision (gw_gathers_accept), which
 * copies nothing if the block is there already, and forgets a gather of which the swarm accepted no block
 * (gw_gathers_settle). Blocks from libzmq or a mirror take the second step only, and a worker verifies their piece.
 *
 * Bounds:
 * - Pieces in memory take max_bytes. While one lane repairs a loss the others run ahead, so a long border can have
 *   more incomplete pieces than that. A lane's thread gathers up to GW_GATHER_FILES_MAX of those in temporary files.
 * - A lane's thread never evicts a live gather. The loop evicts the one that has waited longest for a block.
 * - Complete pieces that are queued for a worker are not evicted, and a leaf of a piece table does not evict the pieces
 *   that may be waiting for it. With both, memory may reach twice max_bytes.
 *
 * All functions are thread-safe. Only gw_gathers_take and gw_gathers_check hash or read. gw_gathers_accept writes only
 * if a lane began the piece in a file and did not add this block, as when the block came before its object was open.
 */
#ifndef GW_DAEMON_GATHER_H
#define GW_DAEMON_GATHER_H

#include "io/os/store/store.h"
#include "wire/step.h"

enum { GW_GATHER_FILES_MAX = 512 };

struct gw_gathers;

struct gw_gather_key {
	struct gw_digest object;
	uint32_t piece;
	gw_host host;
};

int gw_gathers_new(struct gw_gathers **out, struct gw_fs *fs, struct gw_store *store, uint64_t max_bytes);
/* No other thread may be using it. */
void gw_gathers_free(struct gw_gathers *t);

/* Blocks are gathered only for objects that are open here. The object must stay open until it is closed here. */
int gw_gathers_open(struct gw_gathers *t, struct gw_object *object);
void gw_gathers_close(struct gw_gathers *t, const struct gw_digest *id);
/* Forgets the object's gathers, or all if id is NULL. */
void gw_gathers_clear(struct gw_gathers *t, const struct gw_digest *id);
int gw_gathers_has_any(struct gw_gathers *t, const struct gw_digest *id);

/* A block starts at a multiple of GW_BLOCK_MAX and is as long as it can be. Others are ignored.
 * Returns 1 if the block was added to a piece that is still incomplete. */
int gw_gathers_take(struct gw_gathers *t, const struct gw_gather_key *key, uint64_t offset, struct gw_bytes block);
void gw_gathers_accept(struct gw_gathers *t, const struct gw_gather_key *key, uint64_t offset, struct gw_bytes block);
void gw_gathers_settle(struct gw_gathers *t, const struct gw_gather_key *key);

/*
 * Ends a gather and returns its result: 0 if the store has the piece, GW_EDIGEST if it was wrong, GW_ENOENT if blocks
 * are missing, or an error of the disk. GW_EAGAIN means that the gather is still there: call gw_gathers_check, which
 * verifies the piece first, until that returns something else.
 */
int gw_gathers_result(struct gw_gathers *t, const struct gw_gather_key *key);
int gw_gathers_check(struct gw_gathers *t, const struct gw_gather_key *key);

#endif
