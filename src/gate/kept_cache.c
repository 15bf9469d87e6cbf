#include "gate/kept_cache.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"

enum { KEYS_MAX = 3, PREFIX_MIN_BYTES = 64 };

/*
 * The request's constraint applies to its cache as it does to the weights. Sessions that began together also compute
 * their caches again together. Ending some of them early would spread that load, but also add to it.
 */
static uint64_t oldest_allowed(const struct gw_kept_request *r)
{
	const uint64_t version = r->span->start;
	uint64_t oldest = gw_max_u64(r->want->min, version - gw_min_u64(version, r->max_age));

	if (r->newest != GW_WANT_ANY)
		oldest = gw_max_u64(oldest, r->newest - gw_min_u64(r->newest, r->want->lag));
	return r->want->single ? version : gw_min_u64(oldest, version);
}

/*
 * Without a header, the keys are the prompt's longest prefixes whose lengths are powers of two, the longest first. The
 * next turn has one of them too unless its prompt is over four times as long. Shorter prefixes would make one session
 * of all that share a system prompt.
 */
static unsigned session_keys(const struct gw_kept_request *r, uint64_t seed, uint64_t keys[KEYS_MAX])
{
	size_t bytes = PREFIX_MIN_BYTES;
	unsigned n = 0;

	if (r->session) {
		keys[0] = gw_siphash13(seed, r->session, "", 0);
		return 1;
	}
	while (bytes <= r->prompt.n / 2)
		bytes *= 2;
	for (; n < KEYS_MAX && bytes >= PREFIX_MIN_BYTES && bytes <= r->prompt.n; bytes /= 2)
		keys[n++] = gw_siphash13(seed, 0, r->prompt.p, bytes);
	return n;
}

/* Returns the key's entry, or else the least recently used one of its set. */
static struct gw_kept_session *find_entry(struct gw_kept_caches *t, uint64_t key)
{
	struct gw_kept_session *set = t->sessions[key % GW_KEPT_CACHE_SETS], *victim = set;

	for (unsigned i = 0; i < GW_KEPT_CACHE_WAYS; i++) {
		if (set[i].key == key)
			return &set[i];
		if (set[i].last_lookup < victim->last_lookup)
			victim = &set[i];
	}
	return victim;
}

uint64_t gw_kept_cache_choose(struct gw_kept_caches *t, const struct gw_kept_request *r,
			      char name[GW_KEPT_CACHE_NAME_BYTES])
{
	const uint64_t lineage = gw_siphash13(r->epoch, 0, r->span->run, sizeof r->span->run);
	uint64_t keys[KEYS_MAX], since = r->span->start;
	/* An engine has a cache for each version of an adapter, so a session begins again with the next one. */
	const unsigned n = session_keys(r, gw_siphash13(lineage, 0, r->adapter, strlen(r->adapter)), keys);

	for (unsigned i = 0; i < n; i++) {
		const struct gw_kept_session *known = find_entry(t, keys[i]);

		if (known->key != keys[i])
			continue;
		if (known->since >= oldest_allowed(r))
			since = gw_min_u64(since, known->since);
		break;
	}
	t->lookups++;
	for (unsigned i = 0; i < n; i++)
		*find_entry(t, keys[i]) = (struct gw_kept_session){keys[i], since, t->lookups};
	(void)snprintf(name, GW_KEPT_CACHE_NAME_BYTES, GW_KEPT_CACHE_PREFIX "%016" PRIx64, lineage + since);
	return since;
}
