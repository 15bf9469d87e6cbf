/*
 * The attach socket RUN/godwitd.sock, and the engines behind it, one struct gw_attach each (attach.h). An engine that attaches
 * takes a free place; its ranks find each other there by their instance. Beyond the last place engines are refused.
 */
#ifndef GW_DAEMON_ENGINES_H
#define GW_DAEMON_ENGINES_H

#include "daemon/attach/attach.h"

enum { GW_ENGINES_MAX = 16 };

struct gw_engines;

/* n places, 1 to GW_ENGINES_MAX; hooks of place i are called with ctx[i]. */
int gw_engines_new(struct gw_engines **out, struct gw_loop *loop, struct gw_workers *workers, struct gw_pool *pool,
		   const struct gw_attach_config *cfg, void *const *ctx, uint32_t n, struct gw_diag *why);
/* The end of the process, in this order: stop (nothing is begun any more, not even to finish a commit: the engine sides do
 * that when they are let go), gw_workers_free, free. */
void gw_engines_stop(struct gw_engines *e);
void gw_engines_free(struct gw_engines *e);

uint32_t gw_engines_count(const struct gw_engines *e); /* places */
struct gw_attach *gw_engines_at(const struct gw_engines *e, uint32_t i);
/* Summed over the attached engines. */
struct gw_weight_bytes gw_engines_bytes(const struct gw_engines *e);

/* What `godwit serve` has last said in ctl_status. It outlasts that command. */
struct gw_supervision {
	char failure[257];
	uint64_t patience_ns;
};
struct gw_supervision *gw_engines_supervision(struct gw_engines *e);

/* The kinds of eng_notice, from the least to the most serious. */
enum gw_engine_notice {
	GW_ENGINE_NOTICE_NONE,
	GW_ENGINE_NOTICE_FALLBACK,
	GW_ENGINE_NOTICE_NOT_FOLLOWING,
	GW_ENGINE_NOTICE_STOPPED,
	GW_ENGINE_NOTICE_COST, /* the exception: gw_engines_notice gives its text with GW_ENGINE_NOTICE_NONE */
	GW_ENGINE_NOTICES
};
/* How long an engine may fail to follow versions before the daemon says so by itself. */
#define GW_ENGINES_PATIENCE_NS 15000000000ull
/* The most serious notice that holds now: one that an engine sent in the last 10 s, or the daemon's own about an engine that
 * does not answer or was started with other files. *text is clean, at most 511 bytes, and valid until the loop goes on; it is empty if there is no notice. */
enum gw_engine_notice gw_engines_notice(const struct gw_engines *e, const char **text);

#endif
