/* What the pool knows of adapters: which the heads list, and which each gate's engine has (proto/ADAPTERS.md). */
#include <stdio.h>
#include <string.h>

#include "base/map.h"
#include "board/board.h"
#include "daemon/pool/pool_request.h"

/* --- the heads --- */

static void post_news(struct gw_island_pool *pool)
{
	if (!pool->news.posted)
		gw_loop_post(pool->front.loop, &pool->news.post);
	pool->news.posted = 1;
}

static int is_known(const struct gw_pool_adapter_news *known, const struct gw_head *h)
{
	int is_same = !memcmp(known->run, h->run, sizeof h->run) && known->listed.count == h->adapters.count;

	for (uint32_t i = 0; is_same && i < h->adapters.count; i++)
		is_same = gw_digest_equal(&known->listed.v[i].manifest, &h->adapters.v[i].manifest) &&
			  known->listed.v[i].version == h->adapters.v[i].version &&
			  !strcmp(known->listed.v[i].name, h->adapters.v[i].name);
	return is_same;
}

void gw_island_pool_follow_adapters(struct gw_island_pool *pool, const struct gw_board *board)
{
	if (!pool->news.any_newest) /* News would then name no run. A further precision's head may come first. */
		return;
	for (unsigned i = 0; i < pool->settings.precision_n; i++) {
		const struct gw_head *h = gw_board_head(board, pool->settings.precisions[i].policy);
		struct gw_pool_adapter_news *news = &pool->news.adapters[i];

		if (!h || is_known(news, h))
			continue;
		pthread_mutex_lock(&pool->lock);
		memcpy(news->run, h->run, sizeof news->run);
		news->listed = h->adapters;
		pool->news.has_adapter_news = 1;
		post_news(pool);
		pthread_mutex_unlock(&pool->lock);
	}
}

void gw_island_pool_confirm_adapter(struct gw_island_pool *pool, const uint8_t run[16], struct gw_text name,
				    uint64_t version)
{
	struct gw_head_adapters *confirmed = &pool->news.confirmed;

	pthread_mutex_lock(&pool->lock);
	if (name.n && gw_is_same_job(pool->news.newest_run, run) && confirmed->count < GW_HEAD_ADAPTERS_MAX) {
		struct gw_head_adapter *a = &confirmed->v[confirmed->count++];

		(void)snprintf(a->name, sizeof a->name, "%.*s", (int)name.n, name.p);
		a->version = version;
		pool->news.has_adapter_news = 1;
		post_news(pool);
	}
	pthread_mutex_unlock(&pool->lock);
}

void gw_pool_confirm_adapter(struct gw_island_pool *pool, const char *name, uint64_t version)
{
	for (unsigned i = 0; i < pool->settings.precision_n; i++)
		gw_adapter_list_confirm(&pool->adapters[i], name, version);
	gw_routing_note_adapters(pool->routing);
}

void gw_pool_take_adapter_news(struct gw_island_pool *pool)
{
	struct gw_pool_news *news = &pool->news;

	pthread_mutex_lock(&pool->lock);
	if (news->has_adapter_news) {
		for (unsigned i = 0; i < pool->settings.precision_n; i++)
			gw_adapter_list_follow(&pool->adapters[i], news->adapters[i].run, &news->adapters[i].listed);
		for (uint32_t i = 0; i < news->confirmed.count; i++)
			gw_pool_confirm_adapter(pool, news->confirmed.v[i].name, news->confirmed.v[i].version);
		gw_routing_note_adapters(pool->routing);
	}
	news->has_adapter_news = 0;
	news->confirmed.count = 0;
	pthread_mutex_unlock(&pool->lock);
}

/* --- the gates --- */

static struct gw_island_pool *pool_at(const struct gw_pool_island *l)
{
	return l->link.set->cfg.hooks.thread;
}

static void note_change(struct gw_pool_island *l)
{
	gw_routing_note_adapters(pool_at(l)->routing);
	pool_at(l)->islands_changed = 1;
}

void gw_pool_take_adapter_report(struct gw_pool_island *l, const struct gw_m_pool_state *s)
{
	const uint64_t digest = s->adapters.n ? gw_siphash13(0, 0, s->adapters.p, s->adapters.n) : 0;

	if (l->target.kind != GW_KIND_GENERIC) /* Such a gate loads none, so its user may have. */
		l->target.listed_adapters = &pool_at(l)->adapters[l->link.precision];
	l->target.first_adapters = &pool_at(l)->adapters[0];
	l->adapters.are_reported = l->target.shortens_adapter_names = s->reports_adapters;
	if (!s->reports_adapters || digest == l->adapters.digest)
		return;
	l->adapters.digest = digest;
	gw_adapter_report_unpack(&l->target.adapters, s->adapters);
	note_change(l);
}

static void on_polled(struct gw_pool_island *l, unsigned status)
{
	const struct gw_bytes reply = {l->adapters.probe.reply.p, l->adapters.probe.reply.n};
	struct gw_wr body;

	gw_wr_init(&body, reply.n);
	if (status == 200 && !l->is_lost && gw_front_reply_read(&pool_at(l)->front.head, reply, &body, &status)) {
		gw_adapter_report_from_models(&l->adapters.polled, (struct gw_bytes){body.p, body.n});
		l->adapters.is_polled = 1;
	}
	gw_wr_free(&body);
}

/* A gate before release 0.5.0 reports nothing, so the pool asks its engine. The answer counts only from the next tick,
 * because the engine lists an adapter a moment before the gate stops selecting the previous one. */
void gw_pool_poll_adapters(struct gw_pool_island *l)
{
	static const struct gw_engine_control_ask ask = {"GET", "/v1/models", ""};
	const struct gw_target *t = &l->target;

	if (l->adapters.are_reported || !t->listed_adapters || !t->listed_adapters->n)
		return;
	if (l->adapters.is_polled || !t->rules.takes_requests) {
		gw_adapter_report_free(&l->target.adapters);
		l->target.adapters = l->adapters.polled;
		l->adapters.polled = (struct gw_adapter_report){0};
		l->adapters.is_polled = 0;
		note_change(l);
	}
	if (t->rules.takes_requests && !l->adapters.probe.stream)
		gw_pool_send_probe(l, &l->adapters.probe, &ask, on_polled);
}

void gw_pool_forget_adapters(struct gw_pool_island *l)
{
	gw_adapter_report_free(&l->target.adapters);
	gw_adapter_report_free(&l->adapters.polled);
}
