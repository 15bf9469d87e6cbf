#include "gate/admit.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/num.h"

#define MAGIC 0x474154u
#define RETRY_NS 1000000000ull
#define RETRY_MIN_NS 100000000ull

#define NONE UINT32_MAX

enum state { FREE, WAITING, ADMITTED };

/* Requests of one state, in the order in which they came. */
struct list {
	uint32_t first, last, n;
};

struct request {
	enum state state;
	uint32_t next, before;
	struct gw_want want;
	uint64_t until_ns; /* waiting */
	struct gw_admit_span span;
	uint8_t bound;     /* the change under way waits for it */
	uint8_t ended;     /* and its owner was told to end it */
};

enum change { AT_REST, DRAINING, READY };

struct gw_admit {
	unsigned magic;
	struct gw_admit_config cfg;

	uint8_t up;              /* the engine computes, with a version from low to high of the run */
	enum gw_admit_down down; /* else */
	uint8_t silent;          /* it takes no requests all the same */
	uint8_t drained;         /* or is to get none */
	uint8_t run[16];
	uint64_t low, high;      /* … around this one, while it is changed: */
	uint64_t served;

	enum change change;
	uint8_t to_run[16];
	uint64_t to, drain_until_ns;
	uint32_t bound;

	uint8_t any_newest, stale;
	uint8_t newest_run[16];
	uint64_t newest, eta_at_ns; /* eta_at_ns 0: not known */

	uint64_t woken, woken_ns; /* the highest version that WAKE named, and when */
	uint64_t timer_ns;        /* 0: none is set */
	struct list waiting, admitted;
	struct request v[];
};

static int is_same(const uint8_t a[16], const uint8_t b[16])
{
	return !memcmp(a, b, 16);
}

/* --- telling --- */

static struct gw_admit_action *act(struct gw_admit_actions *out, enum gw_admit_action_kind kind)
{
	static _Thread_local struct gw_admit_action scratch;

	if (GW_ARRAY_ROOM(out->v, out->n, out->cap, 16)) {
		out->err = GW_ENOMEM;
		return &scratch;
	}
	memset(&out->v[out->n], 0, sizeof out->v[0]);
	out->v[out->n].kind = kind;
	return &out->v[out->n++];
}

static void set_timer(struct gw_admit *a, uint64_t at_ns, struct gw_admit_actions *out)
{
	if (a->timer_ns && a->timer_ns <= at_ns)
		return;
	a->timer_ns = at_ns;
	act(out, GW_AA_TIMER)->at_ns = at_ns;
}

/* --- lists --- */

static void put(struct gw_admit *a, struct list *l, uint32_t slot, enum state state)
{
	struct request *r = &a->v[slot];

	r->state = state;
	r->next = NONE;
	r->before = l->last;
	if (l->last == NONE)
		l->first = slot;
	else
		a->v[l->last].next = slot;
	l->last = slot;
	l->n++;
}

static void take(struct gw_admit *a, struct list *l, uint32_t slot)
{
	struct request *r = &a->v[slot];

	if (r->before == NONE)
		l->first = r->next;
	else
		a->v[r->before].next = r->next;
	if (r->next == NONE)
		l->last = r->before;
	else
		a->v[r->next].before = r->before;
	l->n--;
	r->state = FREE;
}

/* --- judging --- */

/* Whether it may begin under what is served, and, while a change is being made, see that as well. */
static int fits(const struct gw_admit *a, const struct gw_want *w)
{
	if (!gw_want_takes(w, a->run, a->served))
		return 0;
	/* A replaced or rewound run has the same version numbers as the newest one, but another job's weights. */
	if (!w->run_digits && a->any_newest && !is_same(a->newest_run, a->run))
		return 0;
	if (w->lag != GW_WANT_ANY && a->any_newest &&
	    (!is_same(a->newest_run, a->run) || (a->newest > a->served && a->newest - a->served > w->lag)))
		return 0;
	/* No generation goes on with older weights than it began with, so none begins on the way back to those. */
	return a->change == AT_REST ||
	       (!w->single && is_same(a->to_run, a->run) && a->to >= a->served && gw_want_takes(w, a->to_run, a->to));
}

/* Whether a version may come that it takes: the one that is being changed to, or a later one of the newest run. */
static int may_come(const struct gw_admit *a, const struct gw_want *w)
{
	const uint8_t *run = a->any_newest ? a->newest_run : a->run;

	if (a->change != AT_REST && gw_want_takes(w, a->to_run, a->to))
		return 1;
	if (!gw_want_takes_run(w, run))
		return 0;
	if (!is_same(run, a->run))
		return 1;
	return a->change == AT_REST ? w->max > a->served : is_same(a->to_run, run) && w->max > gw_max_u64(a->to, a->served);
}

/* The version that it is about, for people and for WAKE. */
static uint64_t target_of(const struct gw_admit *a, const struct gw_want *w)
{
	uint64_t least = w->min;

	if (w->lag != GW_WANT_ANY && a->any_newest && a->newest > w->lag)
		least = gw_max_u64(least, a->newest - w->lag);
	if (a->up && w->max < a->served)
		return w->max;
	return least || !a->any_newest ? least : a->newest;
}

static uint64_t retry_of(const struct gw_admit *a, uint64_t now_ns)
{
	if (!a->eta_at_ns)
		return RETRY_NS;
	return a->eta_at_ns > now_ns + RETRY_MIN_NS ? a->eta_at_ns - now_ns : RETRY_MIN_NS;
}

/* 0: admit it now. Else the refusal, which waiting may avert where it is NOT_YET or DOWN. */
static int judge(const struct gw_admit *a, const struct gw_want *w, uint64_t now_ns, struct gw_admit_action *no)
{
	no->target = target_of(a, w);
	no->retry_ns = retry_of(a, now_ns);
	if (!a->up || a->silent || a->drained) {
		no->refusal = GW_REFUSE_DOWN;
		return 1;
	}
	if (a->stale && a->cfg.refuse_stale) {
		no->refusal = GW_REFUSE_STALE;
		return 1;
	}
	if (fits(a, w))
		return 0;
	no->refusal = may_come(a, w) ? GW_REFUSE_NOT_YET : GW_REFUSE_NEVER;
	return 1;
}

int gw_admit_would(const struct gw_admit *a, const struct gw_want *want, uint64_t now_ns, struct gw_admit_action *refusal)
{
	*refusal = (struct gw_admit_action){.kind = GW_AA_REFUSE};
	return judge(a, want, now_ns, refusal);
}

/* --- requests --- */

static void admit(struct gw_admit *a, uint32_t slot, struct gw_admit_actions *out)
{
	struct request *r = &a->v[slot];
	struct gw_admit_action *yes = act(out, GW_AA_ADMIT);

	memcpy(r->span.run, a->run, sizeof r->span.run);
	r->span.start = a->low;
	r->span.end = a->high;
	r->bound = r->ended = 0;
	put(a, &a->admitted, slot, ADMITTED);
	yes->slot = slot;
	yes->lag = a->any_newest && is_same(a->newest_run, a->run) ? a->newest - gw_min_u64(a->low, a->newest) : GW_WANT_ANY;
}

static void refuse(uint32_t slot, const struct gw_admit_action *no, struct gw_admit_actions *out)
{
	struct gw_admit_action *r = act(out, GW_AA_REFUSE);

	*r = *no;
	r->kind = GW_AA_REFUSE;
	r->slot = slot;
}

/* While nothing is served only those wait that asked to: others are better served elsewhere. */
static uint64_t wait_of(const struct gw_admit *a, const struct gw_want *w, enum gw_denial refusal)
{
	if (refusal == GW_REFUSE_DOWN && ((!a->up && a->down == GW_DOWN_POISONED) || w->wait_ns == GW_WANT_ANY))
		return 0;
	if (a->drained || (refusal != GW_REFUSE_DOWN && refusal != GW_REFUSE_NOT_YET))
		return 0;
	return w->wait_ns == GW_WANT_ANY ? a->cfg.wait_ns : gw_min_u64(w->wait_ns, a->cfg.wait_max_ns);
}

static void wake(struct gw_admit *a, uint64_t version, uint64_t now_ns, struct gw_admit_actions *out)
{
	if (a->change != AT_REST || (version <= a->woken && now_ns < a->woken_ns + GW_ADMIT_WAKE_NS))
		return;
	a->woken = version;
	a->woken_ns = now_ns;
	act(out, GW_AA_WAKE)->version = version;
}

static void ask(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out)
{
	struct gw_admit_action no = {.kind = GW_AA_REFUSE};
	struct request *r = &a->v[ev->slot];
	uint64_t wait_ns;

	assert(r->state == FREE);
	r->want = *ev->want;
	if (!judge(a, &r->want, ev->now_ns, &no)) {
		admit(a, ev->slot, out);
		return;
	}
	if (no.refusal == GW_REFUSE_NOT_YET)
		wake(a, no.target, ev->now_ns, out);
	wait_ns = wait_of(a, &r->want, no.refusal);
	if (wait_ns && a->waiting.n < a->cfg.waiting) {
		r->until_ns = ev->now_ns + wait_ns;
		put(a, &a->waiting, ev->slot, WAITING);
		set_timer(a, r->until_ns, out);
		return;
	}
	if (wait_ns)
		no.refusal = GW_REFUSE_FULL;
	refuse(ev->slot, &no, out);
}

/* Those that wait are looked at again: something changed, or the time of some is up. */
static void look_again(struct gw_admit *a, uint64_t now_ns, struct gw_admit_actions *out)
{
	for (uint32_t slot = a->waiting.first, next; slot != NONE; slot = next) {
		struct gw_admit_action no = {.kind = GW_AA_REFUSE};
		struct request *r = &a->v[slot];
		int refused = judge(a, &r->want, now_ns, &no);

		next = r->next;
		if (refused && wait_of(a, &r->want, no.refusal) && r->until_ns > now_ns) {
			set_timer(a, r->until_ns, out);
			continue;
		}
		take(a, &a->waiting, slot);
		if (refused)
			refuse(slot, &no, out);
		else
			admit(a, slot, out);
	}
}

static void end_one(struct request *r, uint32_t slot, struct gw_admit_actions *out)
{
	if (r->ended)
		return;
	r->ended = 1;
	act(out, GW_AA_ENDED)->slot = slot;
}

/* --- the engine's versions --- */

/* Whether that version must not come to work while the request is. */
static int binds(const struct request *r, const uint8_t run[16], uint64_t version)
{
	if (r->ended || !is_same(run, r->span.run) || !gw_want_takes(&r->want, run, version))
		return 1;
	if (version < r->span.start) /* No generation goes on with older weights than it began with. */
		return 1;
	return r->want.single && (version != r->span.start || version != r->span.end);
}

static void widen(struct gw_admit *a, uint64_t version)
{
	for (uint32_t slot = a->admitted.first; slot != NONE; slot = a->v[slot].next) {
		struct gw_admit_span *s = &a->v[slot].span;

		if (a->v[slot].ended)
			continue; /* nothing more of it is seen */
		s->start = gw_min_u64(s->start, version);
		s->end = gw_max_u64(s->end, version);
	}
}

static void is_drained(struct gw_admit *a, struct gw_admit_actions *out)
{
	struct gw_admit_action *r;

	if (a->change != DRAINING || a->bound)
		return;
	a->change = READY;
	if (is_same(a->to_run, a->run)) {
		a->low = gw_min_u64(a->low, a->to);
		a->high = gw_max_u64(a->high, a->to);
	}
	widen(a, a->to);
	r = act(out, GW_AA_READY);
	memcpy(r->run, a->to_run, sizeof r->run);
	r->version = a->to;
}

/* How many requests the change waits for. */
static uint32_t bind_all(struct gw_admit *a)
{
	uint32_t n = 0;

	for (uint32_t slot = a->admitted.first; slot != NONE; slot = a->v[slot].next) {
		struct request *r = &a->v[slot];

		r->bound = a->change != AT_REST && binds(r, a->to_run, a->to);
		n += r->bound;
	}
	return n;
}

static void prepare(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out)
{
	if (a->change != AT_REST && is_same(a->to_run, ev->run) && a->to == ev->version)
		return;
	if (a->change != DRAINING) /* an engine that waits would not end them */
		a->drain_until_ns = ev->now_ns + (a->up ? a->cfg.drain_ns : 0);
	a->change = DRAINING;
	memcpy(a->to_run, ev->run, sizeof a->to_run);
	a->to = ev->version;
	a->low = a->high = a->served;
	a->bound = bind_all(a);
	if (a->bound)
		set_timer(a, gw_max_u64(a->drain_until_ns, ev->now_ns), out);
	is_drained(a, out);
	look_again(a, ev->now_ns, out);
}

static void come_to_rest(struct gw_admit *a)
{
	a->change = AT_REST;
	a->bound = bind_all(a);
}

static void serves(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out)
{
	a->up = 1;
	memcpy(a->run, ev->run, sizeof a->run);
	a->served = a->low = a->high = ev->version;
	come_to_rest(a);
	for (uint32_t slot = a->admitted.first; slot != NONE; slot = a->v[slot].next)
		if (binds(&a->v[slot], a->run, a->served))
			end_one(&a->v[slot], slot, out); /* only where the owner did not ask first */
	widen(a, a->served);
	look_again(a, ev->now_ns, out);
}

static void down(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out)
{
	a->up = 0;
	a->down = ev->down;
	come_to_rest(a);
	for (uint32_t slot = a->admitted.first; ev->halted && slot != NONE; slot = a->v[slot].next)
		end_one(&a->v[slot], slot, out);
	look_again(a, ev->now_ns, out);
}

static void drained(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out)
{
	a->drained = !!ev->drained;
	look_again(a, ev->now_ns, out);
}

static void silent(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out)
{
	a->silent = !!ev->silent;
	look_again(a, ev->now_ns, out);
}

static void newest(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out)
{
	int changed = !a->any_newest || !is_same(a->newest_run, ev->run) || a->newest != ev->version || a->stale != !!ev->stale;

	a->any_newest = 1;
	memcpy(a->newest_run, ev->run, sizeof a->newest_run);
	a->newest = ev->version;
	a->stale = !!ev->stale;
	a->eta_at_ns = ev->eta_ns ? ev->now_ns + ev->eta_ns : 0;
	if (changed)
		look_again(a, ev->now_ns, out);
}

static void end(struct gw_admit *a, uint32_t slot, struct gw_admit_actions *out)
{
	struct request *r = &a->v[slot];

	assert(r->state != FREE);
	if (r->state == WAITING) {
		take(a, &a->waiting, slot);
		return;
	}
	take(a, &a->admitted, slot);
	a->bound -= r->bound;
	r->bound = 0;
	is_drained(a, out);
}

static void timer(struct gw_admit *a, uint64_t now_ns, struct gw_admit_actions *out)
{
	a->timer_ns = 0;
	look_again(a, now_ns, out);
	if (a->change != DRAINING)
		return;
	if (now_ns < a->drain_until_ns) {
		set_timer(a, a->drain_until_ns, out);
		return;
	}
	for (uint32_t slot = a->admitted.first; slot != NONE; slot = a->v[slot].next)
		if (a->v[slot].bound)
			end_one(&a->v[slot], slot, out);
}

int gw_admit_step(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out)
{
	assert(a->magic == MAGIC);
	switch (ev->kind) {
	case GW_AE_SERVES: serves(a, ev, out); break;
	case GW_AE_DOWN: down(a, ev, out); break;
	case GW_AE_PREPARE: prepare(a, ev, out); break;
	case GW_AE_SILENT: silent(a, ev, out); break;
	case GW_AE_DRAINED: drained(a, ev, out); break;
	case GW_AE_NEWEST: newest(a, ev, out); break;
	case GW_AE_ASK:
		assert(ev->slot < a->cfg.slots);
		ask(a, ev, out);
		break;
	case GW_AE_END:
		assert(ev->slot < a->cfg.slots);
		end(a, ev->slot, out);
		break;
	case GW_AE_TIMER: timer(a, ev->now_ns, out); break;
	}
	return out->err;
}

/* --- looking --- */

void gw_admit_span(const struct gw_admit *a, uint32_t slot, struct gw_admit_span *out)
{
	assert(slot < a->cfg.slots && a->v[slot].state == ADMITTED);
	*out = a->v[slot].span;
}

int gw_admit_is_ready(const struct gw_admit *a, const uint8_t run[16], uint64_t version)
{
	return a->change == READY && is_same(a->to_run, run) && a->to == version;
}

void gw_admit_view(const struct gw_admit *a, struct gw_admit_view *out)
{
	struct gw_admit_action no = {.kind = GW_AA_REFUSE};
	struct gw_want any;

	gw_want_any(&any);
	*out = (struct gw_admit_view){.low = GW_WANT_ANY, .high = GW_WANT_ANY, .newest = GW_WANT_ANY,
				       .down = a->drained ? GW_DOWN_DRAINED : a->up ? GW_DOWN_SILENT : a->down};
	out->serves = !judge(a, &any, 0, &no);
	out->why = no.refusal;
	if (a->up) {
		memcpy(out->run, a->run, sizeof out->run);
		out->low = a->low;
		out->high = a->high;
	}
	if (a->any_newest && (!a->up || is_same(a->newest_run, a->run)))
		out->newest = a->newest;
	out->stale = a->stale;
	out->admitted = a->admitted.n;
	out->bound = a->bound;
	out->waiting = a->waiting.n;
}

/* --- the rules, for a pool --- */

void gw_admit_rules(const struct gw_admit *a, struct gw_admit_rules *out)
{
	*out = (struct gw_admit_rules){
		.takes_requests = a->up && !a->silent && !a->drained && !(a->stale && a->cfg.refuse_stale),
		.changing = a->change != AT_REST, .any_newest = a->any_newest, .served = a->served, .to = a->to, .newest = a->newest};
	memcpy(out->run, a->run, sizeof out->run);
	memcpy(out->to_run, a->to_run, sizeof out->to_run);
	memcpy(out->newest_run, a->newest_run, sizeof out->newest_run);
}

int gw_admit_rules_same(const struct gw_admit_rules *a, const struct gw_admit_rules *b)
{
	return a->takes_requests == b->takes_requests && a->changing == b->changing && a->any_newest == b->any_newest &&
	       a->served == b->served && a->to == b->to && a->newest == b->newest && is_same(a->run, b->run) &&
	       is_same(a->to_run, b->to_run) && is_same(a->newest_run, b->newest_run);
}

/* A machine without requests, which is only looked at. */
static void from_rules(struct gw_admit *a, const struct gw_admit_rules *r)
{
	*a = (struct gw_admit){.up = r->takes_requests, .low = r->served, .high = r->served, .served = r->served,
			       .change = r->changing ? DRAINING : AT_REST, .to = r->to, .any_newest = r->any_newest, .newest = r->newest};
	memcpy(a->run, r->run, sizeof a->run);
	memcpy(a->to_run, r->to_run, sizeof a->to_run);
	memcpy(a->newest_run, r->newest_run, sizeof a->newest_run);
}

int gw_admit_rules_judge(const struct gw_admit_rules *r, const struct gw_want *want, struct gw_admit_action *refusal)
{
	struct gw_admit a;

	from_rules(&a, r);
	return gw_admit_would(&a, want, 0, refusal);
}

void gw_admit_rules_view(const struct gw_admit_rules *r, struct gw_admit_view *out)
{
	struct gw_admit a;

	from_rules(&a, r);
	gw_admit_view(&a, out);
}

/* --- life --- */

size_t gw_admit_size(const struct gw_admit *a)
{
	return sizeof *a + a->cfg.slots * sizeof a->v[0];
}

int gw_admit_new(struct gw_admit **out, const struct gw_admit_config *cfg)
{
	struct gw_admit *a = calloc(1, sizeof *a + cfg->slots * sizeof a->v[0]);

	if (!a)
		return GW_ENOMEM;
	a->magic = MAGIC;
	a->cfg = *cfg;
	a->down = GW_DOWN_ENGINE;
	a->waiting.first = a->waiting.last = a->admitted.first = a->admitted.last = NONE;
	*out = a;
	return 0;
}

void gw_admit_free(struct gw_admit *a)
{
	free(a);
}
