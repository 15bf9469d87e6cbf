#include "daemon/attach/scrub.h"

#include "base/num.h"
#include "daemon/attach/attach_inside.h"
#include "io/os/foreground.h"

#define RETRY_NS 10000000000ull /* where there is no engine */
#define POLL_NS 20000000ull
#define WAIT_MAX_NS 60000000000ull

static void again(struct gw_scrub *s, uint64_t after_ns)
{
	if (!s->attach->ending)
		(void)gw_timer_set(s->loop, &s->timer, gw_loop_now_ns(s->loop) + gw_min_u64(after_ns, s->every_ns));
}

static int slice_work(struct gw_job *job, unsigned worker)
{
	const struct gw_scrub *s = (struct gw_scrub *)(void *)job;

	(void)worker;
	return gw_proof_slice(s->group->plan, s->group->mem, s->table, &s->group->scrub_next);
}

static void slice_done(struct gw_job *job, int err)
{
	struct gw_scrub *s = (struct gw_scrub *)(void *)job;
	struct gw_attach_group *g = s->group;
	const struct gw_attach *a = g->a;
	struct gw_job *staging = g->after_slice;
	const int is_last = !err && g->scrub_next == gw_plan_tensors(g->plan);

	gw_table_free(s->table);
	g->is_reading_slice = 0;
	g->after_slice = NULL;
	g->is_suspect = !gw_attach_faulted(g) && err;
	if (err || is_last)
		g->scrub_next = 0;
	again(s, is_last ? s->every_ns : 0);
	/* Whoever has asked for a full verification must not take this for its result. */
	if (is_last && !g->dead && !a->ending && !a->scrubbing && a->cfg.hooks.scrubbed)
		a->cfg.hooks.scrubbed(a->cfg.hooks.ctx, 0, "");
	if (staging)
		staging->done(staging, g->after_slice_err);
	gw_attach_job_over(g);
}

static void begin_slice(struct gw_scrub *s, struct gw_attach_group *g)
{
	s->group = g;
	s->table = gw_table_hold(g->table);
	if (gw_workers_submit(g->a->workers, &s->job)) {
		gw_table_free(s->table);
		again(s, POLL_NS);
		return;
	}
	g->is_reading_slice = 1;
	g->jobs++;
}

static void fire(void *ctx)
{
	struct gw_scrub *s = ctx;
	struct gw_attach *a = s->attach;
	struct gw_attach_group *g = a->group;
	const uint64_t now_ns = gw_loop_now_ns(s->loop);

	if (!g) {
		again(s, RETRY_NS);
	} else if (g->is_suspect) {
		g->is_suspect = gw_attach_scrub(a, NULL) != 0;
		again(s, g->is_suspect ? POLL_NS : s->every_ns);
	} else if (gw_yield_decide(&s->yield, gw_foreground_demand(now_ns), now_ns) || a->scrubbing || g->faulted ||
		   gw_engine_state(a->engine) != GW_ENGINE_SERVING || now_ns < g->no_slice_until_ns) {
		again(s, POLL_NS);
	} else {
		begin_slice(s, g);
	}
}

void gw_scrub_begin(struct gw_scrub *s, struct gw_loop *loop, struct gw_attach *attach, uint64_t every_ns)
{
	*s = (struct gw_scrub){.job = {.work = slice_work, .done = slice_done}, .loop = loop, .attach = attach,
			       .every_ns = every_ns, .timer = {.fire = fire, .ctx = s},
			       .yield = {.max_ns = (int64_t)gw_min_u64(every_ns, WAIT_MAX_NS)}};
	(void)gw_yield_decide(&s->yield, 0, gw_loop_now_ns(loop));
	if (every_ns)
		again(s, every_ns);
}

void gw_scrub_end(struct gw_scrub *s)
{
	if (s->loop)
		gw_timer_stop(s->loop, &s->timer);
}
