/* Stories of what stays in the stores of a mesh: newcomers can always start, and no store holds much more than it must. */
#include <stdio.h>

#include "base/num.h"
#include "board/shortcut.h"
#include "stories.h"
#include "telling.h"

enum { ANCHOR = 4 * PIECES, STEP = PIECES / 4, LATE = 22 /* of region 1 */ };
#define PIECE (uint64_t)GW_PIECE_MIN

static struct sim_object *publish_anchor(struct sim *s)
{
	return sim_publish(s, TRAINER, GW_KIND_ANCHOR, (uint64_t)s->head_version, (uint64_t)s->head_version, ANCHOR);
}

static void publish_steps(struct sim *s, int n)
{
	while (n--) {
		publish(s, (uint64_t)(s->head_version + 1), STEP);
		served_within(s, 20 * SECOND);
	}
}

/* Hosts of a region that have all of an object. */
static int holders(const struct sim *s, int region, const struct sim_object *o)
{
	int n = 0;

	for (int i = 0; i < s->config.hosts; i++)
		n += s->hosts[i].region == region && sim_whole(sim_stored(&s->hosts[i], &o->manifest.id));
	return n;
}

static uint64_t stored(const struct sim_host *h)
{
	uint64_t bytes = 0;

	for (const struct sim_stored *st = h->store; st; st = st->next)
		bytes += st->object->manifest.object_bytes;
	return bytes;
}

static int kept_everywhere(struct sim *s, void *ctx)
{
	for (int r = 0; r < s->config.regions; r++)
		if (holders(s, r, ctx) < (r == s->hosts[TRAINER].region ? 1 : 3))
			return 0;
	return 1;
}

static int others(const struct sim *s, int host)
{
	return s->hosts[host].region == 1;
}

static int trainers(const struct sim *s, int host)
{
	return s->hosts[host].region == s->hosts[TRAINER].region;
}

/* All serve, so nobody needs the new anchor for itself; then a region is left alone with a host that knows nothing. */
static void newcomers_start_from_their_region(uint64_t seed)
{
	struct sim *s = world(seed, "newcomers", (struct sim_config){.hosts = LATE + 1, .late = 1, .disk_bytes = 200 * PIECE});
	struct sim_object *first, *second;
	int full = 0;

	first = publish(s, 0, ANCHOR);
	served_within(s, 40 * SECOND);
	publish_steps(s, 6);
	second = publish_anchor(s);
	if (sim_run_until(s, 60 * SECOND, kept_everywhere, second))
		sim_fail(s, NULL, "a region has fewer than three copies of the newest anchor");
	publish_steps(s, 3);
	sim_run(s, 90 * SECOND);
	for (int r = 1; r < s->config.regions; r++) {
		SIM_CHECK(s, NULL, second->border_rx[r] <= payload(second) * 105 / 100 + GW_BLOCK_MAX,
			  "the anchor entered region %d %.2f times", r, (double)second->border_rx[r] / (double)payload(second));
		SIM_CHECK(s, NULL, holders(s, r, second) <= 4, "%d hosts of region %d keep an anchor that they do not need",
			  holders(s, r, second), r);
	}
	for (int i = 1; i < LATE; i++)
		full += stored(&s->hosts[i]) > s->config.disk_bytes;
	SIM_CHECK(s, NULL, full <= 9, "%d stores are over their mark", full);
	SIM_CHECK(s, NULL, holders(s, 1, first) <= 3, "%d hosts have the anchor before the last one", holders(s, 1, first));
	s->quiet = 1;
	sim_partition(s, others);
	sim_join(s, LATE, 1);
	sim_run(s, 120 * SECOND);
	SIM_CHECK(s, &s->hosts[LATE], s->hosts[LATE].served == s->head_version, "serves %lld", (long long)s->hosts[LATE].served);
	sim_free(s);
}

/* One host in ten follows the policy, so the designated replicas that keep its newest anchor mostly do not. */
static void newcomers_to_a_rare_policy_start(uint64_t seed)
{
	const struct sim_config c = {.hosts = 122, .regions = 2, .followers = 10, .late = 1, .disk_bytes = 200 * PIECE};
	struct sim *s = world(seed, "rare newcomer", c);
	const struct sim_object *second;

	publish(s, 0, ANCHOR);
	served_within(s, 40 * SECOND);
	publish_steps(s, 6);
	second = publish_anchor(s);
	sim_run(s, 30 * SECOND);
	publish_steps(s, 3);
	sim_run(s, 90 * SECOND);
	SIM_CHECK(s, NULL, holders(s, 1, second) >= 3, "%d hosts of the region keep the anchor", holders(s, 1, second));
	sim_join(s, c.hosts - 1, 1);
	served_within(s, 20 * SECOND);
	SIM_CHECK(s, NULL, second->border_rx[1] <= payload(second) * 110 / 100, "the anchor entered the region %.2f times",
		  (double)second->border_rx[1] / (double)payload(second));
	sim_free(s);
}

/* Dozens of islands are rented in the middle of a run. All need the same later anchor, and most of them have no link to each
 * other. The hosts that were there before are up to date, and fetch it only if they are replicas. */
static void many_newcomers_share_an_anchor(uint64_t seed, const char *story, int earlier)
{
	const struct sim_config c = {.hosts = 49, .regions = 2, .alone = 1, .late = 48 - earlier};
	struct sim *s = world(seed, story, c);
	const struct sim_object *second;

	publish(s, 0, ANCHOR);
	served_within(s, 40 * SECOND);
	publish_steps(s, 6);
	second = publish_anchor(s);
	for (int i = c.hosts - c.late; i < c.hosts; i++) {
		sim_join(s, i, TRAINER);
		sim_run(s, 5 * MS);
	}
	served_within(s, 20 * SECOND);
	SIM_CHECK(s, NULL, holders(s, 1, second) >= c.late, "only %d hosts have taken the later anchor", holders(s, 1, second));
	crossed_once(s, second);
	sim_free(s);
}

static void a_region_starts_at_once(uint64_t seed)
{
	many_newcomers_share_an_anchor(seed, "new region", 0);
}

static void a_region_grows_at_once(uint64_t seed)
{
	many_newcomers_share_an_anchor(seed, "growing region", 3);
	many_newcomers_share_an_anchor(seed, "growing region", 24);
}

/* The trainer's region is lost with half of a new anchor given away. It is listed and cheaper, and nobody else will have
 * all of it. */
static void an_anchor_that_never_spreads_keeps_nobody_out(uint64_t seed)
{
	struct sim *s = world(seed, "half an anchor", (struct sim_config){.hosts = LATE + 1, .late = 1, .border_bytes_per_s = 4u << 20,
									   .disk_bytes = 200 * PIECE});
	struct sim_object *first;

	first = publish(s, 0, ANCHOR);
	served_within(s, 90 * SECOND);
	publish_steps(s, 4);
	publish_anchor(s);
	sim_run(s, 3 * SECOND + seed % 3 * SECOND);
	sim_partition(s, trainers);
	sim_run(s, 60 * SECOND);
	for (int r = 1; r < s->config.regions; r++)
		SIM_CHECK(s, NULL, holders(s, r, first) >= 3, "region %d has let go of the only anchor that is whole", r);
	s->quiet = 1;
	sim_join(s, LATE, 1);
	sim_run(s, 240 * SECOND);
	SIM_CHECK(s, &s->hosts[LATE], s->hosts[LATE].served == s->head_version, "serves %lld", (long long)s->hosts[LATE].served);
	sim_free(s);
}

/* It needs longer for an anchor than the publisher takes to the next three: what it has begun stays where it comes from, and
 * with it the way from there. */
static void a_slow_newcomer_comes_in(uint64_t seed)
{
	const uint64_t needs = 50, every = 10 + seed % 3 * 5;
	struct sim *s = world(seed, "slow newcomer", (struct sim_config){.hosts = LATE + 1, .late = 1, .disk_bytes = 200 * PIECE});
	struct sim_host *late = &s->hosts[LATE];
	struct gw_swarm_totals t;
	struct sim_object *o;

	late->nic_bytes_per_s = ANCHOR * PIECE / needs;
	o = publish(s, 0, ANCHOR);
	served_within(s, 40 * SECOND);
	sim_join(s, LATE, 1);
	for (uint64_t at = 0; at < 3 * needs && late->served < 0; at += every) {
		for (int i = 0; i < 3; i++) {
			publish(s, (uint64_t)(s->head_version + 1), STEP / 2);
			sim_run(s, every * SECOND / 3);
		}
		publish_anchor(s);
	}
	gw_swarm_totals(gw_node_swarm(sim_node(late)), &t);
	SIM_CHECK(s, late, late->served >= 0, "serves nothing after %llu s, having taken in %.1f anchors",
		  (unsigned long long)(3 * needs), (double)t.rx_bytes / (double)payload(o));
	SIM_CHECK(s, late, t.duplicate_bytes <= t.rx_bytes / 10, "%.2f of what it took in had been given up as late",
		  (double)t.duplicate_bytes / (double)t.rx_bytes);
	served_within(s, 2 * needs * SECOND);
	sim_free(s);
}

/* A host that was away begins with the steps it missed. A skip over them, or an anchor, makes the rest of them useless. */
static void ends_what_it_replaces(uint64_t seed, const char *story, uint16_t kind)
{
	struct sim *s = world(seed, story, (struct sim_config){.nic_bytes_per_s = 4u << 20});
	int host = 1 + (int)(seed % 20);
	struct sim_object *shorter;
	struct gw_swarm_totals t;
	uint64_t before;

	publish(s, 0, PIECES);
	served_within(s, 60 * SECOND);
	sim_crash(s, host, 0);
	for (uint64_t v = 1; v <= 8; v++) {
		publish(s, v, PIECES);
		served_within(s, 60 * SECOND);
	}
	s->hosts[host].expected_dead = 1;
	sim_restart(s, host);
	before = 0;
	for (int i = 0; i < 100 && before <= PIECE; i++) { /* A skip is of no use once the first step is applied. */
		sim_run(s, SECOND / 10);
		gw_swarm_totals(gw_node_swarm(sim_node(&s->hosts[host])), &t);
		before = t.rx_bytes;
	}
	SIM_CHECK(s, &s->hosts[host], before > PIECE && before < PIECES * PIECE, "the shorter way comes too early or too late: %llu",
		  (unsigned long long)before);
	before += t.in_flight_bytes; /* too late to be taken back */
	shorter = sim_publish(s, TRAINER, kind, kind == GW_KIND_ANCHOR ? 8 : 0, 8, PIECES);
	served_within(s, 60 * SECOND);
	gw_swarm_totals(gw_node_swarm(sim_node(&s->hosts[host])), &t);
	SIM_CHECK(s, &s->hosts[host], sim_whole(sim_stored(&s->hosts[host], &shorter->manifest.id)), "did not take the shorter way");
	SIM_CHECK(s, &s->hosts[host], t.rx_bytes <= before + payload(shorter) + (2u << 20), "went on with %llu bytes of steps",
		  (unsigned long long)(t.rx_bytes - before - payload(shorter)));
	sim_free(s);
}

static void a_skip_ends_what_it_replaces(uint64_t seed)
{
	ends_what_it_replaces(seed, "skip half way", GW_KIND_TRANSITION);
}

static void an_anchor_ends_what_it_replaces(uint64_t seed)
{
	ends_what_it_replaces(seed, "anchor half way", GW_KIND_ANCHOR);
}

/* What a host has to know of versions. */
static size_t shelf(const struct sim_host *h)
{
	size_t at = 0, n = 0;

	while (gw_board_next(gw_node_board(sim_node(h)), &at, NULL))
		n++;
	return n;
}

/* A version every 200 ms, with a skip when there are many steps. One daemon is away for a while, and its engine goes on
 * with what it has; another goes with its machine; one is cut short. All of them come to the newest version, and nobody
 * has to keep more and more. */
static void versions_without_end(uint64_t seed)
{
	struct sim *s = world(seed, "without end", (struct sim_config){.hosts = 7});
	uint64_t last = 1200, anchor = 0;

	s->quiet = 1;
	publish(s, 0, STEP);
	served_within(s, 20 * SECOND);
	for (uint64_t v = 1; v <= last; v++) {
		publish(s, v, 1);
		if ((v - anchor) % GW_SHORTCUT_STEPS_MAX == 0)
			sim_publish(s, TRAINER, GW_KIND_TRANSITION, anchor, v, 2);
		if (v == 500) {
			anchor = v;
			sim_publish(s, TRAINER, GW_KIND_ANCHOR, v, v, STEP);
		}
		if (v == 20) {
			sim_crash(s, 3, 0);
			sim_crash(s, 4, 1);
		} else if (v == 900) {
			sim_restart(s, 3);
			sim_restart(s, 4);
		} else if (v == 1000 + seed % 100) {
			sim_freeze(s, 5, 8 * SECOND);
		}
		sim_run(s, 200 * MS);
		for (int i = 0; v % 50 == 0 && i < s->config.hosts; i++)
			SIM_CHECK(s, &s->hosts[i], !s->hosts[i].running || shelf(&s->hosts[i]) <= 1024,
				  "keeps %zu manifests at version %llu", shelf(&s->hosts[i]), (unsigned long long)v);
	}
	served_within(s, 60 * SECOND);
	sim_free(s);
}

int main(void)
{
	static const struct story stories[] = {
		{"newcomers", newcomers_start_from_their_region},
		{"rare newcomer", newcomers_to_a_rare_policy_start},
		{"new region", a_region_starts_at_once},
		{"growing region", a_region_grows_at_once},
		{"half an anchor", an_anchor_that_never_spreads_keeps_nobody_out},
		{"slow newcomer", a_slow_newcomer_comes_in},
		{"skip half way", a_skip_ends_what_it_replaces},
		{"anchor half way", an_anchor_ends_what_it_replaces},
		{"without end", versions_without_end},
	};

	return stories_main(stories, sizeof stories / sizeof *stories, 1);
}
