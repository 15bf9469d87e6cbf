/* What each island of the table means for one waiter. */
#include <stdio.h>

#include "base/num.h"
#include "pool/fleet_inside.h"
#include "pool/waiters.h"

/* Patches keep coming, so work on them does not show that an island will ever be ready. */
static bool prepares_an_engine(unsigned activity)
{
	return activity == GW_ACTIVITY_FETCHING_ANCHOR || activity == GW_ACTIVITY_WRITING_CHECKPOINT ||
	       activity == GW_ACTIVITY_CONVERTING_BASE;
}

void gw_target_note_outlook(struct gw_target *t, const struct gw_host_outlook *outlook, uint64_t now_ns)
{
	if (outlook->prospect != t->prospect)
		t->prospect_ns = now_ns;
	t->is_out_of_touch = false;
	t->prospect = outlook->prospect;
	t->obstacle = outlook->obstacle < GW_TROUBLES ? outlook->obstacle : GW_TROUBLE_OTHER;
	/* Work that is only repeated does not count, since a host goes on with it beside an engine that hangs. */
	if (prepares_an_engine(outlook->activity) && outlook->done_bytes > t->most_done_bytes[outlook->activity]) {
		t->most_done_bytes[outlook->activity] = outlook->done_bytes;
		t->island->prepared_ns = now_ns;
	}
}

static enum gw_condition adapter_condition(const struct gw_target *t, const struct gw_waiter *w)
{
	struct gw_adapter_name plain = {};

	if (!t->listed_adapters)
		return GW_CONDITION_REFUSES_ADAPTER;
	(void)snprintf(plain.name, sizeof plain.name, "%.*s", (int)sizeof plain.name - 1, w->adapter);
	switch (gw_adapter_list_judge(t->listed_adapters, &t->adapters, &plain,
				      w->version == GW_WAIT_NO_VERSION ? 0 : w->version, nullptr)) {
	case GW_VERDICT_SERVED:
		return GW_CONDITION_SERVES;
	case GW_VERDICT_REFUSED:
	case GW_VERDICT_NEVER:
		return GW_CONDITION_REFUSES_ADAPTER;
	default:
		return GW_CONDITION_UPDATING;
	}
}

static bool has_version(const struct gw_fleet *f, const struct gw_target *t, const struct gw_pool_waiter *w)
{
	if (w->is.version == GW_WAIT_NO_VERSION || w->is.adapter[0])
		return !gw_routing_is_behind(f->routing, t);
	return gw_is_same_job(t->rules.run, w->has_run ? w->run : f->newest_run) && t->rules.served >= w->is.version;
}

/* Of a gate whose engine takes requests. */
static enum gw_condition engine_condition(const struct gw_fleet *f, const struct gw_target *t,
					  const struct gw_pool_waiter *w)
{
	if (t->is_ejected || t->is_down)
		return GW_CONDITION_FAILING;
	if (w->hold_id)
		return t->is_held && t->rules.served == w->is.version ? GW_CONDITION_SERVES : GW_CONDITION_UPDATING;
	/* A held island takes no rollouts, but an update need not wait for one that has its version. */
	if (t->is_held)
		return w->is.share && !w->is.adapter[0] && has_version(f, t, w) ? GW_CONDITION_SERVES
										: GW_CONDITION_HELD;
	if (t->is_catching_up)
		return GW_CONDITION_CATCHING_UP;
	if (!has_version(f, t, w))
		return GW_CONDITION_UPDATING;
	return w->is.adapter[0] ? adapter_condition(t, &w->is) : GW_CONDITION_SERVES;
}

static enum gw_condition gate_condition(const struct gw_fleet *f, const struct gw_target *t,
					const struct gw_pool_waiter *w)
{
	const struct gw_fleet_island *island = t->island;
	enum gw_condition condition = t->prospect ? GW_CONDITION_STARTING : GW_CONDITION_UNREADY;

	if (t->is_out_of_touch)
		return GW_CONDITION_SILENT;
	if (t->rules.takes_requests)
		condition = engine_condition(f, t, w);
	if (condition == GW_CONDITION_SERVES || condition >= GW_CONDITION_NO_ENGINE)
		return condition;
	if (t->obstacle && t->prospect != GW_PROSPECT_DRAINED)
		return GW_CONDITION_TROUBLED;
	/* The prospect is up to two seconds old, and a job's daemon connects before its engine is started. */
	if (!t->rules.takes_requests && (island->job != GW_FLEET_JOB_RUNNING || island->has_served))
		condition = gw_condition_of_host(t->prospect, t->obstacle, condition);
	/* Nothing is believed to be under way for longer than the table's patience. An island that was stuck for lack
	 * of an engine gets that time again when one is started. */
	if (condition < GW_CONDITION_NO_ENGINE && island->phase == GW_FLEET_STUCK &&
	    f->now_ns > gw_max_u64(t->prospect_ns, gw_fleet_last_work_ns(f, island)) + gw_fleet_patience_ns(f, island))
		return GW_CONDITION_STUCK;
	return condition;
}

static enum gw_condition absent_condition(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	if (island->phase == GW_FLEET_QUEUED)
		return GW_CONDITION_QUEUED;
	if (island->phase == GW_FLEET_LEAVING)
		return GW_CONDITION_LEAVING;
	if (island->phase == GW_FLEET_STARTING && island->job == GW_FLEET_JOB_RUNNING && !island->has_served)
		return GW_CONDITION_STARTING;
	if (f->now_ns < gw_max_u64(island->awaited_ns, f->began_ns + REDIAL_NS))
		return GW_CONDITION_SILENT;
	return GW_CONDITION_DISCONNECTED;
}

/* An island is as good as its best gate. */
static void count_island(const struct gw_fleet *f, const struct gw_fleet_island *island, const struct gw_pool_waiter *w,
			 struct gw_wait_census *census)
{
	enum gw_condition best = island->gates ? GW_CONDITIONS : absent_condition(f, island);
	enum gw_trouble trouble = GW_TROUBLE_NONE;

	for (const struct gw_target *t = island->gates; t; t = t->next) {
		const enum gw_condition condition = gate_condition(f, t, w);

		if (condition >= best)
			continue;
		best = condition;
		trouble = t->obstacle;
	}
	if (island->departure == GW_DEPARTURE_RELEASED)
		best = GW_CONDITION_LEAVING;
	gw_wait_census_add(census, gw_text_of(island->name), w->is.share && island->is_in_service, best, trouble);
}

static bool matters_to(const struct gw_fleet_island *island, const struct gw_pool_waiter *w)
{
	if (w->hold_id)
		return island->hold_id == w->hold_id;
	return !w->precisions || !island->has_precision || w->precisions >> island->precision & 1;
}

static enum gw_supply supply_for(const struct gw_fleet *f, const struct gw_pool_waiter *w)
{
	char text[GW_FLEET_TEXT_BYTES];

	if (!f->scaler_ns || f->scaler_doubts)
		return GW_SUPPLY_NONE;
	if (w->is.waited_ns > gw_fleet_overdue_ns(f) || gw_fleet_describe_shortage(f, text))
		return GW_SUPPLY_OVERDUE;
	return GW_SUPPLY_EXPECTED;
}

/* A gate that is drained, or whose host cannot take new versions, still finishes the requests that it has. */
enum gw_condition gw_target_reply_condition(const struct gw_target *t)
{
	if (t->is_out_of_touch)
		return GW_CONDITION_SILENT;
	if (!t->rules.takes_requests && (gw_trouble_is_engine_down(t->obstacle) || t->obstacle == GW_TROUBLE_POISONED))
		return GW_CONDITION_TROUBLED;
	if (t->is_ejected && t->record.is_silent && !t->is_down) /* Its engine may be in a long step. */
		return GW_CONDITION_SILENT;
	return t->is_ejected || t->is_down ? GW_CONDITION_FAILING : GW_CONDITION_SERVES;
}

/* An island that has requests is as bad as the worst gate that has one. A pause does not wait for evaluations. */
static void count_replying(const struct gw_fleet_island *island, const struct gw_pool_waiter *w,
			   struct gw_wait_census *census)
{
	const struct gw_target *worst = nullptr;

	for (const struct gw_target *t = island->gates; t; t = t->next) {
		if (!t->sent.first || (t->is_held && w->is.kind == GW_WAITER_PAUSE))
			continue;
		if (!worst || gw_target_reply_condition(t) > gw_target_reply_condition(worst))
			worst = t;
	}
	if (worst)
		gw_wait_census_add(census, gw_text_of(island->name), true, gw_target_reply_condition(worst),
				   worst->obstacle);
}

void gw_fleet_take_census(const struct gw_fleet *f, const struct gw_pool_waiter *w, struct gw_wait_census *out)
{
	for (uint32_t i = 0; i < f->island_n; i++) {
		if (w->is.awaited != GW_AWAITS_ISLANDS)
			count_replying(f->islands[i], w, out);
		else if (matters_to(f->islands[i], w))
			count_island(f, f->islands[i], w, out);
	}
	out->supply = supply_for(f, w);
}
