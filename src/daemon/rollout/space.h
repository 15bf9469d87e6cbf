/*
 * The disk space of a serving host (proto/STORE.md, "Small disks").
 *
 * The host's allowance is what its state directory takes now plus what the file system has free, but at most
 * limits.space. It therefore does not change when the host itself writes or deletes. From the allowance and the model's
 * size follow whether the host may fetch at all, how large its store may grow, and what it does for its region.
 *
 * Call everything that takes a gw_space on the loop's thread. NULL stands for a host without a limit.
 */
#ifndef GW_DAEMON_SPACE_H
#define GW_DAEMON_SPACE_H

#include "daemon/common/env.h"
#include "daemon/state/objects.h"

struct gw_space;

/* All are in bytes. The first two are 0 while no anchor's manifest is known. */
struct gw_space_figures {
	uint64_t model, needed, allowance;
	uint64_t directory; /* The model's size, or that of a larger earlier model whose directory is still there. */
};

int gw_space_new(struct gw_space **out, const struct gw_env *env, struct gw_objects *objects);
/* The workers are idle by now. */
void gw_space_free(struct gw_space *s);

/* Call this after each step of the node. `uses_base` says that the host needs no checkpoint directory of its own. */
void gw_space_look(struct gw_space *s, int uses_base);
/* Returns 1 if there is no room for that object yet. The request to open it is then passed to the store later, and
 * nothing of it is fetched until then. */
int gw_space_holds_back(struct gw_space *s, const struct gw_digest *object);
/* Why the host does not fetch what it needs, or "". */
const char *gw_space_refusal(const struct gw_space *s);
struct gw_space_figures gw_space_figures(const struct gw_space *s);

/* Whether another checkpoint directory can be written now. */
int gw_space_fits_directory(const struct gw_space *s);
/* The same by a new measurement. This one walks the state directory, so call it on a worker. */
int gw_space_measure_room_for_directory(const struct gw_env *env, uint64_t model_bytes);
/* Whether patches of so many bytes may wait for the next update of the directory. They take disk space until then, even
 * if the store has evicted them. */
int gw_space_fits_held_patches(const struct gw_space *s, uint64_t bytes);
/* Whether an anchor and its directory fit. */
int gw_space_fits_anchor(const struct gw_space *s);
/* Whether this anchor and its directory fit beside an older directory. */
int gw_space_fits_second_anchor(const struct gw_space *s, const struct gw_manifest *anchor);

#endif
