/* The part of `godwit serve` that keeps the engine running. cmd_supervise.c does that for the daemon. */
#ifndef GW_TOOLS_HOST_SUPERVISE_H
#define GW_TOOLS_HOST_SUPERVISE_H

#include "report/record.h"
#include "tools/cli/host/engine.h"
#include "tools/cli/host/host.h"
#include "wire/engine_notice.h"

struct serve {
	struct args *a;
	struct engine engine;
	struct gw_config cfg;	    /* of the running daemon */
	char host[GW_HOME_NAME];    /* its name for `godwit up`, or "" if something else keeps the daemon */
	char gate[64], address[64]; /* of this engine's gate, and of the engine */
	int lock;
	/* Each observation tells the daemon these, as in ctl_status. */
	char failure[GW_RECORD_ERROR_MAX + 1];
	uint64_t patience_ns;
};

/* Waits for the checkpoint, and runs the engine until a signal ends it or it fails too often (supervise.c). */
int supervise(struct serve *s);

/* --- the host's precision, while that choice is open (serve_precision.c) --- */

/* Returns whether `godwit up` has changed the host's policy since s->cfg was read. */
int serve_has_other_policy(const struct serve *s);
int serve_wants_other_precision(const struct serve *s);
/* Returns whether another precision is left to try. */
int serve_rule_out_precision(const struct serve *s, const char *cause);
/* Restarts the daemon with the best precision, and updates s->cfg. */
int serve_change_precision(struct serve *s);
void serve_settle_precision(const struct serve *s);

/* --- what the daemon knows (observe.c) --- */

struct observation {
	pid_t daemon;		 /* as daemon_pid() returns it */
	int has_answered;	 /* If it is 0, so is all that follows. */
	enum gw_trouble trouble; /* of the host */
	int is_working;		 /* The daemon is fetching or writing a version. */
	char cause[1024];	 /* why the host does not serve or is unhealthy, or "" */
	struct base_status base;

	int is_attached; /* this engine, with all of its workers */
	int is_verified, is_poisoned, has_error;
	uint64_t served;
	int gate_is_ready; /* A headless engine has no gate, and counts as ready while the daemon lets it serve. */
	enum gw_engine_notice notice; /* the most serious one about the daemon's engines */
	char stopped[512]; /* the notice of an engine that has stopped, if it can only be about this one */
};

void observe(const struct serve *s, struct observation *out);
/* Reads limits.stall again, which the user may raise while an engine is slow. */
void observe_limit(struct serve *s);
/* Whether the daemon knows of no other host in its island. */
int is_alone_in_island(const struct serve *s);
/* Whether the gate answers a GET request for that path with success. */
int gate_answers(const struct serve *s, const char *path);

#endif
