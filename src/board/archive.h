/*
 * The archive of a policy: every version, of any run, that this host can rebuild from its own store. A version is in it
 * if a stored anchor and stored patches lead to it (proto/STORE.md, "Past versions"). Adapters are not, because each is
 * a single object.
 *
 * An archive is a snapshot that points into the board, so it is valid only until the board's next step. To read a
 * version's tensors, use gw_chain_of_stored in daemon/derive/chain.h.
 */
#ifndef GW_BOARD_ARCHIVE_H
#define GW_BOARD_ARCHIVE_H

#include "board/board.h"

enum { GW_ARCHIVE_CHAIN_MAX = 1000 }; /* objects, all of which are open while a version is read */

/* Several chains may lead to a version, and the goal chooses one. */
enum gw_archive_goal {
	GW_ARCHIVE_READ,  /* the fewest bytes to read */
	GW_ARCHIVE_KEEP,  /* the fewest bytes that are not kept already */
	GW_ARCHIVE_RETAIN /* the fewest bytes for all versions together */
};

struct gw_archive_version {
	const struct gw_manifest *manifest;	 /* the last object of its chain; `run`, `to` and `after` describe it */
	const struct gw_archive_version *source; /* the version to which that object applies, or NULL for an anchor */
	uint32_t length;			 /* of the chain, with its anchor */
	uint64_t cost;
	/* The number alone names it: it is of the current run, or leads to the version at which that run continued an
	 * earlier one, as after a rewind. Only gw_archive_mark_lineage sets this. */
	int is_in_lineage;
};

struct gw_archive {
	struct gw_archive_version *versions; /* ordered by run, the oldest first, and then by number */
	size_t count;
};

/* The run `run` began with that version, and continues the run `parent` from there. */
struct gw_branch_point {
	uint8_t run[GW_RUN_BYTES], parent[GW_RUN_BYTES];
	uint64_t version;
	struct gw_model_print fingerprint;
};

/* Returns GW_ENOMEM or 0. In both cases the archive must be freed. */
int gw_archive_make(struct gw_archive *out, const struct gw_board *b, const char *policy, enum gw_archive_goal goal);
void gw_archive_free(struct gw_archive *a);

/* `run` is the current one, and `points` are ordered by age, the oldest first. The runs may be of another precision. */
void gw_archive_mark_lineage(struct gw_archive *a, const uint8_t run[GW_RUN_BYTES],
			     const struct gw_branch_point *points, size_t count);

/* Returns NULL if the version is not stored. If `run` is NULL, it looks in the lineage. */
const struct gw_archive_version *gw_archive_find(const struct gw_archive *a, const uint8_t *run, uint64_t number);

#endif
