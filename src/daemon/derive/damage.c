#include "daemon/derive/damage.h"

#include <stdlib.h>
#include <string.h>

/* The object is NULL after an error. The manifest's digests are not kept. */
static int open_object(struct gw_store *store, const struct gw_digest *id, struct gw_manifest *m,
		       struct gw_object **object)
{
	uint8_t *bytes;
	size_t n;
	int err = gw_store_manifest(store, id, &bytes, &n);

	*object = NULL;
	if (err)
		return err;
	err = gw_manifest_reopen(bytes, n, m);
	if (!err)
		err = gw_object_find(object, store, m, bytes, n, NULL);
	m->digests = NULL;
	free(bytes);
	return err;
}

struct survey {
	struct gw_store *store;
	void (*fill)(void *ctx, struct gw_object *object);
	void *ctx;
	struct gw_damage *out;
};

/* `to` is the version in which the object must end. GW_ENOENT if even its manifest is gone. */
static int survey_object(const struct survey *s, struct gw_digest id, uint64_t to, struct gw_manifest *m)
{
	struct gw_object *object;
	uint32_t missing = 1;
	int err = open_object(s->store, &id, m, &object);

	if (err && err != GW_ENOENT && err != GW_EDIGEST)
		return err;
	if (object && !gw_object_complete(object))
		s->fill(s->ctx, object);
	if (object)
		missing = gw_object_pieces(object) - gw_object_have_count(object);
	if (missing)
		*s->out = (struct gw_damage){s->out->pieces + missing, id, err ? to : m->to,
					     s->out->is_growing || (object && gw_object_is_doubted(object))};
	gw_object_close(object);
	return err ? GW_ENOENT : 0;
}

int gw_chain_survey(const struct gw_chain *c, struct gw_store *store, void (*fill)(void *ctx, struct gw_object *object),
		    void *ctx, struct gw_damage *out)
{
	const struct survey s = {store, fill, ctx, out};
	struct gw_manifest m = {.from = c->version, .previous = c->last};
	uint64_t patches_from = c->anchor.to;
	uint32_t bridges = c->bridges;
	int err = 0;

	*out = (struct gw_damage){0};
	if (!gw_digest_is_zero(&c->cumulative)) {
		struct gw_manifest cumulative;

		err = survey_object(&s, c->cumulative, c->version, &cumulative);
		patches_from = err ? c->version : cumulative.to;
	}
	while (!err && (bridges || m.from > patches_from)) {
		err = survey_object(&s, m.previous, m.from, &m);
		bridges -= bridges && m.kind == GW_KIND_BRIDGE;
	}
	if (!err || err == GW_ENOENT)
		err = survey_object(&s, c->anchor.manifest, c->anchor.to, &m);
	return err == GW_ENOENT ? 0 : err;
}

int gw_derive_anchor_from_image(struct gw_derivation *d, const struct gw_image *image)
{
	struct gw_new_object *o = &d->object;
	struct gw_diff_options opt = {0};
	struct gw_diff_target target;
	struct gw_manifest newest;
	int err = gw_stored_manifest(d->ws.store, &d->chain.last, &newest);

	if (!err && !d->chain.bridges && d->chain.anchor.to == d->chain.version) {
		o->action.kind = GW_OBJECT_REPAIR;
		err = open_object(d->ws.store, &d->chain.anchor.manifest, &(struct gw_manifest){0}, &o->action.damaged);
	}
	if (!err)
		err = gw_new_object_begin(o, &d->ws, &target, &opt, &d->why);
	if (!err)
		err = gw_image_anchor(image, d->ws.fs, d->ws.pool, &opt, &d->report, &d->why);
	if (!err && memcmp(d->report.to_print, newest.after.lane, sizeof newest.after.lane) != 0)
		err = gw_diag_set(&d->why, GW_EFINGERPRINT, "the weights in memory are damaged too");
	o->draft_offset = d->report.offset;
	if (!err)
		err = gw_new_object_finish(o, &d->ws, "the anchor", &d->why);
	gw_new_object_abandon(o);
	gw_object_close(o->action.damaged);
	return err;
}
