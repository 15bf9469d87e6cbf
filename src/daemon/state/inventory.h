/*
 * Tells the node, after a start, which objects are in the store.
 *
 * The board holds few manifests that no head reaches, and each costs a signature. A store with no more than those is
 * told of at once. A larger one is told of in short turns while the host answers already: when the stored heads are
 * verified, first what they lead to, then the rest, which the board keeps or drops.
 */
#ifndef GW_DAEMON_INVENTORY_H
#define GW_DAEMON_INVENTORY_H

#include "base/map.h"
#include "io/os/threads/loop.h"
#include "wire/step.h"

struct gw_env;
struct gw_identity;

/* The owner sets env and identity, and zeroes the rest. */
struct gw_inventory {
	const struct gw_env *env;
	const struct gw_identity *identity;
	struct gw_timer timer;
	struct gw_map untold;	   /* ids */
	struct gw_digest previous; /* of the manifest told last */
	int unread;		   /* the disk did not give all manifests: there will be another round */
};

/* After the node's START. */
int gw_inventory_begin(struct gw_inventory *v, struct gw_diag *why);
static inline int gw_inventory_is_complete(const struct gw_inventory *v)
{
	return !gw_map_count(&v->untold);
}
void gw_inventory_end(struct gw_inventory *v);

#endif
