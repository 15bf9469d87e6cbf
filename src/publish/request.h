/* Decides what a publication does to the run, and which number it gets (proto/PUBLISH.md, "Runs and version numbers").
 */
#ifndef GW_PUBLISH_REQUEST_H
#define GW_PUBLISH_REQUEST_H

#include "base/err.h"
#include "trust/manifest.h"

enum { GW_RUN_NAME_MAX = 64 };

#define GW_NO_VERSION UINT64_MAX

#define GW_REWIND_HINT                                                                                                 \
	"If the trainer has resumed from an earlier step, rewind the run: pass rewind=True to the Publisher's "        \
	"version, "                                                                                                    \
	"\"rewind\": true to the pool's update, or --rewind to `godwit seed publish`"

#define GW_PRECISION_REFUSAL "%s is a precision of the policy %s; publish to that one, which covers all its precisions"

enum gw_store_health { GW_STORE_INTACT, GW_STORE_BEING_REPAIRED, GW_STORE_BEYOND_REPAIR };

/* The job that has last changed the weights. All is 0 if there is none. */
struct gw_run_owner {
	uint64_t job, process; /* of its rank 0 */
	uint64_t made_ns;      /* when that made its publisher, or when a job that sends directories took over */
	uint64_t name;	       /* a hash of its name or its directory, or 0 */
};

/* What the daemon knows of one precision of a policy. The first precision decides numbers and runs. */
struct gw_policy_facts {
	const char *policy, *run_name;
	uint8_t run[GW_RUN_BYTES];
	uint64_t newest;    /* or GW_NO_VERSION */
	uint64_t abandoned; /* the trainer's last version, while a rollback has made an earlier one the newest; or 0 */
	uint64_t origin_version;
	struct gw_run_owner owner;

	int is_further;
	int has_origin; /* A further precision has begun with the same checkpoint as the first, */
	int has_run;	/* is in the same run, */
	int is_current; /* and has the same newest version. */

	int is_from_ranks;    /* The newest version came from ranks, in this life of the daemon. */
	int has_tokens;	      /* The first precision remembers which ranks sent its newest version: */
	uint64_t tokens;      /* this is the XOR of their tokens. */
	int is_base_whole;    /* All its bits are in the daemon's memory. */
	int is_deriving;      /* An anchor or a cumulative patch is being made in the background. */
	int has_lost_version; /* A later version was announced and then lost, so any publication may end the run. */
	int repair_has_base;  /* A repair is writing an anchor from the base, so nothing else may use that. */
	enum gw_store_health store;
};

struct gw_publish_intent {
	const char *run_name; /* empty: whichever run there is */
	int has_version;
	uint64_t version;
	int rewinds;	   /* The trainer has gone back to `version`. */
	int is_from_ranks; /* It brings no files, so it cannot take the place of the run's first checkpoint. */
	int is_rollback;   /* The run goes back to its stored `version`, and the trainer does not. */
};

enum gw_run_change {
	GW_RUN_BEGINS,		   /* The policy has no version yet. */
	GW_RUN_IS_REPLACED,	   /* A checkpoint begins a run with another name. */
	GW_RUN_STARTS_OVER,	   /* A checkpoint takes the place of the run's first one. */
	GW_RUN_REWINDS,		   /* A new run begins with a step from the newest version. */
	GW_RUN_REWINDS_OR_REPEATS, /* The same, unless the content is that of the newest version. */
	GW_RUN_REPEATS,		   /* The content must be that of the newest version. */
	GW_RUN_ADVANCES,
};

enum gw_run_change gw_run_change_of(const struct gw_policy_facts *facts, const struct gw_publish_intent *intent);
/* Sets *version even if the number is refused. */
int gw_run_number(const struct gw_policy_facts *facts, const struct gw_publish_intent *intent, uint64_t *version,
		  struct gw_diag *why);

/* The number from which the trainer goes on. */
static inline uint64_t gw_trainers_newest(uint64_t newest, uint64_t abandoned)
{
	return abandoned ? abandoned : newest;
}

/* Whether that version comes from a trainer that has not gone back with the run, so that it follows the abandoned one.
 * A trainer that has gone back by one step also sends the abandoned number next. */
static inline int gw_follows_abandoned(uint64_t version, uint64_t newest, uint64_t abandoned)
{
	return abandoned && version >= abandoned && version != newest + 1;
}

/* Whether the publication is the first checkpoint of its run. */
static inline int gw_run_change_sets_origin(enum gw_run_change change)
{
	return change == GW_RUN_BEGINS || change == GW_RUN_IS_REPLACED || change == GW_RUN_STARTS_OVER;
}

static inline int gw_run_change_rewinds(enum gw_run_change change)
{
	return change == GW_RUN_REWINDS || change == GW_RUN_REWINDS_OR_REPEATS;
}

static inline int gw_run_change_may_repeat(enum gw_run_change change)
{
	return change == GW_RUN_REPEATS || change == GW_RUN_REWINDS_OR_REPEATS;
}

/* Whether the present run may end, so that the work for it has to stop first. */
static inline int gw_run_change_ends_run(enum gw_run_change change)
{
	return change == GW_RUN_IS_REPLACED || change == GW_RUN_STARTS_OVER || gw_run_change_rewinds(change);
}

#endif
