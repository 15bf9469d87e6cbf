/*
 * The gates of this host (daemon/gate/gate.h): opened from the configuration, and told what the engine behind each serves. An
 * engine is known by the address that it said when it attached; where one gate and one engine are there it need not say any.
 *
 * No engine is let go to another version before its gate is ready for it: gw_gates_let. On the loop's thread.
 */
#ifndef GW_DAEMON_GATES_H
#define GW_DAEMON_GATES_H

#include "config/config.h"
#include "daemon/attach/engines.h"
#include "daemon/gate/gate.h"

struct gw_gates;

struct gw_gates_hooks {
	void *ctx;
	/* The gate of that engine is ready: what gw_gates_let refused may be asked again. */
	void (*ready)(void *ctx, uint32_t engine);
	/* A request waits for that version. */
	void (*wake)(void *ctx, uint64_t version);
};

/* Without gate.listen there are none: *out is NULL, which all of these take. */
int gw_gates_new(struct gw_gates **out, struct gw_loop *loop, const struct gw_config *cfg, const struct gw_gates_hooks *hooks,
		 struct gw_diag *why);
/* Returns the number of the gate in front of that engine, or one beyond the last. */
uint32_t gw_gates_of_engine(const struct gw_gates *g, uint32_t engine);
/* The workers behind that gate have detached to reload a version. `pidfd` is that of one of them, or -1, and is copied. */
void gw_gates_note_reload(struct gw_gates *g, uint32_t i, int pidfd);
/* Whether the workers behind that gate are all attached and not poisoned, or are reloading. */
int gw_gates_has_workers(const struct gw_gates *g, uint32_t i);
void gw_gates_free(struct gw_gates *g);
/* NULL beyond the last. */
struct gw_gate *gw_gates_at(const struct gw_gates *g, uint32_t i);

/* How the engine is, while it is in no commit or has lost a rank. changes: a version is staged, or to be loaded, so that what
 * gw_gates_let began goes on. */
void gw_gates_engine(struct gw_gates *g, uint32_t engine, const struct gw_engine_status *st, int changes);
/* Whether the engine may compute with that version. If not now, no further requests are admitted that it would break, and
 * `ready` tells when those under way are over. */
int gw_gates_let(struct gw_gates *g, uint32_t engine, const uint8_t run[16], uint64_t version);
/* eta_ns: until it may be served; 0 not known. */
void gw_gates_newest(struct gw_gates *g, const uint8_t run[16], uint64_t version, int stale, uint64_t eta_ns);
/* As gw_gate_name_run. */
void gw_gates_name_run(struct gw_gates *g, const uint8_t run[16]);

#endif
