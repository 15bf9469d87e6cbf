/*
 * The cap on what enters a region: swarm.h, "Turns".
 */
#include "swarm/inner.h"

#define SAVED_NS (2 * TICK_NS) /* of turns that may pile up; who has claimed nothing counts only once a tick */
#define PACE_NS (10 * MS)
#define ROUND_MAX_NS (86400 * SECOND)

static int is_entering(const struct object *o)
{
	return gw_swarm_object_fetching(o) && o->lacking;
}

static void give(struct object *o, uint32_t stripe, uint64_t turns, uint64_t most)
{
	struct stripe *st = &o->stripes[stripe];

	o->change += !st->turns && o->claimed >> stripe & 1;
	if (st->turns < most) /* returned ones stay, or a stripe that is always refused would never be late */
		st->turns = gw_min_u64(st->turns + turns, most);
}

/* Also to the stripes of others, so that all hosts count alike; and to those completed since the round began, or a host
 * that is a moment behind would skip a turn and be ahead, again and again. */
static void deal(struct object *o, uint64_t turns, uint64_t saved_max)
{
	uint64_t n = (uint64_t)__builtin_popcountll(o->lacking), most = 1 + saved_max / n;

	for (uint64_t all = turns >= n ? o->lacking : 0; all; all &= all - 1)
		give(o, (uint32_t)__builtin_ctzll(all), turns / n, most);
	for (turns %= n; turns; turns--) {
		if (!o->round)
			o->round = o->lacking;
		give(o, (uint32_t)__builtin_ctzll(o->round), 1, most);
		o->round &= o->round - 1;
	}
}

static void refill(struct object *o, double bytes_per_s, uint64_t ns)
{
	double turn_ns = (double)o->m.object_bytes / (double)gw_max_u64(o->m.object_pieces, 1) * 1e9 / bytes_per_s;
	double round_ns = turn_ns * __builtin_popcountll(o->lacking);
	uint64_t turns;

	o->turn_part += (double)ns / turn_ns;
	turns = (uint64_t)o->turn_part;
	o->turn_part -= (double)turns;
	deal(o, turns, (uint64_t)(SAVED_NS / turn_ns));
	/* Never less: when the cap is raised, the last piece of a stripe is as long ago as before. */
	o->round_ns = gw_max_u64(o->round_ns, round_ns < ROUND_MAX_NS ? (uint64_t)round_ns : ROUND_MAX_NS);
}

/* A source that is asked for nothing says nothing: that is no reason to look for another. */
static void await_turns(struct gw_swarm *s, struct object *o)
{
	uint64_t waiting = gw_swarm_turns_awaited(s, o, o->claimed);

	if (waiting && !s->tokens_at)
		gw_swarm_timer_set(s, TIMER_TOKENS, &s->tokens_at, s->now + PACE_NS);
	for (; waiting; waiting &= waiting - 1)
		o->stripes[__builtin_ctzll(waiting)].news_ns = s->now;
}

void gw_swarm_turns_pump(struct gw_swarm *s)
{
	uint64_t ns = gw_min_u64(s->now - s->turns_ns, SAVED_NS);
	size_t i, entering = 0;

	s->turns_ns = s->now;
	if (!s->cfg.region_bytes_per_s)
		return;
	for (i = 0; i < s->object_count && s->order[i]->key; i++)
		entering += (size_t)is_entering(s->order[i]);
	for (i = 0; i < s->object_count && s->order[i]->key; i++) {
		if (!is_entering(s->order[i]))
			continue;
		await_turns(s, s->order[i]);
		refill(s->order[i], (double)s->cfg.region_bytes_per_s / (double)entering, ns);
	}
}

uint64_t gw_swarm_turns_awaited(const struct gw_swarm *s, const struct object *o, uint64_t stripes)
{
	uint64_t mask = 0;

	for (; s->cfg.region_bytes_per_s && stripes; stripes &= stripes - 1)
		if (!o->stripes[__builtin_ctzll(stripes)].turns)
			mask |= 1ull << __builtin_ctzll(stripes);
	return mask;
}

void gw_swarm_turn_take(const struct gw_swarm *s, struct object *o, struct flight *f)
{
	struct stripe *st = &o->stripes[f->piece % GW_SWARM_STRIPES];

	if (!s->cfg.region_bytes_per_s || f->peer->region == 0)
		return;
	assert(st->turns);
	st->turns--;
	f->took_turn = 1;
}

void gw_swarm_turn_return(struct object *o, const struct flight *f)
{
	/* Only one turn comes back, or all that were lost in a partition would be spent at once afterwards. */
	if (f->took_turn && !f->got && !o->whole && !o->stripes[f->piece % GW_SWARM_STRIPES].turns)
		o->stripes[f->piece % GW_SWARM_STRIPES].turns = 1;
}

void gw_swarm_cap_region(struct gw_swarm *s, uint64_t region_bytes_per_s)
{
	if (region_bytes_per_s < s->cfg.region_bytes_per_s) /* what a higher rate had saved up is not spent */
		for (size_t i = 0; i < s->object_count; i++)
			for (uint32_t k = 0; s->order[i]->stripes && k < GW_SWARM_STRIPES; k++)
				s->order[i]->stripes[k].turns = 0;
	s->cfg.region_bytes_per_s = region_bytes_per_s;
}
