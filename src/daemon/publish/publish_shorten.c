/* Skips and anchors beside the next versions. */
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/publish/publish_inside.h"

#define SPREAD_NS 600000000000ull

int gw_publisher_unlist_previous_anchor(struct gw_publisher *p)
{
	struct gw_publish_record r = p->rec;

	gw_publish_record_retire(&r);
	return p->rec.anchor_count > 1 && !p->in_doubt && !gw_publisher_commit(p, &r, NULL, NULL);
}

void gw_publisher_retire(struct gw_publisher *p)
{
	uint64_t now = gw_loop_now_ns(p->cfg.loop), least = p->cfg.spread_ns ? p->cfg.spread_ns : SPREAD_NS;
	const struct gw_publish_record *r = &p->rec;

	if (r->anchor_count < 2)
		return;
	if (!p->anchored_ns)
		p->anchored_ns = now;
	if (!p->given_ns && p->cfg.given && p->cfg.given(p->cfg.mesh_ctx, &r->anchors[r->anchor_count - 1].manifest))
		p->given_ns = now;
	if (p->given_ns && now >= p->anchored_ns + gw_max_u64(least, 5 * (p->given_ns - p->anchored_ns)))
		(void)gw_publisher_unlist_previous_anchor(p); /* else the next time */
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
	d.is_awaited = 1;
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

	/* The end of the work under way comes here again. A chain that is known to be bad would only fail again. */
	if (gw_deriver_current(p->deriver) || gw_repair_trouble(p->repair)[0])
		return;
	if (p->unsynced.is_lost) /* The next publication may end the run. */
		return;
	if (gw_publisher_lacks_anchor(p)) {
		derive_first_anchor(p);
		return;
	}
	p->way.many = p->cfg.many ? p->cfg.many(p->cfg.mesh_ctx) : 0;
	next = gw_shortcut_next(&p->way);
	if (next == GW_SHORTCUT_NONE)
		return;
	d = gw_publisher_derivation(p, next == GW_SHORTCUT_ANCHOR ? GW_KIND_ANCHOR : GW_KIND_TRANSITION);
	/* The new anchor would displace it anyway, and the disk need not hold three. */
	d.has_unlisted = next == GW_SHORTCUT_ANCHOR && gw_publisher_unlist_previous_anchor(p);
	if (d.has_unlisted)
		gw_publisher_announce(p);
	d.stored = p->mirror_ahead && !p->uploads_stopped ? copy_to_mirror : NULL;
	(void)gw_deriver_start(p->deriver, &d);
}

static int settle_shortcut(struct gw_publisher *p, const struct gw_derivation *d)
{
	const struct gw_new_object *made = &d->object;
	const struct gw_chain now = gw_publisher_chain(p);
	struct gw_bridges bridges = d->bridges;
	struct gw_publish_record r = p->rec;
	const int is_first_anchor = gw_publisher_lacks_anchor(p) && made->spec.to == p->first_anchor.chain.version;
	struct gw_diag why = {""};
	int err;

	/* An anchor that was asked for came first, or the disk may hold another record: it is made anew. */
	if (p->in_doubt || !gw_digest_equal(&d->chain.anchor.manifest, &now.anchor.manifest) ||
	    memcmp(made->spec.run, r.run, sizeof r.run)) {
		gw_bridges_discard(&d->bridges, &d->ws, &made->id);
		(void)gw_store_drop(p->cfg.store, &made->id, NULL);
		return GW_EAGAIN;
	}
	if (made->spec.kind == GW_KIND_ANCHOR)
		gw_publish_record_anchor(&r, &made->id, made->spec.to);
	else
		gw_publish_record_skip(&r, &made->id, made->spec.from, made->spec.to);
	err = gw_publisher_commit(p, &r, &(struct gw_unrecorded){{made->id}}, &why);
	if (err) {
		gw_bridges_discard(&d->bridges, &d->ws, &made->id);
		return err;
	}
	if (is_first_anchor)
		bridges.from_run = (struct gw_bridge){p->first_anchor.chain.last, made->id, p->first_anchor.source};
	if (made->spec.kind == GW_KIND_ANCHOR) {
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
	else if (err == GW_ENOPATH)
		gw_repair_refute(p->repair, &d->chain, d->why.text);
	else if (err && err != GW_EAGAIN)
		GW_LOG(shortcut_failed, GW_LOG_VERSION(p->cfg.policy, p->rec.run, d->chain.version), "error",
		       d->why.text[0] ? d->why.text : gw_err_text(err), NULL);
	if (err && gw_publisher_lacks_anchor(p))
		gw_repair_survey_again(p->repair);
	gw_sink_written(p->cfg.sink, err);
	if (!err || (err == GW_EAGAIN && !p->in_doubt)) /* else with the next version */
		gw_publisher_shorten(p);
}
