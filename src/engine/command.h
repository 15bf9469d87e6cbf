/*
 * What the owner of an engine may order, and what it may know. The island, the daemon and the state machine of
 * engine/engine.h all use these two types. A version that does not apply is GW_VERSION_NONE.
 */
#ifndef GW_ENGINE_COMMAND_H
#define GW_ENGINE_COMMAND_H

#include "engine/engine.h"
#include "engine/proof.h"

enum gw_engine_command_kind {
	GW_EC_STAGE,	    /* Stage `version` of `run`, over what is already staged. */
	GW_EC_UNSTAGE,	    /* Discard what is staged. */
	GW_EC_COMMIT,	    /* Commit what is staged: as part of `attempt`, or alone if that is NULL. */
	GW_EC_DECIDE,	    /* End the attempt with `decision`, which is OPEN if nobody will ever know it. */
	GW_EC_GO,	    /* Begin or resume serving. */
	GW_EC_WAIT,	    /* Stop serving until GO, even after a commit. */
	GW_EC_SCRUB,	    /* Verify all weights again, unless that is already under way. */
	GW_EC_STAGE_EARLY,  /* Begin to decode `object`, an incomplete patch from the served version. */
	GW_EC_CANCEL_EARLY, /* Discard that work, unless a STAGE has taken it over. */
	GW_EC_RELOAD,	    /* Load `version` of `run` from `directory`, because of `reason`, and attach again. */
};

struct gw_engine_command {
	enum gw_engine_command_kind kind;
	uint64_t version;
	int anchor; /* STAGE: the patch holds the whole version. */
	int commit; /* STAGE: commit as soon as it is staged. */
	const struct gw_attempt *attempt;
	enum gw_decision decision;
	int err; /* DECIDE: the reason for an abort */

	/* The state machine does not read the rest. */
	const uint8_t *run;
	const struct gw_island_step *step; /* STAGE: the patches that the island has chosen, which are staged as one */
	size_t step_count;
	struct gw_attach_patch *patch; /* STAGE: their bytes, which the daemon adds */
	int superseded;		       /* STAGE: another follows before the commit, so the engine need not prepare. */
	struct gw_object *object;
	const char *directory, *reason;
	uint64_t back_by_ns; /* RELOAD: until then, the engine does not count as missing. */
};

struct gw_engine_status {
	enum gw_engine_state state;
	uint64_t holds;	    /* the verified version in its memory */
	uint64_t served;    /* the same, unless it waits */
	uint64_t staged;    /* the version that a commit would lead to */
	uint64_t forgotten; /* the version that it claims, if this host no longer knows that version */
	int waits;	    /* It must not serve until GO. */
	int must_load;	    /* It is poisoned, and only a reload can repair it. */
	uint32_t ranks, ranks_wanted;
	uint64_t unanswered_ns; /* how long it has left requests to stage or to pause unanswered */

	/* The daemon adds the rest. */
	uint8_t instance[16]; /* zero if no engine is attached */
	uint8_t run[16], staged_run[16];
	int outdated;	 /* It is poisoned, and must be restarted with other start-up files. */
	int went_on;	 /* It served without a daemon before it attached. */
	int may_compute; /* The same, and its weights are not verified yet. */
	int keeps_kv_cache;
	char converts_to[GW_CONVERSION_BYTES]; /* as in eng_hello */
	int has_earlier_jobs;		       /* Work from before it attached again may still read its weights. */
	char engine[128], address[64];	       /* its name and version, and its HTTP server */
	uint32_t workers, workers_wanted;      /* the ranks that users see, without those that hold loader copies */
	struct gw_weight_bytes bytes;
	uint64_t let_go_ns; /* when live ranks were last disconnected, or 0 */
	uint64_t commits, last_apply_ns, last_pause_ns, last_lost_ns, last_records;
	char last_error[512];
};

/* This works like gw_engine_step. A RELOAD that is refused may still have actions, which make way for the next one. */
int gw_engine_command(struct gw_engine *e, const struct gw_engine_command *c, uint64_t now_ns,
		      struct gw_engine_actions *out);
/* Sets the first group of fields, and leaves the others alone. */
void gw_engine_status(const struct gw_engine *e, uint64_t now_ns, struct gw_engine_status *status);

#endif
