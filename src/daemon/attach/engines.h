/*
 * The socket RUN/godwitd.sock, and the engines that attach to it. Each engine takes the first free place, whose number then
 * identifies it. All functions must be called on the loop's thread.
 */
#ifndef GW_DAEMON_ENGINES_H
#define GW_DAEMON_ENGINES_H

#include "daemon/attach/owner.h"
#include "wire/engine_notice.h"

enum { GW_ENGINES_MAX = 16 };

struct gw_engines;

int gw_engines_new(struct gw_engines **out, const struct gw_attach_config *cfg, const char *path, struct gw_diag *why);
/* The end of the process, in this order: stop (nothing is begun any more, not even to finish a commit: the engine sides do
 * that when they are let go), gw_workers_free, free. */
void gw_engines_stop(struct gw_engines *e);
void gw_engines_free(struct gw_engines *e);

uint32_t gw_engines_count(const struct gw_engines *e); /* places */
/* Returns GW_EAGAIN if the engine's state does not allow the command. STAGE may also fail with GW_ENOTREADY (no engine), GW_EBASE
 * or GW_EPOISONED. RELOAD stops the engine and returns GW_EOPAQUE if the version needs other start-up files. STAGE and SCRUB
 * explain a refusal in `why`, which may be NULL. Reports may arrive before this returns. */
int gw_engines_command(struct gw_engines *e, uint32_t engine, const struct gw_engine_command *c, struct gw_diag *why);
void gw_engines_status(const struct gw_engines *e, uint32_t engine, struct gw_engine_status *status);
/* Whether the process that was last told to reload is known to have ended. */
int gw_engines_reloader_has_ended(const struct gw_engines *e, uint32_t engine);
/* Returns a pidfd of that process, which the caller must not close, or -1. */
int gw_engines_reloader_pidfd(const struct gw_engines *e, uint32_t engine);
/* Clears the last error of each empty place, since its engine may have come back in another one. */
void gw_engines_forget_departed(struct gw_engines *e);
/* Summed over the attached engines. */
struct gw_weight_bytes gw_engines_bytes(const struct gw_engines *e);

/* What `godwit serve` has last said in ctl_status. It outlasts that command. */
struct gw_supervision {
	char failure[257];
	uint64_t patience_ns;
	/* Until then, the engine of that gate is being started, and is not missed. */
	uint64_t starting_until_ns[GW_ENGINES_MAX];
	uint64_t heard_ns; /* when it last said that it supervises an engine, or 0 */
};
struct gw_supervision *gw_engines_supervision(struct gw_engines *e);

/* How long an engine may fail to follow versions before the daemon says so by itself. */
#define GW_ENGINES_PATIENCE_NS 15000000000ull
#define GW_ENGINE_BUSY_TEXT "the engine does not answer the daemon's request to stage a version or to pause for it"
/* For how long that place's engine has been silent while its process lives, or 0 if that is less than the patience. */
uint64_t gw_engines_busy_ns(const struct gw_engines *e, uint32_t engine);
/* The most serious notice that holds now: one that an engine sent in the last 10 s, or the daemon's own about an engine that
 * was started with other files. *text is clean, at most 511 bytes, and valid until the loop goes on; it is empty if there is no notice. */
enum gw_engine_notice gw_engines_notice(const struct gw_engines *e, const char **text);

#endif
