/* Hosts with real sockets make tunnels. The member tables are made up, and the test takes the descriptors. */
#include <zmq.h>

#include "daemon/tunnel/tunnels.h"
#include "tests/unit/layers/io/zmq_host.h"
#include "wire/follows.h"

enum { ENDS_MAX = 16, SEVERAL_POLLS_MS = 700 };

struct ends {
	struct gw_tunnel_end v[ENDS_MAX];
	unsigned gate[ENDS_MAX], n;
};

struct member {
	struct host host;
	struct gw_member self;
	struct gw_member_record *record;
	struct gw_roster roster;
	struct gw_tunnels *tunnels;
	struct gw_roster_entry *entry; /* of the other member, in this one's table */
	const char *other_address;
	uint64_t follows;
	struct ends at_pool, at_gates;
};

static struct gw_loop *loop;
static struct member pool, island;
static int descriptors_before;

static const char *address_of(void *ctx, const uint8_t identity[GW_IDENTITY_BYTES])
{
	(void)identity;
	return ((struct member *)ctx)->other_address;
}

static void take(struct ends *ends, unsigned gate, const struct gw_tunnel_end *end)
{
	ck_assert_uint_lt(ends->n, ENDS_MAX);
	ends->gate[ends->n] = gate;
	ends->v[ends->n++] = *end;
}

static void to_pool(void *ctx, const struct gw_tunnel_end *end)
{
	take(&((struct member *)ctx)->at_pool, 0, end);
}

static void to_gate(void *ctx, unsigned gate, const struct gw_tunnel_end *end)
{
	take(&((struct member *)ctx)->at_gates, gate, end);
}

static void create(struct member *m, const char *name, uint32_t roles, int listens)
{
	struct gw_member_record r = {
		.name = name, .region = "eu", .island = name, .roles = roles, .expires_ns = UINT64_MAX};

	memset(m, 0, sizeof *m);
	host_begin(&m->host, loop, listens);
	memcpy(r.identity, m->host.keys.curve_pk, sizeof r.identity);
	memcpy(r.curve, m->host.keys.curve_pk, sizeof r.curve);
	m->self.address_count = listens != 0;
	m->self.addresses[0].scope = GW_SCOPE_ANY;
	ck_assert_int_eq(gw_member_record_new(&r, &m->record), 0);
	ck_assert_int_eq(gw_roster_init(&m->roster, 1, m->record), 0);
}

static void start(struct member *m, const char *pool_policy, const char *gate_policy, unsigned gates)
{
	const struct gw_tunnels_config c = {loop, m->host.peers, &m->roster, &m->self, pool_policy, gate_policy, gates,
					    m,	  address_of,	 to_pool,    to_gate,  NULL,	    NULL};

	m->follows = gw_tunnels_follows(pool_policy, gate_policy);
	ck_assert_int_eq(gw_tunnels_new(&m->tunnels, &c), 0);
}

static void introduce(struct member *to, const struct member *other)
{
	ck_assert_int_eq(gw_net_admit(to->host.net, other->record->curve), 0);
	ck_assert_int_eq(gw_roster_add(&to->roster, other->record, GW_MEMBER_ALIVE, 1, &to->entry), 0);
	to->entry->follows = other->follows;
	to->other_address = other->host.at[GW_CHANNEL_BULK];
}

static void meet(const char *pool_policy, const char *gate_policy, unsigned gates)
{
	start(&pool, pool_policy, "", 0);
	start(&island, "", gate_policy, gates);
	introduce(&pool, &island);
	introduce(&island, &pool);
}

static void create_both(int pool_listens, int island_listens)
{
	create(&pool, "trainer", GW_ROLE_SEED, pool_listens);
	create(&island, "gpu", GW_ROLE_ISLAND, island_listens);
}

static void destroy(struct member *m)
{
	gw_tunnels_free(m->tunnels);
	for (unsigned i = 0; i < m->at_pool.n; i++)
		(void)close(m->at_pool.v[i].fd);
	for (unsigned i = 0; i < m->at_gates.n; i++)
		(void)close(m->at_gates.v[i].fd);
	host_end(&m->host);
	gw_roster_free(&m->roster);
	gw_member_record_unref(m->record);
}

static void setup(void)
{
	descriptors_before = descriptors();
	ck_assert_int_eq(gw_loop_new(&loop, NULL), 0);
}

static void teardown(void)
{
	destroy(&pool);
	destroy(&island);
	gw_loop_free(loop);
	ck_assert_int_eq(descriptors(), descriptors_before);
}

/* Exactly these bytes arrive, so none of the handover's were left over and libzmq has taken none. */
static void pass_bytes(int from, int to)
{
	char got[16];
	ssize_t n;

	ck_assert_int_eq(send(from, "godwit", 6, MSG_NOSIGNAL), 6);
	TURN_UNTIL(loop, (n = recv(to, got, sizeof got, MSG_DONTWAIT)) >= 0);
	ck_assert_int_eq(n, 6);
	ck_assert_mem_eq(got, "godwit", 6);
}

/* The gate's end has exactly one counterpart, and the two are connected. */
static void check_tunnel(const struct gw_tunnel_end *gate, const struct ends *at_pool)
{
	unsigned found = 0;

	for (const struct gw_tunnel_end *end = at_pool->v; end < at_pool->v + at_pool->n; end++) {
		if (memcmp(end->secret, gate->secret, sizeof end->secret) != 0)
			continue;
		found++;
		ck_assert_int_eq(end->dialled, !gate->dialled);
		pass_bytes(end->fd, gate->fd);
		pass_bytes(gate->fd, end->fd);
	}
	ck_assert_uint_eq(found, 1);
}

static void wait_for_tunnels(unsigned n)
{
	TURN_UNTIL(loop, pool.at_pool.n >= n && island.at_gates.n >= n);
}

static void expect_tunnels(unsigned n)
{
	wait_for_tunnels(n);
	turn_for(loop, SEVERAL_POLLS_MS);
	ck_assert_uint_eq(pool.at_pool.n, n);
	ck_assert_uint_eq(island.at_gates.n, n);
}

/* In the last case, the island's filter does not show its policy, so the pool tries each. */
START_TEST(a_pool_learns_the_precision_of_each_gate)
{
	create_both(_i == 0, _i != 0);
	start(&pool, "qwen,qwen.fp8,qwen.nvfp4", "", 0);
	start(&island, "", "qwen.fp8", 1);
	island.follows |= _i == 2 ? UINT64_MAX : 0;
	introduce(&pool, &island);
	introduce(&island, &pool);
	wait_for_tunnels(1);
	ck_assert_uint_eq(pool.at_pool.v[0].precision, 1);
}
END_TEST

/* Both can be dialled, only the pool, or only the island. */
START_TEST(each_gate_gets_one_tunnel_and_a_broken_one_is_replaced)
{
	unsigned gates = 0;

	create_both(_i != 2, _i != 1);
	meet("qwen", "qwen", 3);
	expect_tunnels(3);
	for (unsigned i = 0; i < 3; i++) {
		check_tunnel(&island.at_gates.v[i], &pool.at_pool);
		gates |= 1U << island.at_gates.gate[i];
		ck_assert_int_eq(island.at_gates.v[i].dialled, _i != 2);
		ck_assert_str_eq(island.at_gates.v[i].host, "trainer");
		ck_assert_str_eq(pool.at_pool.v[i].island, "gpu");
	}
	ck_assert_uint_eq(gates, 7);
	ck_assert_int_eq(shutdown(island.at_gates.v[1].fd, SHUT_RDWR), 0);
	wait_for_tunnels(4);
	ck_assert_uint_eq(island.at_gates.gate[3], island.at_gates.gate[1]);
	check_tunnel(&island.at_gates.v[3], &pool.at_pool);
	check_tunnel(&island.at_gates.v[0], &pool.at_pool);
}
END_TEST

/* The island's own attempt hangs at a port that never answers, as behind a firewall. */
START_TEST(the_pool_dials_an_island_that_does_not_come)
{
	struct sockaddr_in in = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	const int silent = socket(AF_INET, SOCK_STREAM, 0);
	socklen_t n = sizeof in;

	ck_assert(!bind(silent, (struct sockaddr *)&in, n) && !listen(silent, 8));
	ck_assert(!getsockname(silent, (struct sockaddr *)&in, &n));
	create_both(1, 1);
	(void)snprintf(pool.host.at[GW_CHANNEL_BULK], GW_NET_ENDPOINT_MAX, "127.0.0.1:%d", ntohs(in.sin_port));
	meet("qwen", "qwen", 1);
	wait_for_tunnels(1);
	ck_assert(pool.at_pool.v[0].dialled);
	check_tunnel(&island.at_gates.v[0], &pool.at_pool);
	(void)close(silent);
}
END_TEST

START_TEST(tunnels_and_links_do_not_disturb_each_other)
{
	create_both(1, 0);
	meet("qwen", "qwen", 1);
	link_to(&island.host, &pool.host);
	TURN_UNTIL(loop, linked(&pool.host, &island.host));
	wait_for_tunnels(1);
	ck_assert_int_eq(send_to(&pool.host, &island.host, GW_CHANNEL_BULK, "block"), 0);
	TURN_UNTIL(loop, island.host.frames);
	ck_assert(!pool.host.frames && !pool.host.bads && !pool.host.downs);
	gw_peers_disconnect(island.host.peers, pool.record->curve);
	TURN_UNTIL(loop, !gw_peers_linked(pool.host.peers, island.record->curve, GW_CHANNEL_BULK));
	check_tunnel(&island.at_gates.v[0], &pool.at_pool);
}
END_TEST

static uint64_t handshakes(const struct member *m)
{
	struct gw_net_counts counts;

	gw_net_counts(m->host.net, &counts);
	return counts.admitted;
}

/* The seed follows everything, and has no pool or one for another policy. */
START_TEST(a_host_without_that_pool_is_asked_once_in_each_incarnation)
{
	create_both(1, 0);
	meet(_i ? "llama" : "", "qwen", 1);
	island.entry->follows = GW_FOLLOWS_ALL;
	TURN_UNTIL(loop, handshakes(&pool));
	expect_tunnels(0);
	ck_assert_uint_eq(handshakes(&pool), 1);
	gw_tunnels_free(pool.tunnels);
	start(&pool, "qwen", "", 0);
	gw_roster_set(&island.roster, island.entry, GW_MEMBER_ALIVE, 2);
	wait_for_tunnels(1);
}
END_TEST

/* This bulk socket has no routing id. */
START_TEST(a_host_that_does_not_offer_tunnels_is_sent_nothing)
{
	void *older;
	char byte;

	create_both(0, 0);
	ck_assert_int_eq(gw_net_socket(pool.host.net, GW_NET_BULK_IN, NULL, &older, NULL), 0);
	ck_assert_int_eq(gw_net_bind(older, "tcp://127.0.0.1:*", NULL), 0);
	ck_assert_int_eq(gw_net_bound(older, pool.host.at[GW_CHANNEL_BULK]), 0);
	meet("", "qwen", 1);
	island.entry->follows = GW_FOLLOWS_ALL;
	TURN_UNTIL(loop, handshakes(&pool));
	expect_tunnels(0);
	ck_assert_uint_eq(handshakes(&pool), 1);
	ck_assert_int_eq(zmq_recv(older, &byte, 1, ZMQ_DONTWAIT), -1);
	ck_assert_int_eq(zmq_close(older), 0);
}
END_TEST

/* Bit 0 says which end lacks its role, and bit 1 which end can be dialled. */
START_TEST(each_end_needs_its_role_whoever_dials)
{
	const int pool_lacks = _i & 1, pool_listens = _i & 2;

	create(&pool, "trainer", pool_lacks ? GW_ROLE_ISLAND | GW_ROLE_RELAY : GW_ROLE_SEED, pool_listens);
	create(&island, "gpu", pool_lacks ? GW_ROLE_ISLAND : GW_ROLE_SEED | GW_ROLE_RELAY, !pool_listens);
	meet("qwen", "qwen", 1);
	if (pool_lacks == !pool_listens)
		TURN_UNTIL(loop, handshakes(pool_listens ? &pool : &island));
	expect_tunnels(0);
}
END_TEST

/* Bit 0 says which side notices, and bit 1 whether the other was revoked or has expired. */
START_TEST(a_member_that_is_out_loses_its_tunnels)
{
	struct member *m = _i & 1 ? &pool : &island;

	create_both(1, 1);
	meet("qwen", "qwen", 1);
	wait_for_tunnels(1);
	if (_i & 2) {
		m->other_address = NULL;
		gw_tunnels_expel(m->tunnels, m->entry->record->curve);
		ck_assert(is_closed(_i & 1 ? pool.at_pool.v[0].fd : island.at_gates.v[0].fd));
	} else {
		m->entry->record->expires_ns = 1;
	}
	TURN_UNTIL(loop, is_closed(pool.at_pool.v[0].fd) && is_closed(island.at_gates.v[0].fd));
	expect_tunnels(1);
}
END_TEST

START_TEST(a_host_connects_its_own_gates_to_its_own_pool)
{
	create(&pool, "both", GW_ROLE_SEED | GW_ROLE_ISLAND, 0);
	create(&island, "two-policies", GW_ROLE_SEED | GW_ROLE_ISLAND, 0);
	start(&pool, "qwen", "qwen", 2);
	start(&island, "qwen", "llama", 2);
	TURN_UNTIL(loop, pool.at_gates.n == 2);
	ck_assert_int_eq(shutdown(pool.at_pool.v[1].fd, SHUT_RDWR), 0);
	TURN_UNTIL(loop, pool.at_gates.n == 3);
	ck_assert_uint_eq(pool.at_gates.gate[2], 1);
	check_tunnel(&pool.at_gates.v[0], &pool.at_pool);
	check_tunnel(&pool.at_gates.v[2], &pool.at_pool);
	ck_assert_uint_eq(island.at_gates.n, 0);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("tunnels");
	TCase *t = tcase_create("all");

	tcase_set_timeout(t, 30);
	tcase_add_checked_fixture(t, setup, teardown);
	tcase_add_loop_test(t, each_gate_gets_one_tunnel_and_a_broken_one_is_replaced, 0, 3);
	tcase_add_loop_test(t, a_pool_learns_the_precision_of_each_gate, 0, 3);
	tcase_add_test(t, the_pool_dials_an_island_that_does_not_come);
	tcase_add_test(t, tunnels_and_links_do_not_disturb_each_other);
	tcase_add_loop_test(t, a_host_without_that_pool_is_asked_once_in_each_incarnation, 0, 2);
	tcase_add_test(t, a_host_that_does_not_offer_tunnels_is_sent_nothing);
	tcase_add_loop_test(t, each_end_needs_its_role_whoever_dials, 0, 4);
	tcase_add_loop_test(t, a_member_that_is_out_loses_its_tunnels, 0, 4);
	tcase_add_test(t, a_host_connects_its_own_gates_to_its_own_pool);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
