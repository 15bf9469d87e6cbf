#include "waits.h"

#include <string.h>

#include "../stories.h"
#include "holds.h"

static bool is_stuck_for(const char *reason, const char *remedy)
{
	const struct gw_pool_waiter *it = world_stuck_wait();

	return it && it->is.kind == GW_WAITER_UPDATE && !strcmp(it->verdict.reason, reason) &&
	       strstr(it->verdict.remedy, remedy);
}

void a_stopped_engine_is_a_trouble_until_one_starts(uint64_t seed)
{
	serve_without_scaler(seed);
	w.may_refuse = true;
	w.islands[0].has_no_engine = true;
	world_run(w.step_s + 5);
	MUST(is_stuck_for("no_engine", "godwit serve"));
	world_run(HOUR_S); /* The table now calls the island stuck, which must not be held against the next start. */
	MUST(is_stuck_for("no_engine", "godwit serve"));
	w.islands[0].has_no_engine = false;
	w.boot_s = 200;
	world_restart_engine(&w.islands[0]);
	world_run(1);
	MUST(!world_stuck_wait() && !strcmp(w.waiters.v[0].verdict.reason, "starting"));
	world_run(240);
	MUST(!w.waiters.n);
	world_end();
}

void a_hold_on_the_last_engine_is_a_trouble(uint64_t seed)
{
	struct island *other;

	serve_without_scaler(seed);
	w.may_refuse = true;
	(void)world_add_island(1);
	world_run(60);
	MUST(!world_hold(w.newest, 1));
	world_run(2 * w.step_s);
	MUST(world_find(GW_FLEET_HELD) && !world_stuck_wait());
	other = world_find(GW_FLEET_SERVING);
	other->has_no_engine = true;
	world_run(w.step_s + 5);
	MUST(is_stuck_for("no_engine", "godwit hold --release"));
	gw_fleet_release_holds(&w.fleet, GW_WANT_ANY);
	world_run(30);
	MUST(!w.waiters.n && !w.update_began_s);
	world_end();
}

static struct gw_wait_verdict judge_pause(enum gw_awaited awaited)
{
	struct gw_pool_waiter it = {
		.is = {.kind = GW_WAITER_PAUSE, .awaited = awaited, .count = 1, .version = GW_WAIT_NO_VERSION}};

	gw_waiter_judge(&it, &w.fleet);
	return it.verdict;
}

static bool says(struct gw_wait_verdict v, enum gw_outlook outlook, const char *cause, const char *remedy)
{
	return v.outlook == outlook && strstr(v.cause, cause) && strstr(v.remedy, remedy);
}

void a_pause_names_the_island_that_holds_it_up(uint64_t seed)
{
	struct island *is = &w.islands[0];

	serve_without_scaler(seed);
	w.step_s = HOUR_S;
	MUST(says(judge_pause(GW_AWAITS_REPLIES), GW_OUTLOOK_UNDER_WAY, "ended on the island eu-rollout-0", "/abort"));
	MUST(says(judge_pause(GW_AWAITS_ABORT), GW_OUTLOOK_UNDER_WAY, "ended on the island eu-rollout-0", "log"));
	is->target.is_ejected = is->target.record.is_silent = true; /* as in a long step */
	MUST(says(judge_pause(GW_AWAITS_REPLIES), GW_OUTLOOK_UNDER_WAY, "eu-rollout-0 does not answer", "network"));
	is->target.is_ejected = is->target.record.is_silent = false;
	is->target.is_out_of_touch = true;
	MUST(says(judge_pause(GW_AWAITS_ABORT), GW_OUTLOOK_UNDER_WAY, "eu-rollout-0 does not answer", "network"));
	MUST(says(judge_pause(GW_AWAITS_ISLANDS), GW_OUTLOOK_UNDER_WAY, "eu-rollout-0 does not answer", "network"));
	is->hangs = true;
	world_run(5);
	MUST(says(judge_pause(GW_AWAITS_REPLIES), GW_OUTLOOK_STUCK, "eu-rollout-0 has the trouble engine_silent (an",
		  "read the engine's log"));
	MUST(world_stuck_wait() && world_stuck_wait()->is.kind == GW_WAITER_REQUESTS);
	world_kill(is);
	world_run(10);
	MUST(says(judge_pause(GW_AWAITS_REPLIES), GW_OUTLOOK_STUCK, "eu-rollout-0 cannot be reached", "godwit up"));
	world_end();
}

void an_update_can_go_on_without_a_troubled_island(uint64_t seed)
{
	serve_without_scaler(seed);
	w.islands[0].has_full_disk = true;
	world_run(w.step_s + 5);
	MUST(is_stuck_for("troubled", "free some space") && !is_stuck_for("troubled", "godwit drain"));
	(void)world_add_island(1);
	world_run(60);
	MUST(is_stuck_for("troubled", "godwit drain"));
	w.islands[0].is_drained = true;
	world_run(5);
	MUST(!w.update_began_s);
	world_end();
}

void a_look_at_the_demand_is_no_scaler(uint64_t seed)
{
	world_begin(seed, NO_SCALER, 0);
	for (int asked = 1; asked <= 3; asked++) {
		(void)gw_fleet_note_scaler(&w.fleet, nullptr, 0, 0, w.fleet.now_ns);
		world_run(POLL_S);
		MUST(!strcmp(judge_pause(GW_AWAITS_ISLANDS).reason, asked < 3 ? "no_island" : "scaling"));
	}
	world_end();
}

void a_missing_precision_is_named(uint64_t seed)
{
	world_begin(seed, NO_SCALER, 1);
	w.fleet.precision_names[1] = "fp8";
	w.precisions = 1 << 1;
	w.client_n = 1;
	(void)world_add_island(0);
	world_run(30);
	MUST(world_stuck_wait() && says(world_stuck_wait()->verdict, GW_OUTLOOK_STUCK, "fp8", "--precision fp8"));
	world_end();
}

static void a_person_causes_a_fault(void)
{
	struct island *is = &w.islands[gw_rng_below(&w.rng, 3)];

	if (is->job != GW_FLEET_JOB_RUNNING)
		return;
	switch (gw_rng_below(&w.rng, 3)) {
	case 0:
		is->has_no_engine = true;
		break;
	case 1:
		is->is_drained = true;
		break;
	default:
		is->has_full_disk = true;
	}
}

/* An operator does what the pool says, and nothing else. */
static void follow_remedy(const struct gw_wait_verdict *v)
{
	const bool needs_island = !strcmp(v->reason, "no_island") || !strcmp(v->reason, "not_supplied");

	if (!strcmp(v->reason, "held"))
		gw_fleet_release_holds(&w.fleet, GW_WANT_ANY);
	if (needs_island && w.scaler == NO_SCALER)
		(void)world_add_island(100 + w.submitted);
	for (struct island *is = w.islands; is < w.islands + ISLANDS; is++) {
		if (!is->job || !(needs_island || strstr(v->cause, is->name)))
			continue;
		is->is_drained &= !needs_island && !strstr(v->remedy, "godwit drain --undo");
		is->has_full_disk &=
			!needs_island && !strstr(v->cause, "trouble disk") && !strstr(v->cause, "such as disk");
		if (is->has_no_engine && strstr(v->remedy, "godwit serve")) {
			is->has_no_engine = false;
			world_restart_engine(is);
		}
	}
}

void every_wait_ends_or_is_a_trouble_whose_remedy_ends_it(uint64_t seed)
{
	for (enum scaler scaler = LISTS_JOBS; scaler <= NO_SCALER; scaler++) {
		uint64_t calm_s;

		world_begin(seed * 4 + scaler, scaler, 0);
		w.client_n = 8;
		w.may_refuse = true;
		for (unsigned i = 0; scaler == NO_SCALER && i < 3; i++)
			(void)world_add_island(i);
		for (int i = 0; i < 8; i++) {
			world_run(1 + (unsigned)gw_rng_below(&w.rng, 400));
			(gw_rng_below(&w.rng, 2) ? something_happens : a_person_causes_a_fault)();
		}
		calm_s = w.now_s;
		world_run(HOUR_S / 2);
		/* Whatever has waited since then is a trouble. */
		for (const struct gw_pool_waiter *it = w.waiters.v; it < w.waiters.v + w.waiters.n; it++)
			MUST(it->is.waited_ns / 1000000000 < w.now_s - calm_s - w.step_s ||
			     it->verdict.outlook == GW_OUTLOOK_STUCK);
		for (int remedies = 0; world_stuck_wait(); remedies++) {
			MUST(remedies < 6);
			follow_remedy(&world_stuck_wait()->verdict);
			world_run(HOUR_S / 4);
		}
		w.replies = 0;
		world_run(10 * w.step_s);
		MUST(w.replies && !world_stuck_wait());
		MUST(!w.update_began_s || w.now_s - w.update_began_s < w.step_s);
		world_end();
	}
}
