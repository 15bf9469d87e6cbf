/* Skips and anchors beside the next versions, and the folders of versions that they are made from. */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "base/publish.h"
#include "daemon/publish/publish_inside.h"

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
	if (version != NO_VERSION && !has_base(p, version) && p->base_count < BASES_MAX)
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
	char *aside = gw_workspace_scratch_path(&(struct gw_workspace){.fs = p->cfg.fs, .dir = p->dir});
	struct gw_stat st;

	if (path && aside && !gw_fs_stat(p->cfg.fs, path, &st) && !gw_publish_move(p->cfg.fs, path, aside, NULL))
		remove_later(p, aside);
	free(path);
	free(aside);
}

void gw_publisher_make_room(struct gw_publisher *p)
{
	uint64_t start = gw_publish_record_start(&p->rec);
	char *path = start != p->rec.newest && has_base(p, start) ? gw_version_directory(p->dir, start) : NULL;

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
	const struct gw_object_spec *next = gw_deriver_current(p->deriver);

	for (uint32_t i = p->base_count; i-- > 0;) {
		uint64_t version = p->bases[i];
		char *path;

		if (version == p->rec.newest || version == gw_publish_record_start(&p->rec) ||
		    (next && next->kind == GW_KIND_ANCHOR && version == next->to))
			continue;
		path = gw_version_directory(p->dir, version);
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

struct gw_derivation gw_publisher_derivation(const struct gw_publisher *p, enum gw_manifest_kind kind)
{
	struct gw_derivation d = {.ws = gw_publisher_workspace(p),
				  .chain = gw_publisher_chain(p),
				  .object.action.signer = p->cfg.release,
				  .bridges = p->bridges,
				  .way = p->way};

	d.object.spec = (struct gw_object_spec){
		.kind = kind, .from = d.chain.anchor.to, .to = d.chain.version, .previous = d.chain.last};
	memcpy(d.object.spec.run, p->rec.run, sizeof p->rec.run);
	return d;
}

/* The steps since the run's first version stay in the way, and the anchor has no manifest before it in its run. */
static void derive_first_anchor(struct gw_publisher *p)
{
	struct gw_derivation d = gw_publisher_derivation(p, GW_KIND_ANCHOR);

	d.chain = p->first_anchor.chain;
	d.object.spec.to = d.chain.version;
	d.object.spec.previous = (struct gw_digest){0};
	d.base = p->first_anchor.is_base ? GW_IS_BASE : GW_KEEPS_BASE;
	d.way = (struct gw_shortcut_way){0};
	(void)gw_deriver_start(p->deriver, &d);
}

/* The mirror gets it before a head names it, so that no head waits for the copy. */
static void copy_to_mirror(void *ctx, const struct gw_digest *id)
{
	const struct gw_publisher *p = ctx;

	if (id)
		gw_mirror_keeper_head(p->mirror_ahead, p->cfg.root, id, sizeof *id);
	else
		gw_mirror_keeper_abandon(p->mirror_ahead);
}

void gw_publisher_shorten(struct gw_publisher *p)
{
	struct gw_derivation d;
	enum gw_shortcut next;

	if (gw_publisher_lacks_anchor(p)) {
		derive_first_anchor(p);
		return;
	}
	p->way.many = p->cfg.many ? p->cfg.many(p->cfg.mesh_ctx) : 0;
	next = gw_shortcut_next(&p->way);
	if (next == GW_SHORTCUT_NONE)
		return;
	d = gw_publisher_derivation(p, next == GW_SHORTCUT_ANCHOR ? GW_KIND_ANCHOR : GW_KIND_TRANSITION);
	d.stored = p->mirror_ahead && !p->uploads_stopped ? copy_to_mirror : NULL;
	if (!p->task && !p->held && !gw_repair_has_base(p->repair) && p->base.image && gw_digest_equal(&p->base.manifest, &p->rec.manifest))
		d.newest = gw_image_checkpoint(p->base.image);
	(void)gw_deriver_start(p->deriver, &d); /* while one is under way its end comes here again */
}

static int settle_shortcut(struct gw_publisher *p, const struct gw_derivation *d)
{
	const struct gw_new_object *made = &d->object;
	const struct gw_chain now = gw_publisher_chain(p);
	struct gw_bridges bridges = d->bridges;
	struct gw_publish_record r = p->rec;
	struct gw_diag why = {""};
	int err;

	/* An anchor that was asked for came first, or the disk may hold another record: it is made anew. */
	if (p->in_doubt || !gw_digest_equal(&d->chain.anchor.manifest, &now.anchor.manifest) ||
	    memcmp(made->spec.run, r.run, sizeof r.run)) {
		gw_bridges_discard(&d->bridges, p->cfg.store, &made->id);
		gw_publisher_discard(p, &made->id, NO_VERSION);
		return GW_EAGAIN;
	}
	if (made->spec.kind == GW_KIND_ANCHOR)
		gw_publish_record_anchor(&r, &made->id, made->spec.to);
	else
		gw_publish_record_skip(&r, &made->id, made->spec.from, made->spec.to);
	err = gw_publisher_record(p, &r, &why);
	if (err) {
		gw_bridges_discard(&d->bridges, p->cfg.store, &made->id);
		gw_publisher_take_back(p, &made->id, NO_VERSION);
		return err;
	}
	if (gw_publisher_lacks_anchor(p) && made->spec.to == p->first_anchor.chain.version)
		bridges.from_run = (struct gw_bridge){p->first_anchor.chain.last, made->id, p->first_anchor.source};
	p->rec = r;
	if (made->spec.kind == GW_KIND_ANCHOR) {
		gw_publisher_add_base(p, made->spec.to);
		gw_publisher_adopt_bridges(p, bridges, &made->id);
		gw_shortcut_anchored(&p->way, &d->way, made->bytes);
		p->anchored_ns = p->given_ns = 0;
	} else {
		gw_shortcut_skipped(&p->way, &d->way, made->bytes);
	}
	gw_publisher_tell(p, made);
	return 0;
}

void gw_publisher_derived(void *ctx, const struct gw_derivation *d, int err)
{
	const int is_anchor = d->object.spec.kind == GW_KIND_ANCHOR;
	struct gw_publisher *p = ctx;

	if (!err && d->saves_too_little)
		p->way.folded_bytes = d->report.patch_bytes;
	else if (!err)
		err = settle_shortcut(p, d);
	if (!err && !d->saves_too_little)
		gw_publisher_log(p, is_anchor ? GW_LOGGED(anchor_published) : GW_LOGGED(skip_published), d->chain.version,
				 d->object.bytes);
	else if (err && err != GW_EAGAIN)
		GW_LOG(shortcut_failed, GW_LOG_VERSION(p->cfg.policy, p->rec.run, d->chain.version), "error",
		       d->why.text[0] ? d->why.text : gw_err_text(err), NULL);
	if (err && gw_publisher_lacks_anchor(p))
		gw_repair_survey_again(p->repair);
	if (err == GW_ENOSPACE && !is_anchor) /* The anchor's folder may be what does not fit. */
		gw_publisher_make_room(p);
	else
		gw_sink_written(p->cfg.sink, err);
	gw_publisher_tidy(p);
	if (!err || (err == GW_EAGAIN && !p->in_doubt)) /* else with the next version */
		gw_publisher_shorten(p);
}
