#include "daemon/pool/pool_steps.h"

#include <string.h>

#include "base/hex.h"
#include "daemon/pool/pool_call.h"
#include "daemon/pool/pool_request.h"
#include "gate/pick.h"
#include "io/os/clock.h"

/* --- on the daemon's thread --- */

static struct gw_step_name name_of(const struct gw_step_record *record)
{
	struct gw_step_name name = {.version = record->version};

	memcpy(name.adapter, record->adapter, sizeof name.adapter);
	return name;
}

void gw_island_pool_begin_steps(struct gw_island_pool *pool, const struct gw_step_log *log, uint64_t newest)
{
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_begin(&pool->steps.meter, log->run, newest, gw_clock_mono_ns());
	for (size_t i = 0; i < log->n; i++) {
		const struct gw_step_name name = name_of(&log->v[i]);

		if (name.adapter[0] && !gw_step_is_inherited(log, &log->v[i]))
			gw_step_meter_note_newest(&pool->steps.meter, &name);
	}
	pool->steps.watched_n = 0;
	pthread_mutex_unlock(&pool->lock);
}

void gw_island_pool_end_step(struct gw_island_pool *pool, struct gw_step_record *record,
			     const struct gw_pool_watched *version)
{
	const struct gw_step_name name = name_of(record);
	struct gw_pool_steps *s = &pool->steps;
	struct gw_step_load load;

	pthread_mutex_lock(&pool->lock);
	load = gw_step_meter_end_step(&s->meter, &name, record->figures[GW_STEP_STEP_S], gw_clock_mono_ns());
	record->figures[GW_STEP_ISLANDS] = s->islands;
	if (s->watched_n == GW_POOL_WATCHED_MAX)
		memmove(s->watched, s->watched + 1, --s->watched_n * sizeof *s->watched);
	s->watched[s->watched_n] = *version;
	s->watched[s->watched_n].was_idle = !s->meter.busy_since_ns;
	s->watched[s->watched_n++].verdict = GW_POOL_WAITS;
	pthread_mutex_unlock(&pool->lock);
	if (pool->shown.wanted) /* A new version raises a demand of zero, but only at the next tick. */
		record->figures[GW_STEP_WANTED_ISLANDS] = pool->shown.wanted;
	record->figures[GW_STEP_ROLLOUTS] = load.rollouts;
	record->figures[GW_STEP_STALENESS_MEAN] = load.staleness_mean;
	record->figures[GW_STEP_STALENESS_MAX] = load.staleness_max;
	record->figures[GW_STEP_TOKENS_PER_S] = load.tokens_per_s;
	record->figures[GW_STEP_ROLLOUT_WAIT_S] = load.rollout_wait_s;
}

void gw_island_pool_judge_step(struct gw_island_pool *pool, struct gw_pool_watched *version)
{
	version->verdict = GW_POOL_ABSTAINS;
	pthread_mutex_lock(&pool->lock);
	for (size_t i = 0; i < pool->steps.watched_n; i++)
		if (pool->steps.watched[i].serial == version->serial)
			*version = pool->steps.watched[i];
	pthread_mutex_unlock(&pool->lock);
}

void gw_island_pool_show_steps(struct gw_island_pool *pool, const struct gw_step_log *log)
{
	struct gw_pool_steps *s = &pool->steps;
	size_t kept = 0;

	pthread_mutex_lock(&pool->lock);
	s->shown = *log;
	for (size_t i = 0; i < s->watched_n; i++) {
		const struct gw_step_record *record = gw_step_log_at(&s->shown, s->watched[i].serial);

		if (record && !record->is_complete)
			s->watched[kept++] = s->watched[i];
	}
	s->watched_n = kept;
	pthread_mutex_unlock(&pool->lock);
}

/* --- rollouts --- */

static void count_running(struct gw_island_pool *pool, int change)
{
	struct gw_pool_steps *s = &pool->steps;
	const int was_busy = s->running != 0;

	s->running += (uint64_t)change;
	if (was_busy == (s->running != 0))
		return;
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_set_busy(&s->meter, !was_busy, gw_clock_mono_ns());
	pthread_mutex_unlock(&pool->lock);
}

void gw_pool_rollout_begin(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	if (p->rollout.is_running || p->routed.is_light || gw_routing_is_evaluation(pool->routing, &p->routed))
		return;
	p->rollout.is_running = 1;
	count_running(pool, 1);
}

/* The client gets the head of a generation's first part, whose Policy-Version covers a kept cache too. A request may
 * have become an evaluation while it waited. */
void gw_pool_rollout_reply(struct gw_pool_request *p, const struct gw_http_head *h)
{
	const struct gw_http_field *run = gw_http_find(h, "policy-run"), *version = gw_http_find(h, "policy-version");
	const struct gw_http_field *label = gw_http_find(h, "policy-adapter");
	struct gw_rollout_origin *origin = &p->rollout.origin;
	char digits[2 * sizeof origin->run + 1] = "";
	struct gw_adapter_name adapter;

	if (h->status != 200 || !run || run->value.n != sizeof digits - 1 || !version)
		return;
	if (gw_routing_is_evaluation(gw_island_pool_of(p->client)->routing, &p->routed))
		return;
	memcpy(digits, run->value.p, run->value.n);
	if (label && gw_adapter_name_parse(&adapter, label->value.p, label->value.n))
		origin->adapter = gw_step_name_of_adapter(adapter.name, adapter.version);
	p->rollout.has_origin = !gw_unhex(origin->run, sizeof origin->run, digits) &&
				gw_pick_digits(version->value.p, version->value.n, INT64_MAX, &origin->version);
}

void gw_pool_rollout_end(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	if (!p->rollout.is_running)
		return;
	p->rollout.is_running = 0;
	count_running(pool, -1);
	/* A reply that an abort has ended early is whole too, and trainers continue from its tokens. */
	if (!p->rollout.has_origin || !p->rollout.is_whole)
		return;
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_add_rollout(&pool->steps.meter, &p->rollout.origin);
	pthread_mutex_unlock(&pool->lock);
}

void gw_pool_count_tokens(struct gw_island_pool *pool)
{
	if (!pool->fleet.has_new_tokens)
		return;
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_add_tokens(&pool->steps.meter, pool->fleet.new_tokens);
	pthread_mutex_unlock(&pool->lock);
}

void gw_pool_note_reported_wait(struct gw_island_pool *pool, double waited_s)
{
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_add_report(&pool->steps.meter, waited_s);
	pthread_mutex_unlock(&pool->lock);
}

/* --- GET /steps --- */

void gw_pool_answer_steps(struct gw_pool_call *call)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	const int has_query = strlen(call->query) > 1;
	char given[GW_PICK_QUOTED_BYTES];
	uint64_t after = 0;
	struct gw_wr w;

	if (has_query && !gw_pick_count(gw_pick_parameter(call->query, "after", given), &after)) {
		gw_call_fail(call, 400, "the query must be empty, or after=N for the versions after N");
		return;
	}
	gw_wr_init(&w, (size_t)(GW_STEPS_MAX + 1) * GW_STEP_JSON_MAX);
	pthread_mutex_lock(&pool->lock);
	gw_step_log_json(&pool->steps.shown, has_query ? after + 1 : 0, &w);
	pthread_mutex_unlock(&pool->lock);
	gw_call_answer_with(call, 200, &w);
}
