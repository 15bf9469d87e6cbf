/* Stories of a cap on what enters a region: swarm.h, "Turns". The trainer is alone in region 0. */
#include <stdio.h>

#include "base/num.h"
#include "stories.h"
#include "telling.h"

enum { KIB = 1024, MIB = 1024 * KIB, CAPPED = 1, PARTS = 4 };

static struct sim *regions_of(uint64_t seed, const char *story, int regions, int hosts, uint32_t piece_bytes)
{
	struct sim_config c = {.hosts = 1 + regions * hosts, .regions = 1 + regions, .piece_bytes = piece_bytes};

	c.alone = c.settled = 1;
	return world(seed, story, c);
}

static void cap(struct sim *s, int region, uint64_t bytes_per_s)
{
	const struct gw_node_limits limits = {.region_bytes_per_s = bytes_per_s};

	for (int i = 0; i < s->config.hosts; i++)
		if (s->hosts[i].region == region)
			gw_node_limit(sim_node(&s->hosts[i]), &limits);
}

static uint64_t entered(const struct sim *s)
{
	uint64_t sum = 0;

	for (size_t i = 0; i < s->object_count; i++)
		sum += s->objects[i]->border_rx[CAPPED];
	return sum;
}

/* Runs for so long, and returns what has entered as a share of what the cap allows. */
static double held_for(struct sim *s, uint64_t bytes_per_s, uint64_t ns)
{
	uint64_t before = entered(s);
	double allowed = (double)bytes_per_s * (double)ns / 1e9, came;

	sim_run(s, ns);
	came = (double)(entered(s) - before);
	printf(" %.2f", came / allowed);
	SIM_CHECK(s, NULL, came <= 1.1 * allowed + s->objects[0]->manifest.piece_bytes, "%.2f times the cap came",
		  came / allowed);
	return came / allowed;
}

/* The cap is held in each part of the time that it takes for so many bytes, and a quarter later all serve. */
static void held_and_reached(struct sim *s, uint64_t bytes_per_s, uint64_t bytes)
{
	uint64_t bound = bytes * SECOND / bytes_per_s, began = s->now_ns;

	for (int i = 0; i < PARTS; i++)
		held_for(s, bytes_per_s, bound / PARTS);
	served_within(s, bound / 4);
	printf(" of the cap; served after %.2f times its time", (double)(s->now_ns - began) / (double)bound);
}

static void ends_well(struct sim *s)
{
	uint64_t sum = 0;

	for (size_t i = 0; i < s->object_count; i++) {
		crossed_once(s, s->objects[i]);
		sum += payload(s->objects[i]);
	}
	for (int i = 0; i < s->config.hosts; i++)
		SIM_CHECK(s, &s->hosts[i], !s->hosts[i].named || s->hosts[i].expected_dead, "is blamed");
	printf("; entered %.3f times, left %.2f\n", (double)entered(s) / (double)sum,
	       (double)s->objects[0]->border_tx[CAPPED] / (double)payload(s->objects[0]));
	sim_free(s);
}

static void one_object(struct sim *s, uint64_t bytes_per_s, uint32_t pieces)
{
	cap(s, CAPPED, bytes_per_s);
	held_and_reached(s, bytes_per_s, payload(publish(s, 0, pieces)));
	ends_well(s);
}

static void it_holds_whatever_the_number_of_hosts(uint64_t seed)
{
	static const int hosts[] = {1, 4, 24};

	for (size_t i = 0; i < sizeof hosts / sizeof *hosts; i++) {
		one_object(regions_of(seed, "any size", 1, hosts[i], 0), 2 * MIB, 400);
		one_object(regions_of(seed, "any size: few stripes", 1, hosts[i], 0), 64 * KIB, 12);
		one_object(regions_of(seed, "any size: fast", 1, hosts[i], MIB), 30 * MIB, 400);
	}
}

/* A stripe rests for half a minute, and most hosts have no link with its owner. */
static void hundreds_wait_for_a_slow_round(uint64_t seed)
{
	one_object(regions_of(seed, "hundreds", 1, 300, 0), 128 * KIB, 80);
}

/* Lowered so far that the pace until then says nothing of how long a piece takes; raised; lifted. */
static void it_changes_in_the_middle(uint64_t seed)
{
	static const uint64_t rates[] = {4 * MIB, 64 * KIB, MIB};
	struct sim *s = regions_of(seed, "changed", 1, 8, 0);

	publish(s, 0, 1000);
	for (size_t i = 0; i < sizeof rates / sizeof *rates; i++) {
		cap(s, CAPPED, rates[i]);
		sim_run(s, 2 * SECOND);
		SIM_CHECK(s, NULL, held_for(s, rates[i], 8 * MIB * SECOND / rates[i]) >= 0.8, "the cap is not reached");
	}
	cap(s, CAPPED, 0);
	served_within(s, 4 * SECOND);
	ends_well(s);
}

/* They come after a version that would have given credit in advance. */
static void several_objects_share_it(uint64_t seed)
{
	struct sim *s = regions_of(seed, "several objects", 1, 24, 0);
	uint64_t bytes;

	cap(s, CAPPED, MIB);
	bytes = payload(publish(s, 0, 8));
	served_within(s, 5 * SECOND);
	sim_run(s, 10 * SECOND);
	for (uint64_t v = 1; v <= 4; v++) {
		bytes += payload(publish(s, v, v % 2 ? PIECES : 10));
		held_for(s, MIB, 300 * MS);
	}
	held_and_reached(s, MIB, bytes - entered(s));
	ends_well(s);
}

static void a_share_moves_with_its_stripes(uint64_t seed)
{
	struct sim *s = regions_of(seed, "an owner dies", 1, 4, 0);
	struct sim_object *o;

	cap(s, CAPPED, MIB);
	o = publish(s, 0, 800);
	held_for(s, MIB, 10 * SECOND);
	s->hosts[2].expected_dead = 1;
	sim_crash(s, 2, seed % 2 == 0);
	held_and_reached(s, MIB, payload(o) - entered(s));
	ends_well(s);
}

static int is_capped(const struct sim *s, int host)
{
	return s->hosts[host].region == CAPPED;
}

static void lost_time_is_not_made_up_for(uint64_t seed)
{
	struct sim *s = regions_of(seed, "cut off", 1, 8, 0);
	struct sim_object *o;
	uint64_t before;

	cap(s, CAPPED, 2 * MIB);
	o = publish(s, 0, 2000);
	sim_run(s, 5 * SECOND);
	sim_partition(s, is_capped);
	sim_run(s, 40 * SECOND);
	sim_heal(s);
	s->quiet = 1;
	before = entered(s);
	for (int i = 0; i < 600 && entered(s) == before; i++)
		sim_run(s, 100 * MS);
	held_for(s, 2 * MIB, 40 * SECOND);
	served_within(s, 30 * SECOND);
	crossed_once(s, o);
	printf(" of the cap\n");
	sim_free(s);
}

/* Nobody leaves the trees for the trainer, though a stripe rests for 16 s. */
static void capped_regions_pass_it_on(uint64_t seed)
{
	struct sim *s = regions_of(seed, "all capped", 4, 4, 0);
	struct sim_object *o;

	for (int r = 1; r < s->config.regions; r++)
		cap(s, r, 256 * KIB);
	o = publish(s, 0, PIECES);
	held_and_reached(s, 256 * KIB, payload(o));
	SIM_CHECK(s, NULL, o->border_tx[0] <= payload(o) * 105 / 100, "the trainer gave %.2f times the payload",
		  (double)o->border_tx[0] / (double)payload(o));
	ends_well(s);
}

static void regions_without_a_cap_blame_nobody(uint64_t seed)
{
	one_object(regions_of(seed, "one capped", 4, 4, 0), 2 * MIB, 400);
	one_object(regions_of(seed, "one capped: slow", 4, 4, MIB), 2 * MIB, PIECES);
	one_object(regions_of(seed, "one capped: piece by piece", 2, 20, 0), 128 * KIB, 60);
}

/* Waiting for turns does not hide a parent that sends nothing. */
static void who_withholds_is_still_left(uint64_t seed)
{
	struct sim *s = regions_of(seed, "withheld", 2, 1, 0);
	struct sim_host *parent = &s->hosts[s->hosts[1].region == 1 ? 1 : 2];

	parent->liar = SIM_STALLS;
	cap(s, 2, 2 * MIB);
	publish(s, 0, 400);
	served_within(s, 24 * SECOND); /* 12.5 at the cap, 8 in which the first block might wait at a thin border */
	crossed_once(s, s->objects[0]);
	SIM_CHECK(s, parent, parent->named, "is not named");
	sim_free(s);
}

/* What a cap has brought to light holds without one. Most of the hundreds have had a link across closed. */
static void owners_claim_though_their_last_link_was_closed(uint64_t seed)
{
	struct sim *s = regions_of(seed, "no cap: hundreds", 1, 300, 0);

	sim_run(s, 10 * SECOND);
	publish(s, 0, 80);
	served_within(s, 2 * SECOND);
	ends_well(s);
}

int main(void)
{
	static const struct story stories[] = {
		{"any size", it_holds_whatever_the_number_of_hosts},
		{"hundreds", hundreds_wait_for_a_slow_round},
		{"changed", it_changes_in_the_middle},
		{"several objects", several_objects_share_it},
		{"an owner dies", a_share_moves_with_its_stripes},
		{"cut off", lost_time_is_not_made_up_for},
		{"all capped", capped_regions_pass_it_on},
		{"one capped", regions_without_a_cap_blame_nobody},
		{"no cap", owners_claim_though_their_last_link_was_closed},
		{"withheld", who_withholds_is_still_left},
	};

	return stories_main(stories, sizeof stories / sizeof *stories, 1);
}
