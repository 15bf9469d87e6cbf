#include "daemon/publish/repair.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/hex.h"
#include "base/log.h"
#include "base/num.h"
#include "base/publish.h"
#include "daemon/publish/repair_status.h"

#define SECOND 1000000000ULL
#define PATIENCE_NS (5 * SECOND) /* for peers to send the next missing piece */
#define RETRY_NS (30 * SECOND)

enum { RETRY_FACTOR = 20 }; /* Attempts that fail hold up the trainer for at most this fraction of the time. */

static uint64_t now_ns(const struct gw_repair *r)
{
	return gw_loop_now_ns(r->p->cfg.loop);
}

static int start(struct gw_repair *r, int (*work)(struct gw_job *, unsigned), void (*done)(struct gw_job *, int))
{
	struct gw_publisher *p = r->p;

	r->order = gw_publisher_derivation(p, GW_KIND_ANCHOR);
	r->began_ns = now_ns(r);
	r->job = (struct gw_job){.work = work, .done = done};
	r->is_working = !gw_workers_submit(p->cfg.workers, &r->job);
	return r->is_working;
}

/* Whether the chain that the job looked at is still the newest one, apart from later patches. */
static int is_current(const struct gw_repair *r)
{
	const struct gw_chain now = gw_publisher_chain(r->p);

	return gw_digest_equal(&now.anchor.manifest, &r->order.chain.anchor.manifest) &&
	       gw_digest_equal(&now.cumulative, &r->order.chain.cumulative);
}

/* Once there is another anchor, heads stop listing the damaged chain, so that no new host chooses it. */
static int retire_damaged_chain(struct gw_repair *r)
{
	struct gw_publisher *p = r->p;
	const struct gw_chain now = gw_publisher_chain(p);

	if (!r->damage.pieces || gw_digest_equal(&r->anchor, &now.anchor.manifest))
		return 0;
	if (gw_publisher_unlist_previous_anchor(p))
		gw_publisher_announce(p);
	return 1;
}

/* --- a new anchor --- */

static int replace_work(struct gw_job *job, unsigned worker)
{
	struct gw_repair *r = (struct gw_repair *)(void *)job;
	struct gw_derivation *d = &r->order;
	const struct gw_base *base = &r->p->base;

	(void)worker;
	if (base->image && gw_image_is_whole(base->image) && gw_digest_equal(&base->manifest, &d->chain.last))
		return gw_derive_anchor_from_image(d, base->image);
	if (!gw_digest_equal(&r->damage.id, &d->chain.cumulative))
		return gw_diag_set(&d->why, GW_ENOENT,
				   "no peer or mirror has a good copy, and the weights are not in memory");
	/* The patches that a damaged cumulative patch stands for may still lead to the version. */
	d->chain.cumulative = (struct gw_digest){0};
	return gw_derive_anchor(d);
}

static void replace_done(struct gw_job *job, int err)
{
	struct gw_repair *r = (struct gw_repair *)(void *)job;
	struct gw_derivation *d = &r->order;

	r->is_working = r->has_base = 0;
	if (!err && d->object.manifest)
		gw_publisher_derived(r->p, d, 0);
	free(d->object.manifest);
	r->replace_ns = now_ns(r) + gw_max_u64(RETRY_NS, RETRY_FACTOR * (now_ns(r) - r->began_ns));
	if (err && err != GW_EINTR) {
		r->failure.text[0] = 0;
		(void)gw_diag_set(&r->failure, err, "%s", d->why.text[0] ? d->why.text : gw_err_text(err));
		GW_LOG(repair_failed, "policy", r->p->policy, "error", r->failure.text, NULL);
		gw_sink_written(r->p->cfg.sink, err);
		gw_repair_describe(r);
	}
}

/* --- from the mirror --- */

struct mirrored {
	const struct gw_mirror_folder *mirror;
	const struct gw_manifest *m;
	char key[sizeof "objects/" + 64];
	struct gw_file *file; /* NULL in a bucket */
};

/* A mirror's object begins with the piece table: proto/MIRROR.md. */
static int read_mirrored(void *ctx, uint32_t piece, uint8_t *p, size_t n)
{
	const struct mirrored *o = ctx;
	const uint32_t leaves = o->m->table_pieces;
	const uint64_t table_bytes = leaves ? 32ULL * o->m->object_pieces : 0;
	const uint64_t at = piece < leaves ? (uint64_t)piece * GW_TABLE_LEAF_BYTES
					   : table_bytes + (uint64_t)(piece - leaves) * o->m->piece_bytes;

	return o->file ? gw_fs_pread(o->mirror->fs, o->file, p, n, at)
		       : gw_bucket_get_range(o->mirror->bucket->client, o->key, at, p, n);
}

void gw_repair_fill_from_mirror(void *folder, struct gw_object *object)
{
	const struct gw_mirror_folder *mirror = folder;
	struct mirrored o = {.mirror = mirror, .m = gw_object_manifest(object)};
	char name[65], *path;

	if (!mirror->dir)
		return;
	(void)snprintf(o.key, sizeof o.key, "objects/%s", gw_hex(name, o.m->id.b, sizeof o.m->id.b));
	path = mirror->bucket ? NULL : gw_path_join(mirror->dir, o.key);
	if (mirror->bucket || (path && !gw_fs_open(mirror->fs, path, GW_OPEN_READ, &o.file)))
		(void)gw_object_fill(object, read_mirrored, &o);
	if (o.file)
		gw_fs_close(mirror->fs, o.file);
	free(path);
}

/* --- looking for damage --- */

static int survey_work(struct gw_job *job, unsigned worker)
{
	struct gw_repair *r = (struct gw_repair *)(void *)job;

	(void)worker;
	return gw_chain_survey(&r->order.chain, r->order.ws.store, gw_repair_fill_from_mirror, &r->mirror, &r->found);
}

static void survey_done(struct gw_job *job, int err)
{
	struct gw_repair *r = (struct gw_repair *)(void *)job;
	struct gw_publisher *p = r->p;
	char id[65];

	r->is_working = 0;
	gw_mirror_bucket_free(r->mirror.bucket);
	r->mirror = (struct gw_mirror_folder){0};
	if (err || !is_current(r)) {
		r->surveyed = UINT64_MAX;
		return;
	}
	if (retire_damaged_chain(r)) {
		GW_LOG(object_repaired, "object", gw_hex(id, r->damage.id.b, sizeof r->damage.id.b), "how",
		       "a new anchor replaces it", NULL);
		r->damage.pieces = 0;
	}
	if (!r->found.pieces && gw_repair_is_refuted(r)) /* It takes a new anchor, like a piece that nobody has. */
		r->found = (struct gw_damage){.pieces = 1, .id = r->refuted.last, .to = r->refuted.version};
	if (!r->damage.pieces) {
		r->failure.text[0] = 0;
		r->replace_ns = 0;
	}
	if (!r->damage.pieces || r->found.is_growing)
		r->mirror_ns = 0;
	if (r->found.pieces != r->damage.pieces || r->found.is_growing)
		r->replace_ns = gw_max_u64(r->replace_ns, now_ns(r) + PATIENCE_NS);
	r->damage = r->found;
	r->anchor = r->order.chain.anchor.manifest;
	gw_repair_describe(r);
	if (r->damage.pieces && now_ns(r) >= r->replace_ns && gw_publisher_is_base_free(p) &&
	    !gw_publisher_end_doubt(p, NULL))
		r->has_base = start(r, replace_work, replace_done);
}

static void tick(void *ctx)
{
	struct gw_repair *r = ctx;
	struct gw_publisher *p = r->p;
	const uint64_t damage = gw_store_damage(p->cfg.store);
	struct gw_workers *unused;

	(void)gw_timer_set(p->cfg.loop, &r->timer, now_ns(r) + SECOND);
	if (r->is_working || p->rec.newest == NO_VERSION || (damage == r->surveyed && !r->damage.pieces))
		return;
	if (p->mirror && r->damage.pieces && !r->damage.is_growing && now_ns(r) >= r->mirror_ns) {
		r->mirror_ns = now_ns(r) + RETRY_NS;
		if (gw_publisher_open_mirror(p, p->cfg.mirror, &r->mirror, &unused, NULL))
			r->mirror.dir = NULL;
	}
	if (start(r, survey_work, survey_done))
		r->surveyed = damage;
	else
		survey_done(&r->job, GW_EAGAIN);
}

/* --- the interface --- */

int gw_repair_new(struct gw_repair **out, struct gw_publisher *p)
{
	struct gw_repair *r = calloc(1, sizeof *r);
	int err;

	if (!r)
		return GW_ENOMEM;
	r->p = p;
	r->timer = (struct gw_timer){.fire = tick, .ctx = r};
	r->surveyed = p->rec.newest != NO_VERSION ? UINT64_MAX : 0; /* Files may have gone while the daemon was down. */
	err = gw_timer_set(p->cfg.loop, &r->timer, now_ns(r) + SECOND);
	if (err)
		free(r);
	else
		*out = r;
	return err;
}

void gw_repair_free(struct gw_repair *r)
{
	if (r)
		gw_timer_stop(r->p->cfg.loop, &r->timer);
	free(r);
}
