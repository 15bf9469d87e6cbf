/* What the pool knows of adapters: which the heads list, and which each gate's engine has (proto/ADAPTERS.md). */
#include <stdio.h>
#include <string.h>

#include "base/map.h"
#include "board/board.h"
#include "daemon/pool/pool_request.h"

/* --- the heads --- */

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
		gw_pool_post_news(pool);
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
		gw_pool_post_news(pool);
	}
	pthread_mutex_unlock(&pool->lock);
}

void gw_pool_confirm_adapter(struct gw_island_pool *pool, const char *name, uint64_t version)
{
	for (unsigned i = 0; i < pool->settings.precision_n; i++)
		gw_adapter_list_confirm(&pool->adapters[i], name, version);
	gw_routing_note_change(pool->routing);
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
		gw_routing_note_change(pool->routing);
	}
	news->has_adapter_news = 0;
	news->confirmed.count = 0;
	pthread_mutex_unlock(&pool->lock);
}

/* --- the gates --- */

void gw_pool_take_adapter_report(struct gw_pool_link *l, const struct gw_m_pool_state *s)
{
	const uint64_t digest = s->adapters.n ? gw_siphash13(0, 0, s->adapters.p, s->adapters.n) : 0;

	if (l->target.kind != GW_KIND_GENERIC) /* Such a gate loads none, so its user may have. */
		l->target.listed_adapters = &gw_pool_at(l)->adapters[l->link.precision];
	l->target.first_adapters = &gw_pool_at(l)->adapters[0];
	if (digest == l->adapters_digest)
		return;
	l->adapters_digest = digest;
	gw_adapter_report_unpack(&l->target.adapters, s->adapters);
	gw_routing_note_change(gw_pool_at(l)->routing);
	gw_pool_at(l)->islands_changed = 1;
}
