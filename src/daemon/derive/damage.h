/* The parts of a repair (daemon/publish/repair.h) that run on a worker. */
#ifndef GW_DAEMON_DERIVE_DAMAGE_H
#define GW_DAEMON_DERIVE_DAMAGE_H

#include "daemon/derive/deriver.h"

struct gw_damage {
	uint64_t pieces;     /* that the chain lacks; an object that is gone counts as one */
	struct gw_digest id; /* the oldest object that lacks any */
	uint64_t to;	     /* its version */
	int is_growing;	     /* A damaged object is still being audited. */
};

/* Finds what the chain lacks. `fill` is called first for every incomplete object, and may supply pieces. */
int gw_chain_survey(const struct gw_chain *c, struct gw_store *store, void (*fill)(void *ctx, struct gw_object *object),
		    void *ctx, struct gw_damage *out);
/* Derives the anchor from an image of the chain's version, without reading the chain. If the chain's anchor is of that
 * version, a second one might contradict it. Its missing pieces are filled in instead, and nothing is signed. */
int gw_derive_anchor_from_image(struct gw_derivation *d, const struct gw_image *image);

#endif
