/*
 * Who waits at the pool, and for what (proto/POOL.md, "Waits"). The routing knows the requests, and the owner adds the
 * calls. report/waits.h judges each by a census of the table of islands. The module reads no clock and does no I/O.
 *
 *     gw_waiters_begin(); gw_waiters_add() for each call; gw_waiters_finish(); then read `v`
 */
#ifndef GW_POOL_WAITERS_H
#define GW_POOL_WAITERS_H

#include "pool/fleet.h"
#include "report/waits.h"

/* A monitor gives up sooner, so whoever asks about the engine for longer needs an island. */
#define GW_PROBE_NS UINT64_C(15000000000)

enum { GW_WAITERS_MAX = 32 };

struct gw_pool_waiter {
	struct gw_waiter is;
	bool has_run; /* Otherwise it waits for the newest run. */
	uint8_t run[16];
	unsigned precisions; /* as in gw_routed */
	uint32_t hold_id;    /* of evaluations, or 0 */
	struct gw_wait_verdict verdict;
};

/* A trainer whose rollouts have failed sends no more, so they are reported although they no longer wait. */
struct gw_refusals {
	uint32_t count;
	uint64_t first_ns, last_ns;
	uint8_t run[16];
};

/* The owner zeroes it. */
struct gw_waiters {
	struct gw_pool_waiter v[GW_WAITERS_MAX]; /* Those that are stuck come first, and routine ones last. */
	uint32_t n;
	struct gw_refusals refusals;
};

/* The pool has given up finding an island for a rollout. */
void gw_waiters_note_refusal(struct gw_waiters *ws, const struct gw_fleet *f, uint64_t now_ns);

void gw_waiters_begin(struct gw_waiters *ws);
/* It joins those that wait for the same thing. One that has not waited GW_WAIT_QUIET_NS is left out. */
void gw_waiters_add(struct gw_waiters *ws, const struct gw_pool_waiter *w);
/* Adds the requests, and judges all. A request that a pause holds is taken to wait for `end_of_pause`. */
void gw_waiters_finish(struct gw_waiters *ws, const struct gw_fleet *f, enum gw_awaited end_of_pause, uint64_t now_ns);

/* Sets the verdict of one waiter, however briefly it has waited. */
void gw_waiter_judge(struct gw_pool_waiter *w, const struct gw_fleet *f);
/* Describes a request that no island accepts. */
struct gw_pool_waiter gw_waiter_of_request(const struct gw_fleet *f, const struct gw_routed *q, uint64_t now_ns);

/* fleet_census.c */
void gw_target_note_outlook(struct gw_target *t, const struct gw_host_outlook *outlook, uint64_t now_ns);
/* What the gate means for the requests that it already has. */
enum gw_condition gw_target_reply_condition(const struct gw_target *t);
void gw_fleet_take_census(const struct gw_fleet *f, const struct gw_pool_waiter *w, struct gw_wait_census *out);

#endif
