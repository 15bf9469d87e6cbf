/*
 * The running host: puts events into the node and carries out the actions that come back, by handing them to the part
 * that does such things. Everything here is on the loop's thread.
 *
 * An event that arises while actions are being carried out waits until they are done, so that the node is never
 * entered twice and actions keep their order.
 */
#ifndef GW_DAEMON_CORE_H
#define GW_DAEMON_CORE_H

#include "config/config.h"
#include "daemon/state/identity.h"
#include "daemon/state/inventory.h"
#include "daemon/state/members.h"
#include "daemon/net/notices.h"
#include "daemon/state/objects.h"
#include "daemon/publish/publish.h"
#include "daemon/publish/release.h"
#include "daemon/common/sink.h"
#include "daemon/state/slots.h"
#include "daemon/common/trim.h"
#include "daemon/net/verify.h"
#include "io/os/loop.h"
#include "io/os/store.h"
#include "io/os/worker.h"
#include "node/node.h"

enum { GW_CORE_PUBLISHERS_MAX = 8 };

struct gw_control;
struct gw_engine_requests;
struct gw_island;
struct gw_links;
struct gw_mirror;
struct gw_requests;
struct gw_trainers;

struct gw_core_pending;

struct gw_core {
	struct gw_config *cfg;
	struct gw_fs *fs;
	struct gw_loop *loop;
	struct gw_workers *workers;
	struct gw_pool pool;
	struct gw_store *store;
	struct gw_slots slots;
	struct gw_identity identity;
	struct gw_node *node;
	struct gw_actions actions;
	struct gw_objects *objects;
	struct gw_verify verify;
	struct gw_links *links;
	struct gw_mirror *mirror; /* NULL without one */
	struct gw_island *island;
	struct gw_engine_requests *engine_requests;
	struct gw_requests *requests;
	struct gw_surveys *surveys;
	struct gw_history *history;
	struct gw_control *control;
	struct gw_release *release;
	struct gw_publisher *publishers[GW_CORE_PUBLISHERS_MAX];
	uint32_t publisher_count;
	struct gw_trainers *trainers; /* NULL where nothing is published */
	struct gw_core_pending *first, **last; /* events that wait */
	struct gw_inventory inventory;
	struct gw_members members;
	struct gw_told told;
	struct gw_timer expire_timer;
	struct gw_trim trim;
	int draining; /* the gates are out of service by order: health says so */
	int busy, stopping;
};

/* Reads the state folder and starts all parts. On error what was started is stopped. `cfg` stays the caller's. */
int gw_core_start(struct gw_core **out, struct gw_loop *loop, struct gw_fs *fs, struct gw_config *cfg, struct gw_diag *why);
struct gw_node_limits gw_core_limits(const struct gw_config *cfg);
/* SIGHUP changed *cfg: the parts that hold a copy of a key take it over. */
void gw_core_reconfigured(struct gw_core *core);
/* Says good-bye to the mesh; the loop should turn for a moment after it, so that the words get out. */
void gw_core_leave(struct gw_core *core);
/* The end of the loop as well: it must not turn any more, since timers of the machines cannot be taken back. */
void gw_core_stop(struct gw_core *core);

/* now_ns and wall_ns are filled in. */
void gw_core_put(struct gw_core *core, const struct gw_event *ev);
/* Events that still wait come to nothing: the host stops. */
void gw_core_drop_pending(struct gw_core *core);
struct gw_sink gw_core_sink(struct gw_core *core);
/* Whether the counters of the heads that are acted on are on the disk. While they are not, the board is silent and
 * nothing is served because of them. */
int gw_core_heads_durable(const struct gw_core *core);

/* NULL where this host does not publish that policy; a NULL name means the only one. */
struct gw_publisher *gw_core_publisher(struct gw_core *core, const char *policy);

#endif
