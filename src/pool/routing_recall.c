/*
 * Takes requests back from an engine that has got too many, when another could begin them (proto/POOL.md, "Capacity").
 *
 * A request that certainly waits in an engine's queue loses nothing by moving. One that was sent on a guess may have
 * begun. It moves only to an engine that has joined since, and only while it is young, so that it loses no more than
 * if the pool had kept it for those few seconds.
 */
#include <assert.h>

#include "pool/routing_inside.h"

enum {
	QUEUED_TICKS = 2, /* A shorter wait is not worth sending the request again. */
	YOUNG_TICKS = 10,
	RECALLED_TRIES_MAX = 3,
};

static int can_move(const struct gw_routed *q)
{
	return q->may_recall && !q->is_light && !q->is_answering && !q->has_cache_there && !q->trial &&
	       q->tries <= RECALLED_TRIES_MAX;
}

/* Such an engine will have finished a young request before another could. */
static int is_quick(const struct gw_target *t)
{
	return t->capacity.reply_ns > 0 && t->capacity.reply_ns < 1e9;
}

struct surplus {
	struct gw_routed *request; /* or NULL */
	int is_guess;
};

/* Finds the youngest of the target's requests that may move. Those of an engine that may have crashed are evidence. */
static struct surplus find_surplus(const struct gw_routing *r, const struct gw_target *t)
{
	uint32_t position = t->outstanding;

	if (gw_target_count_doubted(t) || t->record.is_silent)
		return (struct surplus){0};
	for (struct gw_routed *q = t->sent.last; q; q = q->before, position--) {
		const int is_guess = gw_capacity_is_guess(&t->capacity, position);

		if (is_guess ? q->ticks > YOUNG_TICKS : !gw_capacity_is_queued(&t->capacity, position))
			break;
		if (!can_move(q) || (is_guess && q->turn > r->joined_turn))
			continue;
		if (q->ticks >= QUEUED_TICKS || (is_guess && !is_quick(t)))
			return (struct surplus){q, is_guess};
	}
	return (struct surplus){0};
}

static int is_better(const struct gw_target *other, struct surplus surplus)
{
	const struct gw_target *own = surplus.request->target;

	if (other == own || gw_target_is_full(other))
		return 0;
	if (surplus.is_guess)
		return surplus.request->turn <= other->joined_turn && other->outstanding + 1 < own->outstanding;
	if (gw_capacity_has_free_slot(&other->capacity, other->outstanding))
		return 1;
	/* A window changes with the rate of replies, so a small excess is no reason. */
	return own->outstanding > 2 * own->capacity.window;
}

/* The fullest target gives first. */
static struct surplus find_worst_surplus(const struct gw_routing *r)
{
	struct surplus worst = {0};
	uint64_t worst_load = 0;

	for (uint32_t i = 0; i < r->target_n; i++) {
		const struct gw_target *t = r->targets[i];
		const uint64_t load = gw_capacity_load(&t->capacity, t->outstanding);
		const struct surplus surplus = load > worst_load ? find_surplus(r, t) : (struct surplus){0};

		if (surplus.request) {
			worst = surplus;
			worst_load = load;
		}
	}
	return worst;
}

struct gw_routed *gw_routing_recall(struct gw_routing *r)
{
	struct gw_routing_choice unused;
	struct gw_eligible survey;
	struct surplus surplus;

	assert(!r->undecided.n);
	if (!r->may_recall || r->promised.pause != GW_PAUSE_NONE)
		return NULL;
	r->may_recall = 0;
	surplus = find_worst_surplus(r);
	if (!surplus.request)
		return NULL;
	gw_routing_survey(r, surplus.request, 0, &survey, &unused);
	if (!survey.idlest || !is_better(survey.idlest, surplus))
		return NULL;
	/* It must not follow its group back. */
	surplus.request->full_targets |= UINT64_C(1) << surplus.request->target->serial % 64;
	r->may_recall = 1;
	return surplus.request;
}
