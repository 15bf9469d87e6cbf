/* The part of `godwit serve` that keeps the engine running. cmd_supervise.c does that for the daemon. */
#ifndef GW_TOOLS_HOST_SUPERVISE_H
#define GW_TOOLS_HOST_SUPERVISE_H

#include "tools/cli/host/engine.h"
#include "tools/cli/host/host.h"
#include "tools/cli/host/supervisor.h"

enum { SERVE_POLL_MS = 200 };

/* What the daemon has last said. The texts are only for people. */
struct observation {
	struct daemon_view daemon;
	struct base_status base;
	char cause[1024]; /* why the host does not serve or is unhealthy, or "" */
	char notice[512]; /* if that is unhealthy, or "" */
};

struct serve {
	struct args *a;
	struct engine engine;
	struct gw_config cfg;	    /* of the running daemon */
	char host[GW_HOME_NAME];    /* its name for `godwit up`, or "" if something else keeps the daemon */
	char gate[64], address[64]; /* of this engine's gate, and of the engine */
	uint32_t gate_index;
	int lock;
	struct observation now;
	/* Each observation tells the daemon these, as in ctl_status. */
	char failure[GW_RECORD_ERROR_MAX + 1];
	uint64_t patience_ns;
	bool is_starting;
	struct {
		char cause[sizeof(struct observation){}.cause], rejection[sizeof(struct base_status){}.rejection];
		uint64_t crash_ns;
	} shown; /* the last ones that were printed */
};

/* Runs the engine until a signal ends it or it fails too often (supervise.c). It needs ending_catch(). */
int supervise(struct serve *s);

/* --- ending the engine (serve_stop.c) --- */

/* Drains the gate first. `cause` is END_NONE if a signal ends the command. */
void serve_stop_engine(struct serve *s, enum end_cause cause);
/* Killed workers stay attached until the kernel has freed their memory, which is after their HTTP server has ended. */
void serve_await_detachment(struct serve *s);

/* --- messages (serve_console.c) --- */

/* Prints a cause once, for as long as it stays the same. */
void serve_show(struct serve *s, const char *cause);
void serve_show_host(struct serve *s, const struct supervisor *m);
void serve_show_fetching(struct serve *s, bool is_for_stream);
void serve_show_serving(const struct serve *s);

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

/* Updates s->now. */
void observe(struct serve *s);
/* Reads limits.stall again, which the user may raise while an engine is slow. */
void observe_limit(struct serve *s);
/* Whether the daemon knows of no other host in its island. */
int is_alone_in_island(const struct serve *s);
/* Whether the gate answers a GET request for that path with success. */
int gate_answers(const struct serve *s, const char *path);

#endif
