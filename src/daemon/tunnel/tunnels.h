/*
 * Keeps one tunnel between each pool of a policy and each gate that serves it (proto/LANES.md, "Tunnels"). This module
 * finds the other ends in the member table, decides who dials and who is accepted, and ends the tunnels of members that
 * lose their right to them. What travels over a tunnel is the business of whoever takes it.
 *
 * Everything belongs to the loop's thread.
 */
#ifndef GW_DAEMON_TUNNELS_H
#define GW_DAEMON_TUNNELS_H

#include "daemon/tunnel/tunnel_end.h"
#include "mesh/roster.h"
#include "trust/member.h"

struct gw_loop;
struct gw_peers;
struct gw_tunnels;

/* Everything that is pointed to must outlive the tunnels. */
struct gw_tunnels_config {
	struct gw_loop *loop;
	struct gw_peers *peers;
	const struct gw_roster *roster;
	const struct gw_member *self;
	const char *pool_policy; /* those of all precisions, with commas, or empty without a pool; it is copied */
	const char *gate_policy; /* empty if this host has no gates */
	unsigned gates;
	void *ctx;
	/* The member's bulk address, which is empty if it cannot be dialled from here. NULL if it is not admitted. */
	const char *(*address)(void *ctx, const uint8_t identity[GW_IDENTITY_BYTES]);
	/* These take the descriptor. They must shut the socket down when they are done with it. */
	void (*to_pool)(void *ctx, const struct gw_tunnel_end *end);
	void (*to_gate)(void *ctx, unsigned gate, const struct gw_tunnel_end *end);
	/* Names the live hosts to whose gates the pool has lacked a tunnel for *stall_ns, or gives "". May be NULL. */
	void (*unreached)(void *ctx, const char *text);
	const uint64_t *stall_ns; /* 0 means never */
};

/* The bits that a host with these policies, which may be empty, adds to its filter (wire/follows.h). */
uint64_t gw_tunnels_follows(const char *pool_policy, const char *gate_policy);

/* Sets *out to NULL if the host has neither a pool nor gates. The functions below accept NULL. */
int gw_tunnels_new(struct gw_tunnels **out, const struct gw_tunnels_config *cfg);
/* Ends all tunnels. */
void gw_tunnels_free(struct gw_tunnels *t);
/* Ends the tunnels of a member that is no longer admitted. */
void gw_tunnels_expel(struct gw_tunnels *t, const uint8_t key[32]);

#endif
