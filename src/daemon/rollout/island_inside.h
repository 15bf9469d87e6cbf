/* What the files of the rollout share. */
#ifndef GW_DAEMON_ISLAND_INSIDE_H
#define GW_DAEMON_ISLAND_INSIDE_H

#include "wire/handover.h"
#include "daemon/attach/engines.h"
#include "daemon/attach/versions.h"
#include "daemon/gate/gates.h"
#include "daemon/rollout/adapters.h"
#include "daemon/rollout/disk_driver.h"
#include "daemon/rollout/island.h"
#include "island/island.h"

/* A place for an engine. */
struct gw_rollout_engine {
	struct gw_rollout *rollout;
	uint32_t index;
	struct gw_digest early;  /* the patch that it began to stage early, so that this is tried only once */
	int poisoned;            /* also while it is being cured */
	uint64_t back_by_ns;     /* it has left to load a version, and is not missed until then; 0 */
	uint64_t left_with;      /* the hash of the error that it left with */
	uint64_t ended_with;     /* the hash of its error when it last stopped serving */
	struct {
		uint8_t run[GW_RUN_BYTES];
		uint64_t version, commits;
		int holds; /* still */
	} proven; /* last, as the ledger was told */
};

struct gw_rollout {
	struct gw_rollout_config cfg;
	const struct gw_env *env;
	struct gw_island *island;
	struct gw_timer timer; /* the island's */
	struct gw_versions *versions;
	struct gw_folders *folders; /* NULL where this host serves no policy */
	struct gw_local *local;   /* NULL if there is nowhere to look for a base */
	struct gw_streams *streams; /* NULL like `folders` */
	struct gw_disk_driver *disk;
	struct gw_engines *engines;
	struct gw_rollout_engine e[GW_ENGINES_MAX];
	struct gw_gates *gates; /* NULL where none is configured */
	struct gw_adapters *adapters; /* NULL where no policy is served */
	struct {
		uint8_t run[GW_RUN_BYTES];
		uint64_t version, bytes; /* of the newest; of the way to it */
		int known, stale;
	} newest; /* as the gates were told */
	struct gw_rollout_leave {
		uint64_t who; /* has announced the end of the gate's engine, or 0 */
		enum gw_leave phase;
	} leaves[GW_CONFIG_GATES_MAX];
	struct gw_m_island_hold hold; /* the latest one, with the time that was left at the last look */
	uint64_t hold_taken_ns, hold_until_ns;
	struct gw_timer hold_timer, prospect_timer;
	int draining;             /* the gates are out of service by order: health says so */
	uint64_t retired;         /* a bit for each gate whose engine was stopped for good; bit 0 without gates */
	uint32_t expected;        /* engines: with fewer, one is gone */
	uint64_t first_served_ns; /* since the epoch; 0: nothing yet in this life */
};

/* ports.c */
/* Reads the island's slots and creates it. The engines and gates must exist. */
int gw_rollout_open_island(struct gw_rollout *r, struct gw_diag *why);

/* island_report.c: for the ledger */
void gw_rollout_note_state(struct gw_rollout_engine *e, enum gw_engine_state state);
void gw_rollout_note_left(struct gw_rollout_engine *e, uint64_t back_by_ns);
void gw_rollout_note_staged(struct gw_rollout_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version);
void gw_rollout_note_proven(struct gw_rollout_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version, int computes);
void gw_rollout_note_failed(struct gw_rollout *i, const uint8_t run[GW_RUN_BYTES], uint64_t version, int err,
			    const char *text);
void gw_rollout_note_scrub(struct gw_rollout_engine *e, int err, const char *text);

/* version_hold.c */
void gw_rollout_restore_hold(struct gw_rollout *r);
/* Takes an order of a pool, or what another host of the island says. An outdated one changes nothing. */
void gw_rollout_take_hold(struct gw_rollout *r, struct gw_m_island_hold hold);
void gw_rollout_spread_hold(const struct gw_rollout *r);

/* early.c */
void gw_rollout_follow_next_step(struct gw_rollout *r);

/* island_gates.c */
int gw_rollout_gates_open(struct gw_rollout *i, struct gw_diag *why);
void gw_rollout_gates_begin(struct gw_rollout *i);

#endif
