/*
 * Finds out whether an engine has crashed, and runs the trials of quarantine.h (proto/POOL.md, "Requests that crash
 * engines"). It reads no clock and does no I/O, and keeps its state in the routing's targets and requests.
 *
 * A failed request does not show a crash. When vLLM's core dies, its server sends the same status 500 or error event as
 * for a harmless error. When SGLang's scheduler dies, its server is silent for up to 65 s, and `godwit serve` may hand
 * its requests over meanwhile. The pool therefore doubts such an engine until it has answered /health.
 *
 *     trusted ─ a failure, or its gate closes ─> doubted ─ it interrupts a request and fails the check ─> crashed
 *        ↑                                          │                                                        │
 *        └────── it passes the check, its gate opens again, its restart was planned, or its tunnel ends ─────┘
 *
 * Invariants, which are asserted: only a doubted engine is down, and a request waits only for a doubt that is open.
 */
#ifndef GW_POOL_CRASHES_H
#define GW_POOL_CRASHES_H

#include "pool/routing.h"

/* What only the owner knows or can do. */
struct gw_crash_ports {
	bool (*has_left_pool)(struct gw_routed *q); /* A large body may wait at the pool after it has been routed. */
	uint64_t (*count_events)(struct gw_routed *q);
	void (*check_health)(struct gw_target *t); /* gw_crashes_checked() gets the answer. */
	void (*probe)(struct gw_target *t);	   /* Asks for one token. gw_crashes_probed() gets the answer. */
	void (*convicted)(void *owner, const struct gw_suspect *s);
};

/* The owner fills in the first three members and zeroes the rest. */
struct gw_crashes {
	struct gw_routing *routing;
	const struct gw_crash_ports *ports;
	void *owner;
	uint64_t poll_ns;
	uint64_t losses, lost_ns; /* the tunnels that have ended in close succession, and when the last one did */
	bool has_changed;	  /* An engine has been found down, or up again. The owner clears this. */
};

/* --- engines --- */

/* The gate has sent its state, which this gives to the target and the routing. */
void gw_crashes_take_state(struct gw_crashes *c, struct gw_target *t, const struct gw_admit_rules *rules,
			   enum gw_stop_notice stop, uint64_t now_ns);
/* The engine has failed a request in a way that a crash would. */
void gw_crashes_failed(struct gw_crashes *c, struct gw_target *t, uint64_t now_ns);
/* It hangs, which a request may have caused too. Take its requests away, and then call the next function. */
void gw_crashes_hangs(struct gw_crashes *c, struct gw_target *t, uint64_t now_ns);
void gw_crashes_end_doubt(struct gw_crashes *c, struct gw_target *t, uint64_t now_ns);
/* Its tunnel has ended, and so have its requests' attempts. */
void gw_crashes_lost(struct gw_crashes *c, struct gw_target *t, uint64_t now_ns);
/* `status` is 0 without an answer. `is_refusal` says that the gate has given it instead of the engine. */
void gw_crashes_checked(struct gw_crashes *c, struct gw_target *t, unsigned status, bool is_refusal, uint64_t now_ns);
void gw_crashes_probed(struct gw_crashes *c, struct gw_target *t, unsigned status);
/* Call it every second, and at the time that it returns. `can_try` says that an island is ready. */
uint64_t gw_crashes_poll(struct gw_crashes *c, bool can_try, uint64_t now_ns);

/* --- requests --- */

/* The request's target has given it a whole reply. */
void gw_crashes_answered(struct gw_crashes *c, const struct gw_routed *q);
/* The request has not reached its target's engine. */
void gw_crashes_unseen(const struct gw_routed *q);
/* Gives the request back to the routing. `has_failed` says that it should not go to the same engine again. */
void gw_crashes_returned(struct gw_crashes *c, struct gw_routed *q, bool has_failed, uint64_t now_ns);
/* Describes the end of the request's attempt at that target, as far as the routing knows it. */
struct gw_attempt_end gw_crashes_describe_end(const struct gw_crashes *c, const struct gw_routed *q,
					      const struct gw_target *t, enum gw_attempt_cause cause, uint64_t now_ns);

#endif
