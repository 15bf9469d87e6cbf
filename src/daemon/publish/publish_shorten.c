/* Skips and anchors beside the next versions, and the folders of versions that they are made from. */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "base/publish.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/publish/publish_way.h"

#define SPREAD_NS 600000000000ull

/* --- folders of versions --- */

/* A folder that nobody needs any more, on its way off the disk. */
struct removal {
	struct gw_job job;
	struct gw_fs *fs;
	char path[];
};

static int removal_work(struct gw_job *job, unsigned worker)
{
	const struct removal *r = (struct removal *)(void *)job;

	(void)worker;
	return gw_publish_remove(r->fs, r->path);
}

static void removal_done(struct gw_job *job, int err)
{
	(void)err; /* the next start sweeps it */
	free(job);
}

/* Many files of many gigabytes: not on the loop. */
static void remove_later(struct gw_publisher *p, const char *path)
{
	size_t n = strlen(path) + 1;
	struct removal *r = calloc(1, sizeof *r + n);

	if (!r)
		return;
	r->job.work = removal_work;
	r->job.done = removal_done;
	r->fs = p->cfg.fs;
	memcpy(r->path, path, n);
	if (gw_workers_submit(p->cfg.workers, &r->job))
		free(r);
}

static int has_base(const struct gw_publisher *p, uint64_t version)
{
	for (uint32_t i = 0; i < p->base_count; i++)
		if (p->bases[i] == version)
			return 1;
	return 0;
}

void gw_publisher_add_base(struct gw_publisher *p, uint64_t version)
{
	if (!has_base(p, version) && p->base_count < BASES_MAX)
		p->bases[p->base_count++] = version;
}

void gw_publisher_lose_base(struct gw_publisher *p, uint64_t version)
{
	for (uint32_t i = p->base_count; i-- > 0;)
		if (p->bases[i] == version)
			p->bases[i] = p->bases[--p->base_count];
	p->way.unfoldable = !has_base(p, gw_publish_record_start(&p->rec));
	GW_LOG(shortcut_base_lost, GW_LOG_VERSION(p->cfg.policy, p->rec.run, version), NULL);
}

/* It is renamed at once, because the next job may make another. */
void gw_publisher_remove_origin(struct gw_publisher *p)
{
	char *path = gw_path_join(p->dir, GW_ORIGIN_NAME);
	char *aside = gw_way_scratch_path(&(struct gw_publish_job){.fs = p->cfg.fs, .dir = p->dir});
	struct gw_stat st;

	if (path && aside && !gw_fs_stat(p->cfg.fs, path, &st) && !gw_publish_move(p->cfg.fs, path, aside, NULL))
		remove_later(p, aside);
	free(path);
	free(aside);
}

void gw_publisher_make_room(struct gw_publisher *p)
{
	uint64_t start = gw_publish_record_start(&p->rec);
	char *path = start != p->rec.newest && has_base(p, start) ? gw_publish_base_path(p->dir, start) : NULL;

	gw_sink_written(p->cfg.sink, GW_ENOSPACE);
	if (!path) {
		gw_publisher_remove_origin(p);
		return;
	}
	remove_later(p, path);
	gw_publisher_lose_base(p, start);
	free(path);
}

void gw_publisher_tidy(struct gw_publisher *p)
{
	for (uint32_t i = p->base_count; i-- > 0;) {
		uint64_t version = p->bases[i];
		char *path;

		if (version == p->rec.newest || version == gw_publish_record_start(&p->rec) ||
		    version == gw_shortcuts_reads(p->shortcuts))
			continue;
		path = gw_publish_base_path(p->dir, version);
		if (path)
			remove_later(p, path);
		free(path);
		p->bases[i] = p->bases[--p->base_count];
	}
	p->way.unfoldable = !has_base(p, gw_publish_record_start(&p->rec));
}

/* --- skips and anchors --- */

void gw_publisher_retire(struct gw_publisher *p)
{
	uint64_t now = gw_loop_now_ns(p->cfg.loop), least = p->cfg.spread_ns ? p->cfg.spread_ns : SPREAD_NS;
	struct gw_publish_record r = p->rec;

	if (r.anchor_count < 2 || p->in_doubt)
		return;
	if (!p->anchored_ns)
		p->anchored_ns = now;
	if (!p->given_ns && p->cfg.given && p->cfg.given(p->cfg.mesh_ctx, &r.anchors[r.anchor_count - 1].manifest))
		p->given_ns = now;
	if (!p->given_ns || now < p->anchored_ns + gw_max_u64(least, 5 * (p->given_ns - p->anchored_ns)))
		return;
	gw_publish_record_retire(&r);
	if (!gw_publisher_record(p, &r, NULL)) /* else the next time */
		p->rec = r;
}

static void order(struct gw_publisher *p, struct gw_shortcut_order *o)
{
	struct gw_publish_job *j = &o->work;

	o->way = p->way;
	o->mirror = p->uploads_stopped ? NULL : p->mirror_ahead;
	gw_publisher_equip(p, j);
	j->from = gw_publish_record_start(&p->rec);
	j->to = p->rec.newest;
	j->previous = p->rec.manifest;
	if (!p->task && !p->held && !gw_repair_has_base(p->repair) && p->base.image && gw_digest_equal(&p->base.manifest, &p->rec.manifest))
		o->newest = gw_image_checkpoint(p->base.image);
}

void gw_publisher_shorten(struct gw_publisher *p)
{
	struct gw_shortcut_order o = {0};

	p->way.many = p->cfg.many ? p->cfg.many(p->cfg.mesh_ctx) : 0;
	o.kind = gw_shortcut_next(&p->way);
	if (o.kind == GW_SHORTCUT_NONE)
		return;
	order(p, &o);
	(void)gw_shortcuts_make(p->shortcuts, &o); /* while one is under way its end comes here again */
}

static int settle_shortcut(struct gw_publisher *p, const struct gw_shortcut_order *o)
{
	const struct gw_publish_result *made = &o->work.result;
	struct gw_publish_record r = p->rec;
	struct gw_diag why = {""};
	int err;

	/* An anchor that was asked for came first, or the disk may hold another record: it is made anew. */
	if (p->in_doubt || o->work.from != gw_publish_record_start(&p->rec)) {
		gw_bridges_discard(&o->work);
		gw_publisher_discard(p, &made->manifest, NO_VERSION);
		return GW_EAGAIN;
	}
	if (o->kind == GW_SHORTCUT_ANCHOR)
		gw_publish_record_anchor(&r, &made->manifest, o->work.to);
	else
		gw_publish_record_skip(&r, &made->manifest, o->work.from, o->work.to);
	err = gw_publisher_record(p, &r, &why);
	if (err) {
		gw_bridges_discard(&o->work);
		gw_publisher_take_back(p, &made->manifest, NO_VERSION);
		return err;
	}
	p->rec = r;
	if (o->kind == GW_SHORTCUT_ANCHOR) {
		gw_publisher_adopt_bridges(p, &o->work);
		gw_shortcut_anchored(&p->way, &o->way, made->object_bytes);
		p->anchored_ns = p->given_ns = 0;
	} else {
		gw_shortcut_skipped(&p->way, &o->way, made->object_bytes);
	}
	gw_publisher_tell(p, &o->work);
	return 0;
}

void gw_publisher_shortcut_done(void *ctx, const struct gw_shortcut_order *o)
{
	const struct gw_publish_result *made = &o->work.result;
	const struct gw_log_event *what =
		o->kind == GW_SHORTCUT_ANCHOR ? GW_LOGGED(anchor_published) : GW_LOGGED(skip_published);
	struct gw_publisher *p = ctx;
	int err = made->err;

	if (!err && made->already)
		p->way.folded_bytes = made->object_bytes;
	else if (!err)
		err = settle_shortcut(p, o);
	if (!err && !made->already)
		gw_publisher_log(p, what, o->work.to, made->object_bytes);
	else if (err && err != GW_EAGAIN)
		GW_LOG(shortcut_failed, GW_LOG_VERSION(p->cfg.policy, p->rec.run, o->work.to), "error",
		       made->why.text[0] ? made->why.text : gw_err_text(err), NULL);
	if (err == GW_ENOSPACE && o->kind == GW_SHORTCUT_SKIP) /* The anchor's folder may be what does not fit. */
		gw_publisher_make_room(p);
	else
		gw_sink_written(p->cfg.sink, err);
	gw_publisher_tidy(p);
	if (!err || err == GW_EAGAIN) /* else with the next version */
		gw_publisher_shorten(p);
}
