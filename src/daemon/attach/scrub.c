#include "daemon/attach/scrub.h"

#include "base/num.h"
#include "io/os/foreground.h"

#define RETRY_NS 10000000000ull /* where there is no engine, or it has something else to do */

static void again(struct gw_scrub *s, uint64_t after_ns)
{
	(void)gw_timer_set(s->loop, &s->timer, gw_loop_now_ns(s->loop) + after_ns);
}

static void fire(void *ctx)
{
	struct gw_scrub *s = ctx;
	const uint64_t now_ns = gw_loop_now_ns(s->loop);

	if (gw_yield_decide(&s->yield, gw_foreground_is_active(now_ns), now_ns))
		again(s, gw_min_u64(GW_YIELD_LINGER_NS, s->every_ns));
	else
		again(s, gw_attach_scrub(s->attach, NULL) ? gw_min_u64(RETRY_NS, s->every_ns) : s->every_ns);
}

void gw_scrub_begin(struct gw_scrub *s, struct gw_loop *loop, struct gw_attach *attach, uint64_t every_ns)
{
	*s = (struct gw_scrub){loop, attach, every_ns, {.fire = fire, .ctx = s}, {.max_ns = (int64_t)every_ns}};
	(void)gw_yield_decide(&s->yield, 0, gw_loop_now_ns(loop));
	if (every_ns)
		again(s, every_ns);
}

void gw_scrub_end(struct gw_scrub *s)
{
	if (s->loop)
		gw_timer_stop(s->loop, &s->timer);
}
