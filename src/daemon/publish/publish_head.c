/* Signs the publisher's heads, and renews them before they expire. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/common/bounded.h"
#include "daemon/publish/publish_inside.h"
#include "io/os/clock.h"

/* The head's sequence is made durable in strides, ahead of use: a renewal every few seconds costs no sync. */
enum { SEQUENCE_STRIDE = 1024 };

#define RENEW_RETRY_NS 1000000000ull

static int next_sequence(struct gw_publisher *p, struct gw_diag *why)
{
	struct gw_publish_record r = p->rec;
	int err;

	if (p->sequence + 1 < r.sequence_limit) {
		p->sequence++;
		return 0;
	}
	r.sequence_limit = p->sequence + SEQUENCE_STRIDE;
	err = gw_publisher_record(p, &r, why);
	if (err)
		return err;
	p->rec = r;
	p->sequence++;
	return 0;
}

static int sign_head(struct gw_publisher *p, struct gw_head *h, uint8_t **bytes, size_t *n, struct gw_diag *why)
{
	memset(h, 0, sizeof *h);
	(void)snprintf(h->policy, sizeof h->policy, "%s", p->cfg.policy);
	memcpy(h->run, p->rec.run, sizeof h->run);
	h->root_epoch = p->cfg.root->epoch;
	h->sequence = p->sequence;
	h->newest = p->rec.newest;
	h->manifest = p->rec.manifest;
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

void gw_publisher_renew(void *ctx)
{
	struct gw_publisher *p = ctx;
	struct gw_diag trouble;

	/* Signing and recording would wait for as long as the state directory hangs. */
	if (gw_bounded_confirm(NULL) == GW_EAGAIN) {
		(void)gw_timer_set(p->cfg.loop, &p->renew, gw_loop_now_ns(p->cfg.loop) + RENEW_RETRY_NS);
		return;
	}
	gw_publisher_mirror_trouble(p, &trouble);
	if (trouble.text[0]) /* A hung mirror must not keep other hosts from getting anchors. */
		gw_deriver_release(p->deriver);
	if (gw_publisher_lacks_anchor(p) && !p->task && !p->held) /* An attempt may have failed, or been stopped. */
		gw_publisher_shorten(p);
	gw_publisher_retire(p);
	gw_publisher_announce(p);
	gw_publisher_changed(p);
	(void)gw_timer_set(p->cfg.loop, &p->renew, gw_loop_now_ns(p->cfg.loop) + p->cfg.head_renew_ns);
}

void gw_publisher_pace(struct gw_publisher *p, uint64_t head_expiry_ns, uint64_t head_renew_ns)
{
	if (p->cfg.head_expiry_ns == head_expiry_ns && p->cfg.head_renew_ns == head_renew_ns)
		return;
	p->cfg.head_expiry_ns = head_expiry_ns;
	p->cfg.head_renew_ns = head_renew_ns;
	if (p->renew.node) /* the next version's head may expire before the old timer fires */
		gw_publisher_renew(p);
}

void gw_publisher_trust(struct gw_publisher *p, const struct gw_root *root, const struct gw_signer *release)
{
	p->cfg.root = root;
	p->cfg.release = *release;
	if (p->renew.node) /* it has started: heads of the old epoch are worth nothing now */
		gw_publisher_announce(p);
}
