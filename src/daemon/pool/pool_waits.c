#include "daemon/pool/pool_waits.h"

#include <stdio.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/pool/pool_update.h"
#include "io/os/clock.h"
#include "pool/json_text.h"
#include "report/out.h"

/* A round of `godwit wait` takes up to three seconds. One that is silent for longer is frozen. */
#define COMMAND_LASTS_NS UINT64_C(5000000000)

/* --- calls --- */

static void describe_update(const struct gw_update *u, struct gw_pool_waiter *w)
{
	w->is.kind = GW_WAITER_UPDATE;
	if (u->withdraws) {
		w->is.kind = GW_WAITER_CALL;
		w->is.awaited = u->question ? GW_AWAITS_PUBLISHER : GW_AWAITS_REQUESTS;
		return;
	}
	if (u->has_version || u->is_published)
		w->is.version = u->is_abandoned ? gw_island_pool_of(u->call->client)->fleet.newest : u->version;
	(void)snprintf(w->is.adapter, sizeof w->is.adapter, "%s", u->adapter);
	if (u->lookup)
		w->is.awaited = GW_AWAITS_FILE_SYSTEM;
	else if (!u->is_published)
		w->is.awaited = GW_AWAITS_PUBLISHER;
	w->is.share = (double)gw_max_u64(gw_island_pool_of(u->call->client)->settings.update_share, 1) / 100;
	w->has_run = true;
	memcpy(w->run, u->run, sizeof w->run);
}

static struct gw_pool_waiter waiter_of_call(const struct gw_pool_call *call)
{
	struct gw_pool_waiter w = {.is = {.kind = call->pauses ? GW_WAITER_PAUSE : GW_WAITER_CALL,
					  .awaited = GW_AWAITS_ISLANDS,
					  .count = 1,
					  .waited_ns = gw_call_now_ns(call) - call->began_ns,
					  .version = GW_WAIT_NO_VERSION}};

	if (call->update)
		describe_update(call->update, &w);
	else if (call->pauses)
		w.is.awaited = call->aborts ? GW_AWAITS_ABORT : GW_AWAITS_REPLIES;
	else if (call->errands || !call->probed_ns)
		w.is.awaited = GW_AWAITS_ANSWER;
	if (call->answer)
		w.is.awaited = GW_AWAITS_DISK;
	return w;
}

void gw_pool_explain_call(const struct gw_pool_call *call, char sentence[GW_WAIT_SENTENCE_BYTES])
{
	struct gw_pool_waiter w = waiter_of_call(call);

	gw_waiter_judge(&w, &gw_island_pool_of(call->client)->fleet);
	gw_wait_sentence(&w.verdict, sentence);
}

void gw_pool_explain_request(const struct gw_island_pool *pool, const struct gw_routed *q, char *text, size_t cap)
{
	struct gw_pool_waiter w = gw_waiter_of_request(&pool->fleet, q, gw_loop_now_ns(pool->front.loop));
	const size_t n = strlen(text);

	gw_waiter_judge(&w, &pool->fleet);
	if (!w.verdict.is_met)
		(void)snprintf(text + n, cap - n, ", because %s; %s", w.verdict.cause, w.verdict.remedy);
}

/* Returns what the requests wait for that a pause holds. */
static enum gw_awaited add_calls(struct gw_island_pool *pool)
{
	enum gw_awaited end_of_pause = gw_pool_overdue_pause_ns(pool) ? GW_AWAITS_OVERDUE_RESUME : GW_AWAITS_RESUME;

	for (const struct gw_pool_call *call = pool->calls; call; call = call->next_waiting) {
		const struct gw_pool_waiter w = waiter_of_call(call);

		if (call->update || call->pauses)
			end_of_pause = GW_AWAITS_UPDATE;
		/* Every call saves before it answers, so the disk is to blame only if that alone takes long. */
		if (call->answer && gw_call_now_ns(call) < call->saving_ns + GW_WAIT_QUIET_NS)
			continue;
		if (!call->probed_ns || w.is.waited_ns > GW_PROBE_NS)
			gw_waiters_add(&pool->waits.waiters, &w);
	}
	return end_of_pause;
}

/* --- the others --- */

/* The routing has not seen these requests, whose bodies are unread. */
static void add_unread_requests(struct gw_island_pool *pool, uint64_t now_ns)
{
	struct gw_pool_waiter w = {.is = {.kind = GW_WAITER_REQUESTS,
					  .awaited = GW_AWAITS_MEMORY,
					  .count = 1,
					  .version = GW_WAIT_NO_VERSION}};

	for (int is_evaluation = 0; is_evaluation <= 1; is_evaluation++) {
		for (const struct gw_front_client *c = TAILQ_FIRST(&pool->front.queues[is_evaluation]); c;
		     c = TAILQ_NEXT(c, in_queue)) {
			w.is.waited_ns = now_ns - c->queued_ns;
			gw_waiters_add(&pool->waits.waiters, &w);
		}
	}
}

static bool is_published(const struct gw_island_pool *pool, const struct gw_waiter *w)
{
	const struct gw_adapter_history *h = gw_adapter_list_find(&pool->adapters[0], w->adapter);

	if (w->adapter[0])
		return h && h->v[h->n - 1].version >= w->version;
	return pool->fleet.any_newest && pool->fleet.newest >= w->version;
}

/* The caller has the lock. */
static void add_commands(struct gw_island_pool *pool)
{
	const uint64_t now_ns = gw_clock_mono_ns();

	for (struct gw_pool_command *c = pool->waits.commands; c < pool->waits.commands + GW_POOL_COMMANDS_MAX; c++) {
		if (c->who && now_ns > c->heard_ns + COMMAND_LASTS_NS)
			c->who = 0;
		if (!c->who)
			continue;

		struct gw_pool_waiter w = {.is = c->is};

		w.is.waited_ns = now_ns - c->began_ns;
		w.is.awaited = is_published(pool, &c->is) ? GW_AWAITS_ISLANDS : GW_AWAITS_TRAINER;
		gw_waiters_add(&pool->waits.waiters, &w);
		gw_waiter_judge(&w, &pool->fleet);
		c->reason[0] = 0;
		if (!w.verdict.is_met && w.is.awaited == GW_AWAITS_ISLANDS) /* The command sees a publication first. */
			(void)snprintf(c->reason, sizeof c->reason, "%s; %s", w.verdict.cause, w.verdict.remedy);
	}
}

/* --- showing --- */

/* A trainer without a hook of ours has only this log. It gets a line whenever the most urgent wait's reason changes. */
static void log_change(struct gw_pool_waits *waits)
{
	const struct gw_wait_verdict *first = &waits->waiters.v[0].verdict;
	char sentence[GW_WAIT_SENTENCE_BYTES];

	if (!waits->waiters.n || first->outlook == GW_OUTLOOK_ROUTINE) {
		waits->logged_reason = nullptr;
		return;
	}
	if (first->reason == waits->logged_reason && first->outlook == waits->logged_outlook)
		return;
	waits->logged_reason = first->reason;
	waits->logged_outlook = first->outlook;
	gw_wait_sentence(first, sentence);
	if (first->outlook == GW_OUTLOOK_STUCK)
		GW_LOG(pool_wait_stuck, "reason", sentence, NULL);
	else
		GW_LOG(pool_waits, "reason", sentence, NULL);
}

void gw_pool_review_waits(struct gw_island_pool *pool)
{
	const uint64_t now_ns = gw_loop_now_ns(pool->front.loop);
	struct gw_waiters *ws = &pool->waits.waiters;
	enum gw_awaited end_of_pause;
	struct gw_wr list;

	pool->waits.has_changed = false;
	gw_waiters_begin(ws);
	end_of_pause = add_calls(pool);
	add_unread_requests(pool, now_ns);
	pthread_mutex_lock(&pool->lock);
	add_commands(pool);
	pthread_mutex_unlock(&pool->lock);
	gw_waiters_finish(ws, &pool->fleet, end_of_pause, now_ns);
	gw_wr_init(&list, GW_RECORD_WAITS_MAX);
	for (uint32_t i = 0; i < ws->n; i++)
		gw_wait_list_add(&list, &ws->v[i].is, &ws->v[i].verdict);
	pthread_mutex_lock(&pool->lock);
	gw_wr_free(&pool->waits.list);
	pool->waits.list = list;
	pthread_mutex_unlock(&pool->lock);
	log_change(&pool->waits);
}

void gw_pool_review_stuck_waits(struct gw_island_pool *pool)
{
	if (pool->waits.waiters.n && pool->waits.waiters.v[0].verdict.outlook == GW_OUTLOOK_STUCK)
		gw_pool_review_waits(pool);
}

void gw_pool_answer_waits(struct gw_pool_call *call)
{
	struct gw_wr body;

	/* Only this thread changes the list, so it needs no lock. */
	gw_wr_init(&body, GW_CALL_ANSWER_MAX);
	gw_out(&body, nullptr, "{");
	gw_wait_list_out(&body, gw_written(&gw_island_pool_of(call->client)->waits.list));
	gw_out_end(&body, "}");
	gw_call_answer_with(call, 200, &body);
}

/* --- on the daemon's thread --- */

void gw_island_pool_waits(struct gw_island_pool *pool, struct gw_wr *list)
{
	pthread_mutex_lock(&pool->lock);
	if (pool->waits.list.n && !pool->waits.list.err)
		gw_wr_bytes(list, pool->waits.list.p, pool->waits.list.n);
	pthread_mutex_unlock(&pool->lock);
}

/* Returns the command's place, or else a free one, or NULL. */
static struct gw_pool_command *place_of(struct gw_pool_waits *waits, uint64_t who)
{
	struct gw_pool_command *place = nullptr;

	for (struct gw_pool_command *c = waits->commands; c < waits->commands + GW_POOL_COMMANDS_MAX; c++)
		if (c->who == who || (!c->who && !place))
			place = c;
	return place;
}

static bool serves_policy(const struct gw_island_pool *pool, struct gw_text policy)
{
	for (unsigned i = 0; i < gw_max_u64(pool->settings.precision_n, 1); i++)
		if (!gw_text_order(policy, gw_text_of(pool->settings.precisions[i].policy)))
			return true;
	return false;
}

void gw_island_pool_note_command(struct gw_island_pool *pool, uint64_t who, const struct gw_m_ctl_policies *m,
				 char reason[GW_WAIT_SENTENCE_BYTES])
{
	const bool waits_here = m->awaited.n && serves_policy(pool, m->awaited);
	const uint64_t now_ns = gw_clock_mono_ns();
	struct gw_pool_command *c;

	reason[0] = 0;
	/* A version that is not published needs no island yet. An adapter may have any base. */
	if (waits_here && pool->news.any_newest && (m->awaited_adapter.n || m->awaited_version <= pool->news.newest))
		pool->is_needed = 1;
	pthread_mutex_lock(&pool->lock);
	c = place_of(&pool->waits, who);
	if (c && c->who)
		memcpy(reason, c->reason, sizeof c->reason);
	if (c)
		*c = (struct gw_pool_command){};
	if (c && waits_here && m->waited_ns) {
		*c = (struct gw_pool_command){.who = who,
					      .began_ns = now_ns - gw_min_u64(m->waited_ns, now_ns),
					      .heard_ns = now_ns,
					      .is = {.kind = GW_WAITER_COMMAND,
						     .count = 1,
						     .version = m->awaited_version,
						     .share = (double)gw_max_u64(m->awaited_ppm, 1) / 1e6}};
		(void)snprintf(c->is.adapter, sizeof c->is.adapter, "%.*s", (int)m->awaited_adapter.n,
			       m->awaited_adapter.p);
		memcpy(c->reason, reason, sizeof c->reason);
	}
	pthread_mutex_unlock(&pool->lock);
}
