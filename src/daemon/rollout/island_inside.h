/* What the island*.c files share. */
#ifndef GW_DAEMON_ISLAND_INSIDE_H
#define GW_DAEMON_ISLAND_INSIDE_H

#include "daemon/rollout/adapters.h"
#include "daemon/core.h"
#include "daemon/attach/engines.h"
#include "daemon/proxy/gates.h"
#include "daemon/rollout/island.h"
#include "daemon/rollout/local.h"
#include "daemon/rollout/upkeep.h"
#include "daemon/attach/versions.h"
#include "island/team.h"

#define GW_ISLAND_RETRY_NS 100000000ull         /* where something else is under way */
#define GW_ISLAND_RETRY_FAILED_NS 1000000000ull /* where the engine, this host or the island failed */

enum { GW_ISLAND_STEPS_MAX = 64 }; /* staged ahead */

/* One way from a version to the next: an object of the store. */
struct gw_island_step {
	struct gw_digest object;
	uint8_t run[GW_RUN_BYTES];
	uint64_t from, to;
	int anchor; /* from nothing */
};

/* A place for an engine, and what becomes of it. */
struct gw_island_engine {
	struct gw_island *island;
	uint32_t index;
	struct gw_attach *attach;
	struct gw_held *staging; /* being read by attach */
	uint64_t asked;          /* what is being staged; GW_VERSION_NONE: nothing */
	uint64_t not_before_ns;  /* after something failed */
	uint64_t doubted;        /* what could not be staged, while the weights are proven again; or GW_VERSION_NONE */
	uint64_t load;           /* the version that it is to load from the folder, or GW_VERSION_NONE */
	uint64_t needs;          /* with `load`: the first version that it cannot reach without loading */
	uint8_t run[GW_RUN_BYTES]; /* of these three */
	uint64_t next;           /* staged in an engine behind a gate, or GW_VERSION_NONE; of that run: */
	uint8_t next_run[GW_RUN_BYTES];
	int early;               /* others of the island do not have that yet: requests go on as if it were not here */
	int go;                  /* it may compute as soon as its gate is ready for that */
	int poisoned;            /* also while it is being cured */
	uint64_t back_by_ns;     /* it has left to load a version, and is not missed until then; 0 */
	uint64_t left_with;      /* the hash of the error that it left with */
	struct {
		uint8_t run[GW_RUN_BYTES];
		uint64_t version, commits;
		int holds; /* still */
	} proven; /* last, as the ledger was told */
};

struct gw_island {
	struct gw_core *core;
	struct gw_versions *versions;
	struct gw_upkeep *upkeep; /* NULL where this host serves no policy */
	struct gw_local *local;   /* NULL without such a folder */
	struct gw_engines *engines;
	struct gw_island_engine e[GW_ENGINES_MAX];
	struct gw_gates *gates; /* NULL where none is configured */
	struct gw_adapters *adapters; /* NULL where no policy is served */
	struct {
		uint8_t run[GW_RUN_BYTES];
		uint64_t version, bytes; /* of the newest; of the way to it */
		int known, stale;
	} newest; /* as the gates were told */

	/* island_steps.c: the way from what the front of the engines holds to what they stage */
	struct gw_island_step steps[GW_ISLAND_STEPS_MAX];
	size_t step_n;
	uint64_t goal; /* what is staged goes there without asking: what was the newest version when the first step was taken */
	struct gw_island_step anchor; /* the last one, for engines that hold nothing known; `to` GW_VERSION_NONE: none */
	struct {
		struct gw_digest object;
		uint64_t version;
		int wanted;
	} again; /* a PATH to take up again */
	struct gw_timer tend;
	uint64_t tend_ns; /* when it fires; 0: it is not set */
	uint64_t left_ns; /* an engine was told to load a version, and may come back with it; 0 */
	int trail_lost;   /* versions were served that the folder does not know of */

	/* island_flip.c */
	struct gw_team team;
	struct gw_island_said *first, **last; /* events for the team, in order */
	int stepping;
	struct gw_timer sure; /* when an engine that might compute would have attached */
	uint64_t started_ns;
	uint8_t engines_before, engines_now; /* attached when the last life of this daemon ended; now, as is written down */

	/* as the board was told */
	uint8_t run[GW_RUN_BYTES], staged_run[GW_RUN_BYTES];
	uint64_t served, held, staged; /* GW_VERSION_NONE where none */
	int by_folder;                 /* held by a folder alone */
	uint32_t expected;             /* engines: with fewer, one is gone */
	uint64_t first_served_ns; /* since the epoch; 0: nothing yet in this life */
	char error[256];               /* of this host; attach keeps its own */
};

/* island_steps.c */
/* Does what can be done now, and comes back for the rest; called by nobody but the loop, after gw_island_wake. */
void gw_island_tend(void *island);
void gw_island_wake(struct gw_island *i, uint64_t after_ns);
void gw_island_made(void *island, struct gw_held *anchor, int err, const char *text);
/* Another way than that step has to be found. */
void gw_island_put_stage_failed(struct gw_island *i, const struct gw_digest *id, int err);
int gw_island_same_run(const uint8_t a[GW_RUN_BYTES], const uint8_t b[GW_RUN_BYTES]);
/* What the board says of that run; 0 where it knows no head of it. */
int gw_island_policy(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], struct gw_board_policy *p);
/* The longest step from there that is here, whole, and leads no farther than to `to`. */
int gw_island_kept_step(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t from, uint64_t to,
			struct gw_island_step *s);
/* Whether more is to be staged over what is, or the board has yet to say so. */
int gw_island_goes_on(const struct gw_island_engine *e, const struct gw_attach_status *st);
/* Nothing more is asked of the engine for so long. */
void gw_island_rest(struct gw_island_engine *e, uint64_t ns);
void gw_island_failed(struct gw_island_engine *e, uint64_t version, int err, const char *text);
void gw_island_scrubbed(struct gw_island_engine *e, int err);

/* island_report.c: for the ledger */
void gw_island_note_state(struct gw_island_engine *e, enum gw_engine_state state);
void gw_island_note_left(struct gw_island_engine *e, uint64_t back_by_ns);
void gw_island_note_staged(struct gw_island_engine *e, uint64_t version);
void gw_island_note_proven(struct gw_island_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version, int computes);
void gw_island_note_failed(struct gw_island *i, const uint8_t run[GW_RUN_BYTES], uint64_t version, int err,
			   const char *text);
void gw_island_note_scrub(struct gw_island_engine *e, int err, const char *text);

/* island_load.c */
/* Whether an engine has left to load a version, and may still come back with it. */
int gw_island_loads(const struct gw_island *i);
/* The engine cannot be patched to that version of its run: it is to load the newest that is here now. The choice is made once, so
 * versions that keep arriving do not put the reload off. */
void gw_island_load_newest(struct gw_island_engine *e, uint64_t needs);
/* Has the engine load the version that it is to, once the folder is of it and the island goes on without the engine. */
void gw_island_load(struct gw_island_engine *e, const struct gw_attach_status *st);
/* Where nothing leads on from what the engine holds, since that was too long ago or is unknown, it is to load the newest version. */
void gw_island_look_for_folder(struct gw_island_engine *e, const struct gw_attach_status *st);
/* Whether this host has to begin anew in that run (gw_board_policy). */
int gw_island_is_lost(const struct gw_island *i, const uint8_t run[GW_RUN_BYTES]);
/* Whether patches are here that bring the folder forward. */
int gw_island_folder_leads_on(const struct gw_island *i);
/* The folder can follow what is served again. */
void gw_island_mend_trail(struct gw_island *i);
void gw_island_ready(void *island, const struct gw_digest *step, int err, const char *text);

/* island_gates.c */
int gw_island_gates_open(struct gw_island *i, struct gw_diag *why);
/* How the engine is; and whether what it has staged may be committed now, as far as requests go. */
int gw_island_gates_look(struct gw_island_engine *e, const struct gw_attach_status *st);
/* It may compute with what it holds. */
void gw_island_gates_go(struct gw_island_engine *e);

/* island_flip.c */
void gw_island_flip_init(struct gw_island *i);
void gw_island_flip_end(struct gw_island *i);
/* Tells how far the engine is, while it is in no commit. */
void gw_island_look(struct gw_island_engine *e);
void gw_island_over(struct gw_island_engine *e, int err);
void gw_island_attempt(void *engine, enum gw_engine_state state, const struct gw_attempt *a, uint64_t version);
/* Writes down how many engines the next life of this daemon is to expect. */
void gw_island_count(struct gw_island *i);

#endif
