/* The pool's waiters (pool/waiters.h): it adds the calls and `godwit wait`, and shows the verdicts. */
#ifndef GW_DAEMON_POOL_WAITS_H
#define GW_DAEMON_POOL_WAITS_H

#include "pool/waiters.h"

enum { GW_POOL_COMMANDS_MAX = 16 };

struct gw_island_pool;
struct gw_pool_call;

/* A `godwit wait` on the pool's host. It asks again about once a second. */
struct gw_pool_command {
	uint64_t who; /* its connection to the daemon, or 0 if this place is free */
	uint64_t began_ns, heard_ns;
	struct gw_waiter is;
	char reason[GW_WAIT_SENTENCE_BYTES]; /* its cause and its remedy, or empty */
};

struct gw_pool_waits {
	struct gw_waiters waiters;
	const char *logged_reason; /* of the first wait that is not routine, or NULL */
	enum gw_outlook logged_outlook;
	bool has_changed; /* A call that waited has ended. */
	/* Under the pool's lock: */
	struct gw_pool_command commands[GW_POOL_COMMANDS_MAX];
	struct gw_wr list; /* as in a health record */
};

/* Judges all waits again. Call it every second. */
void gw_pool_review_waits(struct gw_island_pool *pool);
/* A trouble must not outlast its wait, so call this whenever something may have ended one. */
void gw_pool_review_stuck_waits(struct gw_island_pool *pool);
/* Says why the call still waits. */
void gw_pool_explain_call(const struct gw_pool_call *call, char sentence[GW_WAIT_SENTENCE_BYTES]);
/* Appends why no island accepts the request, and the remedy, unless the islands do not show that. */
void gw_pool_explain_request(const struct gw_island_pool *pool, const struct gw_routed *q, char *text, size_t cap);

#endif
