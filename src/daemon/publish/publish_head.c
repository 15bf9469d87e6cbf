/* Signs the publisher's heads, and tells the node of them and of new manifests. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/publish/publish_inside.h"
#include "io/os/clock.h"

/* The head's sequence is made durable in strides, ahead of use: a renewal every few seconds costs no sync. */
enum { SEQUENCE_STRIDE = 1024 };

static int next_sequence(struct gw_publisher *p, struct gw_diag *why)
{
	struct gw_publish_record r = p->rec;
	int err;

	if (p->sequence + 1 < r.sequence_limit) {
		p->sequence++;
		return 0;
	}
	r.sequence_limit = p->sequence + SEQUENCE_STRIDE;
	err = gw_publisher_commit(p, &r, NULL, why);
	if (err)
		return err;
	p->sequence++;
	return 0;
}

static int sign_head(struct gw_publisher *p, struct gw_head *h, uint8_t **bytes, size_t *n, struct gw_diag *why)
{
	const struct gw_publish_record announced = gw_unsynced_record(p, &p->rec);

	memset(h, 0, sizeof *h);
	(void)snprintf(h->policy, sizeof h->policy, "%s", p->cfg.policy);
	memcpy(h->run, p->rec.run, sizeof h->run);
	h->root_epoch = p->cfg.root->epoch;
	h->sequence = p->sequence;
	h->newest = announced.newest;
	h->manifest = announced.manifest;
	h->lost_steps = p->unsynced.is_lost ? announced.newest - p->rec.newest : 0;
	h->created_ns = gw_clock_wall_ns();
	h->expires_ns = h->created_ns + p->cfg.head_expiry_ns;
	gw_publisher_list_anchors(p, h);
	h->skip_count = p->rec.skip_count;
	memcpy(h->skips, p->rec.skips, sizeof h->skips);
	h->adapters = p->rec.adapters;
	return gw_head_sign_by(h, &p->cfg.release, bytes, n, why);
}

void gw_publisher_announce(struct gw_publisher *p)
{
	struct gw_head h;
	struct gw_diag why = {""};
	uint8_t *bytes = NULL;
	size_t n;
	int err;

	if (p->rec.newest == NO_VERSION)
		return;
	err = gw_root_allows_release(p->cfg.root, p->cfg.policy, p->cfg.release.pk, gw_clock_wall_ns(), &why);
	if (!err)
		err = next_sequence(p, &why);
	if (!err)
		err = sign_head(p, &h, &bytes, &n, &why);
	if (err) {
		GW_LOG(head_not_renewed, "policy", p->cfg.policy, "error", why.text[0] ? why.text : gw_err_text(err),
		       NULL);
		gw_sink_written(p->cfg.sink, err);
	} else {
		struct gw_event ev = {.kind = GW_EV_HEAD, .host = GW_HOST_SELF, .head = &h, .raw = {bytes, n}};

		p->cfg.sink.put(p->cfg.sink.ctx, &ev);
		if (p->mirror && !atomic_load(&p->uploads_stopped))
			gw_mirror_keeper_head(p->mirror, p->cfg.root, bytes, n);
		free(p->head);
		p->head = bytes;
		p->head_n = n;
	}
}

void gw_publisher_tell_manifest(struct gw_publisher *p, const struct gw_new_object *o)
{
	struct gw_manifest m;
	const struct gw_event ev = {
		.kind = GW_EV_MANIFEST, .host = GW_HOST_SELF, .manifest = &m, .raw = {o->manifest, o->manifest_bytes}};

	/* This cannot fail, because a publisher refuses a release key that the root does not allow. */
	if (!gw_root_open_manifest(p->cfg.root, o->manifest, o->manifest_bytes, &m, NULL))
		p->cfg.sink.put(p->cfg.sink.ctx, &ev);
}

void gw_publisher_tell(struct gw_publisher *p, const struct gw_new_object *o)
{
	gw_publisher_tell_manifest(p, o);
	gw_publisher_announce(p);
}
