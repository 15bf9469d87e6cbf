/* Notes when the islands come to serve each version whose step record is open, by the rules of the update calls. */
#include <string.h>

#include "daemon/pool/pool_update.h"
#include "io/os/clock.h"

static enum gw_pool_verdict judge_model(const struct gw_island_pool *pool, uint64_t version)
{
	const struct gw_fleet_counts n = gw_fleet_count(&pool->fleet, pool->steps.meter.run, version);

	return gw_update_has_share(pool, n.serving, n.in_service) ? GW_POOL_SERVES : GW_POOL_WAITS;
}

/* A call that publishes a directory learns its number from the publisher's answer, which may come after the islands
 * serve the version. */
static int is_waiting_for(const struct gw_update *u, const struct gw_pool_watched *w)
{
	if (u->withdraws || strcmp(u->adapter, w->adapter) != 0)
		return 0;
	if (u->path[0] && !u->is_published)
		return w->serial >= u->began_ns;
	return !u->lookup && u->version == w->version;
}

static void note_waiting_call(const struct gw_island_pool *pool, struct gw_pool_watched *w)
{
	for (const struct gw_pool_call *call = pool->calls; call && !w->awaited_ns; call = call->next_waiting)
		if (call->update && is_waiting_for(call->update, w))
			w->awaited_ns = call->update->began_ns;
}

void gw_pool_watch_steps(struct gw_island_pool *pool)
{
	const struct gw_fleet_counts n = gw_fleet_count(&pool->fleet, NULL, 0);
	struct gw_pool_steps *s = &pool->steps;
	enum gw_pool_verdict of_model = GW_POOL_SERVES;

	pthread_mutex_lock(&pool->lock);
	s->islands = n.in_service;
	for (struct gw_pool_watched *w = s->watched; w < s->watched + s->watched_n; w++) {
		if (w->verdict == GW_POOL_SERVES)
			continue;
		note_waiting_call(pool, w);
		if (!n.connected && !pool->fleet.scaler_ns)
			w->verdict = GW_POOL_ABSTAINS;
		else if (w->adapter[0])
			w->verdict = gw_pool_judge_adapter(pool, w->adapter, w->version);
		else if (of_model == GW_POOL_SERVES)
			w->verdict = of_model = judge_model(pool, w->version);
		else /* No version is served before an earlier one counts as served. */
			w->verdict = GW_POOL_WAITS;
		if (w->verdict == GW_POOL_SERVES)
			w->served_ns = gw_clock_wall_ns();
	}
	pthread_mutex_unlock(&pool->lock);
}
