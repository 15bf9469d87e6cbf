/* Which targets may get a request at all. */
#include "pool/routing_inside.h"

/* --- targets --- */

/* A target that does not serve the newest run has the weights of another job. Either it or the pool may be the first to
 * hear of that run. */
int gw_routing_serves_old_run(const struct gw_routing *r, const struct gw_target *t)
{
	return (t->rules.any_newest && memcmp(t->rules.newest_run, t->rules.run, sizeof t->rules.run) != 0) ||
	       (r->promised.any_newest && !gw_is_same_job(r->promised.newest_run, t->rules.run));
}

int gw_routing_is_behind(const struct gw_routing *r, const struct gw_target *t)
{
	return gw_routing_serves_old_run(r, t) ||
	       (r->promised.has_floor && gw_is_same_job(t->rules.run, r->promised.floor_run) &&
		t->rules.served < r->promised.floor);
}

bool gw_target_is_up(const struct gw_target *t)
{
	if (t->is_ejected || t->is_down)
		return false;
	return t->rules.takes_requests && t->island->departure != GW_DEPARTURE_RELEASED;
}

int gw_target_serves(const struct gw_target *t)
{
	return gw_target_is_up(t) && !t->is_held && !t->is_catching_up;
}

const struct gw_target *gw_routing_oldest(const struct gw_routing *r)
{
	const struct gw_target *oldest = NULL;

	for (uint32_t i = 0; i < r->target_n; i++) {
		const struct gw_target *t = r->targets[i];

		if (gw_target_serves(t) && !gw_routing_is_behind(r, t) &&
		    (!oldest || t->rules.served < oldest->rules.served))
			oldest = t;
	}
	return oldest;
}

int gw_routing_has_precision(const struct gw_routing *r, unsigned precisions)
{
	for (uint32_t i = 0; i < r->target_n; i++)
		if (gw_target_is_up(r->targets[i]) && !r->targets[i]->is_held &&
		    accepts_precision(precisions, r->targets[i]->precision))
			return 1;
	return 0;
}

/* --- requests that cannot move --- */

static int would_be_stranded(const struct gw_target *t, const struct gw_routed *q)
{
	if (q->mobility == GW_MOVES_WITHIN_PRECISION)
		return t->island->is_last_of_precision;
	return q->mobility != GW_MOVES_ANYWHERE;
}

/* A request that has nowhere else to go keeps its island from being stopped. Only a deadline would cut it off. */
static int is_turned_away(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q)
{
	if (!t->island->departure || !would_be_stranded(t, q))
		return 0;
	if (t->island->departure == GW_DEPARTURE_EVICTED)
		return 1;
	if (t->island->departure >= GW_DEPARTURE_DEADLINE && q->mobility == GW_CANNOT_MOVE)
		return 1;
	for (uint32_t i = 0; i < r->target_n; i++) {
		const struct gw_target *other = r->targets[i];
		const int is_alike = t->is_held
					     ? gw_target_is_up(other) && other->is_held && other->hold_id == t->hold_id
					     : gw_target_serves(other);

		if (is_alike && !other->island->departure && gw_target_suits(other, q))
			return 1;
	}
	return 0;
}

const struct gw_routed *gw_target_first_stranded(const struct gw_target *t)
{
	const struct gw_routed *q = t->sent.first;

	while (q && !would_be_stranded(t, q))
		q = q->next;
	return q;
}

static int has_request_bound_to(const struct gw_routed_list *l, unsigned precision)
{
	for (const struct gw_routed *q = l->first; q; q = q->next)
		if (q->mobility == GW_MOVES_WITHIN_PRECISION &&
		    (q->target ? q->target->precision == precision : q->precisions == 1u << precision))
			return 1;
	return 0;
}

int gw_routing_needs_precision(const struct gw_routing *r, unsigned precision)
{
	const struct gw_routed_list *lists[] = {&r->undecided, &r->queued, &r->waiting, &r->held};
	int is_needed = 0;

	for (size_t i = 0; i < sizeof lists / sizeof lists[0]; i++)
		is_needed |= has_request_bound_to(lists[i], precision);
	for (uint32_t i = 0; i < r->target_n && !is_needed; i++)
		is_needed = has_request_bound_to(&r->targets[i]->sent, precision);
	return is_needed;
}

/* --- adapters --- */

enum gw_adapter_verdict gw_target_judge_adapter(const struct gw_target *t, const struct gw_routed *q,
						struct gw_diag *why)
{
	if (!t->listed_adapters)
		return GW_VERDICT_UNLISTED;
	/* A further precision gets an adapter after the first, and lacks those from before it was added. */
	if (t->first_adapters && gw_adapter_list_find(t->first_adapters, q->adapter.name) &&
	    !gw_adapter_list_find(t->listed_adapters, q->adapter.name)) {
		(void)gw_diag_set(why, GW_ENOTREADY, "adapter %s is not published in this island's precision",
				  q->adapter.name);
		return GW_VERDICT_UNPUBLISHED;
	}
	return gw_adapter_list_judge(t->listed_adapters, &t->adapters, &q->adapter, 0, why);
}

int gw_routing_needs_adapter(const struct gw_routing *r, const char *name, uint64_t arrival)
{
	const struct gw_routed_list *lists[] = {&r->undecided, &r->queued, &r->waiting, &r->held};

	for (size_t i = 0; i < sizeof lists / sizeof lists[0]; i++)
		for (const struct gw_routed *q = lists[i]->first; q; q = q->next)
			if (q->arrival <= arrival && !strcmp(q->adapter.name, name))
				return 1;
	return 0;
}

static int refuses_adapter(const struct gw_target *t, const struct gw_routed *q, struct gw_admit_action *no)
{
	const enum gw_adapter_verdict verdict = gw_target_judge_adapter(t, q, NULL);
	const int may_come = verdict == GW_VERDICT_LOADING || verdict == GW_VERDICT_UNPUBLISHED;

	if (verdict == GW_VERDICT_UNLISTED || verdict == GW_VERDICT_SERVED)
		return 0;
	*no = (struct gw_admit_action){
		.kind = GW_AA_REFUSE, .refusal = may_come ? GW_REFUSE_NOT_YET : GW_REFUSE_NEVER, .target = GW_WANT_ANY};
	return 1;
}

/* --- holds --- */

const struct gw_fleet_hold *gw_routing_hold_of(const struct gw_routing *r, const struct gw_routed *q)
{
	for (uint32_t i = 0; q->want.min == q->want.max && i < r->promised.hold_n; i++) {
		const struct gw_fleet_hold *h = &r->promised.holds[i];

		if (h->version == q->want.max && accepts_precision(q->precisions, h->precision) &&
		    gw_want_takes_run(&q->want, h->run))
			return h;
	}
	return NULL;
}

int gw_routing_is_evaluation(const struct gw_routing *r, const struct gw_routed *q)
{
	return gw_routing_hold_of(r, q) && (!q->target || q->target->is_held);
}

/* --- judging --- */

static int refuse_as_down(struct gw_admit_action *no)
{
	*no = (struct gw_admit_action){.kind = GW_AA_REFUSE, .refusal = GW_REFUSE_DOWN};
	return 1;
}

/* Elsewhere an evaluation would hold up the next commit, and then be ended by it. A held island keeps its weights when
 * another run begins. */
static int refuses_evaluation(const struct gw_target *t, const struct gw_routed *q, const struct gw_fleet_hold *hold,
			      struct gw_admit_action *no)
{
	struct gw_admit_rules rules = t->rules;

	if (t->hold_id != hold->id || (t->is_held && rules.served != hold->version)) /* It may still be going back. */
		return refuse_as_down(no);
	rules.any_newest = rules.any_newest && !t->is_held;
	if (gw_admit_rules_judge(&rules, &q->want, no))
		return 1;
	return !t->is_held && refuse_as_down(no);
}

/* Any engine can answer a request that computes nothing, but a held one only if there is no other. */
static int refuses_light(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q,
			 struct gw_admit_action *no)
{
	return t->is_held && gw_routing_has_precision(r, q->precisions) && refuse_as_down(no);
}

static int refuses_base(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q,
			struct gw_admit_action *no)
{
	const struct gw_fleet_hold *hold = gw_routing_hold_of(r, q);
	const int names_run = q->want.run_digits != 0, is_of_old_run = gw_routing_serves_old_run(r, t);

	if (!gw_target_is_up(t) || !gw_target_suits(t, q))
		return refuse_as_down(no);
	if (is_turned_away(r, t, q))
		return refuse_as_down(no);
	if (q->is_light)
		return refuses_light(r, t, q, no);
	if (hold)
		return refuses_evaluation(t, q, hold, no);
	if (t->is_held || (is_of_old_run && !names_run))
		return refuse_as_down(no);
	if (gw_admit_rules_judge(&t->rules, &q->want, no)) {
		/* A version that it lacks may be one of those that it is about to apply. */
		return no->refusal == GW_REFUSE_NOT_YET && t->is_catching_up && !is_of_old_run ? refuse_as_down(no) : 1;
	}
	if (q->want.max != GW_WANT_ANY || is_of_old_run)
		return 0;
	return (t->is_catching_up || (!names_run && gw_routing_is_behind(r, t))) && refuse_as_down(no);
}

int gw_routing_refuses(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q,
		       struct gw_admit_action *no)
{
	return refuses_base(r, t, q, no) || refuses_adapter(t, q, no);
}

int gw_routing_avoids(const struct gw_routed *q, const struct gw_target *t)
{
	for (uint32_t i = 0; i < q->avoided_n; i++)
		if (q->avoided[i] == t->serial)
			return 1;
	return 0;
}
