/* Restores a lost version (unsynced.h). The swarm fetches its patch as on any host, so this file mostly waits for that.
 */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/log.h"
#include "daemon/publish/publish_driver.h"
#include "daemon/publish/publish_inside.h"

#define POLL_NS 250000000ULL
#define SALVAGE_EVERY_NS 30000000000ULL /* Salvaging reads the whole patch, from the disk and from the mirror. */

/* It has its own copy of the manifest, because a new run may begin while it is at work. */
struct attempt {
	struct gw_job job;
	struct gw_publisher *p;
	struct gw_workspace ws;
	struct gw_mirror_folder mirror; /* that it may read, if its dir is set */
	int salvages;
	struct gw_digest id;
	size_t signed_bytes;
	uint8_t signed_manifest[];
};

static int open_patch(const struct gw_workspace *ws, const uint8_t *signed_manifest, size_t n, struct gw_object **out,
		      struct gw_diag *why)
{
	struct gw_manifest m;
	const int err = gw_manifest_reopen(signed_manifest, n, &m);

	return err ? err : gw_object_open(out, ws->store, &m, signed_manifest, n, why);
}

static int restore(struct gw_job *job, unsigned worker)
{
	struct attempt *a = (struct attempt *)(void *)job;
	struct gw_object *object = NULL;
	int err = open_patch(&a->ws, a->signed_manifest, a->signed_bytes, &object, NULL);

	(void)worker;
	if (!err)
		gw_repair_fill_from_mirror(&a->mirror, object);
	if (!err && !a->salvages && !gw_object_complete(object))
		err = GW_ENOTREADY;
	if (!err)
		err = gw_object_secure(object, NULL);
	gw_object_close(object);
	return err;
}

/* A rank that has begun a version was told that the one before is the newest, and the other ranks must hear the same.
 */
static int may_confirm(const struct gw_publisher *p)
{
	for (const struct gw_rank *rank = p->machine->lanes[p->lane].ranks; rank; rank = rank->next)
		if (rank->phase == GW_RANK_CHECKING || rank->phase == GW_RANK_WAITING)
			return 0;
	return !gw_publisher_is_busy(p) && gw_publisher_is_base_free(p) && !gw_repair_has_base(p->repair);
}

static void confirm(struct gw_publisher *p)
{
	const struct gw_manifest *m = &p->unsynced.manifest;
	char id[65];

	GW_LOG(object_repaired, "object", gw_hex(id, m->id.b, sizeof m->id.b), "how", "its pieces were restored", NULL);
	gw_shortcut_step(&p->way, m->object_bytes);
	gw_unsynced_confirm(p);
	p->is_base_whole = 0;
	p->lost_version.text[0] = p->last_error.text[0] = 0;
	gw_publisher_announce(p);
	gw_publish_driver_step(p->driver, (struct gw_publish_event){.kind = GW_PUBLISH_RESTORED});
	gw_publisher_changed(p);
}

static void on_attempt_done(struct gw_job *job, int err)
{
	struct attempt *a = (struct attempt *)(void *)job;
	struct gw_publisher *p = a->p;

	p->unsynced.is_restoring = 0;
	if (!err && p->unsynced.is_lost && gw_digest_equal(&a->id, &p->unsynced.manifest.id) && may_confirm(p))
		confirm(p);
	gw_mirror_bucket_free(a->mirror.bucket);
	free(a);
}

static void start_attempt(void *ctx)
{
	struct gw_publisher *p = ctx;
	struct gw_unsynced *u = &p->unsynced;
	const uint64_t now_ns = gw_loop_now_ns(p->cfg.loop);
	struct gw_workers *unused;
	struct attempt *a;

	assert(u->is_lost);
	(void)gw_timer_set(p->cfg.loop, &u->timer, now_ns + POLL_NS);
	a = u->is_restoring || !may_confirm(p) ? NULL : malloc(sizeof *a + u->signed_bytes);
	if (!a)
		return;
	*a = (struct attempt){.job = {.work = restore, .done = on_attempt_done},
			      .p = p,
			      .ws = gw_publisher_workspace(p),
			      .salvages = now_ns >= u->salvage_ns,
			      .id = u->manifest.id,
			      .signed_bytes = u->signed_bytes};
	memcpy(a->signed_manifest, u->signed_manifest, u->signed_bytes);
	if (a->salvages)
		u->salvage_ns = now_ns + SALVAGE_EVERY_NS;
	if (a->salvages && p->mirror && gw_publisher_open_mirror(p, p->cfg.mirror, &a->mirror, &unused, NULL))
		a->mirror.dir = NULL;
	u->is_restoring = 1;
	if (gw_workers_submit(p->cfg.workers, &a->job))
		on_attempt_done(&a->job, GW_EAGAIN);
}

void gw_lost_version_declare(struct gw_publisher *p, const char *reason)
{
	struct gw_unsynced *u = &p->unsynced;
	char id[65];

	assert(u->signed_manifest);
	p->lost_version.text[0] = 0;
	(void)gw_diag_set(
		&p->lost_version, GW_EIO,
		"version %llu was announced, but did not reach the disk (%.200s); peers or the trainer's next "
		"publication will restore or replace it",
		(unsigned long long)u->manifest.to, reason);
	GW_LOG(object_damaged, "object", gw_hex(id, u->manifest.id.b, sizeof u->manifest.id.b), "error",
	       p->lost_version.text, NULL);
	u->is_lost = 1;
	u->salvage_ns = 0;
	gw_timer_stop(p->cfg.loop, &u->timer);
	u->timer = (struct gw_timer){.fire = start_attempt, .ctx = p};
	(void)gw_timer_set(p->cfg.loop, &u->timer, gw_loop_now_ns(p->cfg.loop) + POLL_NS);
}

int gw_lost_version_load(struct gw_publisher *p, struct gw_diag *why)
{
	const struct gw_workspace ws = gw_publisher_workspace(p);
	const struct gw_unsynced *u = &p->unsynced;
	struct gw_object *object = NULL;
	struct gw_diag reason = {""};
	int err = gw_unsynced_load(p, why);

	if (err || !u->signed_manifest)
		return err;
	err = open_patch(&ws, u->signed_manifest, u->signed_bytes, &object, &reason);
	if (!err)
		err = gw_object_secure(object, &reason);
	gw_object_close(object);
	if (err)
		gw_lost_version_declare(p, reason.text[0] ? reason.text : gw_err_text(err));
	else
		gw_unsynced_confirm(p);
	return 0;
}
