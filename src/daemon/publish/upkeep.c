/* What a publisher does between publications: it renews its head before that expires, and gives up an unused base. */
#include <stdlib.h>

#include "daemon/common/bounded.h"
#include "daemon/common/tally.h"
#include "daemon/publish/publish_inside.h"

#define RENEW_RETRY_NS 1000000000ull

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
	if (gw_publisher_lacks_anchor(p) &&
	    gw_publisher_is_base_free(p)) /* An attempt may have failed, or been stopped. */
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

void gw_publisher_start(struct gw_publisher *p)
{
	const struct gw_new_object lost = {.manifest = p->unsynced.signed_manifest,
					   .manifest_bytes = p->unsynced.signed_bytes};

	gw_tally_publisher(p->cfg.policy);
	if (lost.manifest) /* The store may have lost that too. */
		gw_publisher_tell_manifest(p, &lost);
	gw_publisher_renew(p);
	gw_publisher_tell_sources(p);
	gw_publisher_shorten(p);
}

/* --- the base --- */

/* Giving back a model's memory takes too long for the loop. */
struct base_release {
	struct gw_job job;
	struct gw_base base;
};

static int release_base(struct gw_job *job, unsigned worker)
{
	(void)worker;
	gw_base_drop(&((struct base_release *)(void *)job)->base);
	return 0;
}

static void base_released(struct gw_job *job, int err)
{
	if (err) /* The job did not run. */
		(void)release_base(job, 0);
	free(job);
}

void gw_publisher_rest(void *ctx)
{
	struct gw_publisher *p = ctx;
	struct base_release *release;

	if (!gw_publisher_is_base_free(p) || gw_repair_has_base(p->repair))
		return;
	release = malloc(sizeof *release);
	if (!release)
		return;
	*release = (struct base_release){{.work = release_base, .done = base_released}, p->base};
	p->base = (struct gw_base){0};
	p->is_base_whole = 0;
	if (gw_workers_submit(p->cfg.workers, &release->job))
		base_released(&release->job, GW_EAGAIN);
}
