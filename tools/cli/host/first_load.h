/* Asks the daemon where a starting engine gets its weights: from a directory, or from a stream (proto/STREAM.md). */
#ifndef GW_TOOLS_HOST_FIRST_LOAD_H
#define GW_TOOLS_HOST_FIRST_LOAD_H

#include <limits.h>

#include "export/startup.h"
#include "tools/cli/control.h"
#include "tools/cli/host/supervisor.h"

/* Zero it, and set `run`, before the first call. */
struct first_load {
	const char *run;       /* the daemon's directory of sockets */
	char stream[PATH_MAX]; /* the directory to start the engine on; empty unless it is a stream's */
	char ending[512];      /* why the stream has ended before the engine had loaded it, or "" */

	struct control connection;
	int is_connected, is_asking, is_loading, is_locked;
	int lock; /* It keeps the stream's directory for as long as the engine runs. */
};

/* Call this between two engines until it decides. It waits for the daemon for a moment. */
enum start_source first_load_ask(struct first_load *l, enum gw_stream_wish wish);
/* Call this while the engine runs. It may set `ending`. Returns whether a worker has waited for a shard. */
bool first_load_look(struct first_load *l, int may_stream_again);
/* Adds the start-up files of the stream's directory. */
void first_load_read_files(const struct first_load *l, struct gw_fs *fs, struct gw_startup *out);
/* Whether the engine was streamed a later version of the run than the link `current` names. */
int first_load_is_newer(const struct first_load *l, const char *current);
/* The engine has its weights. */
void first_load_done(struct first_load *l, int may_stream_again);
void first_load_close(struct first_load *l);

#endif
