/*
 * Prefix caches that sessions keep across commits (proto/GATE.md, "Keeping a cache across commits").
 *
 * A kept cache is named after the version at which it was begun, and a request gets that name only while the engine has
 * that version or a later one. Every block under the name was therefore computed by that version or a later one. This
 * holds whichever sessions use the name, so the table of sessions affects only how much is computed again: an entry may
 * be lost, or be taken for that of another session.
 */
#ifndef GW_GATE_KEPT_CACHE_H
#define GW_GATE_KEPT_CACHE_H

#include "gate/admit.h"
#include "wire/msg.h"

/* The name is no longer than RUN:VERSION can be. The engines' plugins look for the prefix. */
#define GW_KEPT_CACHE_PREFIX "godwit-kept-"
enum { GW_KEPT_CACHE_NAME_BYTES = sizeof GW_KEPT_CACHE_PREFIX + 16 };

enum { GW_KEPT_CACHE_SETS = 4096, GW_KEPT_CACHE_WAYS = 4 };

/* A table of zeros is empty. */
struct gw_kept_caches {
	uint64_t lookups;
	struct gw_kept_session {
		uint64_t key, since, last_lookup;
	} sessions[GW_KEPT_CACHE_SETS][GW_KEPT_CACHE_WAYS];
};

/* A request that has been admitted. */
struct gw_kept_request {
	uint64_t epoch; /* Requests with different epochs never share a cache. */
	const struct gw_admit_span *span;
	const struct gw_want *want;
	uint64_t max_age;
	uint64_t newest;	/* The newest known version of the run, or GW_WANT_ANY. */
	uint64_t session;	/* A hash of the header that names its session, or 0. */
	struct gw_bytes prompt; /* It identifies the session if no header does. */
	const char *adapter;	/* The adapter's label, or "". */
};

/* Writes the name of the cache that the request is to use, and returns the version at which that was begun. */
uint64_t gw_kept_cache_choose(struct gw_kept_caches *t, const struct gw_kept_request *r,
			      char name[GW_KEPT_CACHE_NAME_BYTES]);

#endif
