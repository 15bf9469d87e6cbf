/*
 * The services that every subsystem of the daemon may use. None of them is a subsystem: one that needs another is
 * given it by name when start.c creates it, and reaches the node's state machines only by posting events.
 *
 * The core owns this structure, and it outlives all subsystems. Use it on the loop's thread. Jobs on workers may read
 * cfg, fs and pool.
 */
#ifndef GW_DAEMON_ENV_H
#define GW_DAEMON_ENV_H

#include "base/file.h"
#include "base/pool.h"
#include "config/config.h"
#include "daemon/common/job_events.h"
#include "daemon/common/sink.h"
#include "io/os/store/store.h"
#include "io/os/threads/loop.h"
#include "io/os/threads/worker.h"
#include "node/node.h"

struct gw_env {
	const struct gw_config *cfg;
	struct gw_fs *fs;
	struct gw_loop *loop;
	struct gw_workers *workers;
	struct gw_pool *pool;
	struct gw_store *store;
	struct gw_kept *kept; /* the objects in it that must not be deleted (state/kept.h) */
	struct gw_node *node; /* NULL until the links have been created */
	struct gw_sink sink;
	struct gw_job_events job_events;
	int stopping; /* The daemon is shutting down, and events are dropped. */
};

/* Passes an event to the node, which fills in now_ns and wall_ns. */
static inline void gw_env_post(const struct gw_env *env, const struct gw_event *ev)
{
	env->sink.put(env->sink.ctx, ev);
}

#endif
