/* The subsystems of a running host. Only core.c, start.c and tests may include this file. */
#ifndef GW_DAEMON_CORE_INSIDE_H
#define GW_DAEMON_CORE_INSIDE_H

#include "daemon/common/env.h"
#include "daemon/common/trim.h"
#include "daemon/control/engine_requests.h"
#include "daemon/control/requests.h"
#include "daemon/core.h"
#include "daemon/derive/rebuilder.h"
#include "daemon/net/links.h"
#include "daemon/net/mirror.h"
#include "daemon/net/notices.h"
#include "daemon/net/rejoin.h"
#include "daemon/net/relay_health.h"
#include "daemon/net/surveys.h"
#include "daemon/net/verify.h"
#include "daemon/publish/publishers.h"
#include "daemon/ranks/trainers.h"
#include "daemon/rollout/island.h"
#include "daemon/state/history.h"
#include "daemon/state/identity.h"
#include "daemon/state/inventory.h"
#include "daemon/state/members.h"
#include "daemon/state/objects.h"
#include "daemon/state/slots.h"
#include "daemon/steps/recorder.h"
#include "daemon/tunnel/tunnels.h"

struct gw_core_pending;

struct gw_core {
	struct gw_env env;
	struct gw_pool pool;
	struct gw_trim trim;
	uint64_t transit_bytes; /* what limits.memory comes to */

	/* state */
	struct gw_slots slots;
	struct gw_identity identity;
	struct gw_objects *objects;
	struct gw_inventory inventory;
	struct gw_members members;
	struct gw_history *history;

	/* net */
	struct gw_links *links;
	struct gw_rejoin *rejoin;
	struct gw_relay_health *relay_health;
	struct gw_verify verify;
	struct gw_mirror *mirror; /* NULL if none is configured */
	struct gw_told told;
	struct gw_surveys *surveys;
	struct gw_tunnels *tunnels; /* NULL if this host has neither a pool nor gates */
	struct gw_timer expire_timer;

	/* proxy */
	struct gw_island_pool *island_pool; /* the pool, or NULL */

	/* publish and rollout */
	struct gw_publishers publishers;
	struct gw_trainers *trainers; /* NULL if this host publishes nothing */
	struct gw_recorders *recorders;
	struct gw_rebuilder *rebuilder;
	struct gw_rollout *rollout;
	int looks_for_base;

	/* control */
	struct gw_control *control;
	struct gw_requests *requests;
	struct gw_engine_requests *engine_requests;

	/* The node's current step, and the events that wait for it to end. */
	struct gw_actions actions;
	struct gw_core_pending *first, **last;
	int busy;
};

/* Steps the node with the event and carries out the actions. Subsystems reach this through gw_env_post. */
void gw_core_put(struct gw_core *core, const struct gw_event *ev);
/* Discards the events that still wait, at shutdown. */
void gw_core_drop_pending(struct gw_core *core);
struct gw_sink gw_core_sink(struct gw_core *core);
struct gw_node_limits gw_core_limits(const struct gw_config *cfg);

#endif
