/*
 * The record of how a host's last daemons ended: the file STATE/crashes (proto/STORE.md). The daemon writes it
 * (daemon/crash.h), and `health`, `serve`, `up` and `bugreport` show it. A daemon that stops in order leaves no entry.
 */
#ifndef GW_REPORT_EXITS_H
#define GW_REPORT_EXITS_H

#include "base/file.h"
#include "wire/msg.h"

#define GW_EXITS_FILE "crashes"

enum {
	GW_EXITS_MAX = 16,
	GW_EXIT_LINE_BYTES = 1024,
	GW_EXITS_SHOWN_S = 24 * 3600, /* `health` counts crashes and kills for this long, */
	GW_CRASH_UNHEALTHY_S = 600,   /* and a crash makes the host unhealthy for this long. */
};

enum gw_exit_kind {
	GW_EXIT_RUNNING, /* The daemon has not ended yet, or it was killed and none has started since. */
	GW_EXIT_KILLED,	 /* It ended without a chance to say why. The time is that of the next start. */
	GW_EXIT_CRASHED,
};

struct gw_exit {
	enum gw_exit_kind kind;
	uint64_t wall_ns;
	char release[33], cause[257], stack[640]; /* The last two are empty unless it crashed. */
};

struct gw_exits {
	size_t n;
	struct gw_exit v[GW_EXITS_MAX]; /* newest first */
};

/* Fills the whole line, without a NUL. Neither allocates nor locks. */
void gw_exit_format(char line[GW_EXIT_LINE_BYTES], const struct gw_exit *e);
/* A file that is missing or unreadable has no entries, and damaged lines are skipped. */
void gw_exits_read(struct gw_exits *out, struct gw_fs *fs, const char *state);
/* Fills in the record's fields about crashes, as of r->wall_ns. Its text points into `exits`. */
void gw_exits_summarise(const struct gw_exits *exits, struct gw_r_host_status *r);

#endif
