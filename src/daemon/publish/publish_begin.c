/* A publisher starts: what was published before is read, what was not is swept. */
#include <sodium.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/publish.h"
#include "daemon/publish/publication.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/state/kept.h"
#include "io/os/clock.h"
#include "patch/assemble/assembly.h"

static int record_load(struct gw_publisher *p, struct gw_diag *why)
{
	int err = gw_publish_record_get(&p->rec, p->cfg.store, p->slot, why);

	if (err == GW_ENOENT) {
		memset(&p->rec, 0, sizeof p->rec);
		p->rec.newest = NO_VERSION;
		p->rec.sequence_limit = p->sequence = gw_clock_wall_ns() / 1000;
		randombytes_buf(p->rec.run, sizeof p->rec.run);
		return gw_publish_record_put(&p->rec, p->cfg.store, p->slot, why);
	}
	if (err)
		return gw_diag_set(why, err,
				   "the publication record of policy %s is damaged (slot %s); restore the state "
				   "directory from a backup, or remove that slot's file to begin a new run",
				   p->cfg.policy, p->slot);
	p->sequence = p->rec.sequence_limit;
	return 0;
}

/* What of this run is in the store, against what was published. */
struct sweep {
	struct gw_publisher *p;
	struct gw_diag *why;
	struct gw_map published; /* ids, and the keys of weights_of */
	uint64_t lowest;         /* version down to which all are known */
};

/* 0 and the manifest without its digests. Signatures would take most of a start with a large store. */
static int read_manifest(struct gw_publisher *p, const struct gw_digest *id, struct gw_manifest *m)
{
	uint8_t *bytes;
	size_t n;
	int err = gw_store_manifest(p->cfg.store, id, &bytes, &n);

	if (err)
		return err;
	err = gw_manifest_reopen(bytes, n, m);
	if (!err)
		err = gw_root_allows_release(p->cfg.root, m->policy, gw_signed_signer(bytes, n), m->created_ns, NULL);
	m->digests = NULL;
	free(bytes);
	return err;
}

static int note_published(struct sweep *s, const struct gw_digest *id)
{
	return gw_map_put(&s->published, id->b, sizeof id->b, s, NULL);
}

struct weights {
	uint64_t version;
	struct gw_model_print fingerprint;
};

static struct weights weights_of(const struct gw_manifest *m)
{
	return (struct weights){m->to, m->after};
}

/* From the newest back, each names the one before it, as far as they are kept. */
static int walk_back(struct sweep *s)
{
	const struct gw_publish_record *r = &s->p->rec;
	struct gw_digest at = r->manifest;
	struct gw_manifest m;
	int err = 0;

	s->lowest = r->newest == NO_VERSION ? 0 : r->newest + 1;
	for (uint32_t i = 0; !err && i < r->anchor_count; i++)
		err = note_published(s, &r->anchors[i].manifest);
	for (uint32_t i = 0; !err && i < r->skip_count; i++)
		err = note_published(s, &r->skips[i].manifest);
	for (uint32_t i = 0; !err && i < r->adapters.count; i++)
		err = note_published(s, &r->adapters.v[i].manifest);
	if (!err)
		err = note_published(s, &s->p->bridges.from_run.manifest);
	if (!err)
		err = note_published(s, &s->p->bridges.from_base.manifest);
	if (!err)
		err = note_published(s, &s->p->first_anchor.chain.anchor.manifest);
	if (!err)
		err = note_published(s, &s->p->unsynced.manifest.id);
	while (!err && r->newest != NO_VERSION && gw_map_count(&s->published) < GW_STORE_OBJECTS_MAX &&
	       !read_manifest(s->p, &at, &m)) {
		const struct weights weights = weights_of(&m);

		err = note_published(s, &at);
		if (!err && !memcmp(m.run, r->run, sizeof m.run)) {
			s->lowest = m.to;
			err = gw_map_put(&s->published, &weights, sizeof weights, s, NULL);
		}
		at = m.previous;
	}
	return err;
}

/* The anchor or a bridge of a new run whose record was not written. */
static int never_began(const struct sweep *s, const struct gw_manifest *m)
{
	struct gw_manifest newest;

	return (m->kind == GW_KIND_BRIDGE || (m->kind == GW_KIND_ANCHOR && gw_digest_is_zero(&m->previous))) &&
	       !strcmp(m->policy, s->p->policy) &&
	       !read_manifest(s->p, &s->p->rec.manifest, &newest) && m->created_ns > newest.created_ns;
}

/* Past versions need these. No other anchor will be made for a version before the newest anchor's. */
static int is_archived(const struct sweep *s, const struct gw_manifest *m)
{
	const struct gw_publish_record *r = &s->p->rec;
	const struct weights weights = weights_of(m);

	if (gw_kept_has(s->p->cfg.kept, &m->id) || gw_adapter_log_find(&s->p->adapter_log, &m->id))
		return 1;
	return m->kind == GW_KIND_ANCHOR && r->anchor_count && m->to < gw_publish_record_start(r) &&
	       gw_map_get(&s->published, &weights, sizeof weights);
}

/* What a killed or failed publication left: its place was, or will be, taken by another manifest. */
static int sweep_object(void *ctx, const struct gw_digest *id)
{
	struct sweep *s = ctx;
	struct gw_manifest m;

	if (gw_map_get(&s->published, id->b, sizeof id->b) || read_manifest(s->p, id, &m) ||
	    (memcmp(m.run, s->p->rec.run, sizeof m.run) ? !never_began(s, &m) : m.kind != GW_KIND_ADAPTER && m.to < s->lowest))
		return 0; /* damaged ones too: opening them will say so */
	return is_archived(s, &m) ? 0 : gw_store_drop(s->p->cfg.store, id, s->why);
}

static int sweep_store(struct gw_publisher *p, struct gw_diag *why)
{
	struct sweep s = {.p = p, .why = why};
	int err;

	gw_map_init(&s.published, gw_fs_nonce(p->cfg.fs));
	err = gw_adapter_log_load(p, why);
	if (!err)
		err = walk_back(&s);
	if (!err)
		err = gw_store_list(p->cfg.store, sweep_object, &s);
	gw_map_free(&s.published, NULL);
	return err;
}

/* What newcomers have to fetch behind the anchor, from what the store has. */
static void measure(struct gw_publisher *p)
{
	const struct gw_head_entry *skip = gw_publish_record_skip_from_start(&p->rec);
	uint64_t start = skip ? skip->to : p->rec.anchor_count ? gw_publish_record_start(&p->rec) : p->first_anchor.chain.version;
	struct gw_digest at = p->rec.manifest;
	struct gw_manifest m;

	p->way = (struct gw_shortcut_way){.least_bytes = p->cfg.shortcut_least_bytes};
	if (p->rec.anchor_count && !read_manifest(p, &p->rec.anchors[p->rec.anchor_count - 1].manifest, &m))
		p->way.anchor_bytes = m.object_bytes;
	if (skip && !read_manifest(p, &skip->manifest, &m))
		p->way.skip_bytes = p->way.folded_bytes = m.object_bytes;
	while (!read_manifest(p, &at, &m) && m.to > start) {
		gw_shortcut_step(&p->way, m.object_bytes);
		at = m.previous;
	}
}

/* An older release kept no such table. The run's first anchor, while it is listed, still tells its weights. */
static void load_sources(struct gw_publisher *p)
{
	struct gw_sources *s = &p->sources;
	struct gw_manifest m;

	if (p->rec.newest == NO_VERSION)
		return;
	gw_sources_load(s, p->cfg.store, p->policy, p->rec.run_name);
	if (s->has_origin || !p->rec.anchor_count || read_manifest(p, &p->rec.anchors[0].manifest, &m) ||
	    !gw_digest_is_zero(&m.previous))
		return;
	s->has_origin = 1;
	s->origin_version = m.to;
	memcpy(s->origin.fingerprint, m.after.lane, sizeof s->origin.fingerprint);
}

/* The directory in which an earlier release kept the run's base takes the place of the reverse bridge. */
static void adopt_origin(const struct gw_publisher *p)
{
	const struct gw_bridge *b = &p->bridges.from_base;
	char *origin = gw_path_join(p->dir, "origin"), *reverse = gw_reverse_bridge_path(p->dir, &b->anchor);

	if (origin && reverse && !gw_digest_equal(&b->anchor, &b->source.manifest))
		(void)gw_publish_move(p->cfg.fs, origin, reverse, NULL);
	free(origin);
	free(reverse);
}

/* Earlier releases kept checkpoints in base-VERSION and origin. */
static int sweep_workspace(void *ctx, const char *name)
{
	static const char *const prefixes[] = {GW_PUBLISH_PATCH_NAME, GW_SHORTCUT_PATCH_NAME, GW_ASSEMBLY_SCRATCH,
					       GW_REVERSE_BRIDGE_PREFIX, GW_ABANDONED_PREFIX, "base-", "origin"};
	struct gw_publisher *p = ctx;
	char *path = gw_path_join(p->dir, name), *kept = gw_reverse_bridge_path(p->dir, &p->bridges.from_base.anchor);

	for (size_t i = 0; path && kept && i < sizeof prefixes / sizeof *prefixes; i++)
		if (!strncmp(name, prefixes[i], strlen(prefixes[i])) && strcmp(path, kept) != 0 &&
		    strcmp(path, p->abandoned.path) != 0)
			(void)gw_publish_remove(p->cfg.fs, path);
	free(path);
	free(kept);
	return 0;
}

void gw_publisher_stop_uploads(struct gw_publisher *p)
{
	struct gw_workers *uploads = p->uploads;

	atomic_store(&p->uploads_stopped, 1);
	p->uploads = NULL;
	gw_workers_free(uploads);
	if (p->ahead_thread)
		(void)gw_deriver_stop(p->deriver);
	gw_workers_free(p->ahead_thread);
	p->ahead_thread = NULL;
}

static int make_mirror(struct gw_publisher *p, struct gw_diag *why)
{
	struct gw_mirror_folder f;
	struct gw_workers *workers;
	int err;

	if (!p->cfg.mirror || !p->cfg.mirror[0])
		return 0;
	err = gw_publisher_open_mirror(p, p->cfg.mirror, &f, &workers, why);
	if (!err)
		err = gw_mirror_keeper_new(&p->mirror, &f, workers, gw_publisher_changed, p, why);
	if (!err)
		err = gw_workers_new(&p->ahead_thread, p->cfg.loop, 1, 2, why);
	if (!err)
		err = gw_publisher_open_mirror(p, p->cfg.mirror, &f, &workers, why);
	f.is_background = 1;
	return err ? err : gw_mirror_keeper_new(&p->mirror_ahead, &f, p->ahead_thread, gw_deriver_release, p->deriver, why);
}

static int make_dir(struct gw_publisher *p, struct gw_diag *why)
{
	char *parent = gw_path_join(p->cfg.state, "publish");
	int err = parent ? gw_publish_folder(p->cfg.fs, parent, why) : GW_ENOMEM;

	p->dir = err ? NULL : gw_path_join(parent, p->cfg.policy);
	free(parent);
	if (!err)
		err = p->dir ? gw_publish_folder(p->cfg.fs, p->dir, why) : GW_ENOMEM;
	if (!err)
		(void)gw_publish_sweep(p->cfg.fs, p->dir);
	return err;
}

int gw_publisher_new(struct gw_publisher **out, const struct gw_publisher_config *cfg, struct gw_diag *why)
{
	struct gw_publisher *p = calloc(1, sizeof *p);
	int err;

	if (!p)
		return GW_ENOMEM;
	p->cfg = *cfg;
	p->first = cfg->first;
	if (cfg->precision)
		p->precision = *cfg->precision;
	(void)gw_meter_pool(&p->meter, cfg->pool);
	p->renew.fire = gw_publisher_renew;
	p->renew.ctx = p;
	p->idle = (struct gw_timer){.fire = gw_publisher_rest, .ctx = p};
	p->cfg.policy = p->policy = strdup(cfg->policy);
	if (!p->policy) {
		gw_publisher_free(p);
		return GW_ENOMEM;
	}
	(void)snprintf(p->slot, sizeof p->slot, "publish-%s", cfg->policy);
	err = gw_path_is_plain(cfg->policy) && strlen(cfg->policy) <= GW_POLICY_NAME_MAX
		      ? 0
		      : gw_diag_set(why, GW_ECONFIG, "publish.policy: %.80s is not a valid policy name", cfg->policy);
	if (!err)
		err = gw_root_allows_release(cfg->root, cfg->policy, cfg->release.pk, gw_clock_wall_ns(), why);
	if (!err)
		err = make_dir(p, why);
	if (!err)
		err = record_load(p, why);
	if (!err)
		err = gw_lost_version_load(p, why);
	if (!err)
		err = gw_divergence_new(&p->divergence, cfg->fs, p->dir, &p->rec.manifest);
	if (!err) {
		gw_first_anchor_load(p);
		gw_publisher_load_bridges(p);
		err = sweep_store(p, why);
	}
	if (!err)
		err = gw_deriver_new(&p->deriver, cfg->loop, gw_publisher_derived, p);
	if (!err)
		err = gw_abandoned_version_load(p);
	if (!err)
		err = gw_ancestry_load(p, why);
	if (!err) {
		adopt_origin(p);
		err = gw_fs_list(cfg->fs, p->dir, sweep_workspace, p);
	}
	if (err)
		(void)gw_diag_set(why, err, "cannot read %s: %s", p->dir ? p->dir : cfg->state, gw_err_text(err));
	if (!err) {
		measure(p);
		load_sources(p);
		gw_owners_load(p);
		gw_publisher_load_ranks(p);
		err = gw_run_rules_load(p, why);
	}
	if (!err)
		err = make_mirror(p, why);
	if (!err)
		err = gw_repair_new(&p->repair, p);
	if (!err)
		err = gw_publications_open(p);
	if (err) {
		gw_publisher_free(p);
		return err;
	}
	*out = p;
	return 0;
}

void gw_publisher_free(struct gw_publisher *p)
{
	if (!p)
		return;
	gw_timer_stop(p->cfg.loop, &p->renew);
	gw_timer_stop(p->cfg.loop, &p->idle);
	if (!p->first)
		gw_publications_close(p);
	gw_unsynced_forget(p);
	gw_repair_free(p->repair);
	gw_publisher_stop_uploads(p);
	gw_deriver_free(p->deriver);
	gw_base_drop(&p->base);
	gw_mirror_keeper_free(p->mirror);
	gw_mirror_keeper_free(p->mirror_ahead);
	gw_divergence_free(p->divergence);
	for (int i = 0; i < GW_HEAD_BRIDGES_MAX; i++)
		free(p->bridge_sources[i].p);
	free(p->head);
	free(p->policy);
	free(p->dir);
	free(p);
}
