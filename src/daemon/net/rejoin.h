/*
 * Keeps this host reachable when addresses change (proto/TRUST.md, "Rejoining"). While it is cut off from the host
 * behind one of its join addresses, it asks there for current member records and leaves its own. It also signs its
 * addresses again if a clone of this host has left a newer record in the mesh.
 */
#ifndef GW_DAEMON_REJOIN_H
#define GW_DAEMON_REJOIN_H

struct gw_env;
struct gw_identity;
struct gw_links;
struct gw_rejoin;

/* Call after the node has started. */
int gw_rejoin_new(struct gw_rejoin **out, const struct gw_env *env, struct gw_identity *identity,
		  struct gw_links *links);
/* Ends a request that is under way. NULL does nothing. */
void gw_rejoin_free(struct gw_rejoin *r);

#endif
