#include "io/zmq/throttle.h"

#include <string.h>

#include "base/log.h"

#define PERIOD_NS 500000000ull
enum { PERIODS_MAX = 4 };

void gw_throttle_init(struct gw_throttle *t, uint64_t seed)
{
	*t = (struct gw_throttle){.listener = -1};
	gw_rng_init(&t->rng, seed);
}

void gw_throttle_tick(struct gw_throttle *t, uint64_t now_ns)
{
	if (now_ns < t->end_ns)
		return;
	t->failures = 0;
	while (t->ignored_n)
		(void)gw_tcp_ignore(t->listener, &t->ignored[--t->ignored_n], 0);
}

static int is_ignored(const struct gw_throttle *t, const struct gw_tcp_end *from)
{
	for (size_t i = 0; i < t->ignored_n; i++)
		if (t->ignored[i].six == from->six &&
		    !memcmp(t->ignored[i].network, from->network, sizeof from->network))
			return 1;
	return 0;
}

static void ignore(struct gw_throttle *t, const struct gw_tcp_end *from)
{
	int err = gw_tcp_ignore(t->listener, from, 1);

	if (!err) {
		t->ignored[t->ignored_n++] = *from;
	} else if (!t->warned) {
		t->warned = 1;
		GW_LOG(throttle_missing, "error", gw_err_text(err), NULL);
	}
}

void gw_throttle_failed(struct gw_throttle *t, const struct gw_tcp_end *from, uint64_t now_ns)
{
	gw_throttle_tick(t, now_ns);
	if (!t->failures++)
		t->end_ns = now_ns + PERIOD_NS / 2 + gw_rng_below(&t->rng, PERIOD_NS);
	/* Those who were already in when the limit was reached are paid for with time; not without end. */
	if (t->failures > GW_THROTTLE_FAILURES && t->failures <= PERIODS_MAX * GW_THROTTLE_FAILURES)
		t->end_ns += PERIOD_NS / GW_THROTTLE_FAILURES;
	/* Of one that was over before anybody looked, the network is not known. */
	if (t->failures > GW_THROTTLE_FAILURES && from->socket && t->ignored_n < GW_THROTTLE_NETWORKS &&
	    t->listener >= 0 && !is_ignored(t, from))
		ignore(t, from);
}
