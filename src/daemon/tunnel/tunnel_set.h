/* The tunnels of one gate or pool. Any thread may hand one over, and all else belongs to the owner's thread. */
#ifndef GW_DAEMON_TUNNEL_SET_H
#define GW_DAEMON_TUNNEL_SET_H

#include "daemon/tunnel/tunnel.h"

/* The owner's own structure for a tunnel begins with this one. */
struct gw_tunnel_link {
	struct gw_tunnel_set *set;
	struct gw_tunnel_link *next;
	struct gw_tunnel *tunnel;
	char host[64], island[64]; /* at its other end */
	unsigned precision;	   /* as in gw_tunnel_end */
	int is_greeted;
};

struct gw_tunnel_set_config {
	struct gw_loop *loop;
	size_t link_bytes;
	uint64_t memory_bytes; /* as in gw_tunnel_shared */
	unsigned threads;      /* of the workers; with 0, two start when the first tunnel opens */
	/* Their `ctx` is the link. `tick` also comes when a tunnel opens, and `lost` may be NULL. */
	struct gw_tunnel_hooks hooks;
	/* Comes with hooks.thread before the tunnels are flushed. May be NULL. */
	void (*before_sleep)(void *thread);
};

struct gw_tunnel_set {
	struct gw_tunnel_set_config cfg;
	struct gw_tunnel_shared shared;
	struct gw_tunnel_link *links;
	struct gw_tunnel_arrival *arrivals; /* under shared.lock */
	struct gw_post arrival;
};

int gw_tunnel_set_init(struct gw_tunnel_set *set, const struct gw_tunnel_set_config *cfg);
/* Calls back all jobs, and refuses further ones. It turns the loop, so call it before closing the owner's clients. */
void gw_tunnel_set_stop_workers(struct gw_tunnel_set *set);
/* Ends all tunnels. It also takes a zeroed set. */
void gw_tunnel_set_free(struct gw_tunnel_set *set);
/* Takes a tunnel, on any thread. Its descriptor is shut down and closed in the end. */
void gw_tunnel_set_take(struct gw_tunnel_set *set, const struct gw_tunnel_end *end);
/* Returns whether bytes have lately been sent again for lack of memory, on any thread. `host` is then the one that
 * lacks it, or empty for this side. */
int gw_tunnel_set_shortage(struct gw_tunnel_set *set, char host[64]);
/* The other side has named its policy. Returns why the tunnel must end, or NULL. */
const char *gw_tunnel_link_greeted(struct gw_tunnel_link *l, const char *own, struct gw_text policy);

#endif
