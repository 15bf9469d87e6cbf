/* What a node keeps inside, and what it says about itself. Whole meshes of nodes: tests/sim/sim_test.c. */
#include <stdio.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "node/inner.h"
#include "report/exits.h"
#include "tests/unit/support/unit.h"

#define SECOND GW_MESH_SECOND

static int wish(struct gw_wishes *w, unsigned machine, enum gw_action_kind kind)
{
	int err, leaves = gw_wish(w, 500, machine, kind, &err);

	ck_assert_int_eq(err, 0);
	return leaves;
}

START_TEST(a_link_lives_while_anybody_wants_it)
{
	struct gw_wishes w = {NULL, 0};
	int err;

	ck_assert(wish(&w, GW_KEY_MESH, GW_ACT_CONNECT));
	ck_assert(!wish(&w, GW_KEY_SWARM, GW_ACT_CONNECT));
	ck_assert(!wish(&w, GW_KEY_MESH, GW_ACT_CONNECT));
	ck_assert(!wish(&w, GW_KEY_MESH, GW_ACT_DISCONNECT));
	ck_assert(!wish(&w, GW_KEY_MESH, GW_ACT_DISCONNECT)); /* has let go already */
	ck_assert(wish(&w, GW_KEY_SWARM, GW_ACT_DISCONNECT));
	ck_assert(!wish(&w, GW_KEY_SWARM, GW_ACT_DISCONNECT));
	ck_assert(wish(&w, GW_KEY_SWARM, GW_ACT_CONNECT));
	gw_wishes_end(&w, 500);
	gw_wishes_end(&w, 100000);		       /* never heard of */
	ck_assert(wish(&w, GW_KEY_MESH, GW_ACT_CONNECT)); /* LINK_DOWN: ask anew */
	ck_assert(!gw_wish(&w, GW_HOST_NONE, GW_KEY_MESH, GW_ACT_CONNECT, &err));
	ck_assert_int_eq(err, GW_ELIMIT);
	free(w.of);
}
END_TEST

START_TEST(a_link_in_use_is_not_given_up)
{
	struct gw_wishes w = {NULL, 0};

	ck_assert(!wish(&w, GW_KEY_SWARM, GW_ACT_HOLD)); /* the other side opened it … */
	ck_assert(wish(&w, GW_KEY_MESH, GW_ACT_CONNECT)); /* … and now this one does */
	ck_assert(!wish(&w, GW_KEY_MESH, GW_ACT_DISCONNECT));
	ck_assert(!wish(&w, GW_KEY_MESH, GW_ACT_CONNECT)); /* it is open still */
	ck_assert(!wish(&w, GW_KEY_MESH, GW_ACT_DISCONNECT));
	ck_assert(wish(&w, GW_KEY_SWARM, GW_ACT_DISCONNECT));
	ck_assert(!wish(&w, GW_KEY_SWARM, GW_ACT_HOLD));
	ck_assert(!wish(&w, GW_KEY_SWARM, GW_ACT_DISCONNECT)); /* nobody here opened it */
	free(w.of);
}
END_TEST

START_TEST(states_have_names)
{
	ck_assert_str_eq(gw_host_state_name(GW_HOST_UNREACHABLE), "unreachable");
	ck_assert_str_eq(gw_host_state_name(GW_HOST_SERVING), "serving");
	ck_assert_str_eq(gw_host_state_name(GW_HOST_STATES_COUNT), "unknown");
}
END_TEST

struct bench {
	int too_large; /* how often that was logged */
	struct gw_node *n;
	struct gw_actions out;
	uint64_t now;
};

static struct gw_member_record *record(int i)
{
	struct gw_member_record r = {.stamp_ns = 1,
				     .expires_ns = UINT64_MAX,
				     .dial = GW_DIAL_ANY,
				     .roles = i == 4 ? GW_ROLE_RELAY : GW_ROLE_ISLAND,
				     .name = "name",
				     .region = i % 2 ? "odd" : "even",
				     .island = "isle"},
				*out;

	gw_put_le32(r.identity, (uint32_t)i);
	gw_put_le32(r.curve, (uint32_t)i);
	ck_assert_int_eq(gw_member_record_new(&r, &out), 0);
	return out;
}

static void step(struct bench *b, struct gw_event *ev)
{
	ev->now_ns = b->now;
	ev->wall_ns = SECOND + b->now;
	gw_actions_reset(&b->out);
	ck_assert_int_eq(gw_node_step(b->n, ev, &b->out), 0);
	for (size_t i = 0; i < b->out.n; i++) {
		ck_assert_int_ne(b->out.v[i].kind, GW_ACT_MEMBER);
		ck_assert_int_ne(b->out.v[i].kind, GW_ACT_TELL);
		b->too_large += b->out.v[i].kind == GW_ACT_LOG && b->out.v[i].log == GW_LOGGED(island_too_large);
	}
}

static void begin(struct bench *b, int others)
{
	struct gw_member_record *v[2 * GW_NODE_PEERS_MAX + 3];
	struct gw_node_config c = {.seed = 3};
	struct gw_event ev = {.kind = GW_EV_START};
	struct gw_diag why = {""};

	for (int i = 0; i <= others; i++)
		v[i] = record(i);
	c.mesh = (struct gw_mesh_config){.self = v[0], .bootstrap = v + 1, .bootstrap_count = (size_t)others};
	b->now = SECOND;
	b->too_large = 0;
	gw_actions_init(&b->out);
	ck_assert_int_eq(gw_node_new(&c, &b->n, &why), 0);
	for (int i = 0; i <= others; i++)
		gw_member_record_unref(v[i]);
	step(b, &ev);
	ev.kind = GW_EV_LINK_UP;
	for (ev.host = 1; ev.host <= (gw_host)others; ev.host++)
		step(b, &ev);
}

static void end(struct bench *b)
{
	gw_node_free(b->n);
	gw_actions_free(&b->out);
}

static void tick(struct bench *b, uint64_t ns)
{
	struct gw_event ev = {.kind = GW_EV_TIMER, .key = GW_KEY(GW_KEY_NODE, HEALTH_KEY)};

	b->now += ns;
	step(b, &ev);
}

static const struct gw_msg *sent(const struct bench *b, gw_host to, enum gw_msg_type type)
{
	for (size_t i = 0; i < b->out.n; i++)
		if (b->out.v[i].kind == GW_ACT_SEND && b->out.v[i].host == to && b->out.v[i].msg->type == type)
			return b->out.v[i].msg;
	return NULL;
}

static const struct gw_action *health(const struct bench *b)
{
	for (size_t i = 0; i < b->out.n; i++)
		if (b->out.v[i].kind == GW_ACT_HEALTH)
			return &b->out.v[i];
	return NULL;
}

START_TEST(a_starting_engine_hides_no_trouble)
{
	const struct gw_r_host_status said = {.policy = {"p", 1},
					      .trouble = GW_TROUBLE_ENGINE_SILENT,
					      .last_error = gw_text_of(GW_ENGINE_STARTING_TEXT)};
	struct gw_r_host_status out[GW_NODE_POLICIES_MAX];
	struct gw_arena a;
	struct bench b;

	begin(&b, 2);
	gw_arena_init(&a, 1 << 20);
	ck_assert_int_eq(gw_node_report(b.n, &said), 0);
	ck_assert_uint_eq(gw_node_status(b.n, 1, &a, out), 1);
	ck_assert_int_eq(gw_record_trouble(out), GW_TROUBLE_NO_ENGINE);
	gw_node_report_disk(b.n, GW_ENOSPACE);
	ck_assert_uint_eq(gw_node_status(b.n, 1, &a, out), 1);
	ck_assert(gw_trouble_is_unhealthy(gw_record_trouble(out)) && gw_record_is_engine_down(out));
	ck_assert_ptr_nonnull(memmem(out->last_error.p, out->last_error.n, "cannot write to disk", 20));
	gw_arena_reset(&a);
	end(&b);
}
END_TEST

START_TEST(a_host_says_what_was_reported)
{
	struct gw_r_host_status said = {.policy = {"p", 1},
					.engine = {"vllm", 4},
					.ranks = 8,
					.staged = 3,
					.state = GW_HOST_POISONED,
					.last_error = {"oh", 2}},
				out[GW_NODE_POLICIES_MAX];
	struct gw_arena a;
	struct bench b;
	char name[16];

	begin(&b, 2);
	gw_arena_init(&a, 1 << 20);
	ck_assert_uint_eq(gw_node_status(b.n, 1, &a, out), 1);
	ck_assert_uint_eq(out[0].state, GW_HOST_IDLE);
	ck_assert_int_eq(out[0].served, -1);
	ck_assert_int_eq(gw_node_report(b.n, &said), 0);
	said.ranks = 16;
	ck_assert_int_eq(gw_node_report(b.n, &said), 0);
	ck_assert_uint_eq(gw_node_status(b.n, 1, &a, out), 1);
	ck_assert_uint_eq(out[0].ranks, 16);
	ck_assert_uint_eq(out[0].state, GW_HOST_POISONED);
	ck_assert_mem_eq(out[0].engine.p, "vllm", 4);
	ck_assert_mem_eq(out[0].name.p, "name", 4);
	ck_assert_mem_eq(out[0].region.p, "even", 4);
	ck_assert_mem_eq(out[0].island.p, "isle", 4);
	for (int i = 1; i < GW_NODE_POLICIES_MAX; i++) {
		snprintf(name, sizeof name, "p%d", i);
		said.policy = (struct gw_text){name, 2};
		ck_assert_int_eq(gw_node_report(b.n, &said), 0);
	}
	said.policy = (struct gw_text){"q", 1};
	ck_assert_int_eq(gw_node_report(b.n, &said), GW_ELIMIT);
	said.policy = (struct gw_text){"p", 1};
	said.last_error.n = 257;
	ck_assert_int_eq(gw_node_report(b.n, &said), GW_ELIMIT);
	ck_assert_uint_eq(gw_node_status(b.n, 1, &a, out), GW_NODE_POLICIES_MAX);
	gw_arena_reset(&a);
	end(&b);
}
END_TEST

START_TEST(a_crash_is_a_trouble_for_ten_minutes_and_is_counted_for_a_day)
{
	static const struct gw_exits exits = {
		3, {{.kind = GW_EXIT_KILLED}, {.kind = GW_EXIT_CRASHED, .cause = "new"}, {.kind = GW_EXIT_CRASHED, .cause = "old"}}};
	static const struct {
		uint64_t after_s;
		enum gw_trouble other, shown;
		uint32_t kills;
	} cases[] = {{599, GW_TROUBLE_NONE, GW_TROUBLE_CRASHED, 1},   {599, GW_TROUBLE_NO_ENGINE, GW_TROUBLE_CRASHED, 1},
		     {599, GW_TROUBLE_POISONED, GW_TROUBLE_POISONED, 1}, {599, GW_TROUBLE_RELOADS, GW_TROUBLE_RELOADS, 1},
		     {600, GW_TROUBLE_NONE, GW_TROUBLE_NONE, 1},	 {86400, GW_TROUBLE_NONE, GW_TROUBLE_NONE, 0}};
	struct gw_r_host_status out[GW_NODE_POLICIES_MAX];
	struct gw_arena a;
	struct bench b;

	begin(&b, 2);
	gw_arena_init(&a, 1 << 20);
	gw_node_report_exits(b.n, &exits);
	for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
		ck_assert(!gw_node_report(b.n, &(struct gw_r_host_status){.policy = {"p", 1}, .trouble = (uint8_t)cases[i].other}));
		ck_assert_uint_eq(gw_node_status(b.n, cases[i].after_s * 1000000000, &a, out), 1);
		ck_assert_uint_eq(out->trouble, cases[i].shown);
		ck_assert(out->kills == cases[i].kills && out->crashes == 2 * cases[i].kills);
		ck_assert(!gw_text_order(out->crash_cause, gw_text_of(out->crashes ? "new" : "")));
	}
	gw_arena_reset(&a);
	end(&b);
}

START_TEST(traffic_is_counted_by_region)
{
	static const uint8_t bytes[100];
	struct gw_msg m = {.type = GW_MSG_block};
	struct gw_event in = {.kind = GW_EV_MSG, .msg = &m}, out = {.kind = GW_EV_BLOCK_SENT, .bytes = 7};
	struct bench b;

	begin(&b, 3);
	m.u.block.data = (struct gw_bytes){bytes, sizeof bytes};
	for (in.host = 1; in.host <= 3; in.host++) {
		out.host = in.host;
		step(&b, &in);
		step(&b, &out);
	}
	ck_assert_uint_eq(gw_node_traffic(b.n, 0).rx_bytes, 100); /* host 2 */
	ck_assert_uint_eq(gw_node_traffic(b.n, 0).tx_bytes, 7);
	ck_assert_uint_eq(gw_node_border(b.n).rx_bytes, 200);
	ck_assert_uint_eq(gw_node_border(b.n).tx_bytes, 14);
	ck_assert_uint_eq(gw_node_traffic(b.n, UINT32_MAX).rx_bytes, 0);
	end(&b);
}
END_TEST

START_TEST(a_question_goes_on_once_and_answers_go_back)
{
	struct gw_r_host_status below = {.name = {"far", 3}, .region = {"odd", 3}, .served = 9};
	struct gw_msg q = {.type = GW_MSG_status_request}, r = {.type = GW_MSG_status_reply};
	struct gw_event ev = {.kind = GW_EV_MSG, .host = 1, .msg = &q};
	const struct gw_msg *m;
	struct bench b;

	begin(&b, 4);
	q.u.status_request.origin[0] = 77;
	q.u.status_request.query = 5;
	q.u.status_request.hops = 1;
	step(&b, &ev);
	ck_assert_ptr_null(sent(&b, 1, GW_MSG_status_request));
	for (gw_host h = 2; h <= 4; h++)
		ck_assert_uint_eq(sent(&b, h, GW_MSG_status_request)->u.status_request.hops, 2);
	ev.host = 2;
	step(&b, &ev); /* the wave comes from elsewhere too */
	ck_assert_uint_eq(b.out.n, 0);
	r.u.status_reply.origin[0] = 77;
	r.u.status_reply.query = 5;
	r.u.status_reply.hosts.v = &below;
	r.u.status_reply.hosts.n = 1;
	ev.msg = &r;
	step(&b, &ev);
	tick(&b, SECOND / 20);
	m = sent(&b, 1, GW_MSG_status_reply);
	ck_assert_ptr_nonnull(m);
	ck_assert_uint_eq(m->u.status_reply.hosts.n, 2); /* ours and that of below */
	ck_assert_mem_eq(m->u.status_reply.hosts.v[1].name.p, "far", 3);
	ck_assert_int_eq(m->u.status_reply.hosts.v[1].served, 9);
	end(&b);
}
END_TEST

START_TEST(the_asker_counts_and_names_who_is_missing)
{
	struct gw_r_host_status from = {.name = {"x", 1}, .served = 1, .state = GW_HOST_SERVING};
	struct gw_msg r = {.type = GW_MSG_status_reply};
	struct gw_event ask = {.kind = GW_EV_HEALTH, .key = 42}, ev = {.kind = GW_EV_MSG, .msg = &r};
	const struct gw_action *h;
	struct bench b;
	int waves = 0;

	begin(&b, 3);
	step(&b, &ask);
	r.u.status_reply.query = sent(&b, 2, GW_MSG_status_gather)->u.status_gather.query;
	memcpy(r.u.status_reply.origin, sent(&b, 2, GW_MSG_status_gather)->u.status_gather.origin, 32);
	r.u.status_reply.hosts.v = &from;
	r.u.status_reply.hosts.n = 1;
	for (int k = 0; k < 2; k++)
		for (ev.host = 1; ev.host <= 2; ev.host++) { /* each twice: counted once */
			gw_put_le32(from.identity, ev.host);
			step(&b, &ev);
		}
	gw_put_le32(from.identity, 99); /* no member */
	step(&b, &ev);
	while (!(h = health(&b))) {
		ck_assert_uint_lt(b.now, 5 * SECOND);
		tick(&b, SECOND / 20);
		waves += sent(&b, 3, GW_MSG_status_gather) != NULL;
	}
	ck_assert_int_eq(waves, 2); /* the missing were asked twice more */
	ck_assert_uint_eq(b.now, SECOND + GW_NODE_HEALTH_WAIT);
	ck_assert_mem_eq(h->msg->u.status_reply.hosts.v[1].name.p, "name", 4); /* as it is signed */
	ck_assert_uint_eq(h->key, 42);
	ck_assert_uint_eq(h->msg->u.status_reply.hosts.n, 4);
	ck_assert_uint_eq(h->msg->u.status_reply.hosts.v[3].state, GW_HOST_UNREACHABLE);
	ck_assert_uint_eq(h->msg->u.status_reply.hosts.v[3].identity[0], 3);
	end(&b);
}
END_TEST

/* How many are passed on of 600 questions, in the names of so many hosts from `origin` on. */
static int flood(struct bench *b, gw_host parent, uint32_t origin, uint32_t origins, uint8_t everywhere)
{
	struct gw_msg q = {.type = GW_MSG_status_gather, .u.status_gather.everywhere = everywhere};
	struct gw_event ev = {.kind = GW_EV_MSG, .host = parent, .msg = &q};
	int passed = 0;

	for (uint32_t i = 0; i < 600; i++) {
		gw_put_le32(q.u.status_gather.origin, origin + i % origins);
		q.u.status_gather.query = (2 * parent + everywhere) * 1000 + i;
		step(b, &ev);
		passed += sent(b, 2, GW_MSG_status_gather) != NULL;
	}
	return passed;
}

START_TEST(a_flood_of_questions_leaves_room_for_others)
{
	struct bench b;

	begin(&b, 4);
	ck_assert_int_eq(flood(&b, 1, 100, 600, 1), 80); /* strangers count as one */
	ck_assert_int_eq(flood(&b, 3, 1, 4, 1), 160);
	ck_assert_int_eq(flood(&b, 4, 1, 4, 1), 256 - 240);
	ck_assert_int_eq(flood(&b, 1, 1, 1, 0), 80);
	ck_assert_int_eq(flood(&b, 3, 1, 4, 0), 160);
	ck_assert_int_eq(flood(&b, 4, 1, 4, 0), GW_NODE_WAVES_MAX - 256 - 240);
	end(&b);
}
END_TEST

START_TEST(too_many_questions_are_not_passed_on)
{
	struct gw_msg q = {.type = GW_MSG_status_request, .u.status_request.origin = {77}};
	struct gw_event ev = {.kind = GW_EV_MSG, .host = 1, .msg = &q}, ask = {.kind = GW_EV_HEALTH, .key = 9};
	struct bench b;
	int passed = 0;

	begin(&b, 3);
	for (unsigned i = 0; i < 2 * GW_NODE_WAVES_MAX; i++) {
		q.u.status_request.query = i + 1;
		step(&b, &ev);
		passed += sent(&b, 2, GW_MSG_status_request) != NULL;
		ck_assert_ptr_nonnull(sent(&b, 1, GW_MSG_status_reply)); /* it still speaks for itself */
	}
	ck_assert_int_eq(passed, 80);
	for (int i = 0; i < GW_NODE_QUERIES_MAX; i++) { /* and asks */
		step(&b, &ask);
		ck_assert_ptr_nonnull(sent(&b, 2, GW_MSG_status_gather));
	}
	step(&b, &ask); /* one too many is refused: an empty answer would look like a healthy mesh */
	ck_assert_ptr_null(health(&b)->msg);
	tick(&b, 3 * SECOND);
	step(&b, &ev);
	ck_assert_ptr_nonnull(sent(&b, 2, GW_MSG_status_request)); /* they ended */
	end(&b);
}
END_TEST

/* --- the island: host 2 is of this one's region --- */

static int count_told(const struct bench *b, enum gw_action_kind kind)
{
	int n = 0;

	for (size_t i = 0; i < b->out.n; i++)
		if (b->out.v[i].kind == kind) {
			ck_assert_uint_eq(gw_le32(b->out.v[i].data.p), 2);
			n++;
		}
	return n;
}

/* Hosts 1 and 3 are of another region. Host 4 has no engine by its certificate, and names the island all the same. */
START_TEST(an_island_that_is_too_large_is_logged)
{
	struct bench b;

	for (int is_over = 0; is_over <= 1; is_over++) {
		begin(&b, 2 * (GW_NODE_PEERS_MAX + is_over)); /* Every second host is of this island, but for the relay. */
		ck_assert_int_eq(b.too_large, is_over);
		end(&b);
	}
}
END_TEST

START_TEST(only_hosts_of_the_island_reach_it)
{
	struct gw_msg m = {.type = GW_MSG_island_state};
	struct bench b;

	begin(&b, 4);
	for (gw_host host = 1; host <= 4; host++) {
		step(&b, &(struct gw_event){.kind = GW_EV_LINK_UP, .host = host});
		ck_assert_int_eq(count_told(&b, GW_ACT_PEER_UP), host == 2);
		step(&b, &(struct gw_event){.kind = GW_EV_MSG, .host = host, .msg = &m});
		ck_assert_int_eq(count_told(&b, GW_ACT_PEER_MSG), host == 2);
	}
	end(&b);
}
END_TEST

/* --- what stays in the store --- */

enum { OBJECTS = 16, MIB = 1 << 20 };

static struct gw_manifest objects[OBJECTS];

/* All of 1 MiB and one piece, whole; the first is the oldest. No head leads to any of them. */
static void fill_store(struct bench *b)
{
	static const uint8_t have = 1, digest[32];
	struct gw_event open = {.kind = GW_EV_OBJECT_OPEN, .piece_count = 1, .have = &have}, ev = {.kind = GW_EV_MANIFEST};

	for (int i = 0; i < OBJECTS; i++) {
		objects[i] = (struct gw_manifest){.kind = GW_KIND_TRANSITION, .id = {{(uint8_t)(i + 1)}}, .policy = "p",
						  .from = (uint64_t)i, .to = (uint64_t)i + 1, .created_ns = (uint64_t)i + 1,
						  .object_bytes = MIB, .piece_bytes = MIB, .object_pieces = 1,
						  .digests = digest, .digest_count = 1};
		ev.manifest = &objects[i];
		ev.raw = (struct gw_bytes){objects[i].id.b, 32};
		open.object = objects[i].id;
		step(b, &ev);
		step(b, &open);
	}
}

/* How many of the oldest left the store in this step; none of the others may. */
static int oldest_dropped(const struct bench *b, int first)
{
	int n = 0;

	for (size_t i = 0; i < b->out.n; i++)
		if (b->out.v[i].kind == GW_ACT_OBJECT_DROP)
			ck_assert(gw_digest_equal(&b->out.v[i].object, &objects[first + n++].id));
	return n;
}

START_TEST(a_store_over_its_mark_is_emptied_to_seven_eighths)
{
	struct bench b;

	begin(&b, 3);
	fill_store(&b);
	gw_node_limit(b.n, &(struct gw_node_limits){.disk_bytes = OBJECTS * MIB});
	tick(&b, 1);
	ck_assert_int_eq(oldest_dropped(&b, 0), 0);
	gw_node_limit(b.n, &(struct gw_node_limits){.disk_bytes = OBJECTS * MIB - 1});
	tick(&b, 1);
	ck_assert_int_eq(oldest_dropped(&b, 0), 3);
	tick(&b, GW_NODE_KEEP_EVERY);
	ck_assert_int_eq(oldest_dropped(&b, 3), 0);
	end(&b);
}
END_TEST

START_TEST(what_somebody_asks_for_stays_a_minute)
{
	struct bench b;

	begin(&b, 3);
	fill_store(&b);
	step(&b, &(struct gw_event){.kind = GW_EV_BLOCK_SENT, .host = 2, .object = objects[0].id});
	gw_node_limit(b.n, &(struct gw_node_limits){.disk_bytes = MIB / 2});
	tick(&b, 1);
	ck_assert_int_eq(oldest_dropped(&b, 1), OBJECTS - 1);
	tick(&b, 50 * SECOND);
	ck_assert_int_eq(oldest_dropped(&b, 0), 0);
	tick(&b, 11 * SECOND);
	ck_assert_int_eq(oldest_dropped(&b, 0), 1);
	end(&b);
}
END_TEST

START_TEST(a_full_disk_gives_up_an_eighth)
{
	struct gw_event full = {.kind = GW_EV_OBJECT_FAILED, .err = GW_ENOSPACE};
	struct bench b;

	begin(&b, 3);
	fill_store(&b);
	tick(&b, GW_NODE_KEEP_EVERY);
	ck_assert_int_eq(oldest_dropped(&b, 0), 0);
	step(&b, &full); /* at once, and without a mark */
	ck_assert_int_eq(oldest_dropped(&b, 0), OBJECTS / 8);
	end(&b);
}
END_TEST

START_TEST(a_full_small_disk_does_not_wait_for_other_hosts)
{
	const struct gw_board_disk disk = {.state = {.allowance_bytes = 15ull * MIB, .only_serves = 1}};
	struct bench b;

	begin(&b, 3);
	fill_store(&b);
	for (int i = 0; i < OBJECTS; i++)
		step(&b, &(struct gw_event){.kind = GW_EV_BLOCK_SENT, .host = 2, .object = objects[i].id});
	step(&b, &(struct gw_event){.kind = GW_EV_DISK, .disk = &disk});
	ck_assert_int_eq(oldest_dropped(&b, 0), 0); /* It makes room only for its own writes. */
	step(&b, &(struct gw_event){.kind = GW_EV_OBJECT_FAILED, .err = GW_ENOSPACE});
	ck_assert_int_eq(oldest_dropped(&b, 0), 2);
	end(&b);
}
END_TEST

START_TEST(a_full_disk_waits_until_the_store_is_known)
{
	struct gw_event full = {.kind = GW_EV_DISK_FULL};
	struct bench b;

	begin(&b, 3);
	fill_store(&b);
	gw_node_keep_later(b.n, b.now);
	step(&b, &full);
	ck_assert_int_eq(oldest_dropped(&b, 0), 0);
	tick(&b, SECOND);
	step(&b, &full);
	ck_assert_int_eq(oldest_dropped(&b, 0), OBJECTS / 8);
	end(&b);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("node");
	TCase *t = tcase_create("all");

	tcase_add_test(t, a_link_lives_while_anybody_wants_it);
	tcase_add_test(t, a_link_in_use_is_not_given_up);
	tcase_add_test(t, states_have_names);
	tcase_add_test(t, a_host_says_what_was_reported);
	tcase_add_test(t, a_starting_engine_hides_no_trouble);
	tcase_add_test(t, a_crash_is_a_trouble_for_ten_minutes_and_is_counted_for_a_day);
	tcase_add_test(t, traffic_is_counted_by_region);
	tcase_add_test(t, a_question_goes_on_once_and_answers_go_back);
	tcase_add_test(t, the_asker_counts_and_names_who_is_missing);
	tcase_add_test(t, a_flood_of_questions_leaves_room_for_others);
	tcase_add_test(t, too_many_questions_are_not_passed_on);
	tcase_add_test(t, an_island_that_is_too_large_is_logged);
	tcase_add_test(t, only_hosts_of_the_island_reach_it);
	tcase_add_test(t, a_store_over_its_mark_is_emptied_to_seven_eighths);
	tcase_add_test(t, what_somebody_asks_for_stays_a_minute);
	tcase_add_test(t, a_full_disk_gives_up_an_eighth);
	tcase_add_test(t, a_full_small_disk_does_not_wait_for_other_hosts);
	tcase_add_test(t, a_full_disk_waits_until_the_store_is_known);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
