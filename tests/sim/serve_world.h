/*
 * An engine and its daemon around the supervisor of `godwit serve`, in virtual time. Each start of the engine has a
 * fate. The world also has what must mislead no supervisor: the notice and the workers of the last start linger,
 * helpers end, the daemon restarts, and the machine freezes.
 */
#ifndef GW_TESTS_SIM_SERVE_WORLD_H
#define GW_TESTS_SIM_SERVE_WORLD_H

#include "base/rng.h"
#include "tools/cli/host/supervisor.h"

enum fate {
	/* These must be left alone. */
	FATE_SERVES,
	FATE_TAKES_LONG_STEP, /* It computes for five times its limit while a version waits. */
	FATE_COMPILES,	      /* That takes ten times its limit. */
	FATE_WAITS_FOR_SHARDS,
	/* These come before it has loaded. */
	FATE_USAGE_ERROR,
	FATE_DIES_LOADING,
	FATE_STREAM_FAILS, /* On a directory it dies. */
	FATE_HANGS_LOADING,
	FATE_ASKS_FOR_RESTART,
	FATE_INCOMPLETE,
	FATE_LACKS_HOOK, /* It says so, and dies. */
	/* These come afterwards. */
	FATE_DIES_VERIFIED,
	FATE_DIES_SERVING,
	FATE_HANGS_IDLE,
	FATE_HANGS_SPINNING,
	FATE_LOSES_WORKER,
	FATE_POISONED,
	FATE_LACKS_MEMORY,
	FATE_NEEDS_OTHER_FILES,
	FATE_CANNOT_LOAD,
	FATES
};

struct serve_world {
	struct supervisor machine;
	struct gw_rng rng;
	bool has_room; /* for a checkpoint directory */
	uint64_t stall_ns, now_ns;
	pid_t daemon;
	enum gw_engine_notice old_notice;
	uint64_t old_notice_until_ns, old_workers_until_ns;
	uint64_t faulty_ns; /* for how long the last engine's fault went on */
	enum order_kind last_order;
};

void serve_world_init(struct serve_world *w, uint64_t seed);
/* Steps the machine until it starts an engine, and returns false if it has not within an hour. */
bool serve_world_start(struct serve_world *w);
/* Steps it until it has ended that engine and decided what follows, and returns false if it has not within two hours.
 */
bool serve_world_run(struct serve_world *w, enum fate fate);

#endif
