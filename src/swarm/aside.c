/*
 * Which hosts take no part in an object: swarm.h, "Bystanders". Members announce the policies that they follow. For
 * daemons that do not, the answers about earlier objects of the run are kept in their place. A large region has more hosts
 * than an object has holders, so each object also keeps one bit for every host that has said it does not have it.
 */
#include "swarm/inner.h"

enum { HAD_NONE = 1, HAD_PART = 2, BOTH = 3 }; /* in the place of the lowest bits of a run */
enum { RECENT = 8 };
#define NO_PART_NS (30 * SECOND)

static uint32_t tag_of(const struct object *o, uint32_t what)
{
	return (gw_le32(o->m.run) & ~(uint32_t)BOTH) | what;
}

static int is_noted(const struct object *o, const struct peer *p, uint32_t what)
{
	for (size_t i = 0; i < RUNS_NOTED; i++)
		if (p->runs[i] == tag_of(o, what))
			return 1;
	return 0;
}

/* The latest first; the oldest goes. */
static void note(const struct object *o, struct peer *p, uint32_t what)
{
	size_t i = 0;

	while (i < RUNS_NOTED - 1 && (p->runs[i] | BOTH) != tag_of(o, BOTH))
		i++;
	memmove(&p->runs[1], &p->runs[0], i * sizeof *p->runs);
	p->runs[0] = tag_of(o, what);
}

int gw_swarm_has_no_part(const struct object *o, const struct peer *p)
{
	return p->host / 64 < o->no_part_words && bit_get(o->no_part, p->host);
}

int gw_swarm_is_shortcut(const struct gw_manifest *m)
{
	return m->kind == GW_KIND_ANCHOR ? !gw_digest_is_zero(&m->previous) : m->kind != GW_KIND_BRIDGE && m->to > m->from + 1;
}

/* The custodians must share the work of fetching a shortcut. For other objects they come later than the followers, who
 * should not wait for them. */
void gw_swarm_find_custodians(const struct gw_swarm *s, struct object *o)
{
	o->custodian_score =
		gw_swarm_is_shortcut(&o->m) ? gw_swarm_least_replica_score(s, o->m.run, o->policy_filter) : UINT64_MAX;
}

int gw_swarm_is_custodian(const struct object *o, const struct peer *p)
{
	return p->region == 0 &&
	       ((o->supplier && o->supplier == gw_le64(p->identity)) ||
		gw_swarm_is_among_replicas(o->swarm, o->custodian_score, o->m.run, o->policy_filter, p));
}

/* The region's custodians may fetch policies that they do not follow. And since announcements are not signed, a host that has
 * asked for an object of the run counts as a subscriber whatever was announced for it. */
int gw_swarm_is_non_subscriber(const struct object *o, gw_host host, const struct peer *p)
{
	const uint64_t follows = gw_swarm_announced(o->swarm, host);

	return follows != GW_FOLLOWS_UNKNOWN && !gw_follows_includes(follows, o->policy_filter) &&
	       !(p && (is_noted(o, p, HAD_PART) || gw_swarm_is_custodian(o, p)));
}

int gw_swarm_is_bystander(const struct object *o, const struct peer *p)
{
	if (gw_swarm_has_no_part(o, p))
		return 1;
	if (gw_swarm_announced(o->swarm, p->host) == GW_FOLLOWS_UNKNOWN)
		return is_noted(o, p, HAD_NONE);
	return gw_swarm_is_non_subscriber(o, p->host, p);
}

int gw_swarm_is_follower(const struct object *o, const struct peer *p)
{
	return o->m.kind == GW_KIND_TRANSITION && is_noted(o, p, HAD_PART);
}

void gw_swarm_no_part(struct gw_swarm *s, struct object *o, const struct peer *p)
{
	const size_t words = p->host / 64 + 1;

	if (p->host == GW_HOST_MIRROR)
		return;
	if (!o->no_part_words)
		o->no_part_ns = s->now;
	if (words > o->no_part_words) {
		uint64_t *v = reallocarray(o->no_part, words, sizeof *v);

		if (!v) {
			s->err = GW_ENOMEM;
			return;
		}
		memset(v + o->no_part_words, 0, (words - o->no_part_words) * sizeof *v);
		o->no_part = v;
		o->no_part_words = words;
	}
	bit_set(o->no_part, p->host);
}

void gw_swarm_has_part(struct object *o, const struct peer *p)
{
	if (gw_swarm_has_no_part(o, p))
		bit_clear(o->no_part, p->host);
}

void gw_swarm_no_part_ages(const struct gw_swarm *s, struct object *o)
{
	if (s->now >= gw_max_u64(o->no_part_ns, o->here_ns) + NO_PART_NS)
		o->no_part_words = 0;
}

void gw_swarm_follows(const struct object *o, struct peer *p)
{
	note(o, p, HAD_PART);
}

size_t gw_swarm_later_count(const struct gw_swarm *s, const struct object *o)
{
	size_t n = 0;

	for (size_t i = 0; i < s->object_count; i++) {
		const struct gw_manifest *m = &s->order[i]->m;

		n += gw_manifest_applies(m) && m->to > o->m.to && !memcmp(m->run, o->m.run, sizeof m->run);
	}
	return gw_max_u64(n, o->later_count);
}

int gw_swarm_is_for_all(const struct gw_swarm *s, const struct object *o)
{
	if (o->m.kind != GW_KIND_TRANSITION && (o->m.kind != GW_KIND_ANCHOR || o->m.to != 0))
		return 0;
	for (size_t i = 0; i < s->object_count; i++) {
		const struct gw_manifest *m = &s->order[i]->m;

		if (m->kind == GW_KIND_TRANSITION && m->to > o->m.from && m->to < o->m.to &&
		    !memcmp(m->run, o->m.run, sizeof m->run))
			return 0;
	}
	return gw_swarm_later_count(s, o) <= RECENT;
}

void gw_swarm_bystanders_remember(const struct gw_swarm *s, const struct object *o)
{
	if (!o->holder_count || !gw_swarm_is_for_all(s, o))
		return;
	for (gw_host host = 0; host < o->no_part_words * 64; host++) {
		struct peer *p = bit_get(o->no_part, host) ? gw_swarm_peer_get(s, host) : NULL;

		if (p)
			note(o, p, HAD_NONE);
	}
	for (size_t i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->answered)
			note(o, h->peer, h->unknown ? HAD_NONE : HAD_PART);
	}
}
