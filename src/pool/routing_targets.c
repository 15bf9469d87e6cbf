/* The routing's list of targets, and the counts that its owner reads. */
#include <assert.h>
#include <stdlib.h>

#include "pool/routing_inside.h"

/* --- targets --- */

int gw_routing_add(struct gw_routing *r, struct gw_target *t)
{
	struct gw_target **grown = realloc((void *)r->targets, (r->target_n + 1) * sizeof(struct gw_target *));
	uint32_t at = r->target_n;

	assert(t->island);
	if (!grown)
		return GW_ENOMEM;
	r->targets = grown;
	for (; at && strverscmp(grown[at - 1]->island->name, t->island->name) > 0; at--)
		grown[at] = grown[at - 1];
	grown[at] = t;
	r->quarantine.engines = ++r->target_n;
	*t = (struct gw_target){
		.island = t->island, .kind = t->kind, .precision = t->precision, .serial = ++r->serials};
	t->room = r->cfg.target_requests;
	gw_capacity_init(&t->capacity);
	gw_routing_compare_capacities(r);
	return 0;
}

static void note_position(struct gw_routing *r, struct gw_target *t, int was_serving)
{
	t->is_held = false;
	for (uint32_t i = 0; i < r->promised.hold_n; i++) {
		const struct gw_fleet_hold *h = &r->promised.holds[i];

		t->is_held |=
			h->id == t->hold_id && t->rules.served >= h->version && gw_is_same_job(t->rules.run, h->run);
	}
	if (!was_serving && gw_target_serves(t))
		gw_routing_note_newcomer(r, t);
	request_review(r);
}

void gw_routing_hold(struct gw_routing *r, struct gw_target *t, uint32_t id)
{
	if (t->hold_id == id)
		return;
	t->hold_id = id;
	note_position(r, t, 1); /* The table decides when it has caught up. */
}

void gw_routing_set_holds(struct gw_routing *r, const struct gw_fleet_hold *holds, uint32_t n)
{
	r->promised.holds = holds;
	r->promised.hold_n = n;
	request_review(r);
}

void gw_routing_set_catching_up(struct gw_routing *r, struct gw_target *t, bool is_catching_up)
{
	const int was_serving = gw_target_serves(t);

	if (t->is_catching_up == is_catching_up)
		return;
	t->is_catching_up = is_catching_up;
	note_position(r, t, was_serving);
}

void gw_routing_update(struct gw_routing *r, struct gw_target *t, const struct gw_admit_rules *rules)
{
	const int was_serving = gw_target_serves(t);

	if (gw_admit_rules_same(&t->rules, rules))
		return;
	t->rules = *rules;
	note_position(r, t, was_serving);
}

void gw_routing_remove(struct gw_routing *r, struct gw_target *t)
{
	uint32_t kept = 0;

	assert(!t->outstanding && !t->doubt.present);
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

void gw_routing_counts(const struct gw_routing *r, struct gw_routing_counts *out)
{
	*out = (struct gw_routing_counts){.waiting = r->undecided.n + r->queued.n + r->waiting.n + r->held.n,
					  .in_flight = r->in_flight,
					  .returned = r->undecided.tried_n + r->queued.tried_n + r->waiting.tried_n +
						      r->held.tried_n,
					  .targets = r->target_n,
					  .paused = r->promised.pause != GW_PAUSE_NONE};
}

uint32_t gw_routing_count_backlog(const struct gw_routing *r)
{
	const struct gw_routed_list *lists[] = {&r->undecided, &r->queued, &r->waiting, &r->held};
	uint32_t n = 0;

	for (size_t i = 0; i < sizeof lists / sizeof lists[0]; i++)
		for (const struct gw_routed *q = lists[i]->first; q; q = q->next)
			n += !q->is_probe && !gw_routing_is_evaluation(r, q);
	return n;
}
