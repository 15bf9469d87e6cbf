/*
 * Ends a pause whose job is over, as pool/pause_owner.h decides.
 *
 * The daemon's thread hears of trainers, and the front's thread of pauses. Both change the decision's state at once,
 * under the pool's lock, so that what a trainer did before it paused can never end that pause.
 */
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/pool/pool_inside.h"
#include "io/os/clock.h"

uint64_t gw_pool_overdue_pause_ns(const struct gw_island_pool *pool)
{
	const uint64_t since_ns = pool->counters.paused_since_ns, now_ns = gw_clock_mono_ns();
	const uint64_t usual_ns = gw_min_u64(4 * pool->counters.last_pause_ns, pool->settings.update_timeout_ns);

	if (!since_ns || !pool->stall_ns)
		return 0;
	return now_ns >= since_ns + gw_max_u64(pool->stall_ns, usual_ns) ? now_ns - since_ns : 0;
}

/* --- on the front's thread --- */

void gw_pool_pause_begin(struct gw_island_pool *pool, enum gw_pause pause, int ends_with_job)
{
	pthread_mutex_lock(&pool->lock);
	gw_pause_owner_begin(&pool->news.pause_owner, ends_with_job);
	pthread_mutex_unlock(&pool->lock);
	gw_routing_pause(pool->routing, pause);
}

void gw_pool_note_job_start(struct gw_island_pool *pool, const char *reason)
{
	pthread_mutex_lock(&pool->lock);
	gw_pause_owner_job_starts(&pool->news.pause_owner, reason);
	pthread_mutex_unlock(&pool->lock);
}

uint64_t gw_pool_pause_review(struct gw_island_pool *pool, uint64_t now_ns)
{
	uint64_t again_ns;
	const char *reason;

	/* Trainers lose their connections when the daemon stops, and their pauses must outlast that. */
	if (!gw_routing_promises(pool->routing)->pause || pool->is_stopping)
		return UINT64_MAX;
	pthread_mutex_lock(&pool->lock);
	reason = gw_pause_owner_verdict(&pool->news.pause_owner, now_ns, &again_ns);
	pthread_mutex_unlock(&pool->lock);
	if (!reason)
		return again_ns;
	GW_LOG(pool_pause_ended, "policy", pool->settings.policy, "reason", reason, NULL);
	gw_routing_pause(pool->routing, GW_PAUSE_NONE);
	pool->counters.paused_since_ns = 0; /* Its length says nothing about that of a healthy pause. */
	(void)gw_pool_promise(pool);
	return UINT64_MAX;
}

static void on_job_event(struct gw_post *post)
{
	struct gw_island_pool *pool =
		(struct gw_island_pool *)((char *)post - offsetof(struct gw_island_pool, news.job_post));

	pthread_mutex_lock(&pool->lock);
	pool->news.has_job_post = 0;
	pthread_mutex_unlock(&pool->lock);
	gw_front_settle(&pool->front);
}

/* --- on the daemon's thread --- */

static void put_job_event(void *ctx, const char *policy, enum gw_job_event event, uint64_t trainer)
{
	struct gw_island_pool *pool = ctx;

	if (strcmp(policy, pool->settings.policy) != 0)
		return;
	pthread_mutex_lock(&pool->lock);
	switch (event) {
	case GW_JOB_ARRIVED:
		gw_pause_owner_arrive(&pool->news.pause_owner, trainer);
		break;
	case GW_JOB_LEFT:
		gw_pause_owner_leave(&pool->news.pause_owner, trainer, gw_clock_mono_ns());
		break;
	case GW_JOB_PUBLISHED:
		gw_pause_owner_published(&pool->news.pause_owner, trainer);
		break;
	case GW_JOB_REWOUND:
		gw_pause_owner_job_starts(&pool->news.pause_owner, "a job has rewound the run");
		break;
	}
	if (!pool->news.has_job_post) {
		pool->news.job_post.fn = on_job_event;
		gw_loop_post(pool->front.loop, &pool->news.job_post);
	}
	pool->news.has_job_post = 1;
	pthread_mutex_unlock(&pool->lock);
}

struct gw_job_events gw_island_pool_job_events(struct gw_island_pool *pool)
{
	return (struct gw_job_events){pool ? put_job_event : NULL, pool};
}
