/* What the files of the island module share. */
#ifndef GW_ISLAND_INNER_H
#define GW_ISLAND_INNER_H

#include <string.h>

#include "base/err.h"
#include "engine/table.h"
#include "island/island.h"
#include "island/team.h"

#define GW_ISLAND_RETRY_NS 100000000ull		/* when something else is under way */
#define GW_ISLAND_RETRY_FAILED_NS 1000000000ull /* after the engine, this host or the island has failed */

enum gw_island_deadline {
	GW_ISLAND_DUE_FLIP,   /* the commit protocol's tick */
	GW_ISLAND_DUE_SURE,   /* any engine that still serves without a daemon has attached by now */
	GW_ISLAND_DUE_REVIEW, /* gw_island_tend */
	GW_ISLAND_DEADLINES
};

/* A place for an engine. A version that does not apply is GW_VERSION_NONE. */
struct gw_island_engine {
	struct gw_island *island;
	uint32_t index;
	uint64_t not_before_ns; /* the end of its backoff */
	size_t asked_steps;	/* how many steps lead to `asked` */
	size_t single_steps;	/* At most so many go one by one after a chain has failed, to find the one at fault. */

	uint8_t run[GW_RUN_BYTES]; /* the run of the next three versions */
	uint64_t asked;		   /* is being staged */
	uint64_t doubted;	   /* failed to stage, and the weights are being scrubbed to find out why */
	uint64_t needs;		   /* with `load`: the first version that patches cannot reach */

	uint8_t load_run[GW_RUN_BYTES];
	uint64_t load;		   /* is to be loaded from the checkpoint directory: `needs` or a later version */
	int loads_base;		   /* `load` is the base, to which the board goes back. */
	int goes_back;		   /* `load` is the stop, which the engine has passed. */
	uint8_t left_instance[16]; /* that was last told to reload, */
	uint64_t left_ns;	   /* and when; 0 once an engine is back */
	unsigned late_restarts;	   /* in a row, after each of which a newer version was already waiting */
	uint64_t serves_until_ns;

	uint8_t next_run[GW_RUN_BYTES];
	uint64_t next; /* the staged version for which its gate will drain */
	int early;     /* Other hosts have not staged `next` yet, so the gate does not drain yet. */
	int go;	       /* It may serve as soon as its gate is ready. */
};

struct gw_island {
	struct gw_island_config cfg;
	uint64_t due_ns[GW_ISLAND_DEADLINES]; /* 0 if not set */
	int stopped;
	struct gw_island_engine e[GW_TEAM_MAX];
	char error[256];

	/* Staging: the steps from the version of the up-to-date engines to the one that they stage. */
	struct gw_island_step steps[GW_ISLAND_STEPS_MAX];
	size_t step_n;
	struct gw_run_version stop;   /* see gw_island_stop_at() */
	uint64_t goal;		      /* the newest version when the first step was taken */
	struct gw_island_step anchor; /* the latest anchor, for poisoned engines; `to` is GW_VERSION_NONE if none */
	struct {
		struct gw_digest object;
		uint64_t version;
		int wanted;
	} again;	  /* a PATH action to retry */
	uint64_t left_ns; /* when an engine left to reload, or 0 */

	/* Committing. */
	struct gw_team team;
	struct gw_flip *flip;
	struct gw_flip_actions flip_actions;
	struct gw_island_said *first, **last; /* events that wait for the current step to end */
	int stepping;
	uint64_t started_ns;
	uint8_t engines_before, engines_now; /* the slot GW_ISLAND_SLOT_ENGINES at the start, and now */

	/* What the board was last told. */
	uint8_t run[GW_RUN_BYTES], staged_run[GW_RUN_BYTES];
	uint64_t served, held, staged;
	int has_outdated_engine;
	int has_engine; /* The board was last told of an attached engine, which may hold no known version. */
	int by_folder;	/* `held` is only in a directory, not in an engine. */
};

static inline int gw_island_same_run(const uint8_t a[GW_RUN_BYTES], const uint8_t b[GW_RUN_BYTES])
{
	return !memcmp(a, b, GW_RUN_BYTES);
}

static inline int gw_island_is_beyond_stop(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	if (version == GW_VERSION_NONE || i->stop.number == GW_VERSION_NONE)
		return 0;
	if (gw_island_same_run(run, i->stop.run))
		return version > i->stop.number;
	/* Engines that have reached the stop keep those weights when another run begins. */
	return gw_run_version_is(i->stop, i->run, i->served != GW_VERSION_NONE ? i->served : i->held);
}

/* --- Shorthands for the ports --- */

static inline uint64_t gw_island_now_ns(const struct gw_island *i)
{
	return i->cfg.ports->host.now_ns(i->cfg.ctx);
}

static inline void gw_island_post(const struct gw_island *i, const struct gw_event *ev)
{
	i->cfg.ports->host.post(i->cfg.ctx, ev);
}

/* No version is served because of a head whose counters a crash could still undo. */
static inline int gw_island_heads_durable(const struct gw_island *i)
{
	return i->cfg.ports->host.is_durable(i->cfg.ctx, "board");
}

static inline void gw_island_status(const struct gw_island_engine *e, struct gw_engine_status *st)
{
	e->island->cfg.ports->engine.status(e->island->cfg.ctx, e->index, st);
}

static inline int gw_island_command(const struct gw_island_engine *e, struct gw_engine_command command)
{
	return e->island->cfg.ports->engine.command(e->island->cfg.ctx, e->index, &command);
}

/* For the commands that have no arguments. */
static inline int gw_island_order(const struct gw_island_engine *e, enum gw_engine_command_kind kind)
{
	return gw_island_command(e, (struct gw_engine_command){.kind = kind});
}

static inline int gw_island_gate_allows(const struct gw_island_engine *e, const uint8_t *run, uint64_t version)
{
	return e->island->cfg.ports->engine.gate_allows(e->island->cfg.ctx, e->index, run, version);
}

static inline int gw_island_checkpoint_version(const struct gw_island *i, uint8_t *run, uint64_t *version)
{
	return i->cfg.ports->checkpoint.current(i->cfg.ctx, run, version);
}

/* --- island.c --- */

/* Sets the deadline, unless it is already set to an earlier time. */
void gw_island_due(struct gw_island *i, enum gw_island_deadline which, uint64_t at_ns);

/* --- island_steps.c: staging, retrying and giving up --- */

/* Does what can be done now, and sets a deadline for the rest. */
void gw_island_tend(struct gw_island *i);
/* The node says that this object is complete and is the next one to stage. */
void gw_island_path(struct gw_island *i, const struct gw_digest *object, uint64_t version);
/* Tells the board to find another route than through this object. */
void gw_island_put_stage_failed(struct gw_island *i, const struct gw_digest *id, int err);
/* Returns 0 if the board has no head of that run. */
int gw_island_policy(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], struct gw_board_policy *p);
/* Whether `version` of `run` is later than `other` of `other_run`. The head's run is later than any other. */
int gw_island_is_later(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t version,
		       const uint8_t other_run[GW_RUN_BYTES], uint64_t other);
int gw_island_is_stored(const struct gw_island *i, const struct gw_manifest *m);
/* Finds the complete patch in the store that leads farthest from `from` in `from_run` towards `to` in `run`. */
int gw_island_kept_step(const struct gw_island *i, const uint8_t from_run[GW_RUN_BYTES], uint64_t from,
			const uint8_t run[GW_RUN_BYTES], uint64_t to, struct gw_island_step *s);
/* Whether more will be staged on top of what is staged, or the board has yet to say so. */
int gw_island_goes_on(const struct gw_island_engine *e, const struct gw_engine_status *st);
/* Drops the step that leads to that version, and all after it, and tells the board to find another route. */
void gw_island_give_up_step(struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t to, int err);
/* Backs off: the engine is asked nothing for that long. */
void gw_island_rest(struct gw_island_engine *e, uint64_t ns);
void gw_island_failed(struct gw_island_engine *e, uint64_t version, int err, const char *text);

/* --- island_load.c: reloading from the checkpoint directory --- */

/* Whether an engine has left to reload, and may still come back. */
int gw_island_loads(const struct gw_island *i);
void gw_island_note_return(struct gw_island_engine *e, const struct gw_engine_status *st, int is_behind);
/* The engine will load that version, or whatever later one the directory holds by then. */
void gw_island_plan_load(struct gw_island_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version);
/* Patches cannot take the engine to `needs`, so it will load the newest version that is here now. The choice is made
 * once for each run, so that versions which keep arriving do not postpone the reload. */
void gw_island_load_newest(struct gw_island_engine *e, uint64_t needs);
/* Orders the reload once the directory holds the version and the island can serve without this engine. */
void gw_island_load(struct gw_island_engine *e, const struct gw_engine_status *st);
/* Takes an engine that has passed the stop back there. Returns 0 for any other engine. */
int gw_island_return_to_stop(struct gw_island_engine *e, const struct gw_engine_status *st);
/* Plans a reload if no patch starts from the engine's version, because that is too old or unknown. */
void gw_island_look_for_folder(struct gw_island_engine *e, const struct gw_engine_status *st);
/* Whether this host has to start again from an anchor in that run. */
int gw_island_is_lost(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES]);
/* Whether its chain begins at the base instead. Fills in `p` if so. */
int gw_island_goes_back(const struct gw_island *i, struct gw_board_policy *p);
/* Whether the store has a patch that starts from the directory's version. */
int gw_island_folder_leads_on(const struct gw_island *i);

/* --- drain.c: waiting for requests in flight --- */

/* Updates the engine's gate. Returns whether requests allow the staged version to be committed now. */
int gw_island_gates_look(struct gw_island_engine *e, const struct gw_engine_status *st);
/* Lets the engine serve what it holds, as soon as its gate is ready. */
void gw_island_gates_go(struct gw_island_engine *e);
/* Starts or ends drains after other hosts have reported what they have staged. */
void gw_island_gates_follow_peers(struct gw_island *i);

/* --- island_flip.c: committing --- */

/* Steps the commit protocol with an event about another host, or with its tick. */
void gw_island_step_flip(struct gw_island *i, const struct gw_flip_event *ev);
void gw_island_flip_end(struct gw_island *i);
/* Tells the team how far the engine is, unless it is in a commit. */
void gw_island_look(struct gw_island_engine *e);
/* The engine's commit, if it was in one, has ended with err. */
void gw_island_over(struct gw_island_engine *e, int err);
/* Records how many engines the next run of the daemon should expect. */
void gw_island_count(struct gw_island *i);
/* Stops waiting for engines that might have been serving without a daemon. */
void gw_island_sure(struct gw_island *i);

#endif
