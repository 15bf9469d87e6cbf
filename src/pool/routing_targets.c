/* The routing's list of targets, and the counts that its owner reads. */
#include <assert.h>
#include <stdlib.h>

#include "base/num.h"
#include "pool/routing_inside.h"

static void compare_capacities(struct gw_routing *r)
{
	struct gw_fleet_capacity fleet = {0};

	for (uint32_t i = 0; i < r->target_n; i++)
		gw_capacity_add(&fleet, &r->targets[i]->capacity);
	for (uint32_t i = 0; i < r->target_n; i++)
		gw_capacity_compare(&r->targets[i]->capacity, &fleet);
}

void gw_routing_succeeded(struct gw_routing *r, const struct gw_routed *q, uint64_t now_ns)
{
	struct gw_target *t = q->target;
	const struct gw_timed_reply reply = {q->sent_ns, q->turn, t->sent.first->turn, q->outstanding_when_sent,
					     t->outstanding};

	if (gw_capacity_time(&t->capacity, &reply, now_ns))
		compare_capacities(r);
}

/* --- targets --- */

int gw_routing_add(struct gw_routing *r, struct gw_target *t)
{
	struct gw_target **grown = realloc((void *)r->targets, (r->target_n + 1) * sizeof(struct gw_target *));
	uint32_t at = r->target_n;

	if (!grown)
		return GW_ENOMEM;
	r->targets = grown;
	for (; at && grown[at - 1]->island > t->island; at--)
		grown[at] = grown[at - 1];
	grown[at] = t;
	r->quarantine.engines = ++r->target_n;
	*t = (struct gw_target){
		.island = t->island, .kind = t->kind, .precision = t->precision, .serial = ++r->serials};
	t->room = r->cfg.target_requests;
	compare_capacities(r);
	return 0;
}

void gw_routing_tick(struct gw_routing *r, struct gw_target *t, const struct gw_engine_load *load)
{
	/* Over a slow link, the room would grow faster than refusals shrink it. The bodies that arrive together would
	 * then keep crowding each other out of the gate's buffer. */
	if (!t->is_refusing || !t->sending_bytes) {
		note_freed_room(r, t);
		t->room = (uint32_t)gw_min_u64(t->room + t->room / 2 + 1, r->cfg.target_requests);
	}
	if (t->rules.takes_requests)
		gw_capacity_report(&t->capacity, load, t->outstanding);
	compare_capacities(r);
}

/* After a hold, a target is a newcomer, so that no update waits while it catches up. */
static void note_position(struct gw_routing *r, struct gw_target *t)
{
	const int was_held = t->is_held;

	t->is_held = t->has_hold && t->rules.served == t->hold_version;
	t->has_caught_up = t->rules.takes_requests && ((t->has_caught_up && !was_held) || !is_behind(r, t));
	request_review(r);
}

void gw_routing_hold(struct gw_routing *r, struct gw_target *t, uint64_t version)
{
	t->has_hold = version != GW_WANT_ANY;
	t->hold_version = version;
	note_position(r, t);
}

void gw_routing_reserve(struct gw_routing *r, struct gw_reservation reservation)
{
	struct gw_routing_promises *p = &r->promised;
	unsigned i = 0;

	while (i < p->reserved_n &&
	       (p->reserved[i].version != reservation.version || p->reserved[i].precision != reservation.precision))
		i++;
	if (i == GW_ROUTING_RESERVED_MAX)
		return;
	p->reserved[i] = reservation;
	if (i < p->reserved_n)
		return;
	p->reserved_n++;
	p->reserved_changes++;
	request_review(r);
}

void gw_routing_update(struct gw_routing *r, struct gw_target *t, const struct gw_admit_rules *rules)
{
	if (gw_admit_rules_same(&t->rules, rules))
		return;
	t->rules = *rules;
	note_position(r, t);
}

void gw_routing_remove(struct gw_routing *r, struct gw_target *t)
{
	uint32_t kept = 0;

	assert(!t->outstanding);
	for (uint32_t i = 0; i < r->target_n; i++)
		if (r->targets[i] != t)
			r->targets[kept++] = r->targets[i];
	r->quarantine.engines = r->target_n = kept;
	r->freed_n -= (uint32_t)t->has_freed_room;
	request_review(r);
}

void gw_routing_eject(struct gw_routing *r, struct gw_target *t, int is_ejected)
{
	t->is_ejected = is_ejected;
	request_review(r);
}

void gw_routing_set_down(struct gw_routing *r, struct gw_target *t, int is_down)
{
	if (t->is_down != is_down)
		request_review(r);
	t->is_down = is_down;
}

struct gw_quarantine *gw_routing_quarantine(struct gw_routing *r)
{
	return &r->quarantine;
}

void gw_routing_test(struct gw_routing *r, struct gw_target *t, uint64_t random)
{
	t->test_turn = r->turns + random % (2ull * r->target_n);
}

uint64_t gw_routing_turn(const struct gw_routing *r)
{
	return r->turns;
}

struct gw_target *gw_routing_target(const struct gw_routing *r, uint32_t i)
{
	return i < r->target_n ? r->targets[i] : NULL;
}

/* --- looking --- */

const struct gw_routing_promises *gw_routing_promises(const struct gw_routing *r)
{
	return &r->promised;
}

const struct gw_target *gw_routing_oldest(const struct gw_routing *r)
{
	const struct gw_target *oldest = NULL;

	for (uint32_t i = 0; i < r->target_n; i++) {
		const struct gw_target *t = r->targets[i];

		if (t->rules.takes_requests && !t->is_ejected && !t->is_held && !is_behind(r, t) &&
		    (!oldest || t->rules.served < oldest->rules.served))
			oldest = t;
	}
	return oldest;
}

int gw_routing_has_precision(const struct gw_routing *r, unsigned precisions, const struct gw_target *except)
{
	for (uint32_t i = 0; i < r->target_n; i++) {
		const struct gw_target *t = r->targets[i];

		if (t->rules.takes_requests && !t->is_ejected && !t->is_down && !t->is_held &&
		    accepts_precision(precisions, t->precision) && (!except || except->island != t->island))
			return 1;
	}
	return 0;
}

int gw_routing_expects_islands(const struct gw_routing *r)
{
	return r->expected_wait_ns != 0;
}

void gw_routing_counts(const struct gw_routing *r, struct gw_routing_counts *out)
{
	*out = (struct gw_routing_counts){.waiting = r->undecided.n + r->queued.n + r->waiting.n + r->held.n,
					  .in_flight = r->in_flight,
					  .returned = r->undecided.tried_n + r->queued.tried_n + r->waiting.tried_n +
						      r->held.tried_n,
					  .targets = r->target_n,
					  .paused = r->promised.pause != GW_PAUSE_NONE};
}

void gw_routing_islands(const struct gw_routing *r, const uint8_t run[16], uint64_t version,
			struct gw_routing_islands *out)
{
	struct gw_routing_islands one = {0};

	*out = one;
	for (uint32_t i = 0; i < r->target_n; i++) {
		const struct gw_target *t = r->targets[i];
		const int serves = run && gw_is_same_job(t->rules.run, run) && t->rules.served >= version;

		if (t->rules.takes_requests && !t->is_ejected && !t->is_down && (!t->is_held || serves) &&
		    (t->has_caught_up || !is_behind(r, t))) {
			one.in_service = 1;
			one.ready |= !t->is_held && !is_behind(r, t);
			one.serving |= serves != 0;
		}
		if (i + 1 < r->target_n && r->targets[i + 1]->island == t->island)
			continue;
		out->all++;
		out->in_service += one.in_service;
		out->ready += one.ready;
		out->serving += one.serving;
		one = (struct gw_routing_islands){0};
	}
}
