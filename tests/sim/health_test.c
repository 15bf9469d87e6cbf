/* Stories about the health query. sim_ask itself demands an answer within 2 s that is right about every host. */
#include "asking.h"
#include "report/ledger.h"
#include "report/record.h"
#include "stories.h"

enum { HOSTS = 60, REGIONS = 5 };
#define MUST(cond) SIM_CHECK(s, NULL, cond, "line %d: not %s", __LINE__, #cond)

static struct sim *world(uint64_t seed, const char *story, struct sim_config c)
{
	struct sim *s;

	c.seed = seed;
	c.hosts = HOSTS;
	c.regions = REGIONS;
	c.ops = sim_asking_ops();
	s = sim_new(&c);
	s->story = story;
	sim_boot(s);
	sim_trainer_starts(s, 0);
	sim_run(s, 5 * SECOND);
	sim_publish(s, 0, GW_KIND_ANCHOR, 0, 0, 4);
	MUST(!sim_run_until(s, 60 * SECOND, sim_all_serve_head, NULL));
	sim_run(s, 2 * SECOND);
	return s;
}

static void a_record_crosses_one_border(uint64_t seed)
{
	struct sim *s = world(seed, "by region", (struct sim_config){.undialable = 5});

	for (int i = 0; i < HOSTS; i += 7) {
		struct asking a;

		MUST(sim_ask(s, (struct asking){.host = i}).serving == HOSTS);
		sim_run(s, SECOND);
		a = sim_ask(s, (struct asking){.host = i, .question.last = 4});
		MUST(a.ledgers == HOSTS && a.crossings == HOSTS - HOSTS / REGIONS);
	}
	sim_free(s);
}

static void one_host_is_asked(uint64_t seed)
{
	struct sim *s = world(seed, "one host", (struct sim_config){0});
	struct asking a = sim_ask(s, (struct asking){.host = 1, .question = {.last = 4, .host = gw_text_of("host-7")}});

	MUST(a.hosts == 1 && a.ledgers == 1 && a.crossings < HOSTS / REGIONS / 2);
	a = sim_ask(s, (struct asking){.host = 1, .question.host = gw_text_of("nobody")});
	MUST(!a.hosts);
	sim_free(s);
}

static void a_region_that_nobody_can_dial(uint64_t seed)
{
	struct sim *s = world(seed, "behind NAT", (struct sim_config){.undialable = 6, .behind_nat = 1});

	MUST(sim_ask(s, (struct asking){.host = 1}).answered == HOSTS);
	MUST(sim_ask(s, (struct asking){.host = HOSTS - 1, .question.last = 1}).ledgers == HOSTS);
	sim_free(s);
}

static void the_dead_hide_nobody(uint64_t seed)
{
	struct sim *s = world(seed, "dead", (struct sim_config){0});
	struct asking a;

	MUST(sim_ask(s, (struct asking){.host = 1, .gatherers_die = 2}).answered >= HOSTS - 2);
	sim_crash(s, 1 + REGIONS, 1);
	sim_freeze(s, 1 + 2 * REGIONS, 5 * SECOND);
	MUST(sim_ask(s, (struct asking){.host = 1}).answered == HOSTS - 4);
	sim_run(s, 30 * SECOND); /* who is known to be dead is not waited for */
	a = sim_ask(s, (struct asking){.host = 1});
	MUST(a.answered == HOSTS - 3 && a.took_ns < GW_NODE_HEALTH_WAIT);
	sim_free(s);
}

/* Host 7 asks its neighbours 600 times: in its own name, then in everybody's. */
static void a_flood_stops_no_query(uint64_t seed)
{
	struct sim *s = world(seed, "flood", (struct sim_config){0});
	const struct gw_roster *members = gw_mesh_roster(gw_node_mesh(sim_node(&s->hosts[7])));
	static const uint8_t nobody[1];
	struct gw_msg m = {.type = GW_MSG_status_gather, .u.status_gather = {.everywhere = 1, .wanted = {nobody, 1}}};

	for (int forges = 0, to = 0; forges < 2; forges++) {
		for (gw_host i = 0; i < 600; i++) {
			do
				to = (to + 1) % HOSTS;
			while (!sim_net_linked(s, 7, to));
			memcpy(m.u.status_gather.origin,
			       gw_roster_at(members, forges ? i % HOSTS : GW_HOST_SELF)->record->identity,
			       GW_IDENTITY_BYTES);
			m.u.status_gather.query++;
			sim_feed(s, to,
				 &(struct gw_event){
					 .kind = GW_EV_MSG, .host = sim_handle(s, &s->hosts[to], 7), .msg = &m});
		}
		sim_run(s, SECOND);
		MUST(sim_ask(s, (struct asking){.host = 1}).answered == HOSTS);
		sim_run(s, 4 * SECOND);
	}
	sim_free(s);
}

static int side(const struct sim *s, int host)
{
	return s->hosts[host].region == 2;
}

static void each_side_of_a_cut_sees_its_own(uint64_t seed)
{
	struct sim *s = world(seed, "cut", (struct sim_config){0});

	sim_partition(s, side);
	MUST(sim_ask(s, (struct asking){.host = 2}).answered == HOSTS / REGIONS);
	MUST(sim_ask(s, (struct asking){.host = 3}).answered == HOSTS - HOSTS / REGIONS);
	sim_free(s);
}

static void a_block_overtakes_its_manifest(struct sim *s, struct sim_host *h, uint64_t version)
{
	static const uint8_t data[100];
	const struct sim_object *o = sim_make_object(s, GW_KIND_TRANSITION, version - 1, version, 1);
	struct gw_msg m = {.type = GW_MSG_block, .u.block.data = {data, sizeof data}};
	struct gw_event ev = {.kind = GW_EV_MSG, .host = sim_handle(s, h, 0), .msg = &m};

	memcpy(m.u.block.object, o->manifest.id.b, sizeof m.u.block.object);
	sim_feed(s, h->index, &ev);
	ev = (struct gw_event){
		.kind = GW_EV_MANIFEST, .host = ev.host, .manifest = &o->manifest, .raw = {o->raw, o->raw_n}};
	sim_feed(s, h->index, &ev);
	MUST(gw_ledger_find(gw_node_ledger(sim_node(h)), o->manifest.run, version)->is.border_bytes == sizeof data);
}

static void ledgers_count_what_crossed(uint64_t seed)
{
	struct sim *s = world(seed, "border bytes", (struct sim_config){0});

	for (uint64_t v = 1; v <= 4; v++) {
		const struct sim_object *o = sim_publish(s, 0, GW_KIND_TRANSITION, v - 1, v, 4);
		uint64_t bytes[REGIONS] = {0};

		MUST(!sim_run_until(s, 60 * SECOND, sim_all_serve_head, NULL));
		sim_run(s, SECOND);
		for (struct sim_host *h = s->hosts; h < s->hosts + HOSTS; h++)
			bytes[h->region] +=
				gw_ledger_find(gw_node_ledger(sim_node(h)), o->manifest.run, v)->is.border_bytes;
		MUST(!memcmp(bytes, o->border_rx, sizeof bytes));
	}
	a_block_overtakes_its_manifest(s, &s->hosts[2], 5);
	sim_free(s);
}

static int links_of(const struct sim *s, int host)
{
	int links = 0;

	for (int i = 0; i < HOSTS; i++)
		links += sim_net_linked(s, host, i);
	return links;
}

static void links_are_given_back(uint64_t seed)
{
	struct sim_config c = {.seed = seed, .hosts = HOSTS, .regions = 30, .ops = sim_asking_ops()};
	struct sim *s = sim_new(&c);

	s->story = "links";
	sim_boot(s);
	sim_run(s, 5 * SECOND);
	sim_ask(s, (struct asking){.host = 1});
	sim_run(s, 50 * SECOND);
	MUST(links_of(s, 1) > GW_MESH_STANDING_MAX);
	sim_run(s, 15 * SECOND);
	MUST(links_of(s, 1) <= GW_MESH_STANDING_MAX);
	sim_free(s);
}

static unsigned trouble_of(const struct sim *s, int host)
{
	struct gw_r_host_status own[GW_NODE_POLICIES_MAX];
	struct gw_arena a;

	gw_arena_init(&a, 1 << 16);
	MUST(gw_node_status(sim_node(&s->hosts[host]), EPOCH_NS + s->now_ns, &a, own) == 1);
	gw_arena_reset(&a);
	return own->trouble;
}

static void slow_is_not_stalled(uint64_t seed)
{
	struct sim *s = world(seed, "stalled", (struct sim_config){.border_bytes_per_s = 1000000});

	gw_node_limit(sim_node(&s->hosts[2]), &(struct gw_node_limits){.stall_ns = 8 * SECOND});
	sim_publish(s, 0, GW_KIND_TRANSITION, 0, 1, 320);
	sim_run(s, 10 * SECOND);
	MUST(s->hosts[2].served == 0 && trouble_of(s, 2) == GW_TROUBLE_NONE);
	sim_partition(s, side);
	s->quiet = 1;
	sim_run(s, 30 * SECOND);
	MUST(trouble_of(s, 2) == GW_TROUBLE_NOT_FETCHED);
	sim_free(s);
}

int main(void)
{
	static const struct story stories[] = {
		{"by region", a_record_crosses_one_border},
		{"one host", one_host_is_asked},
		{"behind NAT", a_region_that_nobody_can_dial},
		{"dead", the_dead_hide_nobody},
		{"flood", a_flood_stops_no_query},
		{"cut", each_side_of_a_cut_sees_its_own},
		{"border bytes", ledgers_count_what_crossed},
		{"links", links_are_given_back},
		{"stalled", slow_is_not_stalled},
	};

	return stories_main(stories, sizeof stories / sizeof *stories, 1);
}
