/* Membership alone, in regions that are large enough to spare their borders (mesh/mesh.h, "Borders" and "Catching up"). */
#include <stdlib.h>

#include "stories.h"

enum { LARGE = 600, RECORD = 800 /* bytes, with its line */ };

static struct sim *world(uint64_t seed, const char *story, struct sim_config c)
{
	struct sim *s;

	c.seed = seed;
	c.settled = 1;
	c.ops = c.ops ? c.ops : &sim_mesh_ops;
	s = sim_new(&c);
	s->story = story;
	sim_boot(s);
	return s;
}

static struct sim *large(uint64_t seed, const char *story, struct sim_config c)
{
	struct sim *s;

	c.hosts = LARGE + c.late;
	s = world(seed, story, c);
	sim_run(s, seed % 2 ? 5 * SECOND : GW_MESH_YOUNG); /* while all are catching up, or after */
	return s;
}

static void alike_within(struct sim *s, uint64_t ns, const char *when)
{
	SIM_CHECK(s, NULL, !sim_run_until(s, ns, sim_digests_agree, NULL), "member tables are not alike %s", when);
}

/* Bytes that have entered all regions together. */
static uint64_t crossed(const struct sim *s)
{
	uint64_t sum = 0;

	for (int r = 0; r < s->config.regions; r++)
		sum += s->control_rx[r];
	return sum;
}

static void moves(struct sim *s, int host)
{
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE};
	struct gw_member_record *old = s->hosts[host].record;

	s->hosts[host].record = ev.record = sim_record_new(s, host, old->stamp_ns + 1);
	sim_feed(s, host, &ev);
	gw_member_record_unref(old);
}

/* Each region has 800 links to the others. */
static void a_record_crosses_seldom(uint64_t seed)
{
	enum { MOVERS = 40, REGIONS = 3 };
	struct sim *s = large(seed, "records cross seldom", (struct sim_config){.regions = REGIONS});
	uint64_t before = crossed(s), times;

	for (int i = 0; i < MOVERS; i++)
		moves(s, i);
	alike_within(s, 2 * SECOND, "two seconds after hosts moved");
	times = (crossed(s) - before) / RECORD / MOVERS / REGIONS;
	SIM_CHECK(s, NULL, times <= 50, "a record has entered a region %llu times", (unsigned long long)times);
	sim_free(s);
}

/* Where there is news all the time, each hop waits its turn; the answer of the accused is in time all the same. HOSTS=n for
 * another size. */
static void verdicts_are_made_up(uint64_t seed)
{
	const char *hosts = getenv("HOSTS");
	int n = hosts ? atoi(hosts) : LARGE;
	struct sim *s = world(seed, "made-up verdicts", (struct sim_config){.hosts = n, .regions = n / 150});

	sim_run(s, 5 * SECOND);
	for (int i = 0; i < 4; i++)
		s->hosts[i].liar = SIM_ACCUSES;
	for (int i = 0; i < 100; i++) {
		moves(s, 100 + i);
		sim_run(s, 100 * MS); /* a verdict that holds ends the story */
	}
	sim_free(s);
}

/* Through a member of another region. */
static void a_newcomer_takes_the_table_nearby(uint64_t seed)
{
	enum { HOSTS = 2100, TABLE = HOSTS * RECORD };
	struct sim *s = world(seed, "newcomer among thousands",
			      (struct sim_config){.hosts = HOSTS + 1, .late = 1, .regions = 7});
	struct sim_host *h = &s->hosts[HOSTS];

	sim_run(s, 2 * SECOND);
	sim_join(s, HOSTS, 1);
	alike_within(s, 4 * SECOND, "after one joined");
	sim_run(s, 5 * SECOND);
	/* Flooding what it has learned would cost a whole table for each neighbour. */
	SIM_CHECK(s, h, h->sent_bytes < TABLE / 2, "has sent %llu bytes", (unsigned long long)h->sent_bytes);
	SIM_CHECK(s, h, s->hosts[1].sent_bytes < TABLE / 2, "has taken %llu bytes from afar", (unsigned long long)s->hosts[1].sent_bytes);
	SIM_CHECK(s, h, gw_roster_at(gw_mesh_roster(h->machine), GW_HOST_SELF)->incarnation == 1, "had to refute an accusation");
	sim_free(s);
}

/* An autoscaler adds half as many again. */
static void hundreds_join_at_once(uint64_t seed)
{
	struct sim *s = large(seed, "hundreds join", (struct sim_config){.regions = 4, .late = LARGE / 2, .ops = &sim_mesh_ops});

	for (int i = 0; i < LARGE / 2; i++) {
		sim_join(s, LARGE + i, i % 3);
		sim_run(s, 5 * MS);
	}
	alike_within(s, 15 * SECOND, "after hundreds joined");
	sim_run(s, 15 * SECOND); /* a verdict of death ends the story */
	sim_free(s);
}

/* Beside large regions: one of a single host, or one in which nobody can dial another. */
static void odd_regions_hear_and_are_heard(uint64_t seed)
{
	for (int nat = 0; nat <= 1; nat++) {
		struct sim *s = large(seed, "odd regions",
				      (struct sim_config){.regions = 3, .alone = !nat, .behind_nat = nat, .undialable = nat * 60});

		sim_leave(s, 1);
		alike_within(s, 2 * SECOND, "after a host of a large region left");
		sim_leave(s, nat ? LARGE - 1 : 0);
		alike_within(s, 2 * SECOND, "after a host of the odd region left");
		sim_free(s);
	}
}

/* Who hears nobody of its region any more is told by the others in time. */
static void all_near_neighbours_fail(uint64_t seed)
{
	struct sim *s = large(seed, "near neighbours fail", (struct sim_config){.regions = 3});

	for (int host = 0; host < 6; host++) {
		struct sim_host *h = &s->hosts[host];
		gw_host v[GW_MESH_LINKS_MAX];

		for (size_t n = h->running ? gw_mesh_neighbours(h->machine, v, GW_MESH_LINKS_MAX) : 0; n--;) {
			struct sim_host *other = &s->hosts[sim_index(h, s, v[n])];

			if (other->running && other->region == h->region)
				sim_crash(s, other->index, 1);
		}
	}
	alike_within(s, 20 * SECOND, "20 s after hosts failed");
	sim_free(s);
}

/* Those that come late have missed the floods of all others. */
static void hundreds_restart(uint64_t seed)
{
	struct sim *s = large(seed, "hundreds restart", (struct sim_config){.regions = 3});

	for (int i = 0; i < LARGE; i++)
		sim_crash(s, i, 1);
	sim_run(s, 20 * SECOND);
	for (int i = 0; i < LARGE; i++) {
		sim_restart(s, i);
		sim_run(s, 5 * MS);
	}
	alike_within(s, 40 * SECOND, "after all restarted");
	sim_free(s);
}

int main(void)
{
	static const struct story stories[] = {
		{"records cross seldom", a_record_crosses_seldom},
		{"made-up verdicts", verdicts_are_made_up},
		{"newcomer among thousands", a_newcomer_takes_the_table_nearby},
		{"hundreds join", hundreds_join_at_once},
		{"odd regions", odd_regions_hear_and_are_heard},
		{"near neighbours fail", all_near_neighbours_fail},
		{"hundreds restart", hundreds_restart},
	};

	return stories_main(stories, sizeof stories / sizeof *stories, 1);
}
