/*
 * The `godwit` command: a table (commands.def) of verbs, one file per verb or family. A verb declares its
 * options; parsing, --help, and exit codes (exits.def) are done here. Nothing here writes to stdout but a
 * verb's own result; progress and errors go to stderr.
 */
#ifndef GW_TOOLS_CMD_H
#define GW_TOOLS_CMD_H

#include <jansson.h>
#include <stdint.h>

#include "base/err.h"
#include "base/file.h"
#include "base/pool.h"
#include "base/progress.h"

enum { CMD_OPTIONS_MAX = 24 };
/* As a verb's `max`: its own options end at the first argument, and it passes the rest on to another program. */
#define CMD_PASSES_ON 0x7fffffffu

/* name: "json" is --json, a single letter is -o. arg: what help shows for its value, NULL for a flag. */
struct opt {
	const char *name, *arg, *help;
};

struct args;

struct cmd {
	const char *verb, *args, *does; /* "diff", "OLD NEW", one line for help */
	unsigned min, max;              /* how many positional arguments; max 0 with min above 0 means no limit */
	const struct opt *opts;         /* ends with a NULL name */
	/* 0 or a negative GW_E…; what the user is to read goes into a->why. An exit code that no error has
	 * (4, unhealthy) goes into a->exit_code. */
	int (*run)(struct args *a);
};

/* Those of commands.def, and NULL. */
extern const struct cmd *const commands[];

struct args {
	const struct cmd *cmd;
	const char *value[CMD_OPTIONS_MAX]; /* by position in cmd->opts; "" for a flag that was given */
	char lists[4096];                   /* the joined values of list options that were given several times */
	size_t lists_used;
	char **pos;
	unsigned count;
	struct gw_fs *fs;
	struct gw_diag why;
	int exit_code;
	int quiet;   /* another verb has called this one, and reports the result itself */
	int replace; /* the output file was chosen by default, and may be replaced */
};

/* The option's value, "" for a flag, or NULL where it was not given. The name must be declared. */
const char *arg_value(const struct args *a, const char *name);
int arg_flag(const struct args *a, const char *name);
/* Gives an option a value, which must outlive the verb. Returns 0 if the verb has no such option. */
int arg_set(struct args *a, const char *name, const char *value);
/* Runs another verb, and takes over its error message. */
int cmd_call(struct args *a, struct args *other);
/* A whole number with optional suffix K M G T (1024) within [min, max]; GW_EINVAL with a message. Leaves
 * *out alone where the option was not given. */
int arg_u64(struct args *a, const char *name, uint64_t min, uint64_t max, uint64_t *out);
/* A duration: "90", "90s", "15m", "12h", "7d", "250ms"; in ns. */
int arg_duration(struct args *a, const char *name, uint64_t *ns);

/* Replaces a Hugging Face model (NAME, NAME@REVISION or its directory in the cache) with a snapshot's path. A name without
 * a revision may be a mistyped path if it has no owner, or if its owner is a directory here. It is then only looked up in
 * the cache, unless `is_surely_model` is set (host/python.c). */
int checkpoint_find(struct args *a, const char **path, int is_surely_model);
/* The same for an option, and for the arguments from `first` on. */
int checkpoint_option(struct args *a, const char *name);
int checkpoint_arguments(struct args *a, unsigned first);

/* Prints one JSON document with a newline and drops the reference. GW_EIO where stdout is gone. */
int print_json(json_t *doc, struct gw_diag *why);
/* An unsigned 64-bit value: jansson's integers are signed, so above 2^63-1 it becomes a string. */
json_t *json_u64(uint64_t v);
/* Text of any bytes, as gw_utf8_clean leaves it. */
json_t *json_clean(const char *text);
/* "1.4 MB", "312 B": at least 32 bytes of buffer. Decimal units. */
const char *human_bytes(char *buf, uint64_t bytes);
/* What an English word needs behind it for so many: "" or "s". */
const char *plural(uint64_t n);

/* The process's pool, with that many threads (0: one a core); NULL with a message. Lives until exit. */
struct gw_pool *cmd_pool(struct args *a, unsigned threads);

/* A bar on stderr with rate and time left, drawn by who goes on with it; NULL, that is nothing, where stderr is no
 * terminal. `what` stays. */
struct gw_progress *progress_bar(const char *what);
/* Draws one sample of work that another process does, if stderr is a terminal. A total of 0 is unknown. */
void progress_show(const char *what, uint64_t done, uint64_t total);
/* Ends its line, before anything else is printed. A bar of progress_show is erased. */
void progress_end(void);

#endif
