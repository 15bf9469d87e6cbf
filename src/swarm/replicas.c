/*
 * Which hosts of this region keep what new hosts need of a policy: proto/STORE.md, "What a host needs".
 */
#include "swarm/inner.h"

/* The highest scores so far, in descending order. */
struct best_scores {
	uint64_t v[GW_SWARM_CUSTODIANS];
};

static void add_score(struct best_scores *best, uint64_t score)
{
	for (size_t k = 0; k < GW_SWARM_CUSTODIANS; k++) {
		const uint64_t lower = gw_min_u64(best->v[k], score);

		best->v[k] = gw_max_u64(best->v[k], score);
		score = lower;
	}
}

static uint64_t score_of(const struct gw_swarm *s, const uint8_t run[GW_RUN_BYTES], const struct peer *p)
{
	return gw_swarm_rendezvous(run, GW_SWARM_STRIPES, gw_le64(p ? p->identity : s->cfg.identity));
}

/* This host goes by its own announcement too, so that all agree even where a filter includes a policy by chance. */
static int may_follow(const struct gw_swarm *s, gw_host host, uint64_t policy_filter)
{
	const uint64_t follows = gw_swarm_announced(s, host);

	return follows == GW_FOLLOWS_UNKNOWN || gw_follows_includes(follows, policy_filter);
}

uint64_t gw_swarm_least_replica_score(const struct gw_swarm *s, const uint8_t run[GW_RUN_BYTES], uint64_t policy_filter)
{
	struct best_scores best = {0};

	if (may_follow(s, GW_HOST_SELF, policy_filter))
		add_score(&best, score_of(s, run, NULL));
	for (size_t i = 0; i < s->regions[0].n; i++)
		if (may_follow(s, s->regions[0].members[i]->host, policy_filter))
			add_score(&best, score_of(s, run, s->regions[0].members[i]));
	return best.v[GW_SWARM_CUSTODIANS - 1];
}

int gw_swarm_is_among_replicas(const struct gw_swarm *s, uint64_t least_score, const uint8_t run[GW_RUN_BYTES],
			       uint64_t policy_filter, const struct peer *p)
{
	return score_of(s, run, p) >= least_score && may_follow(s, p ? p->host : GW_HOST_SELF, policy_filter);
}

int gw_swarm_is_replica(const struct gw_swarm *s, const uint8_t run[16], const char *policy)
{
	const uint64_t policy_filter = gw_follows_filter(policy);
	const uint64_t least = gw_swarm_least_replica_score(s, run, policy_filter);

	return gw_swarm_is_among_replicas(s, least, run, policy_filter, NULL);
}
