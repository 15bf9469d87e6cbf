/* One start of the engine under `godwit serve`, and the judgement whether it has to be ended. supervise.c acts on that.
 */
#ifndef GW_TOOLS_HOST_ATTEMPT_H
#define GW_TOOLS_HOST_ATTEMPT_H

#include "export/startup.h"
#include "tools/cli/host/first_load.h"
#include "tools/cli/host/hang.h"
#include "tools/cli/host/supervise.h"

#define SECOND_NS 1000000000ull
/* The kernel frees the memory of killed workers within this time. */
#define DETACHED_NS (15 * SECOND_NS)

struct supervisor {
	struct serve *s;
	struct observation now;
	char shown[sizeof(struct observation){0}.cause];	 /* the last cause that was printed */
	char current[PATH_MAX];					 /* the link to the newest checkpoint */
	char rejection[sizeof(struct base_status){0}.rejection]; /* the last one that was printed */
	int is_starting;       /* The engine has attached, perhaps, but its HTTP server is not up yet. */
	int has_seen_death;    /* of the daemon, which has not answered since */
	int has_left;	       /* The daemon has been told that the engine will not come back. */
	int lock;	       /* on the checkpoint directories while the engine loads one, or -1 */
	int changes_precision; /* The host is to serve another one, with a new supervisor. */
	struct first_load load;
	uint64_t crash_shown_ns;
	/* After a watched start has died, so many starts are not watched. It may have been chance, so the first time it
	 * is only one. */
	uint64_t unwatched_starts, unwatched_left;
	char watched_failure[sizeof(struct serve){0}.failure];
};

/* One start of the engine. */
struct attempt {
	uint64_t began_ns, looked_ns;
	struct gw_startup files;    /* that it was started with */
	char compared[PATH_MAX];    /* the directory that they were last compared with */
	char passed_over[PATH_MAX]; /* what CURRENT led to when the engine was given a stream, or "" */
	char changed[256];	    /* the file that differs there, or "" */
	char base[PATH_MAX];	    /* the directory that it was started from if that was not CURRENT, or "" */
	char loaded[PATH_MAX];	    /* the real path of the directory that it was started from, or "" */
	pid_t verified_by;	    /* the daemon that has last verified it, or -1 */
	int has_attached, has_served, has_died;
	int was_detached, has_loaded; /* Until it was detached, the attached workers were an earlier start's. */
	int was_ready;	    /* Its gate has been open, so a request may have ended it before `has_served` was set. */
	int announced;	    /* It has served through the present daemon. */
	pid_t announced_by; /* that daemon */
	uint64_t served;    /* the version that was last seen */
	struct hang hang;
	struct roster roster;
	int was_attached;	   /* at the last look */
	uint64_t process_ended_ns; /* when one of the roster last did, or 0 */
	uint64_t detached_ns;	   /* since when it has been detached, if no reload or new daemon explains that; or 0 */
	int has_dropped_out;	   /* No slow step came before that either. */
	uint64_t broken_ns;
	enum gw_engine_notice notice; /* with which it has stopped */
	char reason[sizeof(struct observation){0}.cause]; /* why it has to be restarted */
	int is_planned;					  /* The restart is for new files, and is no failure. */
};

/* Whether the daemon has found that the directory which the engine was started from is not the base. */
int attempt_has_wrong_base(const struct supervisor *v, const struct attempt *t);
/* Notes what the engine is started with. */
void attempt_note_start(const struct supervisor *v, struct attempt *t, const char *checkpoint);
/* Fails if the engine would start without a tokenizer, although its model needs one. */
int attempt_check_tokenizer(const struct supervisor *v, const struct attempt *t);
/* Notes whether CURRENT has moved to a directory that needs another start of the engine. */
void attempt_compare_files(const struct supervisor *v, struct attempt *t);
void attempt_follow_processes(const struct supervisor *v, struct attempt *t, uint64_t now_ns);
/* Writes t->reason if the engine has to be restarted. */
void attempt_judge(const struct supervisor *v, struct attempt *t);

#endif
