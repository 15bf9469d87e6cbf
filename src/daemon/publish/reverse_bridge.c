/* Removes a publisher's reverse bridge, which only saves work and gives way when the disk is full. */
#include <stdlib.h>

#include "base/publish.h"
#include "daemon/publish/publish_inside.h"

/* Unlinking many gigabytes takes too long for the loop. */
struct removal {
	struct gw_job job;
	struct gw_fs *fs;
	char *path;
};

static int removal_work(struct gw_job *job, unsigned worker)
{
	const struct removal *r = (struct removal *)(void *)job;

	(void)worker;
	return r->path ? gw_publish_remove(r->fs, r->path) : GW_ENOMEM;
}

static void removal_done(struct gw_job *job, int err)
{
	(void)err; /* the next start sweeps it */
	free(((struct removal *)(void *)job)->path);
	free(job);
}

void gw_publisher_remove_reverse_bridge(struct gw_publisher *p)
{
	const struct gw_bridge *b = &p->bridges.from_base;
	struct removal *r = gw_digest_is_zero(&b->anchor) ? NULL : malloc(sizeof *r);

	if (!r)
		return;
	*r = (struct removal){
		{.work = removal_work, .done = removal_done}, p->cfg.fs, gw_reverse_bridge_path(p->dir, &b->anchor)};
	if (gw_workers_submit(p->cfg.workers, &r->job))
		removal_done(&r->job, GW_EAGAIN);
}

void gw_publisher_make_room(struct gw_publisher *p)
{
	gw_sink_written(p->cfg.sink, GW_ENOSPACE);
	gw_publisher_remove_reverse_bridge(p);
}
