/* Which of the targets that accept a request gets it: their load, and the caches of sessions and groups. */
#include <xxhash.h>

#include "base/map.h"
#include "base/num.h"
#include "base/rng.h"
#include "pool/routing_inside.h"

#define GROUP_NS (60 * 1000000000ull)	  /* how long a group is remembered after its last request, */
#define SESSION_NS (3600 * 1000000000ull) /* and a session */

/* A shorter prompt does not fill one block of a prefix cache, so there is nothing to gain from keeping its samples
 * together. A prefix is also this much longer than the one before, or a 512th of its length if that is more. */
enum { PREFIX_STEP_BYTES = 128, PREFIX_STEPS = 512 };

static int was_full(const struct gw_target *t, const struct gw_routed *q)
{
	return (q->full_targets >> t->serial % 64 & 1) != 0;
}

/* --- load --- */

/* A version that may still come somewhere decides, and a target that serves nothing says least. */
static int weight_of(enum gw_denial refusal)
{
	return refusal == GW_REFUSE_NOT_YET ? 2 : refusal == GW_REFUSE_NEVER;
}

/* Copies of a suspect share a trial, and different suspects are spread. In a large fleet that is partly random, so that
 * a suspect does not keep step with engines that are being ended in their order. */
static uint64_t load_for_trial(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q)
{
	uint64_t seed = q->turn << 32 | t->serial;
	const uint32_t noise = (uint32_t)gw_splitmix64(&seed) % (1 + r->target_n / 8);

	if (q->trial->site == &t->trials)
		return 0;
	/* A second crash of the same engine would say less. */
	return (1 + t->trials.n[gw_suspect_level(q->trial)] + (t->trials.engine == q->trial->engine)) *
		       GW_CAPACITY_LOAD_MAX +
	       gw_capacity_load(&t->capacity, t->outstanding + noise);
}

/* The target with the lowest number is chosen. */
static uint64_t load_of(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q)
{
	if (!gw_target_has_room(t, q))
		return UINT64_MAX;
	if (q->rank)
		return load_for_trial(r, t, q);
	if (was_full(t, q))
		return GW_CAPACITY_LOAD_MAX + t->outstanding;
	if (!t->test_turn || q->is_light)
		return 1 + gw_capacity_load(&t->capacity, t->outstanding);
	return r->turns < t->test_turn ? GW_CAPACITY_LOAD_MAX + t->outstanding : 0;
}

static int is_judged_alike(const struct gw_target *t, const struct gw_target *other)
{
	const int has_adapters = other->adapters.n || (other->listed_adapters && other->listed_adapters->n);

	return !has_adapters && gw_admit_rules_same(&t->rules, &other->rules);
}

/* Whether the target would take the request once it has applied the last update. */
static bool only_lacks_floor(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q)
{
	if (!t->rules.takes_requests || t->is_ejected) /* Its engine may not come back, or not with the cache. */
		return false;
	if (t->is_held || gw_routing_serves_old_run(r, t)) /* No update brings it forward. */
		return false;
	return accepts_precision(q->precisions, t->precision) && gw_routing_is_behind(r, t);
}

/* Equally busy targets take turns. */
void gw_routing_survey(const struct gw_routing *r, const struct gw_routed *q, uint64_t serial, struct gw_eligible *s,
		       struct gw_routing_choice *d)
{
	uint64_t least = 0;

	*s = (struct gw_eligible){0};
	d->by = NULL;
	d->refusal = (struct gw_admit_action){.kind = GW_AA_REFUSE, .refusal = GW_REFUSE_DOWN, .target = GW_WANT_ANY};
	for (uint32_t i = 0; i < r->target_n; i++) {
		struct gw_target *t = r->targets[i];
		const uint64_t load = load_of(r, t, q);
		const int is_idler =
			!s->idlest || load < least || (load == least && t->last_used < s->idlest->last_used);
		struct gw_admit_action no;

		/* Most targets have the same rules, and those that have refused the request need no second look. */
		if (t->serial != serial && (!is_idler || (d->by && is_judged_alike(t, d->by))))
			continue;
		if (gw_routing_refuses(r, t, q, &no)) {
			if (t->serial == serial && no.refusal == GW_REFUSE_DOWN)
				s->is_own_behind = only_lacks_floor(r, t, q);
			if (weight_of(no.refusal) > weight_of(d->refusal.refusal)) {
				d->refusal = no;
				d->by = t;
			}
		} else if (gw_routing_avoids(q, t)) {
			s->any_avoided = 1;
		} else {
			s->idlest = is_idler ? t : s->idlest;
			least = is_idler ? load : least;
			s->own = t->serial == serial ? t : s->own;
		}
	}
}

/* --- affinity --- */

/* Returns the key's place, or else the one of its set that would be forgotten first, emptied. */
static struct place *place_in(struct place *table, uint64_t key, uint64_t now_ns)
{
	struct place *set = &table[key % (PLACES / WAYS) * WAYS], *p = set;

	for (unsigned i = 0; i < WAYS; i++) {
		if (set[i].key == key && set[i].until_ns > now_ns)
			return &set[i];
		p = set[i].until_ns < p->until_ns ? &set[i] : p;
	}
	*p = (struct place){.key = key};
	return p;
}

static struct place *place_of(struct gw_routing *r, const struct gw_routed *q, uint64_t now_ns)
{
	return q->affinity == GW_AFFINITY_NONE ? NULL : place_in(r->places, q->key, now_ns);
}

static int is_known_prefix(const struct gw_routing *r, uint64_t key)
{
	for (unsigned i = 0; i < WAYS; i++)
		if (r->prefixes[key % (PLACES / WAYS) * WAYS + i].key == key)
			return 1;
	return 0;
}

/* The last byte of a prompt closes its list or string, so the next turn does not repeat it. The earlier prefix is
 * shorter than the prompt's own, which it may share with other short questions after the same system prompt. */
void gw_routing_hash_prompt(struct gw_routed *q, struct gw_wr *prefixes, struct gw_bytes prompt)
{
	size_t at = 0;

	gw_wr_init(prefixes, SIZE_MAX);
	if (prompt.n < PREFIX_STEP_BYTES)
		return;
	if (q->affinity == GW_AFFINITY_SESSION) {
		q->earlier_prefix = q->fingerprint;
		return;
	}
	for (size_t step; (step = gw_max_u64(at / PREFIX_STEPS, PREFIX_STEP_BYTES)) < prompt.n - at; at += step) {
		gw_wr_u64(prefixes, q->prefix);
		q->prefix = XXH3_64bits_withSeed(prompt.p + at, step, q->prefix);
	}
	q->affinity = GW_AFFINITY_GROUP;
	q->key = gw_siphash13(q->prefix, GW_AFFINITY_GROUP, prompt.p + at, prompt.n - at);
}

void gw_routing_note_prompt(const struct gw_routing *r, struct gw_routed *q, struct gw_wr *prefixes)
{
	for (size_t at = prefixes->n; at && !q->earlier_prefix; at -= sizeof q->prefix) {
		const uint64_t prefix = gw_le64(prefixes->p + at - sizeof prefix);

		q->earlier_prefix = is_known_prefix(r, prefix) ? prefix : 0;
	}
	gw_wr_free(prefixes);
}

/* Many sessions may begin with one prompt. They follow it in batches, each of which begins at the idlest target. */
static uint64_t serial_to_follow(const struct place *earlier)
{
	return earlier->followers < GW_ROUTING_FOLLOWERS ? earlier->serial : 0;
}

static void note_prefixes(struct gw_routing *r, const struct gw_routed *q, struct place *earlier, uint64_t now_ns)
{
	struct place *own;

	if (earlier && !serial_to_follow(earlier))
		*earlier = (struct place){earlier->key, q->target->serial, now_ns + SESSION_NS, 0, 0};
	if (earlier)
		earlier->followers++;
	if (!q->prefix)
		return;
	own = place_in(r->prefixes, q->prefix, now_ns);
	own->serial = q->target->serial;
	own->until_ns = now_ns + SESSION_NS;
}

int gw_routing_keeps_failing(struct gw_routing *r, const struct gw_routed *q, int has_failed, uint64_t now_ns)
{
	struct place *p = place_of(r, q, now_ns);
	const int is_again = p && p->has_failed && has_failed;

	if (p)
		p->has_failed = has_failed;
	if (is_again)
		p->serial = 0;
	return is_again;
}

/* A request whose turn has come may exceed the window of the engine that has its cache. A session has more cache to
 * lose than a group, so it leaves only an engine that reports a lasting queue. */
struct gw_target *gw_routing_choose(const struct gw_routing *r, const struct gw_routed *q, const struct gw_eligible *s,
				    int is_session)
{
	struct gw_target *own = s->own, *idlest = s->idlest;

	if (!own || q->rank || own->test_turn || !load_of(r, idlest, q) || was_full(own, q))
		return idlest;
	/* A gate that has lately been full may have room again, which is worth a try for a session's cache. */
	if (!gw_target_gate_has_room(own, q) && (!is_session || own->outstanding >= r->cfg.target_requests))
		return idlest;
	if ((!is_session || gw_capacity_stays_crowded(&own->capacity, &idlest->capacity)) &&
	    gw_capacity_is_crowded(&own->capacity, own->outstanding, &idlest->capacity, idlest->outstanding))
		return idlest;
	if (is_session || own->outstanding < GW_ROUTING_GROUP_SLACK)
		return own;
	return gw_capacity_load(&own->capacity, own->outstanding - GW_ROUTING_GROUP_SLACK) <
			       gw_capacity_load(&idlest->capacity, idlest->outstanding)
		       ? own
		       : idlest;
}

struct gw_home gw_routing_find_home(struct gw_routing *r, const struct gw_routed *q, uint64_t now_ns)
{
	struct gw_home home = {.place = place_of(r, q, now_ns)};

	if (home.place && !home.place->until_ns && q->earlier_prefix)
		home.earlier = place_in(r->prefixes, q->earlier_prefix, now_ns);
	home.is_session = home.earlier || q->affinity == GW_AFFINITY_SESSION;
	home.serial = home.earlier ? serial_to_follow(home.earlier) : home.place ? home.place->serial : 0;
	return home;
}

/* Of the requests that follow one prompt, only the first can be its next turn. */
static void time_session(struct gw_routing *r, const struct gw_routed *q, const struct gw_home *home, uint64_t now_ns)
{
	const struct place *last = q->affinity == GW_AFFINITY_SESSION ? home->place : home->earlier;

	if (last && last->until_ns && !last->followers)
		r->session_seconds += (double)(now_ns + SESSION_NS - last->until_ns) / 1e9;
}

double gw_routing_session_seconds(const struct gw_routing *r)
{
	return r->session_seconds;
}

void gw_routing_note_home(struct gw_routing *r, struct gw_routed *q, const struct gw_home *home, uint64_t now_ns)
{
	time_session(r, q, home, now_ns);
	q->has_cache_there = home->is_session && home->serial == q->target->serial &&
			     (!home->earlier || q->affinity != GW_AFFINITY_SESSION);
	if (home->place) {
		home->place->serial = q->target->serial;
		home->place->until_ns = now_ns + (q->affinity == GW_AFFINITY_SESSION ? SESSION_NS : GROUP_NS);
	}
	note_prefixes(r, q, home->earlier, now_ns);
}
