/*
 * The daemon's machine for one attached engine: all its ranks, from attach to attach lost.
 *
 *     detached ─ all ranks declared ─> proving ─> serving <──────────────────────────────┐
 *     serving ─ STAGE ─> staging ─> handing ─ all ranks hold it ─> staged                │
 *     staged ─ COMMIT ─> pausing ─> writing, each place compared as it is written ─ decide new ─> resuming ─> serving
 *     of an island: … writing ─ the page says reported ─> reported ─ DECIDE new ─> adopted ─ GO ─> resuming ─> serving
 *                   reported ─ DECIDE old ─> undoing, then resume; DECIDE open: poisoned
 *     attached while its page says reported ─> doubt ─ DECIDE new or old ─> settling (the engine side does that) ─> proving
 *     a failure before the first write: decide old, resume; after it: decide old, undoing, then resume
 *     a place lacks its old bits when the lists are checked, before the pause: they are dropped, and all is proven again
 *     a place holds neither value in the pause: it keeps its bits, the rest is undone, and all is proven again
 *     an undo that cannot be checked, or a proof that fails: poisoned, and proven against all that is known
 *     poisoned ─ STAGE of an anchor, COMMIT ─> as above, and a proof before the decision
 *     an engine that claims no version and holds none that is known, or claims one that was forgotten, begins poisoned; one whose
 *     claim is wrong is refused
 *     where the owner is to be asked (limits.asks): proven while it did not compute, or cured of a poison ─> waiting ─ GO ─> serving
 *     serving ─ WAIT ─> waiting, stopped; then STAGE, COMMIT ─> … ─> waiting, with the new version
 *
 * Commands are in engine/command.h. engine_readers.c has the rules for early staging and the periodic scrub.
 * Once an engine is detached, the results of work that was begun for it must not be passed in.
 *
 * It knows versions by their number alone, and never tells by it which of two runs one is of: the owner does.
 *
 * The machine tells; it does nothing itself. Work on memory is an action per rank whose result comes back as an
 * event, so that it may run on a worker or in the engine's own process. Every wait has a timer.
 *
 * A rank that goes away voids the engine: what was begun is undone on the others, then they are let go, to
 * attach again with it. RANK_DOWN of a rank comes when no work on its memory is under way any more, and stands for that
 * work's result. Once the page says reported, what is left of the engine waits for the island's decision first.
 */
#ifndef GW_ENGINE_ENGINE_H
#define GW_ENGINE_ENGINE_H

#include <stddef.h>
#include <stdint.h>

#include "engine/commit.h"
#include "engine/op.h"
#include "engine/plan.h"
#include "patch/device/apply.h"

enum gw_engine_state {
	GW_ENGINE_DETACHED,
	GW_ENGINE_PROVING,
	GW_ENGINE_SERVING,
	GW_ENGINE_STAGING,   /* a worker makes the lists; the engine serves */
	GW_ENGINE_HANDING,   /* the ranks take the lists; the engine serves */
	GW_ENGINE_STAGED,
	GW_ENGINE_PAUSING,
	GW_ENGINE_WRITING,
	GW_ENGINE_REPORTED, /* all ranks hold the new version; the island decides */
	GW_ENGINE_ADOPTED,  /* new is decided; the others are waited for */
	GW_ENGINE_RESUMING,
	GW_ENGINE_UNDOING,
	GW_ENGINE_POISONED,
	GW_ENGINE_DOUBT,    /* attached in a pause that another daemon reported */
	GW_ENGINE_SETTLING, /* … and told what was decided */
	GW_ENGINE_WAITING,  /* proven, and the owner has not yet said that it may compute */
};

enum gw_engine_event_kind {
	GW_EE_RANK_UP,    /* rank, ranks, version, in_process: its declaration is whole; computes: it went on without a daemon;
			   * doubt: attempt, version is that of its list */
	GW_EE_RANK_DOWN,  /* rank */
	GW_EE_PROVED,     /* key, err, version: answer to PROVE; GW_ENOENT: its claim is forgotten, or the proof cannot tell its version */
	GW_EE_LISTED,     /* key, err, found: answer to STAGE: the lists are made, and replace what was staged */
	GW_EE_TAKEN,      /* rank, version, err, found: the rank holds its list and the page */
	GW_EE_PREPARING,  /* rank, version: the rank is working towards TAKEN, and the time for that begins again */
	GW_EE_PAUSED,     /* rank, version */
	GW_EE_DID,        /* rank, op, err, found: answer to OP */
	GW_EE_DECIDED,    /* decision: answer to DECIDE and REPORT: what the page says now */
	GW_EE_RESUMED,    /* rank, version */
	GW_EE_TIMER,      /* key */
	GW_EE_POISON,     /* err: in place of a reload, it stops serving, and is verified again */
	GW_EE_STAGED_EARLY, /* err: answer to STAGE_EARLY, even if that was discarded */
	GW_EE_SLICE_DUE,  /* should_yield: the periodic scrub would like to go on */
	GW_EE_SLICED,     /* is_suspect, is_last: answer to SLICE */
	GW_EE_TRIMMED,    /* answer to TRIM, for which nothing waits */
	GW_EE_GPU_LOST,   /* replaces a job's answer once the daemon's CUDA has failed; is_last: no other job runs */
};

struct gw_engine_event {
	enum gw_engine_event_kind kind;
	uint64_t now_ns; /* monotonic */
	uint32_t rank, ranks;
	uint64_t version;
	uint64_t stalled_ns; /* RESUMED: as in eng_resumed */
	int err;
	int in_process, computes, doubt;
	int must_load, is_forgotten; /* PROVED: no anchor can repair it; `version` is its claim, which is no longer known */
	int should_yield, is_suspect, is_last;
	struct gw_attempt attempt;
	enum gw_engine_op op;
	struct gw_list_found found; /* LISTED, TAKEN: by the check before the pause, or zero */
	enum gw_decision decision;
	uint64_t key;
};

enum gw_engine_action_kind {
	GW_EA_PROVE,     /* key, version: against that one, or (GW_VERSION_NONE) any that is known; staged: the one that was staged */
	GW_EA_ATTACH_OK, /* all ranks: proven, version */
	GW_EA_REFUSE,    /* all ranks, err: with what PROVE found; then close them. No RANK_DOWN comes of it */
	GW_EA_STAGE,     /* key, version: make the lists */
	GW_EA_HAND,      /* rank: send list and page */
	GW_EA_UNSTAGE,   /* all ranks: forget the staged lists */
	GW_EA_PAUSE,     /* rank, version */
	GW_EA_OP,        /* rank, op */
	GW_EA_DECIDE,    /* decision; adopt: the page is reported. Answer DECIDED before any other event */
	GW_EA_REPORT,    /* attempt: say so in the page. Answer DECIDED before any other event */
	GW_EA_REPORTED,  /* version, attempt: the island may hear it */
	GW_EA_ADOPTED,   /* version, attempt: the page says new; GO is waited for */
	GW_EA_DOUBT,     /* version, attempt: DECIDE is waited for */
	GW_EA_SETTLE,    /* rank, version, decision: to an engine side in doubt; answer RESUMED */
	GW_EA_HELD,      /* what was staged is what all ranks hold from here on */
	GW_EA_RESUME,    /* rank, version: the one that is held */
	GW_EA_POISON,    /* all ranks, err: stay paused */
	GW_EA_WAIT,      /* all ranks: the same, though what they hold is proven */
	GW_EA_RELOAD,    /* rank, version: tell it to; LET_GO follows */
	GW_EA_LET_GO,    /* rank: close its connection. No RANK_DOWN comes of it */
	GW_EA_TIMER,     /* at_ns, key */
	GW_EA_STATE,     /* the status has changed */
	GW_EA_SERVED,    /* version, pause_ns, lost_ns, apply_ns: all ranks resumed with it */
	GW_EA_FAILED,    /* version (asked for), err: it is not served; what was served still is, unless a POISON came */
	GW_EA_VERIFIED,  /* version: the engine has begun to serve it, or to wait with it */
	GW_EA_SCRUBBED,  /* err: a scrub has ended */
	GW_EA_SLICE,     /* verify the next few tensors */
	GW_EA_STAGE_EARLY,
	GW_EA_FINISH_EARLY, /* early staging must not wait for pieces any more; STAGE follows when it has ended */
	GW_EA_DISCARD_EARLY,
	GW_EA_TRIM,      /* free the buffers that staging has left on the GPUs */
	GW_EA_ABANDON,   /* all ranks: close their connections, and send them none of what follows */
};

struct gw_engine_action {
	enum gw_engine_action_kind kind;
	uint32_t rank;
	uint64_t version;
	int err;
	enum gw_engine_op op;
	enum gw_decision decision;
	int adopt, staged;
	struct gw_attempt attempt;
	uint64_t at_ns, key;
	uint64_t pause_ns, lost_ns, apply_ns;
};

/* Grown by the machine, emptied by the caller between steps. */
struct gw_engine_actions {
	struct gw_engine_action *v;
	size_t n, cap;
	int err; /* sticky GW_ENOMEM */
};

struct gw_engine_limits {
	uint64_t hand_ns, pause_ns, op_ns, resume_ns; /* how long a rank may take */
	int asks;                                     /* no engine begins to compute before GO */
};

struct gw_engine;

int gw_engine_new(struct gw_engine **out, const struct gw_engine_limits *limits);
void gw_engine_free(struct gw_engine *e);
void gw_engine_limits_default(struct gw_engine_limits *l);
/* 0, or GW_ENOMEM (the actions are then not to be executed), or GW_ESTATE for an event that has no place
 * now: nothing happened. */
int gw_engine_step(struct gw_engine *e, const struct gw_engine_event *ev, struct gw_engine_actions *out);

enum gw_engine_state gw_engine_state(const struct gw_engine *e);
const char *gw_engine_state_text(enum gw_engine_state s);
/* What is served, or GW_VERSION_NONE; what is staged and committable, or GW_VERSION_NONE. */
uint64_t gw_engine_served(const struct gw_engine *e);
uint64_t gw_engine_staged(const struct gw_engine *e);
uint32_t gw_engine_ranks_wanted(const struct gw_engine *e);

#endif
