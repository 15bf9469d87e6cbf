#include "daemon/pool/pool_steps.h"

#include <math.h>
#include <string.h>

#include "base/hex.h"
#include "daemon/pool/pool_call.h"
#include "daemon/pool/pool_request.h"
#include "gate/pick.h"
#include "io/os/clock.h"
#include "pool/rollout_counts.h"

#define WAIT_MAX_S 86400.0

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

		if (name.adapter[0] && !log->v[i].is_abandoned)
			gw_step_meter_note_newest(&pool->steps.meter, &name, gw_clock_mono_ns());
	}
	pool->steps.watched_n = 0;
	pthread_mutex_unlock(&pool->lock);
}

void gw_island_pool_end_step(struct gw_island_pool *pool, struct gw_step_record *record,
			     const struct gw_pool_watched *version)
{
	const struct gw_step_name name = name_of(record);
	struct gw_pool_steps *s = &pool->steps;
	struct gw_pool_watched *w;
	struct gw_step_load load;

	pthread_mutex_lock(&pool->lock);
	load = gw_step_meter_end_step(&s->meter, &name, record->figures[GW_STEP_STEP_S], gw_clock_mono_ns());
	record->figures[GW_STEP_ISLANDS] = s->islands;
	if (s->watched_n == GW_POOL_WATCHED_MAX)
		memmove(s->watched, s->watched + 1, --s->watched_n * sizeof *s->watched);
	w = &s->watched[s->watched_n++];
	*w = *version;
	w->was_idle = load.was_idle;
	w->verdict = GW_POOL_WAITS;
	w->has_report = !isnan(load.update_wait_s);
	w->reported_wait_s = load.update_wait_s;
	w->expects_report = load.expects_report;
	pthread_mutex_unlock(&pool->lock);
	if (pool->shown.wanted) /* A new version raises a demand of zero, but only at the next tick. */
		record->figures[GW_STEP_WANTED_ISLANDS] = pool->shown.wanted;
	record->figures[GW_STEP_ROLLOUTS] = load.rollouts;
	record->figures[GW_STEP_STALENESS_MEAN] = load.staleness_mean;
	record->figures[GW_STEP_STALENESS_MAX] = load.staleness_max;
	record->figures[GW_STEP_TOKENS] = load.tokens;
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

void gw_pool_rollout_begin(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	if (p->rollout.is_running || p->routed.is_light || gw_routing_is_evaluation(pool->routing, &p->routed))
		return;
	p->rollout.is_running = 1;
	pthread_mutex_lock(&pool->lock);
	p->rollout.job = gw_step_meter_begin_request(&pool->steps.meter, p->routed.adapter.name, gw_clock_mono_ns());
	pthread_mutex_unlock(&pool->lock);
}

/* The client gets the head of a generation's first part, whose Policy-Version covers a kept cache too. A request may
 * have become an evaluation while it waited. */
void gw_pool_rollout_reply(struct gw_pool_request *p, const struct gw_http_head *h)
{
	const struct gw_http_field *run = gw_http_find(h, "policy-run"), *version = gw_http_find(h, "policy-version");
	const struct gw_http_field *label = gw_http_find(h, "policy-adapter");
	struct gw_rollouts *origin = &p->rollout.counts;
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

/* Many clients leave as soon as they have read this event, which engines send before the end of the body. */
static int ends_with_last_event(const struct gw_pool_reply *r, size_t n)
{
	static const char last[] = "data: [DONE]\n\n";
	const size_t length = sizeof last - 1;

	return r->has_events && n >= length && !memcmp(r->content.p + n - length, last, length);
}

/* In SGLang's own route, each completion has its own count, so a part of a batch's reply does not tell the total. */
void gw_pool_rollout_content(struct gw_pool_request *p, const struct gw_pool_reply *r, size_t n)
{
	const struct gw_generation *generation = p->continuation.generation;
	const bool is_part = p->client->begun || r->has_events || !r->body.done;
	struct gw_rollouts *counts = &p->rollout.counts;

	p->rollout.is_whole |= r->body.done || ends_with_last_event(r, n);
	if (!p->rollout.is_running ||
	    (is_part && counts->completions > 1 && p->continuation.route == GW_GENERATION_SGLANG))
		return;
	counts->has_tokens |= gw_count_reply_tokens((struct gw_bytes){r->content.p, n}, &counts->tokens);
	if (!counts->has_tokens && generation && gw_generation_final_tokens(generation)) {
		counts->tokens = gw_generation_final_tokens(generation);
		counts->has_tokens = true;
	}
}

void gw_pool_rollout_end(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	if (!p->rollout.is_running)
		return;
	p->rollout.is_running = 0;
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_end_request(&pool->steps.meter, p->rollout.job, gw_clock_mono_ns());
	/* A reply that an abort has ended early is whole too, and trainers continue from its tokens. */
	if (p->rollout.has_origin && p->rollout.is_whole && p->rollout.counts.completions)
		gw_step_meter_add_rollouts(&pool->steps.meter, &p->rollout.counts, gw_clock_mono_ns());
	pthread_mutex_unlock(&pool->lock);
}

void gw_pool_count_tokens(struct gw_island_pool *pool)
{
	if (!pool->fleet.has_new_tokens)
		return;
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_add_engine_tokens(&pool->steps.meter, pool->fleet.new_tokens);
	pthread_mutex_unlock(&pool->lock);
}

/* --- the trainer's reports --- */

/* Reads a job's name, which is empty for the model. Returns false, after failing the call, if it is no name. */
static bool read_job(struct gw_pool_call *call, struct gw_bytes value, struct gw_step_name *out)
{
	char text[GW_ADAPTER_LONG_NAME_BYTES] = "";
	struct gw_adapter_name name = {0};

	if ((value.n && !gw_pick_text(value, text, sizeof text)) ||
	    (text[0] && !gw_adapter_name_parse(&name, text, strlen(text)) &&
	     !gw_adapter_name_shorten(&name, text, strlen(text)))) {
		gw_call_fail(call, 400, "adapter must be an adapter's name");
		return false;
	}
	*out = gw_step_name_of_adapter(name.name, out->version);
	return true;
}

bool gw_pool_note_reported_wait(struct gw_pool_call *call, struct gw_bytes adapter, double waited_s)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	struct gw_step_name job = {0};

	if (!read_job(call, adapter, &job))
		return false;
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_add_report(&pool->steps.meter, adapter.n ? job.adapter : NULL, waited_s);
	pthread_mutex_unlock(&pool->lock);
	return true;
}

/* Only the trainer knows whether it waited while its version was encoded and spread, or went on. */
void gw_pool_report_update(struct gw_pool_call *call)
{
	const struct gw_bytes body = {call->client->held.p, call->client->held.n};
	const double waited_s = gw_pick_real(gw_pick(body, "waited_seconds"));
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	struct gw_pool_steps *s = &pool->steps;
	struct gw_step_name name = {0};

	if (!gw_pick_count(gw_pick(body, "version"), &name.version) || !(waited_s >= 0 && waited_s <= WAIT_MAX_S)) {
		gw_call_fail(call, 400, "version must be a version's number, and waited_seconds from 0 to 86400");
		return;
	}
	if (!read_job(call, gw_pick(body, "adapter"), &name))
		return;
	pthread_mutex_lock(&pool->lock);
	gw_step_meter_add_update_report(&s->meter, &name, waited_s);
	for (struct gw_pool_watched *w = s->watched; w < s->watched + s->watched_n; w++) {
		const struct gw_step_name watched = gw_step_name_of_adapter(w->adapter, w->version);

		if (watched.version != name.version || strcmp(watched.adapter, name.adapter) != 0)
			continue;
		w->has_report = true;
		w->reported_wait_s = waited_s;
	}
	pthread_mutex_unlock(&pool->lock);
	gw_call_answer(call, 200, "{\"success\": true}");
}

/* --- GET /steps --- */

void gw_pool_answer_steps(struct gw_pool_call *call)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	char after_room[GW_PICK_QUOTED_BYTES], adapter_room[GW_PICK_QUOTED_BYTES];
	const struct gw_bytes after = gw_pick_parameter(call->query, "after", after_room);
	const struct gw_bytes adapter = gw_pick_parameter(call->query, "adapter", adapter_room);
	struct gw_step_name job = {0};
	uint64_t version = 0;
	struct gw_wr w;

	if (after.n ? !gw_pick_count(after, &version) : !adapter.n && strlen(call->query) > 1) {
		gw_call_fail(call, 400,
			     "the query may have after=N for the versions after N, and adapter=NAME for one job");
		return;
	}
	if (!read_job(call, adapter, &job))
		return;
	gw_wr_init(&w, (size_t)(GW_STEPS_MAX + 1) * GW_STEP_JSON_MAX);
	pthread_mutex_lock(&pool->lock);
	gw_step_log_json(&pool->steps.shown, adapter.n ? job.adapter : NULL, after.n ? version + 1 : 0, &w);
	pthread_mutex_unlock(&pool->lock);
	gw_call_answer_with(call, 200, &w);
}
