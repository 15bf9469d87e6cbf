/*
 * A checkpoint folder that the engines of this host start from and that did not come from the mesh (serve.checkpoint): read
 * once, on a worker, and held against the signed fingerprints of the versions that the board knows. Where it is one of them,
 * it counts as held, and no anchor is fetched.
 *
 * All on the loop's thread.
 */
#ifndef GW_DAEMON_LOCAL_H
#define GW_DAEMON_LOCAL_H

#include "daemon/common/env.h"
#include "daemon/attach/versions.h"

struct gw_local;

/* `changed` comes when it is known what the folder is, or that it is nothing known. */
int gw_local_new(struct gw_local **out, const struct gw_env *env, struct gw_versions *versions, void (*changed)(void *ctx),
		 void *ctx);
/* The workers are idle by now. */
void gw_local_free(struct gw_local *l);

/* After each step of the node: versions may have become known. */
void gw_local_look(struct gw_local *l);
/* Whether that is still open. */
int gw_local_is_open(const struct gw_local *l);
/* The version that it is; 0 where it is none. */
int gw_local_version(const struct gw_local *l, uint8_t run[16], uint64_t *version);

#endif
