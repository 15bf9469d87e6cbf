/*
 * A mirror (proto/MIRROR.md) as the node sees it: one more host, GW_HOST_MIRROR, whose link is up from the start. What board and
 * swarm say to it becomes requests to an HTTP server (io/http), and the replies come back as messages, which the node believes no
 * more than those of a peer.
 *
 *     have_ask      is the object's file there, and as long as it must be? A no counts for 10 s
 *     piece_get     one request for each run of adjacent pieces, up to 4 MiB; blocks are given as they are asked for,
 *                   at most limits.mirror_rate
 *     manifest_ask  the files of those ids; `back` is not followed, since nothing here reads a manifest
 *
 * Other messages are not answered. Heads are asked for by themselves, at times that depend on this host's rank in its region, so that
 * few of many hosts do. At most 32 ranges are under way, and about 64 MiB are in memory. While the server is overloaded,
 * no request begins. All on the loop's thread.
 */
#ifndef GW_DAEMON_MIRROR_H
#define GW_DAEMON_MIRROR_H

#include "base/err.h"
#include "wire/msg.h"

struct gw_env;
struct gw_mirror;

/* Whether this host publishes the policy itself. The mirror is not asked for the heads of such a policy. */
typedef int gw_mirror_publishes(void *ctx, const char *policy);

/* That of network.mirror; reads the login. */
int gw_mirror_new(struct gw_mirror **out, const struct gw_env *env, gw_mirror_publishes *publishes, void *ctx,
		  struct gw_diag *why);
void gw_mirror_free(struct gw_mirror *m);
/* Makes it known to the node, after START. */
void gw_mirror_begin(struct gw_mirror *m);
/* What the node says to it. */
void gw_mirror_hear(struct gw_mirror *m, const struct gw_msg *msg);

#endif
