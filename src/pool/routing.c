#include "pool/routing_inside.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <xxhash.h>

#include "base/map.h"
#include "base/num.h"
#include "base/rng.h"

#define GROUP_NS (60 * 1000000000ull)	  /* how long a group is remembered after its last request, */
#define SESSION_NS (3600 * 1000000000ull) /* and a session */
#define FULL_GATE_NS 1000000000ull	  /* the Retry-After of a full gate */

/* A review decides again about all queued and waiting requests. If they are many, the next one must wait for a time in
 * proportion, so that reviews take a small share of the thread however often the targets change. */
enum { REVIEW_FREE_REQUESTS = 256, REVIEW_NS_PER_REQUEST = 30000 };

enum { RESTART_WAITS = 10 }; /* A large engine needs minutes to start again. */

/* A shorter prompt does not fill one block of a prefix cache, so there is nothing to gain from keeping its samples
 * together. A prefix is also this much longer than the one before, or a 512th of its length if that is more. */
enum { PREFIX_STEP_BYTES = 128, PREFIX_STEPS = 512 };

/* --- lists --- */

/* Suspects go first, in the order of their trials, and then the requests that have been sent before. */
static uint64_t priority_of(const struct gw_routed *q)
{
	return q->rank ? q->rank : q->turn && !q->target ? UINT64_MAX - 1 : UINT64_MAX;
}

static void append(struct gw_routed_list *l, struct gw_routed *q)
{
	q->list = l;
	q->before = l->last;
	if (priority_of(q) != UINT64_MAX) {
		q->before = l->last_urgent;
		while (q->before && priority_of(q->before) > priority_of(q))
			q->before = q->before->before;
		if (q->before == l->last_urgent)
			l->last_urgent = q;
	}
	q->next = q->before ? q->before->next : l->first;
	*(q->before ? &q->before->next : &l->first) = q;
	*(q->next ? &q->next->before : &l->last) = q;
	l->n++;
	l->tried_n += q->tries != 0;
}

static void unlink_request(struct gw_routed *q)
{
	struct gw_routed_list *l = q->list;

	if (!l)
		return;
	*(q->before ? &q->before->next : &l->first) = q->next;
	*(q->next ? &q->next->before : &l->last) = q->before;
	if (l->last_urgent == q)
		l->last_urgent = q->before;
	l->n--;
	l->tried_n -= q->tries != 0;
	q->list = NULL;
}

/* Moves all of a list to the front of the undecided requests, since they came earlier. */
static void reopen(struct gw_routing *r, struct gw_routed_list *l)
{
	struct gw_routed_list *to = &r->undecided;

	if (!l->n)
		return;
	for (struct gw_routed *q = l->first; q; q = q->next)
		q->list = to;
	l->last->next = to->first;
	*(to->first ? &to->first->before : &to->last) = l->last;
	to->first = l->first;
	to->n += l->n;
	to->tried_n += l->tried_n;
	*l = (struct gw_routed_list){0};
}

/* --- judging --- */

int gw_routing_is_evaluation(const struct gw_routing *r, const struct gw_routed *q)
{
	for (unsigned i = 0; q->want.min == q->want.max && i < r->promised.reserved_n; i++)
		if (r->promised.reserved[i].version == q->want.max &&
		    accepts_precision(q->precisions, r->promised.reserved[i].precision))
			return !q->target || q->target->is_held;
	return 0;
}

/* Elsewhere an evaluation would hold up the next commit, and then be ended by it. */
static int is_kept_apart(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q)
{
	if (gw_routing_is_evaluation(r, q))
		return !t->has_hold || t->hold_version != q->want.max;
	return t->is_held && (!q->is_light || gw_routing_has_precision(r, q->precisions, NULL));
}

static int refuses(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q,
		   struct gw_admit_action *no)
{
	const int wants_newest = !q->is_light && !q->want.run_digits;
	struct gw_admit_rules rules = t->rules;

	if (t->is_ejected || t->is_down || !(q->kinds >> t->kind & 1) ||
	    !accepts_precision(q->precisions, t->precision) || is_kept_apart(r, t, q) ||
	    (wants_newest && serves_old_run(r, t))) {
		*no = (struct gw_admit_action){.kind = GW_AA_REFUSE, .refusal = GW_REFUSE_DOWN};
		return 1;
	}
	rules.any_newest = rules.any_newest && !q->is_light;
	if (gw_admit_rules_judge(&rules, &q->want, no))
		return 1;
	if (!wants_newest || q->want.max != GW_WANT_ANY || !is_behind(r, t))
		return 0;
	no->refusal = GW_REFUSE_DOWN;
	return 1;
}

static int is_avoided(const struct gw_routed *q, const struct gw_target *t)
{
	for (uint32_t i = 0; i < q->avoided_n; i++)
		if (q->avoided[i] == t->serial)
			return 1;
	return 0;
}

static int has_room(const struct gw_target *t, const struct gw_routed *q)
{
	return (q->is_light && !q->not_before_ns) || t->outstanding < t->room;
}

static int was_full(const struct gw_target *t, const struct gw_routed *q)
{
	return (q->full_targets >> t->serial % 64 & 1) != 0;
}

static int is_paused(const struct gw_routing *r, const struct gw_routed *q)
{
	return !q->is_light &&
	       (r->promised.pause == GW_PAUSE_ALL || (r->promised.pause == GW_PAUSE_NEW && !q->tries)) &&
	       !gw_routing_is_evaluation(r, q);
}

/* A version that may still come somewhere decides, and a target that serves nothing says least. */
static int weight_of(enum gw_denial refusal)
{
	return refusal == GW_REFUSE_NOT_YET ? 2 : refusal == GW_REFUSE_NEVER;
}

struct survey {
	struct gw_target *idlest; /* of those that accept the request */
	struct gw_target *own;	  /* the one with that serial, if it accepts the request */
	int any_avoided;
	int is_own_behind; /* That target is in service, and will accept the request when it has reached the floor. */
};

/* Copies of a suspect share a trial, and different suspects are spread. In a large fleet that is partly random, so that
 * a suspect does not keep step with engines that are being ended in their order. */
static uint64_t load_for_trial(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q)
{
	uint64_t seed = q->turn << 32 | t->serial;
	const uint32_t noise = (uint32_t)gw_splitmix64(&seed) % (1 + r->target_n / 8);

	if (q->trial->site == &t->trials)
		return 0;
	return (1 + t->trials.n[gw_suspect_level(q->trial)]) * GW_CAPACITY_LOAD_MAX +
	       gw_capacity_load(&t->capacity, t->outstanding + noise);
}

/* The target with the lowest number is chosen. */
static uint64_t load_of(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q)
{
	if (!has_room(t, q))
		return UINT64_MAX;
	if (q->rank)
		return load_for_trial(r, t, q);
	if (was_full(t, q))
		return GW_CAPACITY_LOAD_MAX + t->outstanding;
	if (!t->test_turn || q->is_light)
		return 1 + gw_capacity_load(&t->capacity, t->outstanding);
	return r->turns < t->test_turn ? GW_CAPACITY_LOAD_MAX + t->outstanding : 0;
}

/* Equally busy targets take turns. */
static void survey(const struct gw_routing *r, const struct gw_routed *q, uint64_t serial, struct survey *s,
		   struct gw_routing_choice *d)
{
	uint64_t least = 0;

	*s = (struct survey){0};
	d->by = NULL;
	d->refusal = (struct gw_admit_action){.kind = GW_AA_REFUSE, .refusal = GW_REFUSE_DOWN, .target = GW_WANT_ANY};
	for (uint32_t i = 0; i < r->target_n; i++) {
		struct gw_target *t = r->targets[i];
		const uint64_t load = load_of(r, t, q);
		const int is_idler =
			!s->idlest || load < least || (load == least && t->last_used < s->idlest->last_used);
		struct gw_admit_action no;

		/* Most targets have the same rules, and those that have refused the request need no second look. */
		if (t->serial != serial && (!is_idler || (d->by && gw_admit_rules_same(&t->rules, &d->by->rules))))
			continue;
		if (refuses(r, t, q, &no)) {
			s->is_own_behind |= t->serial == serial && no.refusal == GW_REFUSE_DOWN && is_behind(r, t) &&
					    t->rules.takes_requests && !t->is_ejected && !t->is_held &&
					    accepts_precision(q->precisions, t->precision) && !serves_old_run(r, t);
			if (weight_of(no.refusal) > weight_of(d->refusal.refusal)) {
				d->refusal = no;
				d->by = t;
			}
		} else if (is_avoided(q, t)) {
			s->any_avoided = 1;
		} else {
			s->idlest = is_idler ? t : s->idlest;
			least = is_idler ? load : least;
			s->own = t->serial == serial ? t : s->own;
		}
	}
}

/* --- deciding --- */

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

/* A session has more cache to lose than a group, so it leaves only an engine that reports a lasting queue. */
static struct gw_target *choose(const struct gw_routing *r, const struct gw_routed *q, const struct survey *s,
				int is_session)
{
	struct gw_target *own = s->own, *idlest = s->idlest;

	if (!own || q->rank || own->test_turn || !load_of(r, idlest, q) || was_full(own, q))
		return idlest;
	/* A gate that has lately been full may have room again, which is worth a try for a session's cache. */
	if (!has_room(own, q) && (!is_session || own->outstanding >= r->cfg.target_requests))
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

static void send_to(struct gw_routing *r, struct gw_routed *q, struct gw_target *t, struct place *p, uint64_t now_ns)
{
	q->target = t;
	q->rank = 0;
	q->tries++;
	q->sent_ns = now_ns;
	q->outstanding_when_sent = ++t->outstanding;
	q->turn = t->last_used = ++r->turns;
	append(&t->sent, q);
	if (!q->is_light)
		t->test_turn = 0;
	r->in_flight++;
	if (!p)
		return;
	p->serial = t->serial;
	p->until_ns = now_ns + (q->affinity == GW_AFFINITY_SESSION ? SESSION_NS : GROUP_NS);
}

static uint64_t patience_of(const struct gw_routing *r, const struct gw_routed *q, enum gw_denial refusal)
{
	if (refusal == GW_REFUSE_NEVER)
		return 0;
	if (q->has_seen_crash && refusal == GW_REFUSE_DOWN && q->want.wait_ns >= r->cfg.wait_max_ns)
		return gw_max_u64(RESTART_WAITS * r->cfg.island_wait_ns,
				  q->want.wait_ns == GW_WANT_ANY ? 0 : r->cfg.wait_max_ns);
	if (q->want.wait_ns != GW_WANT_ANY)
		return gw_min_u64(q->want.wait_ns, r->cfg.wait_max_ns);
	return refusal == GW_REFUSE_NOT_YET ? r->cfg.version_wait_ns : r->cfg.island_wait_ns;
}

static uint64_t wait_limit(const struct gw_routing *r, const struct gw_routed *q, enum gw_denial refusal)
{
	const int awaits_start = r->expected_wait_ns && q->want.wait_ns == GW_WANT_ANY &&
				 (refusal == GW_REFUSE_DOWN || (refusal == GW_REFUSE_NOT_YET && !gw_routing_oldest(r)));

	if (q->may_change_precision && !gw_routing_has_precision(r, q->precisions, NULL) &&
	    gw_routing_has_precision(r, ~q->precisions, NULL))
		return 0;
	return gw_max_u64(patience_of(r, q, refusal), awaits_start ? r->expected_wait_ns : 0);
}

static int is_doubted(const struct gw_routing *r, const struct gw_routed *q)
{
	const int was_answered = r->quarantine.answered[q->fingerprint % GW_SUSPECTS] == q->fingerprint;

	for (uint32_t i = 0, silent = 0; q->fingerprint && !q->doubted && i < r->target_n; i++) {
		const struct gw_target *t = r->targets[i];
		uint32_t k = 0;

		if (!t->is_interrupted && (was_answered || !t->record.is_silent))
			continue;
		while (k < t->doubted_n && t->doubted[k].fingerprint != q->fingerprint)
			k++;
		if (k < t->doubted_n && (t->is_interrupted || silent++))
			return 1;
	}
	return q->doubted != NULL;
}

/* Returns 0 if the request has to stay. */
static int decide(struct gw_routing *r, struct gw_routed *q, uint64_t now_ns, struct gw_routing_choice *d)
{
	struct place *p = place_of(r, q, now_ns);
	struct place *earlier =
		p && !p->until_ns && q->earlier_prefix ? place_in(r->prefixes, q->earlier_prefix, now_ns) : NULL;
	const int is_session = earlier || q->affinity == GW_AFFINITY_SESSION;
	struct gw_suspect *suspect = gw_quarantine_find(&r->quarantine, q->fingerprint, now_ns);
	const uint64_t since_ns = q->waits_since_ns ? q->waits_since_ns : gw_max_u64(now_ns, 1);
	struct survey s;
	uint64_t until_ns;
	int awaits_own;

	q->waits_since_ns = 0; /* Only an unbroken wait for a target that accepts it has a limit. */
	d->request = q;
	d->kind = GW_DECIDE_CONVICTED;
	if (suspect && suspect->state == GW_CONVICTED)
		return 1;
	q->trial = suspect;
	q->rank = suspect && suspect->state != GW_PASSED ? gw_suspect_rank(suspect) : 0;
	if (is_paused(r, q) || now_ns < q->not_before_ns || is_doubted(r, q)) {
		append(is_paused(r, q) ? &r->queued : &r->held, q);
		return 0;
	}
	d->kind = GW_DECIDE_GIVE_UP;
	survey(r, q, earlier ? serial_to_follow(earlier) : p ? p->serial : 0, &s, d);
	if (q->tries >= GW_ROUTING_TRIES_MAX || q->avoided_n == GW_ROUTING_AVOIDED_MAX || (!s.idlest && s.any_avoided))
		return 1;
	if (gw_max_u64(now_ns, 1) - since_ns >= patience_of(r, q, GW_REFUSE_DOWN))
		q->awaits_own_target = 0;
	awaits_own = q->awaits_own_target && is_session && s.is_own_behind;
	if (awaits_own) {
		s.idlest = NULL;
		d->refusal.refusal = GW_REFUSE_DOWN;
	}
	if (s.idlest && !has_room(s.idlest, q)) {
		append(&r->queued, q);
		return 0;
	}
	if (s.idlest && suspect && !gw_quarantine_admit(&r->quarantine, suspect, &s.idlest->trials, now_ns)) {
		append(&r->held, q);
		return 0;
	}
	if (s.idlest) {
		d->kind = GW_DECIDE_SEND;
		send_to(r, q, choose(r, q, &s, is_session), p, now_ns);
		note_prefixes(r, q, earlier, now_ns);
		return 1;
	}
	q->waits_since_ns = since_ns;
	until_ns = since_ns + (awaits_own ? patience_of(r, q, GW_REFUSE_DOWN) : wait_limit(r, q, d->refusal.refusal));
	d->kind = GW_DECIDE_REFUSE;
	if (until_ns <= gw_max_u64(now_ns, 1))
		return 1;
	r->review_due_ns = gw_min_u64(r->review_due_ns, until_ns);
	append(suspect && suspect->state == GW_ACCUSED ? &r->held : &r->waiting, q);
	return 0;
}

/* Finds the oldest queued request that fits where another has just ended. That is usually the first, so a long queue is
 * not gone through for each reply. */
static struct gw_routed *next_for_freed_room(struct gw_routing *r)
{
	for (uint32_t i = 0; r->freed_n && i < r->target_n; i++) {
		struct gw_target *t = r->targets[i];
		const int is_open = t->has_freed_room && (!r->promised.pause || r->queued.tried_n || t->is_held) &&
				    t->outstanding < t->room;
		struct gw_admit_action no;

		for (struct gw_routed *q = is_open ? r->queued.first : NULL; q; q = q->next)
			if (!is_paused(r, q) && !refuses(r, t, q, &no) && !is_avoided(q, t))
				return q;
		r->freed_n -= (uint32_t)t->has_freed_room;
		t->has_freed_room = 0;
	}
	return NULL;
}

int gw_routing_next(struct gw_routing *r, uint64_t now_ns, struct gw_routing_choice *out)
{
	struct gw_routed *q;

	for (unsigned i = r->promised.reserved_n; i--;) {
		if (now_ns < r->promised.reserved[i].until_ns)
			continue;
		r->promised.reserved[i] = r->promised.reserved[--r->promised.reserved_n];
		r->promised.reserved_changes++;
		request_review(r);
	}
	if (now_ns >= gw_max_u64(r->review_due_ns, r->review_allowed_ns)) {
		const uint64_t n = r->waiting.n + r->queued.n;

		r->review_due_ns = UINT64_MAX;
		r->review_allowed_ns = n > REVIEW_FREE_REQUESTS ? now_ns + n * REVIEW_NS_PER_REQUEST : 0;
		reopen(r, &r->waiting);
		reopen(r, &r->queued);
	}
	while ((q = next_for_freed_room(r)) || (q = r->undecided.first)) {
		unlink_request(q);
		if (decide(r, q, now_ns, out))
			return 1;
	}
	return 0;
}

uint64_t gw_routing_deadline(const struct gw_routing *r)
{
	return r->waiting.n || r->queued.n ? gw_max_u64(r->review_due_ns, r->review_allowed_ns) : UINT64_MAX;
}

int gw_routing_would(const struct gw_routing *r, const struct gw_want *want, unsigned precisions,
		     struct gw_routing_choice *out)
{
	const struct gw_routed q = {.want = *want, .kinds = ~0u, .precisions = precisions};
	struct survey s;

	*out = (struct gw_routing_choice){.kind = GW_DECIDE_REFUSE};
	survey(r, &q, 0, &s, out);
	if (s.idlest)
		out->by = s.idlest;
	return !s.idlest;
}

/* --- requests --- */

void gw_routing_ask(struct gw_routing *r, struct gw_routed *q)
{
	append(&r->undecided, q);
}

void gw_routing_end(struct gw_routing *r, struct gw_routed *q)
{
	struct gw_target *t = q->target;

	unlink_request(q);
	if (!t)
		return;
	if (q->trial && q->trial->site == &t->trials)
		gw_suspect_set(q->trial, GW_UNTRIED);
	q->target = NULL;
	note_freed_room(r, t);
	t->is_refusing = t->is_refusing && q->is_light;
	t->outstanding--;
	r->in_flight--;
}

void gw_routing_returned(struct gw_routing *r, struct gw_routed *q, int avoid)
{
	assert(q->target);
	if (avoid)
		q->avoided[q->avoided_n++] = q->target->serial;
	gw_routing_end(r, q);
	append(&r->undecided, q);
}

void gw_routing_departed(struct gw_routed *q, uint64_t now_ns)
{
	if (q->trial && q->trial->site == &q->target->trials)
		gw_suspect_time_trial(q->trial, now_ns);
	q->sent_ns = now_ns;
}

/* From its second time on, the request lets others pass, since it may be too large for the room that there is. */
void gw_routing_no_room(struct gw_routing *r, struct gw_routed *q, uint64_t now_ns)
{
	struct gw_target *t = q->target;

	gw_routing_end(r, q);
	t->room = (uint32_t)gw_min_u64(t->room, t->outstanding);
	t->is_refusing = 1;
	q->tries--;
	q->full_targets |= UINT64_C(1) << t->serial % 64;
	q->not_before_ns = now_ns + (q->not_before_ns ? FULL_GATE_NS : 0);
	append(&r->undecided, q);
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

void gw_routing_review(struct gw_routing *r)
{
	reopen(r, &r->held);
}

void gw_routing_pause(struct gw_routing *r, enum gw_pause pause)
{
	r->promised.pause = pause;
	r->review_allowed_ns = 0;
	request_review(r);
}

void gw_routing_expect_islands(struct gw_routing *r, uint64_t wait_ns)
{
	if (r->expected_wait_ns != wait_ns)
		request_review(r);
	r->expected_wait_ns = wait_ns;
}

void gw_routing_set_floor(struct gw_routing *r, const uint8_t run[16], uint64_t version)
{
	if (r->promised.has_floor && gw_is_same_job(run, r->promised.floor_run) && version <= r->promised.floor)
		return;
	r->promised.has_floor = 1;
	memcpy(r->promised.floor_run, run, sizeof r->promised.floor_run);
	r->promised.floor = version;
	request_review(r);
}

void gw_routing_set_newest_run(struct gw_routing *r, const uint8_t run[16])
{
	r->promised.any_newest = 1;
	r->promised.reserved_n = 0;
	r->promised.pause = GW_PAUSE_NONE;
	memcpy(r->promised.newest_run, run, sizeof r->promised.newest_run);
	request_review(r);
}

/* --- life --- */

int gw_routing_new(struct gw_routing **out, const struct gw_routing_config *cfg)
{
	struct gw_routing *r = calloc(1, sizeof *r);

	if (!r)
		return GW_ENOMEM;
	r->cfg = *cfg;
	r->review_due_ns = UINT64_MAX;
	*out = r;
	return 0;
}

void gw_routing_free(struct gw_routing *r)
{
	if (r)
		free((void *)r->targets);
	free(r);
}
