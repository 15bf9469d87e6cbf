/*
 * Decides what a reply or a refusal means for its request (proto/POOL.md, "Retries"). attempts.h counts the cost. It
 * reads no clock and does no I/O.
 */
#ifndef GW_POOL_RETRIES_H
#define GW_POOL_RETRIES_H

#include "pool/crashes.h"

/* An attempt that is under way. */
struct gw_live_attempt {
	const struct gw_crashes *crashes;
	struct gw_routed *request;
	uint64_t now_ns;
	unsigned status;      /* of its reply, or 0 */
	const uint8_t *run;   /* that its gate served when it began */
	bool is_aborted;      /* by a control call */
	bool has_begun;	      /* Its client has a part of the reply. */
	bool is_continuation; /* It goes on after the tokens of an earlier one. */
};

/* Whether another attempt may follow if this one ends in that way. */
bool gw_attempt_may_repeat(const struct gw_live_attempt *a, enum gw_attempt_cause cause);
/* Ends it in a way that the previous function allows. */
void gw_attempt_repeat(const struct gw_live_attempt *a, enum gw_attempt_cause cause);
/* Whether the engine's abort of the request would mean only that the engine is stopping. */
bool gw_attempt_is_handed_over(const struct gw_live_attempt *a);
/* Whether it is a rollout whose island has been held since it began. That island may have to go back to the version. */
bool gw_attempt_meets_hold(const struct gw_routing *r, const struct gw_routed *q);

enum gw_reply_verdict {
	GW_REPLY_STANDS,
	GW_REPLY_RETRY,	  /* Another engine gets the request, which costs a retry. */
	GW_REPLY_MOVE,	  /* The same at no cost, since no engine has failed. */
	GW_REPLY_RESTART, /* The engine refuses to continue, so the request starts again without the earlier tokens. */
};

/* Judges a reply before any of it is passed on. `is_failure` says that it reports the island's own fault. */
enum gw_reply_verdict gw_attempt_judge_reply(const struct gw_live_attempt *a, bool is_failure);

/* Whether the target's state fails to explain why its gate has refused the request, so that it would do so again. */
bool gw_attempt_is_refusal_unexplained(const struct gw_routed *q);
/* Whether the gate's refusal means only that it has no room at present. It may count an attempt against the body. */
bool gw_attempt_finds_gate_full(struct gw_routed *q, struct gw_bytes refusal);

#endif
