/* Whatever happens at whatever moment. */
#include <stdlib.h>

#include "swarm_net.h"

enum { KIB = 1024 };

static struct net net;

/* Random kills and restarts at any moment: everybody ends whole, and only what was in flight is fetched again. */
static uint64_t stormy(uint64_t seed)
{
	uint64_t trace, waste = 0;
	struct gw_rng rng;
	int i, round, killed = -1;

	gw_rng_init(&rng, seed);
	net_init(&net, seed);
	for (i = 0; i < 12; i++)
		net_add(&net, i / 4);
	net_meet(&net);
	net_object(&net, 0, 128 + (uint32_t)gw_rng_below(&rng, 200), 0, 64 * KIB);
	net_give(&net, 0, 0, net.objects[0].pieces);
	net_want_all(&net, 0);
	for (round = 0; round < 8; round++) {
		net_run(&net, 0, net.now + gw_rng_below(&rng, 300) * NET_MS);
		if (killed >= 0) {
			net_restart(&net, killed);
			net_want(&net, killed, 0, 1);
			killed = -1;
		} else {
			killed = 1 + (int)gw_rng_below(&rng, 11);
			net_kill(&net, killed);
			if (gw_rng_below(&rng, 2))
				net_suspect(&net, killed);
			net_run(&net, 0, net.now + gw_rng_below(&rng, 500) * NET_MS);
			net_down(&net, killed);
		}
	}
	ck_assert_msg(net_run(&net, 0, net.now + 120 * NET_S), "seed %llu", (unsigned long long)seed);
	for (i = 0; i < 12; i++)
		waste += net_count(&net, i, 0).duplicate_bytes;
	ck_assert_msg(waste <= net_payload(&net, 0), "seed %llu: %llu duplicate bytes", (unsigned long long)seed,
		      (unsigned long long)waste);
	trace = net.trace;
	net_free(&net);
	return trace;
}

START_TEST(kills_at_any_moment)
{
	uint64_t seed;

	for (seed = 100; seed < 120; seed++)
		stormy(seed);
}
END_TEST

START_TEST(a_seed_replays)
{
	ck_assert_uint_eq(stormy(7), stormy(7));
	ck_assert_uint_ne(stormy(7), stormy(8));
}
END_TEST

TCase *swarm_storm_case(void)
{
	TCase *t = tcase_create("storms");

	tcase_add_test(t, kills_at_any_moment);
	tcase_add_test(t, a_seed_replays);
	tcase_set_timeout(t, 120);
	return t;
}
