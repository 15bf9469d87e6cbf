/*
 * Stories of what has gone wrong for others in the field, told to whole hosts.
 *
 * Each entry names a problem from another project, with its number in that project's issue tracker, and the tests that
 * show that Godwit does not have it. A name in quotes is a story of this program, unless another program is named. "unit"
 * is followed by the name of a unit test program and of its test case, and "e2e" by a file in tests/e2e.
 *
 *  1  Kraken 162: Peers race for all connection slots and time out.
 *     unit swarm a_large_region_needs_few_links
 *  2  Kraken 166: Connections are kept open to peers that have nothing.
 *     "few follow", in which such connections do not count
 *  3  Kraken 293: Dead hosts stay listed when spot machines disappear.
 *     "a third killed", "half replaced"
 *  4  Dragonfly 3237: A fifth of the hosts finish two hours late, and the source is saturated.
 *     "large pieces", in which the last host finishes in time and the source sends one copy
 *  5  Dragonfly 1220: Without a coordinator, all hosts fall back on the source.
 *     sim_test "an owner fails"; "region lost"
 *  6  Dragonfly 692: A download is abandoned after a fixed number of attempts.
 *     sim_test "lossy network", "chaos"
 *  7  Dragonfly 3299: Busy peers are dropped as candidates, so hosts fall back on the source.
 *     "some stop", in which the source still sends one copy
 *  8  Dragonfly 1089: Finding a parent takes seconds.
 *     sim_test "small patches"
 *  9  libtorrent 6667: Mapped files use all memory.
 *     e2e lanes.py; unit daemon gathering_has_a_bound
 * 10  libtorrent 77: Requests for blocks time out.
 *     unit swarm who_does_not_send_is_left_alone
 * 11  Transmission 888: One core does all the hashing.
 *     unit daemon the_loop_does_not_hash
 * 12  Spegel 752: A peer does not have what it announced.
 *     unit swarm who_has_all_and_refuses_holds_nobody_up
 * 13  iroh 4286: One stream from one source reaches only part of the available rate.
 *     unit swarm several_sources_add_up
 * 14  Kubo 5723: Blocks arrive twice.
 *     sim_test "in a hurry"
 * 15  Consul 1212: Overloaded members flap between alive and dead.
 *     "overloaded"; mesh_test "starved for 8 s"
 * 16  Consul 9927: Churn fills the gossip queue.
 *     "half replaced"; a backlog is only one number for each link (src/mesh/roster.h)
 * 17  Cortex 4327: A broadcast that is too large is dropped silently.
 *     every story, because a message that cannot be encoded fails it; mesh_test "idle"
 * 18  Scylla 5210: Gossip grows until memory runs out.
 *     unit mesh what_strangers_say_is_bounded
 * 19  libzmq 2020: Closed connections keep their memory.
 *     unit zmq links_that_are_gone_take_no_memory; e2e churn.py
 * 20  libzmq 4340: A dead connection goes unnoticed.
 *     unit zmq a_connection_that_falls_silent_is_noticed
 * 21  libzmq 883: A peer that was refused once never reconnects.
 *     unit zmq a_stranger_is_refused_and_comes_in_when_it_is_known
 * 22  libzmq 4187: An assertion terminates the process.
 *     e2e kills.py
 * 23  libzmq 954: A connection with a wrong key leaks memory.
 *     unit zmq links_that_are_gone_take_no_memory, which covers both kinds of connection
 * 24  Salt 38157: No host reconnects.
 *     "all restart"; mesh_test "one of two comes back"
 * 25  Zyre 542: Peers enter and exit forever.
 *     mesh_test "partition and heal"
 * 26  Lighthouse: A cache of seen messages is searched from end to end.
 *     unit board only_the_last_refusals_are_remembered
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/num.h"
#include "stories.h"
#include "telling.h"

#define MBIT UINT64_C(125000) /* bytes a second */

static uint64_t entered(const struct sim *s, int region)
{
	uint64_t sum = 0;

	for (size_t i = 0; i < s->object_count; i++)
		sum += s->objects[i]->border_rx[region];
	return sum;
}

static int last_region(const struct sim *s, int host)
{
	return s->hosts[host].region == s->config.regions - 1;
}

/* What a region had before it was cut off does not cross its border again. */
static void a_region_cut_off_resumes(uint64_t seed)
{
	struct sim *s = world(seed, "cut off", (struct sim_config){.border_bytes_per_s = 5u << 20});
	int region = s->config.regions - 1;
	struct sim_object *o;

	o = publish(s, 0, PIECES);
	sim_run(s, SECOND + seed % 8 * 100 * MS);
	sim_partition(s, last_region);
	sim_run(s, 40 * SECOND);
	SIM_CHECK(s, NULL, o->border_rx[region] > 0 && o->border_rx[region] < payload(o), "the cut came too early or too late");
	sim_heal(s);
	s->quiet = 1;
	served_within(s, 60 * SECOND);
	SIM_CHECK(s, NULL, entered(s, region) <= payload(o) * 115 / 100 + GW_BLOCK_MAX, "took in %.2f times the payload",
		  (double)entered(s, region) / (double)payload(o));
	sim_free(s);
}

/* Every piece is with somebody else than who published it. */
static int is_out(const struct sim *s, const struct sim_object *o)
{
	const uint32_t pieces = o->manifest.object_pieces + o->manifest.table_pieces;

	for (uint32_t p = 0; p < pieces; p++) {
		int found = 0;

		for (int i = 1; i < s->config.hosts && !found; i++) {
			const struct sim_stored *st = sim_stored(&s->hosts[i], &o->manifest.id);

			found = st && st->have[p / 8] >> p % 8 & 1;
		}
		if (!found)
			return 0;
	}
	return 1;
}

/* It was alone in its region, and let out one copy, in stripes to many: they have what they need, though only who got the last piece
 * may have all of it. */
static void the_trainer_goes_after_one_copy(uint64_t seed)
{
	struct sim *s = world(seed, "after one copy",
			      (struct sim_config){.hosts = 25, .regions = 5, .alone = 1, .border_bytes_per_s = 5u << 20});
	struct gw_board_policy p;
	struct sim_object *o;
	int whole = 0;

	o = publish(s, 0, PIECES);
	while (!is_out(s, o)) {
		SIM_CHECK(s, NULL, s->now_ns < o->published_ns + 30 * SECOND, "the trainer does not give a whole copy away");
		sim_run(s, MS);
	}
	SIM_CHECK(s, NULL, o->border_tx[0] <= payload(o) * 12 / 10, "it had to let out %.2f copies for that",
		  (double)o->border_tx[0] / (double)payload(o));
	for (int i = 1; i < s->config.hosts; i++)
		whole += sim_whole(sim_stored(&s->hosts[i], &o->manifest.id));
	SIM_CHECK(s, NULL, whole <= 1, "%d hosts have all of it already", whole);
	s->hosts[TRAINER].expected_dead = 1;
	sim_crash(s, TRAINER, (int)(seed % 2));
	served_within(s, 60 * SECOND);
	sim_run(s, 300 * SECOND);
	for (int i = 1; i < s->config.hosts; i++) {
		if (!s->hosts[i].running)
			continue;
		gw_board_policy(gw_node_board(sim_node(&s->hosts[i])), 0, EPOCH_NS + s->now_ns, &p);
		SIM_CHECK(s, &s->hosts[i], p.stale && s->hosts[i].served == 0, "does not say that it is stale");
	}
	sim_free(s);
}

/* Spot machines go at any moment and do not come back. */
static void a_third_of_the_hosts_is_killed(uint64_t seed)
{
	struct sim *s = world(seed, "a third killed", (struct sim_config){.hosts = 40, .regions = 4, .border_bytes_per_s = 8u << 20});
	int killed = 0;

	publish(s, 0, PIECES);
	while (killed < 12) {
		int host = 1 + (int)gw_rng_below(&s->rng, 39);

		sim_run(s, gw_rng_below(&s->rng, 300) * MS);
		if (!s->hosts[host].running)
			continue;
		s->hosts[host].expected_dead = 1;
		sim_crash(s, host, killed++ % 2);
	}
	served_within(s, 60 * SECOND);
	sim_free(s);
}

/* A fifth of the hosts is overloaded at any time: none is taken for dead, and one that is gone is out within 20 s. */
static void overloaded_hosts_accuse_nobody(uint64_t seed)
{
	struct sim *s = world(seed, "overloaded", (struct sim_config){.hosts = 60, .regions = 4});
	int gone = 1 + (int)(seed % 59);
	uint64_t end = s->now_ns + 300 * SECOND;

	publish(s, 0, PIECES);
	served_within(s, 20 * SECOND);
	while (s->now_ns < end) {
		for (int i = 0; i < 12; i++)
			sim_freeze(s, (int)gw_rng_below(&s->rng, 60), gw_rng_below(&s->rng, 8000) * MS);
		sim_run(s, 10 * SECOND); /* a verdict of death on one that lives ends the story */
	}
	sim_crash(s, gone, 1);
	sim_run(s, 20 * SECOND);
	for (int i = 0; i < s->config.hosts; i++)
		SIM_CHECK(s, &s->hosts[i],
			  i == gone || gw_roster_at(gw_mesh_roster(gw_node_mesh(sim_node(&s->hosts[i]))),
						    sim_handle(s, &s->hosts[i], gone))->state == GW_MEMBER_DEAD,
			  "holds the silent alive");
	sim_free(s);
}

/* HOSTS=n for a larger one. */
static struct sim_config fleet(void)
{
	const char *hosts = getenv("HOSTS");
	int n = hosts && *hosts ? atoi(hosts) : 45;

	return (struct sim_config){.hosts = n, .regions = n >= 1000 ? 10 : 3};
}

/* An autoscaler replaces half of the fleet within ten minutes, while versions go on. */
static void half_of_the_fleet_is_replaced(uint64_t seed)
{
	struct sim_config c = fleet();
	const int half = c.hosts / 3; /* of those that run at a time */
	const uint64_t pause_ns = 300 * SECOND / (uint64_t)half;
	uint64_t version = 0;
	struct sim *s;

	c.late = half;
	s = world(seed, "half replaced", c);
	publish(s, 0, PIECES);
	served_within(s, 20 * SECOND);
	for (int i = 0; i < half; i++) {
		int old = 1 + i;

		s->hosts[old].expected_dead = 1;
		if (i % 3)
			sim_leave(s, old);
		else
			sim_crash(s, old, i % 2);
		sim_run(s, pause_ns);
		sim_join(s, c.hosts - half + i, half + 1 + (int)(seed % 14));
		if ((i + 1) % (half / 5) == 0)
			publish(s, ++version, PIECES / 2);
		sim_run(s, pause_ns);
	}
	served_within(s, 30 * SECOND);
	if (sim_run_until(s, 30 * SECOND, sim_tables_agree, NULL))
		sim_fail(s, NULL, "member tables do not agree after half of the fleet was replaced");
	sim_free(s);
}

/* The power comes back everywhere at once, in the middle of a transfer. */
static void the_whole_fleet_restarts(uint64_t seed)
{
	struct sim_config c = fleet();
	struct sim_object *o;
	struct sim *s;

	c.border_bytes_per_s = 8u << 20;
	s = world(seed, "all restart", c);
	publish(s, 0, PIECES);
	served_within(s, 30 * SECOND);
	o = publish(s, 1, PIECES);
	sim_run(s, 500 * MS + seed % 10 * 50 * MS);
	s->quiet = 1;
	for (int i = 0; i < s->config.hosts; i++)
		sim_crash(s, i, 1);
	sim_run(s, 5 * SECOND);
	for (int i = 0; i < s->config.hosts; i++) {
		sim_restart(s, i);
		s->hosts[i].served = 0; /* the engine begins with what lies on disk */
		sim_run(s, gw_rng_below(&s->rng, 50) * MS * 45 / (uint64_t)c.hosts); /* all in about a second */
	}
	s->hosts[TRAINER].served = 1;
	served_within(s, 60 * SECOND);
	if (sim_run_until(s, 30 * SECOND, sim_tables_agree, NULL))
		sim_fail(s, NULL, "member tables do not agree after all restarted");
	for (int r = 1; r < s->config.regions; r++)
		SIM_CHECK(s, NULL, o->border_rx[r] <= payload(o) * 13 / 10 + GW_BLOCK_MAX, "region %d took in %.2f times the payload",
			  r, (double)o->border_rx[r] / (double)payload(o));
	sim_free(s);
}

/* One in each region, an owner of stripes too: what they spoil is fetched elsewhere, and nobody else is banned. */
static void liars_in_every_region(uint64_t seed)
{
	/* Of a piece of several blocks a liar may have sent some, before an honest host sends all. */
	struct sim_config c = {.hosts = 32, .regions = 4, .piece_bytes = seed % 2 ? 0 : 4 * GW_BLOCK_MAX};
	struct sim *s = world(seed, "liars", c);

	for (int r = 0; r < 4; r++)
		s->hosts[4 * (1 + seed % 7) + (uint64_t)r].liar = 1;
	for (uint64_t v = 0; v <= 2; v++) {
		publish(s, v, c.piece_bytes ? PIECES / 2 : PIECES);
		served_within(s, 60 * SECOND);
	}
	sim_free(s);
}

/* An upgrade that takes its time: half of the hosts say what the other half does not know. */
static void two_releases_in_one_mesh(uint64_t seed)
{
	struct sim *s = world(seed, "two releases", (struct sim_config){.hosts = 24, .newer = 1, .late = 2});

	for (uint64_t v = 0; v <= 2; v++) {
		publish(s, v, PIECES);
		served_within(s, 20 * SECOND);
		if (v < 2)
			sim_join(s, 22 + (int)v, 1 + (int)(seed % 21));
	}
	s->hosts[3].expected_dead = 1;
	sim_crash(s, 3, 1);
	if (sim_run_until(s, 30 * SECOND, sim_tables_agree, NULL))
		sim_fail(s, NULL, "member tables do not agree between two releases");
	sim_free(s);
}

/* The first pieces of all stripes share a border and take seconds, of 4 MiB half a minute: nobody gives up who is at
 * it. */
static void large_pieces_cross_a_slow_border_once(uint64_t seed)
{
	struct sim_config c = {.hosts = seed % 2 ? 24 : 12,
			       .border_bytes_per_s = 100 * MBIT,
			       .piece_bytes = seed % 2 ? 1 << 20 : 4 << 20};
	struct sim *s = world(seed, "large pieces", c);
	struct sim_object *o = publish(s, 0, 80);
	uint64_t bound = payload(o) * SECOND / c.border_bytes_per_s;

	served_within(s, bound * 5 / 4 + 2 * SECOND);
	crossed_once(s, o);
	crossed_at_most(s, o, 105);
	for (int i = 0; i < c.hosts; i++) {
		struct gw_swarm_totals t;

		gw_swarm_totals(gw_node_swarm(sim_node(&s->hosts[i])), &t);
		SIM_CHECK(s, &s->hosts[i], !t.banned && t.duplicate_bytes <= payload(o) / 50,
			  "bans %u hosts, throws %llu bytes away", t.banned, (unsigned long long)t.duplicate_bytes);
	}
	sim_free(s);
}

/* With these seeds, the source of a stripe changes while a request waits at the former one. */
static void so_they_do_when_a_source_changes(uint64_t seed)
{
	static const uint64_t seeds[] = {184, 4, 45, 128, 145};

	large_pieces_cross_a_slow_border_once(seeds[seed % (sizeof seeds / sizeof *seeds)]);
}

/* An owner has one stripe there, and nothing comes to it while the first pieces of all others cross. */
static void so_they_do_into_a_large_region(uint64_t seed)
{
	struct sim_config c = {.hosts = 200, .regions = 2, .border_bytes_per_s = 25 * MBIT, .piece_bytes = 1 << 20};
	struct sim *s = world(seed, "one stripe each", c);
	struct sim_object *o = publish(s, 0, 96);

	served_within(s, payload(o) * SECOND / c.border_bytes_per_s * 5 / 4);
	crossed_at_most(s, o, 102);
	sim_free(s);
}

/* The publisher is so slow at first that all of a region ask the owners, who have places for fewer. */
static void owners_are_heard_by_a_crowd(uint64_t seed)
{
	struct sim *s = world(seed, "crowd", (struct sim_config){.hosts = 200, .regions = 2, .piece_bytes = 1 << 20});
	struct gw_node *trainer = sim_node(&s->hosts[TRAINER]);
	struct sim_object *o;

	gw_node_limit(trainer, &(struct gw_node_limits){.upload_bytes_per_s = 25 * MBIT});
	o = publish(s, 0, 64);
	sim_run(s, 40 * SECOND);
	gw_node_limit(trainer, &(struct gw_node_limits){0});
	served_within(s, 40 * SECOND);
	crossed_at_most(s, o, 115); /* twice where they hear nothing */
	sim_free(s);
}

static void nobody_is_named(const struct sim *s)
{
	for (const struct sim_host *h = s->hosts; h < s->hosts + s->config.hosts; h++)
		SIM_CHECK(s, h, !h->named, "is named in a log");
}

/* Blocks wait for many seconds, and who has sent them is silent. To ask others meanwhile would let nothing come in time. */
static void a_thin_border_does_not_collapse(uint64_t seed)
{
	struct sim_config c = {.hosts = seed % 2 ? 160 : 12, .regions = 4, .border_bytes_per_s = 4 * MBIT};
	struct sim *s = world(seed, "thin border", c);
	struct sim_object *o = publish(s, 0, 306);

	served_within(s, payload(o) * SECOND / c.border_bytes_per_s * 5 / 4);
	crossed_at_most(s, o, 105);
	nobody_is_named(s);
	sim_free(s);
}

/* Of eight regions in a chain one dies when it has passed on a third, and stays gone. Those behind it do not all turn
 * to the publisher. */
static void a_relaying_region_is_lost(uint64_t seed)
{
	struct sim_config c = {.hosts = 32, .regions = 8, .border_bytes_per_s = 5u << 20}; /* 4 s for the version */
	struct sim *s = world(seed, "region lost", c);
	struct sim_object *o = publish(s, 0, 2 * PIECES);
	const int lost = 1 + (int)((seed - 1) / 2 % 6), silent = (int)(seed % 2);

	while (o->border_tx[lost] < payload(o) / 3) {
		SIM_CHECK(s, NULL, s->now_ns < o->published_ns + 4 * SECOND, "region %d does not relay", lost);
		sim_run(s, 10 * MS);
	}
	for (int i = lost; i < c.hosts; i += c.regions)
		sim_crash(s, i, silent);
	served_within(s, o->published_ns + (silent ? 12 : 8) * SECOND - s->now_ns);
	crossed_at_most(s, o, 125);
	sim_free(s);
}

static int those_awake_serve(struct sim *s, void *ctx)
{
	(void)ctx;
	for (int i = 0; i < s->config.hosts; i++)
		if (s->hosts[i].frozen_until_ns <= s->now_ns && s->hosts[i].served != s->head_version)
			return 0;
	return 1;
}

/* Its uplink is the narrowest way, by a cap or by its interface, and most owners of its region are strangers to each other. Yet
 * it sends a version once; and where owners have stopped, others do not wait long for them. */
static void a_slow_publisher_is_spared(uint64_t seed)
{
	static const struct {
		uint32_t pieces, piece_bytes;
	} sizes[] = {{306, 0}, {520, 256 << 10}, {128, 1 << 20}}; /* the second has a piece table */
	const uint64_t rate = 25 * MBIT, size = seed % 3;
	struct sim_config c = {.hosts = 160, .regions = 2, .piece_bytes = sizes[size].piece_bytes};
	struct sim *s = world(seed, "slow publisher", c);
	struct sim_host *trainer = &s->hosts[TRAINER];
	struct gw_swarm_totals t;
	struct sim_object *o;

	if (seed % 2)
		trainer->nic_bytes_per_s = rate;
	else
		gw_node_limit(sim_node(trainer), &(struct gw_node_limits){.upload_bytes_per_s = rate});
	o = publish(s, 0, sizes[size].pieces);
	served_within(s, payload(o) * SECOND / rate * 5 / 4);
	gw_swarm_totals(gw_node_swarm(sim_node(trainer)), &t);
	SIM_CHECK(s, trainer, t.tx_bytes <= payload(o) * 5 / 4, "sent %.2f copies", (double)t.tx_bytes / (double)payload(o));
	nobody_is_named(s);

	trainer->nic_bytes_per_s = 0;
	gw_node_limit(sim_node(trainer), &(struct gw_node_limits){0});
	s->quiet = 1;
	for (int i = 1; i <= 12; i++)
		sim_freeze(s, 2 * i, 8 * SECOND);
	publish(s, 1, c.piece_bytes ? PIECES * GW_PIECE_MIN / c.piece_bytes : PIECES);
	SIM_CHECK(s, NULL, !sim_run_until(s, 3500 * MS, those_awake_serve, NULL), "others wait for owners that have stopped");
	sim_free(s);
}

/* A parent cannot know that a subscriber has just stopped, so that host's own stripes cross a second time. No others may. */
static void discount_pushes(struct sim *s, struct sim_object *o, struct sim_host *stopped)
{
	const struct gw_swarm *swarm = gw_node_swarm(sim_node(stopped));
	uint64_t bytes = 0, *given = &o->border_tx[s->hosts[TRAINER].region];

	for (uint32_t i = 0; i < gw_manifest_pieces(&o->manifest); i++)
		if (gw_swarm_rank(swarm, o->manifest.run, i % GW_SWARM_STRIPES, GW_HOST_SELF) == 0)
			bytes += gw_manifest_piece_size(&o->manifest, i);
	o->border_rx[stopped->region] -= bytes < o->border_rx[stopped->region] ? bytes : o->border_rx[stopped->region];
	*given -= bytes < *given ? bytes : *given;
}

/* Hosts stop in silence just before a version, owners of stripes and sources of others: the rest has it a moment later
 * than else. */
static void who_stops_holds_nobody_up(uint64_t seed)
{
	struct sim *s = world(seed, "some stop", (struct sim_config){.hosts = 24, .eager_max_bytes = 128 << 10});
	static const struct {
		uint32_t pieces;
		int stopped;
		uint64_t within_ns;
	} rounds[] = {{3, 1, 1200 * MS},
		      {PIECES, 1, 2000 * MS},
		      {PIECES, 4, 3500 * MS}}; /* with nobody stopped 0.1, 0.75 and 0.75 s */

	s->quiet = 1;
	publish(s, 0, PIECES);
	served_within(s, 20 * SECOND);
	for (uint64_t v = 0; v < 3; v++) {
		struct sim_object *o;
		int stopped[4];

		for (int i = 0; i < rounds[v].stopped; i++) {
			stopped[i] = 1 + (int)((seed * 5 + v + (uint64_t)i * 7) % 23);
			sim_freeze(s, stopped[i], 9 * SECOND);
		}
		o = publish(s, v + 1, rounds[v].pieces);
		if (sim_run_until(s, rounds[v].within_ns, those_awake_serve, NULL))
			sim_fail(s, NULL, "%d stopped, and the others wait for %.1f s", rounds[v].stopped,
				 (double)rounds[v].within_ns / 1e9);
		sim_run(s, 10 * SECOND);
		served_within(s, 20 * SECOND);
		for (int i = 0; i < rounds[v].stopped; i++)
			discount_pushes(s, o, &s->hosts[stopped[i]]);
		crossed_once(s, o);
		crossed_at_most(s, o, 105);
	}
	sim_free(s);
}

static int all_others_serve(struct sim *s, void *ctx)
{
	for (int i = 0; i < s->config.hosts; i++)
		if (&s->hosts[i] != ctx && s->hosts[i].served != s->head_version)
			return 0;
	return 1;
}

/* An owner of stripes, beside the trainer or across a border, all but stops when it has a third. It goes on saying that it is at it. */
static void who_slows_down_half_way_holds_nobody_up(uint64_t seed)
{
	struct sim *s = world(seed, "slows down", (struct sim_config){.nic_bytes_per_s = 50u << 20, .budget_bytes = 8 << 20});
	struct sim_host *slow = &s->hosts[1 + (seed + 13) % 20];
	const struct sim_object *o = publish(s, 0, 10 * PIECES);
	const struct sim_stored *st;

	while (!(st = sim_stored(slow, &o->manifest.id)) || st->have_count < 10 * PIECES / 3)
		sim_run(s, MS);
	slow->disk_bytes_per_s = 4 * GW_PIECE_MIN;
	SIM_CHECK(s, slow, !sim_run_until(s, 10 * SECOND, all_others_serve, slow), "the others wait for it");
	sim_free(s);
}

/* They reach all others and not each other: none waits for a neighbour that it cannot connect to. */
static void a_region_behind_nat_is_on_its_own(uint64_t seed)
{
	struct sim *s = world(seed, "behind NAT", (struct sim_config){.hosts = 18, .undialable = 4, .behind_nat = 1});

	sim_run(s, 10 * SECOND);
	for (uint64_t v = 0; v <= 2; v++) {
		publish(s, v, PIECES);
		served_within(s, 2500 * MS);
		sim_run(s, 5 * SECOND);
	}
	sim_free(s);
}

/* Not over each of their links; yet over all of those of hosts that hear nothing from their own region. */
static void heads_cross_between_large_regions_a_few_times(uint64_t seed)
{
	struct sim *s = world(seed, "few heads", (struct sim_config){.hosts = 240, .undialable = 40, .behind_nat = 1});
	uint64_t before;

	publish(s, 0, 1);
	served_within(s, 10 * SECOND);
	sim_run(s, 10 * SECOND);
	before = s->control_rx[0];
	publish(s, 1, 1);
	sim_run(s, 300 * MS);
	for (int i = 0; i < s->config.hosts; i++)
		SIM_CHECK(s, &s->hosts[i], s->hosts[i].highest_head == s->head_sequence, "has not heard the head");
	SIM_CHECK(s, NULL, s->control_rx[0] - before < 200000, "%llu bytes of messages for one piece",
		  (unsigned long long)(s->control_rx[0] - before));
	sim_free(s);
}

/* Of twenty hosts in a region five follow the policy. It is as if there were no others. */
static void policies_that_few_follow_are_quick(uint64_t seed)
{
	struct sim *s = world(seed, "few follow", (struct sim_config){.hosts = 60, .followers = 4});

	for (uint64_t v = 0; v <= 5; v++) {
		publish(s, v, v ? PIECES / 4 : PIECES);
		served_within(s, v ? 1500 * MS : 2500 * MS);
		sim_run(s, 10 * SECOND);
	}
	sim_free(s);
}

/* One host in ten follows the policy. Since members announce that, its first version needs only the handshakes more. */
static void the_first_version_of_a_rare_policy_is_quick(uint64_t seed)
{
	const int hosts = getenv("HOSTS") ? fleet().hosts : 300;
	struct sim *s = world(seed, "few of many", (struct sim_config){.hosts = hosts, .regions = 2, .followers = 10});
	uint64_t took_ns[6];

	if (sim_run_until(s, 120 * SECOND, sim_digests_agree, NULL))
		sim_fail(s, NULL, "the hosts have not all heard of each other's start");
	for (uint64_t v = 0; v <= 5; v++) {
		struct sim_object *o = publish(s, v, PIECES);

		served_within(s, 2 * SECOND);
		took_ns[v] = o->last_served_ns - o->published_ns;
		crossed_at_most(s, o, 115);
		sim_run(s, 5 * SECOND);
	}
	if (getenv("FIGURES"))
		printf("%d hosts: first version %.2f s, second %.2f s, sixth %.2f s\n", s->config.hosts,
		       (double)took_ns[0] / 1e9, (double)took_ns[1] / 1e9, (double)took_ns[5] / 1e9);
	SIM_CHECK(s, NULL, took_ns[0] <= took_ns[5] + 6 * s->delay_ns[0][1] + 200 * MS,
		  "the first version took %llu ms and a later one %llu", (unsigned long long)(took_ns[0] / MS),
		  (unsigned long long)(took_ns[5] / MS));
	sim_free(s);
}

/* All regions hear of a version after one border, from the publisher; few more copies of a large manifest follow. */
static void a_large_manifest_enters_a_region_a_few_times(uint64_t seed)
{
	struct sim *s = world(seed, "few manifests", (struct sim_config){.hosts = 240, .regions = 12, .settled = 1});
	const struct sim_object *o;
	uint64_t sum = 0;

	publish(s, 0, 1);
	served_within(s, 10 * SECOND);
	sim_run(s, 10 * SECOND);
	for (int r = 1; r < s->config.regions; r++) {
		int i = r;

		while (i < s->config.hosts && !sim_net_linked(s, TRAINER, i))
			i += s->config.regions;
		SIM_CHECK(s, NULL, i < s->config.hosts, "the publisher has no link to region %d", r);
		s->control_rx[r] = 0;
	}
	o = publish(s, 1, 306);
	sim_run(s, 300 * MS);
	for (int r = 1; r < s->config.regions; r++)
		sum += s->control_rx[r];
	sum /= o->raw_n * (uint64_t)(s->config.regions - 1);
	SIM_CHECK(s, NULL, sum <= 25, "messages as long as %llu manifests enter a region", (unsigned long long)sum);
	sim_free(s);
}

int main(void)
{
	static const struct story stories[] = {
		{"cut off", a_region_cut_off_resumes},
		{"after one copy", the_trainer_goes_after_one_copy},
		{"a third killed", a_third_of_the_hosts_is_killed},
		{"overloaded", overloaded_hosts_accuse_nobody},
		{"half replaced", half_of_the_fleet_is_replaced},
		{"all restart", the_whole_fleet_restarts},
		{"liars", liars_in_every_region},
		{"two releases", two_releases_in_one_mesh},
		{"large pieces", large_pieces_cross_a_slow_border_once},
		{"source changes", so_they_do_when_a_source_changes},
		{"one stripe each", so_they_do_into_a_large_region},
		{"crowd", owners_are_heard_by_a_crowd},
		{"thin border", a_thin_border_does_not_collapse},
		{"slow publisher", a_slow_publisher_is_spared},
		{"region lost", a_relaying_region_is_lost},
		{"some stop", who_stops_holds_nobody_up},
		{"slows down", who_slows_down_half_way_holds_nobody_up},
		{"behind NAT", a_region_behind_nat_is_on_its_own},
		{"few heads", heads_cross_between_large_regions_a_few_times},
		{"few manifests", a_large_manifest_enters_a_region_a_few_times},
		{"few follow", policies_that_few_follow_are_quick},
		{"few of many", the_first_version_of_a_rare_policy_is_quick},
	};

	return stories_main(stories, sizeof stories / sizeof *stories, 1);
}
