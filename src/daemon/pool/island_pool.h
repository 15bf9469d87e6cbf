/*
 * The pool: one HTTP endpoint for all islands that serve a policy (proto/POOL.md). It is a gate in another mode, whose
 * requests go through tunnels to the islands' gates instead of to an engine. The code says "endpoint", because gw_pool
 * is the thread pool.
 */
#ifndef GW_DAEMON_ENDPOINT_H
#define GW_DAEMON_ENDPOINT_H

#include "config/config.h"
#include "daemon/tunnel/tunnel_end.h"
#include "daemon/gate/gate.h"

/* Sets *out to NULL without pool.listen. gw_gate_free() ends it. `cfg` must outlive it. */
int gw_endpoint_open(struct gw_gate **out, const struct gw_config *cfg, struct gw_fs *fs, struct gw_diag *why);
const char *gw_endpoint_policy(const struct gw_config *cfg);

/* Hands a tunnel to the pool or to a gate, from any thread. That shuts the descriptor down and closes it when it is
 * done. */
void gw_gate_take_tunnel(struct gw_gate *g, const struct gw_tunnel_end *end);

/* Tells the pool the run of its policy's head. Only the daemon's thread may call this. */
void gw_endpoint_newest_run(struct gw_gate *g, const uint8_t run[16]);

struct gw_endpoint_counts {
	uint32_t waiting, in_flight, islands, ready_islands;
	int paused;
};

/* Both may be called on any thread. */
void gw_endpoint_counts(struct gw_gate *g, struct gw_endpoint_counts *out);
void gw_endpoint_metrics(struct gw_gate *g, struct gw_scrape *s);

#endif
