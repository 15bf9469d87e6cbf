/* What links.c, links_members.c and links_join.c share. */
#ifndef GW_DAEMON_LINKS_INSIDE_H
#define GW_DAEMON_LINKS_INSIDE_H

#include "base/log.h"
#include "base/map.h"
#include "daemon/common/env.h"
#include "daemon/net/links.h"
#include "daemon/state/identity.h"
#include "io/os/clock.h"
#include "io/zmq/peers.h"
#include "io/zmq/shared_port.h"

/* What is needed to dial a member, and to know it when it speaks. */
struct peer {
	uint8_t identity[32], curve[32];
	char region[GW_NAME_MAX + 1];
	uint64_t stamp_ns, expires_ns;
	struct gw_standing standing;
	uint32_t roles;
	struct gw_member_route route; /* empty: cannot be dialled directly from here */
	int is_relay;
	unsigned malformed; /* messages, since it was last muted */
	uint64_t muted_until_ns;
	bool is_outdated;
	uint32_t instance; /* as in its last link_hello */
};

struct gw_links {
	const struct gw_env *env;
	const struct gw_identity *identity;
	struct gw_members *members;
	struct gw_net *net;
	struct gw_peers *peers;
	struct gw_join *join;
	struct gw_shared_port *shared_port;
	struct gw_relay_counts relay_counts;
	size_t relays;
	struct gw_map by_curve, by_identity;
	struct gw_arena arena;
	void (*expelled)(void *ctx, const uint8_t key[32]);
	void *expelled_ctx;
	struct gw_objects *objects; /* NULL only while the daemon starts and ends */
};

static inline const struct gw_roster_entry *entry_of(const struct gw_links *l, const struct peer *p)
{
	return p ? gw_roster_find(gw_mesh_roster(gw_node_mesh(l->env->node)), p->identity) : NULL;
}

static inline gw_host host_of(const struct gw_links *l, const uint8_t curve[32])
{
	const struct gw_roster_entry *e = entry_of(l, gw_map_get(&l->by_curve, curve, 32));

	return e ? e->host : GW_HOST_NONE;
}

/* The `answer` of the join socket. `ctx` is the links. */
int gw_links_on_join(void *ctx, const uint8_t curve[GW_NET_KEY], const struct gw_m_join_request *req,
		     struct gw_arena *arena, struct gw_m_join_reply *reply, struct gw_diag *why);

#endif
