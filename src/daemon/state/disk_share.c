#include "daemon/state/disk_share.h"

#include <sys/statvfs.h>

#include "io/os/fs_waits.h"

#define MEASURE_NS 2000000000ull

/* Some network file systems report no size, and count as unlimited. */
static int measure(struct gw_job *job, unsigned worker)
{
	struct gw_disk_share *d = (struct gw_disk_share *)(void *)job;
	struct statvfs fs;
	GW_FS_WAIT(d->env->cfg->host_state);

	(void)worker;
	d->room_bytes = 0;
	if (!statvfs(d->env->cfg->host_state, &fs) && fs.f_blocks)
		d->room_bytes = gw_store_bytes(d->env->store) + (uint64_t)fs.f_bavail * fs.f_frsize;
	return 0;
}

static void measured(struct gw_job *job, int err)
{
	struct gw_disk_share *d = (struct gw_disk_share *)(void *)job;

	if (d->env->stopping)
		return;
	if (!err)
		gw_node_share_disk(d->env->node, d->room_bytes);
	(void)gw_timer_set(d->env->loop, &d->timer, gw_loop_now_ns(d->env->loop) + MEASURE_NS);
}

static void submit(void *ctx)
{
	struct gw_disk_share *d = ctx;
	const int err = gw_workers_submit(d->env->workers, &d->job);

	if (err)
		measured(&d->job, err);
}

void gw_disk_share_begin(struct gw_disk_share *d, const struct gw_env *env)
{
	*d = (struct gw_disk_share){
		.job = {.work = measure, .done = measured}, .env = env, .timer = {.fire = submit, .ctx = d}};
	submit(d);
}

void gw_disk_share_end(struct gw_disk_share *d)
{
	if (d->env)
		gw_timer_stop(d->env->loop, &d->timer);
}
