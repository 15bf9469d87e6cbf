/* The command line with which `godwit serve` starts an inference engine, and the process that runs it. */
#ifndef GW_TOOLS_HOST_ENGINE_H
#define GW_TOOLS_HOST_ENGINE_H

#include <sys/types.h>

#include "config/config.h"
#include "tools/cli/cmd.h"
#include "tools/cli/host/engine_output.h"
#include "tools/cli/host/hiding.h"
#include "tools/cli/host/precision_choice.h"

struct engine_kind;

struct engine {
	struct args *a; /* pos[0] names the engine, and the rest are its own arguments */
	const struct engine_kind *kind;
	json_t *words;	      /* the command line */
	json_t *file_options; /* the text of each option in the file of --config */
	struct engine_output output;
	struct hiding hiding;
	const char *exposure; /* why the engine can read the host's keys, as last printed, or NULL */
	uid_t daemon_user;    /* The owner sets this before engine_prepare. */
	pid_t pid;	      /* 0 if it does not run */
	int can_stream;	      /* The plugin and the options allow a start from a stream (proto/STREAM.md). */
	int is_streamed;      /* The owner sets this before engine_start. */
	int spans_hosts;
	int is_headless; /* It spans hosts, and another one has its HTTP server. */
};

/* Checks the arguments, and that the engine and Godwit's plugin are installed. With --help, it becomes the engine. */
int engine_open(struct engine *e, struct args *a);
void engine_close(struct engine *e);
/* Returns the value of one of the engine's own options, from the command line or else from its file, or NULL. */
const char *engine_option(const struct engine *e, const char *name);
/* Returns the load format that the user has chosen, or NULL if that is the engine's usual way to read a checkpoint. */
const char *engine_own_loader(const struct engine *e);
struct engine_needs engine_needs(const struct engine *e);
/* `address` is where the gate expects the engine, or "" if it is headless. `c` must last until engine_start. */
int engine_prepare(struct engine *e, const struct gw_config *c, const char *checkpoint, const char *address);
/* Fails if another program listens there. */
int engine_check_port(struct engine *e, const char *address);
/* With the error of an earlier start, the plugin neither watches nor tests the engine. Otherwise that is NULL. */
int engine_start(struct engine *e, const char *earlier_error);
/* Returns 1, with the status as a shell reports it, if the engine has ended. Its remaining processes are then killed.
 */
int engine_has_ended(struct engine *e, int *status);
/* Returns how long the engine itself lets a step or its warm-up take. */
uint64_t engine_own_limit_ns(const struct engine *e, int is_starting);
void engine_kill(struct engine *e);
/* Asks the engine to end, and kills it if that takes too long or a second signal comes (ending.h). */
void engine_stop(struct engine *e);

#endif
