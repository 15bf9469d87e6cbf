/* The life of islands: stories for the world of world.h, each safeguard beside the healthy case that resembles it. */
#include <string.h>

#include "../stories.h"
#include "holds.h"
#include "waits.h"
#include "world.h"

void begin_serving(uint64_t seed, enum scaler scaler, unsigned islands)
{
	world_begin(seed, scaler, 0);
	w.client_n = islands * SLOTS;
	world_run(HOUR_S);
	MUST(world_count(GW_FLEET_SERVING) == islands);
}

static int is_short(const char *named)
{
	char text[GW_FLEET_TEXT_BYTES];

	return gw_fleet_describe_shortage(&w.fleet, text) && strstr(text, named);
}

static uint32_t in_service(void)
{
	return gw_fleet_count(&w.fleet, NULL, 0).in_service;
}

/* --- catching up --- */

static void updates_wait_for_a_slow_island_but_not_for_a_newcomer(uint64_t seed)
{
	struct island *is;

	begin_serving(seed, LISTS_JOBS, 2);
	is = world_find(GW_FLEET_SERVING);
	world_restart_engine(is);
	world_run(w.boot_s / 2 + 2);
	MUST(world_find(GW_FLEET_CATCHING_UP) == is && in_service() == 1);
	world_run(60);
	MUST(in_service() == 2);
	w.newest += 20;
	world_run(2);
	MUST(is->version < w.newest && in_service() == 2);
	world_end();
}

static void an_engine_that_can_never_reach_the_newest_version_serves(uint64_t seed)
{
	world_begin(seed, NO_SCALER, 0);
	w.newest = 50;
	(void)world_add_island(0);
	for (int i = 0; i < 1000; i++) {
		w.newest += 2;
		world_run(1);
	}
	MUST(in_service() == 1 && w.islands[0].version < w.newest);
	world_end();
}

/* --- outages --- */

static bool has_outage(void)
{
	return world_stuck_wait();
}

/* A client asks once a second, and does not wait. */
static void refuse_for(unsigned seconds)
{
	while (seconds--) {
		gw_waiters_note_refusal(&w.waiters, &w.fleet, w.fleet.now_ns);
		world_run(1);
	}
}

void serve_without_scaler(uint64_t seed)
{
	world_begin(seed, NO_SCALER, 0);
	w.client_n = 1;
	w.boot_s = 10;
	(void)world_add_island(0);
	world_run(120);
	MUST(w.replies && !has_outage());
}

static void rollouts_that_have_lost_all_islands_are_a_trouble(uint64_t seed)
{
	serve_without_scaler(seed);
	world_restart_engine(&w.islands[0]);
	for (int i = 0; i < 60; i++) {
		world_run(1);
		MUST(!has_outage());
	}
	world_kill(&w.islands[0]);
	world_run(2);
	MUST(!has_outage());
	world_run(10);
	MUST(has_outage());
	(void)world_add_island(1);
	world_run(30);
	MUST(in_service() && !has_outage());
	world_end();
}

static void an_outage_needs_rollouts_and_ends_with_its_job(uint64_t seed)
{
	serve_without_scaler(seed);
	w.client_n = 0;
	world_run(120);
	world_kill(&w.islands[0]);
	world_run(300);
	MUST(!has_outage());
	refuse_for(1);
	world_run(590);
	MUST(has_outage());
	world_run(20);
	MUST(!has_outage());
	refuse_for(10);
	MUST(has_outage());
	world_rewind(0); /* The next job starts while its island does. */
	w.boot_s = 200;
	(void)world_add_island(1);
	world_run(10);
	MUST(!has_outage());
	refuse_for(60);
	MUST(!has_outage());
	world_end();
}

static void a_fleet_that_a_scaler_starts_has_no_outage(uint64_t seed)
{
	begin_serving(seed, LISTS_JOBS, 1);
	world_kill(world_find(GW_FLEET_SERVING));
	world_run(1);
	MUST(!in_service());
	for (int i = 0; i < HOUR_S && !in_service(); i++) {
		refuse_for(1);
		MUST(!has_outage());
	}
	MUST(in_service());
	world_end();
}

/* --- broken nodes --- */

static void a_broken_node_is_avoided(uint64_t seed)
{
	for (enum node_health health = ENGINE_FAILS; health <= ENGINE_HANGS; health++) {
		world_begin(seed, LISTS_JOBS, 0);
		w.nodes[0] = health;
		w.client_n = 1;
		world_run(1000);
		MUST(health == ENGINE_FAILS ? w.replies != 0 : is_short("n0"));
		world_run(600);
		MUST(w.replies && w.submitted == 2 && world_count_jobs() == 1 && !is_short(""));
		world_end();
	}
}

static void a_stuck_island_is_replaced_through_every_scaler(uint64_t seed)
{
	for (enum scaler scaler = LISTS_JOBS; scaler < NO_SCALER; scaler++) {
		begin_serving(seed, scaler, 3);
		w.nodes[world_find(GW_FLEET_SERVING)->node] = ENGINE_HANGS;
		world_run(HOUR_S);
		MUST(world_count(GW_FLEET_SERVING) == 3 && world_count_jobs() == 3u + (scaler == STATEFUL_SET));
		world_end();
	}
}

/* No other island shows that the versions are to be had. With a maximum of one, the replacement has no room either. */
static void islands_whose_disks_are_all_full_are_replaced(uint64_t seed)
{
	static const struct {
		enum scaler scaler;
		unsigned islands, max;
	} fleets[] = {{LISTS_JOBS, 1, 8}, {LISTS_JOBS, 1, 1}, {LISTS_JOBS, 3, 8}, {STATEFUL_SET, 1, 8}};

	for (size_t i = 0; i < sizeof fleets / sizeof fleets[0]; i++) {
		begin_serving(seed, fleets[i].scaler, fleets[i].islands);
		w.max = fleets[i].max;
		for (const struct island *is = w.islands; is < w.islands + ISLANDS; is++)
			if (is->job == GW_FLEET_JOB_RUNNING)
				w.nodes[is->node] = DISK_IS_FULL;
		for (int s = 0; s < 200 && !world_count(GW_FLEET_STUCK); s++)
			world_run(1);
		MUST(world_count(GW_FLEET_STUCK) == 1);
		world_run(HOUR_S);
		MUST(world_count(GW_FLEET_SERVING) == fleets[i].islands);
		MUST(gw_fleet_count(&w.fleet, w.fleet.newest_run, w.newest - 1).serving == fleets[i].islands);
		world_end();
	}
}

/* It downloads a large anchor, or converts or loads a large model, or no other island could do better. */
static void the_only_island_is_given_the_time_that_its_work_takes(uint64_t seed)
{
	static const struct {
		enum gw_trouble obstacle;
		unsigned spared_s; /* It is not stuck for so long. */
		bool is_replaced;
	} cases[] = {{GW_TROUBLE_NONE, 2 * HOUR_S, false},
		     {GW_TROUBLE_NO_PATH, 2 * HOUR_S, false},
		     {GW_TROUBLE_NOT_APPLIED, 2 * HOUR_S, true},
		     {GW_TROUBLE_NOT_FETCHED, 300, true}};

	for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
		struct island *is;

		begin_serving(seed, LISTS_JOBS, 1);
		w.max = 1;
		is = world_find(GW_FLEET_SERVING);
		is->is_busy = true;
		is->obstacle = cases[i].obstacle;
		world_run(cases[i].spared_s);
		MUST(world_find(GW_FLEET_SERVING) == is && w.submitted == 1);
		world_run(5 * HOUR_S);
		MUST(w.submitted == 1u + cases[i].is_replaced && world_count(GW_FLEET_SERVING) == 1);
		world_end();
	}
}

static void a_long_download_is_not_thrown_away(uint64_t seed)
{
	enum { DOWNLOAD_S = 75 * 60 };

	/* Nothing shows how long a start takes, so there is no reason for a spare either. */
	for (unsigned max = 1; max <= 2; max++) {
		world_begin(seed, LISTS_JOBS, 0);
		w.client_n = SLOTS;
		w.max = max;
		w.download_s = DOWNLOAD_S;
		w.may_refuse = true;
		for (unsigned s = 0; s < DOWNLOAD_S + 2 * w.boot_s + 600; s++) {
			world_run(1);
			MUST(!world_count(GW_FLEET_STUCK) && !world_stuck_wait());
		}
		MUST(w.submitted == 1 && world_count(GW_FLEET_SERVING) == 1);
		world_end();
	}
	/* The last island started quickly, as with a smaller model. Only a download that crawls is given up. */
	for (unsigned crawls = 0; crawls <= 1; crawls++) {
		begin_serving(seed, LISTS_JOBS, 1);
		w.max = 1;
		w.download_s = crawls ? 100 * HOUR_S : DOWNLOAD_S;
		w.may_refuse = true;
		world_kill(world_find(GW_FLEET_SERVING));
		world_run(DOWNLOAD_S + 2 * w.boot_s + 600);
		MUST(w.submitted == 2 && world_count(GW_FLEET_SERVING) == !crawls);
		w.download_s = 0;
		world_run(HOUR_S);
		MUST(w.submitted == 2 + crawls && world_count(GW_FLEET_SERVING) == 1);
		world_end();
	}
}

static void an_island_that_waits_for_its_trainer_is_not_stuck(uint64_t seed)
{
	begin_serving(seed, LISTS_JOBS, 1);
	w.step_s = 100 * HOUR_S;
	w.nodes[world_find(GW_FLEET_SERVING)->node] = DISK_IS_FULL;
	w.newest = world_find(GW_FLEET_SERVING)->version;
	world_skip_to(w.newest);
	world_run(2 * HOUR_S);
	MUST(world_count(GW_FLEET_SERVING) == 1 && w.submitted == 1);
	world_end();
}

static void a_version_that_nobody_can_load_does_not_cost_the_fleet(uint64_t seed)
{
	for (unsigned max = 3; max <= 8; max += 5) {
		unsigned submitted;

		begin_serving(seed, LISTS_JOBS, 3);
		w.max = max;
		w.unloadable_version = w.newest + 1;
		submitted = w.submitted;
		for (int minute = 0; minute < 4 * 60; minute++) {
			world_run(60);
			MUST(in_service() >= (max == 3 ? 2 : 3));
		}
		MUST(w.submitted - submitted <= 8);
		w.unloadable_version = 0;
		world_run(HOUR_S);
		MUST(world_count(GW_FLEET_SERVING) == 3 && world_count_jobs() == 3);
		world_end();
	}
}

static void a_node_that_hangs_is_replaced_at_the_maximum(uint64_t seed)
{
	begin_serving(seed, LISTS_JOBS, 8);
	world_freeze(world_find(GW_FLEET_SERVING));
	world_run(3 * w.boot_s);
	MUST(world_count(GW_FLEET_SERVING) == 8 && !world_count(GW_FLEET_STUCK));
	world_end();
}

/* The first start takes far longer than is assumed, and a later model far longer than the first. */
static void a_slow_start_is_not_given_up_for_ever(uint64_t seed)
{
	for (unsigned max = 1; max <= 8; max += 7) {
		world_begin(seed, LISTS_JOBS, 0);
		w.max = max;
		w.boot_s = 2400;
		w.client_n = 1;
		world_run(3 * HOUR_S);
		MUST(w.replies && w.submitted <= 3 && world_count_jobs() == 1);
		world_end();
	}
}

static void nodes_are_tried_again_after_a_common_fault(uint64_t seed)
{
	world_begin(seed, LISTS_JOBS, 0);
	w.node_n = 3;
	w.nodes[0] = w.nodes[1] = w.nodes[2] = ENGINE_FAILS;
	w.client_n = 1;
	world_run(2 * HOUR_S);
	MUST(is_short("failed on") && w.submitted < 40);
	memset(w.nodes, 0, sizeof w.nodes);
	world_run(900);
	MUST(w.replies);
	world_end();
}

/* --- time limits --- */

static void successors_serve_before_the_time_limit(uint64_t seed)
{
	static const unsigned lives_s[] = {600, 1800};

	for (unsigned i = 0; i < 4; i++) {
		unsigned submitted;

		world_begin(seed, LISTS_JOBS, 0);
		w.life_s = lives_s[i % 2];
		w.step_s = 300;
		w.mobility = GW_CANNOT_MOVE;
		w.max = i < 2 ? 12 : 4; /* The second cluster has no room for successors. */
		w.client_n = 4 * SLOTS;
		world_run(HOUR_S);
		w.idle_s = 0;
		submitted = w.submitted;
		world_run(4 * HOUR_S);
		MUST(!w.idle_s);
		MUST((w.submitted - submitted) * (w.life_s - w.boot_s) <= 2 * 5 * 4 * HOUR_S);
		world_end();
	}
}

/* --- shrinking --- */

static void shrinking_strands_no_request(uint64_t seed)
{
	for (unsigned i = 0; i < 6; i++) {
		world_begin(seed, (enum scaler)(i % 3), 1);
		w.mobility = i < 3 ? GW_CANNOT_MOVE : GW_MOVES_WITHIN_PRECISION;
		w.client_n = SLOTS;
		world_run(HOUR_S / 2);
		w.precision = 1;
		w.client_n = 4 * SLOTS;
		world_run(HOUR_S);
		MUST(world_count(GW_FLEET_SERVING) >= 4);
		w.client_n = SLOTS - 1;
		world_run(2 * HOUR_S);
		MUST(world_count_jobs() == 1);
		world_end();
	}
}

static void the_precision_that_requests_name_stays(uint64_t seed)
{
	for (unsigned i = 0; i < 6; i++) {
		const enum scaler scaler = (enum scaler)(i % 3);

		world_begin(seed, scaler, 1);
		w.mobility = i < 3 ? GW_MOVES_WITHIN_PRECISION : GW_CANNOT_MOVE;
		w.client_n = SLOTS;
		world_run(HOUR_S / 2);
		w.precision = 1;
		w.client_n = 2 * SLOTS;
		world_run(HOUR_S);
		w.precisions = 1u << 1;
		w.client_n = 1;
		world_run(2 * HOUR_S);
		w.replies = 0;
		world_run(300);
		MUST(w.replies && (scaler != LISTS_JOBS || world_count_jobs() == 1));
		world_end();
	}
}

static void islands_that_a_scaler_keeps_are_used(uint64_t seed)
{
	begin_serving(seed, STATEFUL_SET, 3);
	w.minimum = 3;
	w.client_n = 1;
	while (!world_count(GW_FLEET_LEAVING))
		world_run(1);
	world_run(HOUR_S / 2);
	MUST(w.fleet.wanted == 1 && world_count(GW_FLEET_SERVING) == 3);
	w.minimum = 0;
	world_end();
}

static void the_only_pod_that_serves_stays(uint64_t seed)
{
	begin_serving(seed, STATEFUL_SET, 2);
	w.boot_s = 100000;
	world_kill(&w.islands[0]);
	w.client_n = 1;
	w.idle_s = 0;
	world_run(2 * HOUR_S);
	MUST(!w.idle_s && w.fleet.wanted == 1);
	world_end();
}

/* One pod's node hangs before its daemon is up, and another's engine hangs in a fleet too large for the autoscaler to
 * notice one more. */
static void a_stateful_set_makes_up_for_pods_that_it_cannot_replace(uint64_t seed)
{
	for (unsigned pods = 1; pods <= 10; pods += 9) {
		world_begin(seed, STATEFUL_SET, 0);
		w.max = NODES;
		w.client_n = pods * SLOTS;
		while (!world_count_jobs())
			world_run(1);
		if (pods == 1)
			world_freeze(&w.islands[0]);
		world_run(HOUR_S);
		if (pods > 1)
			w.nodes[w.islands[0].node] = ENGINE_HANGS;
		world_run(HOUR_S);
		MUST(world_count(GW_FLEET_SERVING) >= pods);
		world_end();
	}
}

static void pods_of_another_region_stay_and_are_named(uint64_t seed)
{
	static const char *const prefixes[] = {"us-rollout", "us-engines"};
	char text[GW_FLEET_TEXT_BYTES];

	for (unsigned i = 0; i < 2; i++) {
		world_begin(seed, STATEFUL_SET, 0);
		w.prefix = prefixes[i];
		w.client_n = 2 * SLOTS;
		world_run(2 * HOUR_S);
		MUST(world_count(GW_FLEET_SERVING) == 2 && w.submitted <= 3);
		MUST(gw_fleet_describe_mismatch(&w.fleet, NULL, text) && strstr(text, prefixes[i]));
		world_end();
	}
}

static void fixed_pods_of_another_region_are_told_apart(uint64_t seed)
{
	char text[GW_FLEET_TEXT_BYTES];

	world_begin(seed, NO_SCALER, 0);
	w.prefix = "us-rollout";
	for (unsigned i = 0; i < 3; i++) {
		struct island *is = world_add_island(i);

		is->number += ISLANDS; /* This is not the scaler's. */
	}
	world_run(2 * w.boot_s);
	w.client_n = 2 * SLOTS;
	w.prefix = w.cluster;
	w.scaler = STATEFUL_SET;
	world_run(HOUR_S);
	MUST(world_count_jobs() == 3 && world_count(GW_FLEET_SERVING) == 3 &&
	     !gw_fleet_describe_mismatch(&w.fleet, NULL, text));
	w.scaler = NO_SCALER;
	world_end();
}

static void a_released_scaler_can_follow_a_new_one(uint64_t seed)
{
	begin_serving(seed, LISTS_JOBS, 2);
	w.scaler = COUNTS_JOBS;
	w.client_n = 4 * SLOTS;
	world_run(HOUR_S);
	MUST(world_count(GW_FLEET_SERVING) == 4);
	world_end();
}

/* --- restarts of the pool --- */

static void a_restarted_pool_keeps_what_it_knew(uint64_t seed)
{
	for (enum scaler scaler = LISTS_JOBS; scaler < NO_SCALER; scaler++) {
		unsigned submitted;

		world_begin(seed, scaler, 0);
		w.boot_s = 900;
		w.client_n = 4 * SLOTS;
		while (world_count_jobs() < 4)
			world_run(1);
		submitted = w.submitted;
		w.client_n = 0;
		world_restart_pool();
		world_run(120);
		MUST(w.fleet.wanted >= 4 && world_count_jobs() >= 4 && w.submitted == submitted);
		world_end();
	}
}

/* A record that is cut short or has a wrong byte is refused, or gives a table that works. */
static void a_damaged_record_does_no_harm(uint64_t seed)
{
	static struct gw_fleet f;
	struct gw_wr record;

	begin_serving(seed, LISTS_JOBS, 2);
	MUST(!world_hold(w.newest, 1));
	w.nodes[2] = ENGINE_FAILS;
	world_run(2 * w.boot_s);
	gw_wr_init(&record, 65536);
	gw_fleet_encode(&w.fleet, &record);
	for (size_t at = 0; at < record.n; at++) {
		const uint8_t flip = (uint8_t)(1 + gw_rng_below(&w.rng, 255));

		for (int is_cut = 0; is_cut < 2; is_cut++) {
			struct gw_rd r;
			int err;

			record.p[at] ^= flip;
			gw_rd_init(&r, record.p, is_cut ? at : record.n);
			gw_fleet_init(&f, &w.fleet.cfg, w.routing, w.fleet.now_ns);
			err = gw_fleet_decode(&f, &r);
			MUST(err || !is_cut);
			for (int i = 0; i < 40 && !err; i++)
				gw_fleet_tick(&f, 0, f.now_ns + SECOND);
			gw_fleet_free(&f);
		}
	}
	gw_wr_free(&record);
	world_end();
}

/* --- all of it --- */

void something_happens(void)
{
	struct island *is = &w.islands[gw_rng_below(&w.rng, 8)];
	const int runs = is->job == GW_FLEET_JOB_RUNNING;

	switch (gw_rng_below(&w.rng, 8)) {
	case 0:
		for (is = w.islands; is < w.islands + ISLANDS; is++)
			world_kill(is);
		break;
	case 1:
		world_kill(is);
		break;
	case 2:
		if (runs && w.scaler == LISTS_JOBS)
			world_freeze(is);
		break;
	case 3:
		if (runs && w.now_s > is->loaded_s)
			world_restart_engine(is);
		break;
	case 4:
		world_restart_pool();
		break;
	case 5:
		world_rewind(w.newest / 2);
		break;
	case 6:
		gw_fleet_release_holds(&w.fleet, GW_WANT_ANY);
		(void)world_hold(w.newest + gw_rng_below(&w.rng, 4), 1);
		break;
	default:
		w.client_n = 1 + (unsigned)gw_rng_below(&w.rng, 6 * SLOTS);
	}
}

static void everything_happens(uint64_t seed)
{
	world_begin(seed, (enum scaler)(seed % 3), 0);
	w.client_n = 8;
	w.mobility = GW_CANNOT_MOVE;
	if (w.scaler == LISTS_JOBS) {
		w.life_s = 900 + (unsigned)gw_rng_below(&w.rng, HOUR_S);
		w.nodes[gw_rng_below(&w.rng, 4)] = ENGINE_FAILS;
		w.nodes[gw_rng_below(&w.rng, 4)] = ENGINE_HANGS;
	}
	for (int i = 0; i < 40; i++) {
		world_run(1 + (unsigned)gw_rng_below(&w.rng, 600));
		something_happens();
	}
	world_run(HOUR_S);
	w.replies = 0;
	world_run(HOUR_S / 2);
	MUST(w.replies);
	world_end();
}

int main(void)
{
	static const struct story stories[] = {
		{"a newcomer", updates_wait_for_a_slow_island_but_not_for_a_newcomer},
		{"a fast trainer", an_engine_that_can_never_reach_the_newest_version_serves},
		{"an outage", rollouts_that_have_lost_all_islands_are_a_trouble},
		{"an outage ends", an_outage_needs_rollouts_and_ends_with_its_job},
		{"a scaler's start", a_fleet_that_a_scaler_starts_has_no_outage},
		{"a broken node", a_broken_node_is_avoided},
		{"a stuck island", a_stuck_island_is_replaced_through_every_scaler},
		{"full disks", islands_whose_disks_are_all_full_are_replaced},
		{"a long download", a_long_download_is_not_thrown_away},
		{"a large anchor", the_only_island_is_given_the_time_that_its_work_takes},
		{"no new version", an_island_that_waits_for_its_trainer_is_not_stuck},
		{"an unloadable version", a_version_that_nobody_can_load_does_not_cost_the_fleet},
		{"a node that hangs", a_node_that_hangs_is_replaced_at_the_maximum},
		{"a slow start", a_slow_start_is_not_given_up_for_ever},
		{"a common fault", nodes_are_tried_again_after_a_common_fault},
		{"time limits", successors_serve_before_the_time_limit},
		{"shrinking", shrinking_strands_no_request},
		{"a named precision", the_precision_that_requests_name_stays},
		{"a minimum", islands_that_a_scaler_keeps_are_used},
		{"the only pod", the_only_pod_that_serves_stays},
		{"missing pods", a_stateful_set_makes_up_for_pods_that_it_cannot_replace},
		{"another region", pods_of_another_region_stay_and_are_named},
		{"fixed pods", fixed_pods_of_another_region_are_told_apart},
		{"a released scaler", a_released_scaler_can_follow_a_new_one},
		{"a restarted pool", a_restarted_pool_keeps_what_it_knew},
		{"a damaged record", a_damaged_record_does_no_harm},
		{"a hold is placed again", a_hold_is_placed_again},
		{"a released hold", a_hold_that_is_released_while_its_island_is_away_stays_released},
		{"a hold is given up", a_hold_gets_a_new_island_or_is_given_up},
		{"a hold and time limits", a_hold_outlives_time_limits},
		{"expiring islands are held", islands_that_expire_can_be_held},
		{"a version never comes", a_version_that_never_comes_is_given_up},
		{"a version is left out", a_hold_whose_version_is_left_out_is_lost_at_once},
		{"a held version is lost", an_island_keeps_a_held_version_that_the_run_has_lost},
		{"a hold and a rewind", held_weights_outlast_a_rewind_or_are_known_to_be_lost},
		{"a coming version", a_further_island_starts_in_time_for_a_coming_version},
		{"one precision", a_hold_has_one_precision},
		{"a stopped engine", a_stopped_engine_is_a_trouble_until_one_starts},
		{"the last engine is held", a_hold_on_the_last_engine_is_a_trouble},
		{"a pause", a_pause_names_the_island_that_holds_it_up},
		{"a troubled island", an_update_can_go_on_without_a_troubled_island},
		{"a look at the demand", a_look_at_the_demand_is_no_scaler},
		{"a missing precision", a_missing_precision_is_named},
		{"every wait ends", every_wait_ends_or_is_a_trouble_whose_remedy_ends_it},
		{"everything happens", everything_happens}};

	return stories_main(stories, sizeof stories / sizeof stories[0], 3);
}
