/*
 * What a host says about itself and one policy, for the health query. X(code, name as in `health --json`).
 * The record that travels is host_status in proto/messages.def.
 */
#ifndef GW_WIRE_HOST_STATE_H
#define GW_WIRE_HOST_STATE_H

#include <stdint.h>

#define GW_HOST_STATES(X) \
	X(UNREACHABLE, "unreachable") /* did not answer; never sent */ \
	X(IDLE, "idle")               /* relays, serves nothing yet */ \
	X(FETCHING, "fetching")       /* behind, pieces are coming */ \
	X(STAGING, "staging")         /* behind, about to commit */ \
	X(SERVING, "serving")         /* serves the newest version it knows */ \
	X(STALE, "stale")             /* what it knows as newest has expired */ \
	X(POISONED, "poisoned")       /* cannot prove what it serves */ \
	X(SEEDING, "seeding")         /* the trainer's host */ \
	X(SUSPECT, "suspect")         /* did not answer and is suspected; never sent */ \
	X(WAITING, "waiting")         /* its engine computes as soon as it has the version of its island */

enum gw_host_state {
#define X(code, name) GW_HOST_##code,
	GW_HOST_STATES(X)
#undef X
	GW_HOST_STATES_COUNT
};

/* "unknown" for a number out of range. */
const char *gw_host_state_name(unsigned state);

/* What can be expected of a serving host. The numbers travel. */
enum gw_prospect {
	GW_PROSPECT_UNKNOWN,   /* It serves no policy, or its release does not say. */
	GW_PROSPECT_ENGINE,    /* It has an engine, or `godwit serve` is going to start one. */
	GW_PROSPECT_NO_ENGINE, /* It has none, and nothing is known to be starting one. */
	GW_PROSPECT_DRAINED,
};

/* What a gate tells its pools about its host, as in pool_state. */
struct gw_host_outlook {
	uint8_t prospect, obstacle, activity;
	uint64_t done_bytes;
};

#endif
