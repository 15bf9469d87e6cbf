#include "daemon/state/objects_inside.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/log.h"
#include "base/map.h"
#include "io/os/clock.h"
#include "io/os/threads/foreground.h"

#define SYNC_EVERY_NS 250000000ull
#define AUDIT_EVERY_NS 3000000000ull
#define AUDIT_WAIT_MAX_NS 10000000000ll
#define RETRY_NS 20000000ull
#define SAY_AGAIN_NS 10000000000ull

/* --- events out --- */

static void put_event(struct gw_objects *o, struct gw_event *ev, const struct entry *e)
{
	ev->object = e->id;
	o->cfg.sink.put(o->cfg.sink.ctx, ev);
}

void gw_objects_put_failed(struct gw_objects *o, const struct entry *e, int err)
{
	struct gw_event ev = {.kind = GW_EV_OBJECT_FAILED, .err = err};

	put_event(o, &ev, e);
}

static void put_open(struct gw_objects *o, struct entry *e)
{
	uint32_t pieces = gw_object_pieces(e->object);
	uint8_t *have = calloc(1, (size_t)pieces / 8 + 1);
	struct gw_event ev = {.kind = GW_EV_OBJECT_OPEN, .piece_count = pieces, .have = have};

	if (!have) {
		gw_objects_put_failed(o, e, GW_ENOMEM);
		return;
	}
	gw_object_have(e->object, have);
	e->told = 0;
	for (uint32_t i = 0; i < pieces; i++)
		e->told += have[i / 8] >> (i % 8) & 1;
	put_event(o, &ev, e);
	free(have);
}

/* What the end of the process interrupted is no news. */
void gw_objects_log_failure(const struct entry *e, const struct gw_log_event *event, const struct gw_diag *why, int err)
{
	char id[65];

	if (err != GW_EINTR)
		gw_log(event, "object", gw_hex(id, e->id.b, sizeof e->id.b), "error",
		       why->text[0] ? why->text : gw_err_text(err), NULL);
}

/* --- entries --- */

struct entry *gw_objects_find(const struct gw_objects *o, const struct gw_digest *id)
{
	struct entry *e = gw_map_get(&o->entries, id->b, sizeof id->b);

	return e && !e->dropped ? e : NULL;
}

/* An entry that was dropped goes when nothing uses it any more. */
static void release(struct gw_objects *o, struct entry *e)
{
	if (e->jobs || !e->dropped)
		return;
	if (e->object)
		gw_object_close(e->object);
	(void)gw_map_del(&o->entries, e->id.b, sizeof e->id.b);
	free(e);
}

/* --- jobs --- */

static int work_open(struct job *j)
{
	struct gw_manifest m;
	int err = gw_root_open_manifest(j->root, j->bytes, j->n, &m, &j->why);

	return err ? err : gw_object_open(&j->opened, j->o->cfg.store, &m, j->bytes, j->n, &j->why);
}

static int work_drop(struct job *j)
{
	return gw_store_drop(j->o->cfg.store, &j->e->id, &j->why);
}

static int work_sync(struct job *j)
{
	return gw_store_sync(j->o->cfg.store, &j->failed, &j->why);
}

/* Only the later slices of an anchor yield, because a step may be waiting for the repair of a patch. */
static int work_audit(struct job *j)
{
	const uint64_t now_ns = gw_clock_mono_ns();

	j->yield.max_ns = j->has_more && gw_object_manifest(j->e->object)->kind == GW_KIND_ANCHOR ? AUDIT_WAIT_MAX_NS : 0;
	if (gw_yield_decide(&j->yield, gw_foreground_demand(now_ns), now_ns))
		return GW_EAGAIN;
	return gw_object_audit(j->e->object, now_ns, &j->has_more, &j->why);
}

static int work(struct gw_job *job, unsigned worker)
{
	struct job *j = (struct job *)(void *)job;

	(void)worker;
	return j->work(j);
}

static void try_again(void *ctx)
{
	struct gw_objects *o = ctx;
	struct job *j = o->waiting, *next;

	o->waiting = NULL;
	o->waiting_last = &o->waiting;
	for (; j; j = next) {
		next = j->next;
		if (j->is_on_loop)
			gw_objects_job_done(j, 0);
		else
			gw_objects_submit(o, j);
	}
}

void gw_objects_link_has_room(struct gw_objects *o)
{
	if (o->waiting)
		(void)gw_timer_set(o->cfg.loop, &o->wait_timer, 0); /* If this fails, it fires as it was set. */
}

/* The job comes again a little later. 0, or an error where it cannot. */
int gw_objects_retry_later(struct gw_objects *o, struct job *j)
{
	int err = o->waiting ? 0 : gw_timer_set(o->cfg.loop, &o->wait_timer, gw_loop_now_ns(o->cfg.loop) + RETRY_NS);

	if (err)
		return err;
	j->next = NULL;
	*o->waiting_last = j;
	o->waiting_last = &j->next;
	return 0;
}

static int done_drop(struct job *j, int err)
{
	if (err && err != GW_ENOENT)
		gw_objects_log_failure(j->e, GW_LOGGED(object_not_removed), &j->why, err);
	return 0;
}

/* Takes it off the disk, unless it is being opened: a worker that is about to make it would make it anew. */
static void remove_from_disk(struct gw_objects *o, struct entry *e)
{
	struct job *j = e->opening ? NULL : gw_objects_job_new(o, e, work_drop, done_drop);

	e->remove = e->opening;
	if (j)
		gw_objects_submit(o, j);
	else if (!e->opening)
		gw_objects_log_failure(e, GW_LOGGED(object_not_removed), &(struct gw_diag){""}, GW_ENOMEM);
}

static int done_open(struct job *j, int err)
{
	struct gw_objects *o = j->o;

	if (err == GW_EAGAIN && !j->e->dropped && !gw_objects_retry_later(o, j))
		return 1;
	if (!err && !j->e->dropped)
		err = gw_gathers_open(o->gathers, j->opened);
	if (!err)
		j->e->object = j->opened;
	else
		gw_object_close(j->opened);
	j->e->opening = 0;
	if (j->e->remove)
		remove_from_disk(o, j->e);
	if (j->e->dropped)
		return 0;
	if (err) {
		gw_objects_log_failure(j->e, GW_LOGGED(object_not_opened), &j->why, err);
		j->e->dropped = 1; /* a later OBJECT_OPEN starts anew */
		gw_objects_put_failed(o, j->e, err);
		return 0;
	}
	put_open(o, j->e);
	return 0;
}

/* 1 where the store has fewer pieces than it said: the node asks anew what is there, and fetches the rest. */
int gw_objects_look_again(struct gw_objects *o, struct entry *e, int err)
{
	if (e->dropped || !e->object || gw_object_have_count(e->object) >= e->told)
		return 0;
	e->told = gw_object_have_count(e->object);
	gw_objects_put_failed(o, e, err);
	return 1;
}

/* After a sync that failed the store has forgotten pieces, of any object. Whose are fewer than the node was told is
 * taken from the swarm, which asks after a while what is left. */
static int done_sync(struct job *j, int err)
{
	struct gw_objects *o = j->o;
	struct entry failed = {.id = j->failed};
	uint64_t now = gw_loop_now_ns(o->cfg.loop);
	const struct gw_map_entry *m;
	size_t at = 0;

	o->syncing = 0;
	if (!err)
		return 0;
	if (!o->sync_said_ns || now - o->sync_said_ns >= SAY_AGAIN_NS) { /* a full disk fails four times a second */
		o->sync_said_ns = now;
		gw_objects_log_failure(&failed, GW_LOGGED(pieces_not_synced), &j->why, err);
	}
	while ((m = gw_map_next(&o->entries, &at)) != NULL)
		if (gw_objects_look_again(o, m->value, err))
			at = 0; /* what came of it may have changed the table */
	return 0;
}

static void log_damage(struct entry *e, int is_audited)
{
	const struct gw_manifest *m = gw_object_manifest(e->object);
	struct gw_diag what = {""};
	char id[65];

	if (gw_object_was_damaged(e->object) && !e->damaged) {
		e->damaged = 1;
		(void)gw_diag_set(&what, GW_EDIGEST, "the files of policy %s, version %llu, were changed or deleted",
				  m->policy, (unsigned long long)m->to);
		gw_objects_log_failure(e, GW_LOGGED(object_damaged), &what, GW_EDIGEST);
	}
	if (e->damaged && is_audited && gw_object_complete(e->object)) {
		e->damaged = 0;
		GW_LOG(object_repaired, "object", gw_hex(id, e->id.b, sizeof e->id.b), "how", "its pieces were restored", NULL);
	}
}

static int done_audit(struct job *j, int err);

static void audit(struct gw_objects *o, struct entry *e)
{
	struct job *j = e->object && !e->dropped && !e->auditing ? gw_objects_job_new(o, e, work_audit, done_audit) : NULL;

	if (!j)
		return;
	e->auditing = 1;
	o->audits++;
	gw_objects_submit(o, j);
}

/* A round audits one object after the other, so that it never fills the workers' queue. */
static void continue_audits(struct gw_objects *o)
{
	const struct gw_map_entry *m;

	while (!o->audits && (m = gw_map_next(&o->entries, &o->audit_at)) != NULL)
		audit(o, m->value);
}

/* Returns 1 if the job goes on. */
static int done_audit(struct job *j, int err)
{
	struct gw_objects *o = j->o;
	struct entry *e = j->e;

	if (err == GW_EAGAIN && !e->dropped && !gw_objects_retry_later(o, j))
		return 1;
	if (!e->dropped)
		log_damage(e, !j->has_more);
	if (!err && j->has_more) {
		gw_objects_submit(o, j);
		return 1;
	}
	e->auditing = 0;
	o->audits--;
	if (err && !e->dropped)
		gw_objects_log_failure(e, GW_LOGGED(piece_unreadable), &j->why, err);
	/* The node also has to learn of pieces that a publisher has restored by itself. */
	if (!gw_objects_look_again(o, e, GW_EDIGEST) && !e->dropped && e->jobs == 1 && e->told < gw_object_pieces(e->object) &&
	    gw_object_complete(e->object) && !gw_gathers_has_any(o->gathers, &e->id)) {
		e->told = gw_object_pieces(e->object);
		gw_objects_put_failed(o, e, GW_EDIGEST);
	}
	if (!err) /* Otherwise the timer goes on, since the workers may be ending. */
		continue_audits(o);
	return 0;
}

static void finish(struct job *j)
{
	free(j->bytes);
	free(j);
}

void gw_objects_job_done(struct job *j, int err)
{
	if (j->done(j, err))
		return;
	if (j->e) {
		j->e->jobs--;
		release(j->o, j->e);
	}
	finish(j);
}

static void on_job_done(struct gw_job *job, int err)
{
	gw_objects_job_done((struct job *)(void *)job, err);
}

/* A full queue is no error: the job comes again a little later. */
void gw_objects_submit(struct gw_objects *o, struct job *j)
{
	int err = gw_workers_submit(o->cfg.workers, &j->job);

	if (err == GW_EAGAIN && !gw_objects_retry_later(o, j))
		return;
	if (err)
		gw_objects_job_done(j, err == GW_EAGAIN ? GW_ENOMEM : err);
}

struct job *gw_objects_job_new(struct gw_objects *o, struct entry *e, int (*work_on)(struct job *j),
			       int (*done)(struct job *j, int err))
{
	struct job *j = calloc(1, sizeof *j);

	if (!j)
		return NULL;
	j->job.work = work;
	j->job.done = on_job_done;
	j->o = o;
	j->root = o->cfg.root;
	j->e = e;
	j->work = work_on;
	j->done = done;
	if (e)
		e->jobs++;
	return j;
}

static void job_cancel(struct job *j)
{
	if (j->e)
		j->e->jobs--;
	finish(j);
}

/* --- actions --- */

static void object_open(struct gw_objects *o, const struct gw_action *act)
{
	struct entry *e = gw_objects_find(o, &act->object), *gone;
	struct job *j;

	if (e && e->object) {
		put_open(o, e);
		return;
	}
	if (e)
		return; /* under way */
	gone = gw_map_get(&o->entries, act->object.b, sizeof act->object.b);
	e = gone ? NULL : calloc(1, sizeof *e);
	if (gone || !e || gw_map_put(&o->entries, act->object.b, sizeof act->object.b, e, NULL)) {
		struct entry say = {.id = act->object};

		free(e);
		gw_objects_put_failed(o, &say, gone ? GW_EAGAIN : GW_ENOMEM);
		return;
	}
	e->id = act->object;
	j = gw_objects_job_new(o, e, work_open, done_open);
	if (j)
		j->bytes = malloc(act->data.n ? act->data.n : 1);
	if (!j || !j->bytes) {
		if (j)
			job_cancel(j);
		e->dropped = 1;
		gw_objects_put_failed(o, e, GW_ENOMEM);
		release(o, e);
		return;
	}
	memcpy(j->bytes, act->data.p, act->data.n);
	j->n = act->data.n;
	e->opening = 1;
	gw_objects_submit(o, j);
}

/* The entry of what is to be removed, held by one more job: there may be none yet, for what lies on the disk since an
 * earlier start. NULL where it is being removed already, or without memory. */
static struct entry *entry_to_drop(struct gw_objects *o, const struct gw_digest *id)
{
	struct entry *e = gw_map_get(&o->entries, id->b, sizeof id->b);

	if (e && e->dropped)
		return NULL;
	if (!e) {
		e = calloc(1, sizeof *e);
		if (!e || gw_map_put(&o->entries, id->b, sizeof id->b, e, NULL)) {
			free(e);
			return NULL;
		}
		e->id = *id;
	}
	e->jobs++;
	e->dropped = 1;
	return e;
}

static void object_drop(struct gw_objects *o, const struct gw_action *act)
{
	struct entry *e = entry_to_drop(o, &act->object);

	if (!e)
		return;
	gw_gathers_close(o->gathers, &e->id);
	remove_from_disk(o, e);
	e->jobs--;
	release(o, e);
}

void gw_objects_doubt(struct gw_objects *o, const struct gw_digest *id)
{
	struct entry *e = gw_objects_find(o, id);

	if (!e || !e->object)
		return;
	gw_object_doubt(e->object);
	audit(o, e);
}

void gw_objects_trust(struct gw_objects *o, const struct gw_root *root)
{
	o->cfg.root = root;
}

void gw_objects_act(struct gw_objects *o, const struct gw_action *act)
{
	switch (act->kind) {
	case GW_ACT_OBJECT_OPEN:
		object_open(o, act);
		break;
	case GW_ACT_OBJECT_DROP:
		object_drop(o, act);
		break;
	case GW_ACT_BLOCK_STORE:
		gw_objects_block_store(o, act);
		break;
	case GW_ACT_PIECE_CHECK:
		gw_objects_piece_check(o, act);
		break;
	case GW_ACT_BLOCK_SEND:
		gw_objects_block_send(o, act);
		break;
	default:
		assert(0 && "not an action on objects");
	}
}

struct gw_object *gw_objects_get(struct gw_objects *o, const struct gw_digest *id)
{
	struct entry *e = gw_objects_find(o, id);

	if (!e || !e->object)
		return NULL;
	e->jobs++;
	e->pins++;
	return e->object;
}

int gw_objects_is_pinned(const struct gw_objects *o, const struct gw_digest *id)
{
	const struct entry *e = gw_objects_find(o, id);

	return e && e->pins;
}

void gw_objects_put(struct gw_objects *o, struct gw_object *object)
{
	struct entry *e = gw_map_get(&o->entries, gw_object_manifest(object)->id.b, 32);

	assert(e && e->object == object && e->pins);
	e->pins--;
	e->jobs--;
	release(o, e);
}

/* --- life --- */

static void sync_tick(void *ctx)
{
	struct gw_objects *o = ctx;
	uint64_t now = gw_loop_now_ns(o->cfg.loop);
	struct job *j;

	if (!o->syncing && gw_store_sync_due(o->cfg.store, now) && (j = gw_objects_job_new(o, NULL, work_sync, done_sync))) {
		o->syncing = 1;
		gw_objects_submit(o, j);
	}
	if (now >= o->audit_ns && !o->audits && !gw_map_next(&o->entries, &(size_t){o->audit_at})) {
		o->audit_ns = now + AUDIT_EVERY_NS;
		o->audit_at = 0;
	}
	continue_audits(o);
	(void)gw_timer_set(o->cfg.loop, &o->sync_timer, now + SYNC_EVERY_NS);
}

int gw_objects_new(struct gw_objects **out, const struct gw_objects_config *cfg)
{
	struct gw_objects *o = calloc(1, sizeof *o);

	if (!o)
		return GW_ENOMEM;
	if (gw_gathers_new(&o->gathers, cfg->fs, cfg->store, cfg->gather_max_bytes)) {
		free(o);
		return GW_ENOMEM;
	}
	o->cfg = *cfg;
	gw_map_init(&o->entries, gw_clock_mono_ns());
	o->waiting_last = &o->waiting;
	o->wait_timer.fire = try_again;
	o->wait_timer.ctx = o;
	o->sync_timer.fire = sync_tick;
	o->sync_timer.ctx = o;
	sync_tick(o);
	*out = o;
	return 0;
}

void gw_objects_free(struct gw_objects *o)
{
	const struct gw_map_entry *m;
	struct job *j;
	size_t at = 0;

	if (!o)
		return;
	gw_timer_stop(o->cfg.loop, &o->sync_timer);
	gw_timer_stop(o->cfg.loop, &o->wait_timer);
	while ((j = o->waiting) != NULL) {
		o->waiting = j->next;
		finish(j);
	}
	gw_gathers_free(o->gathers);
	while ((m = gw_map_next(&o->entries, &at)) != NULL) {
		struct entry *e = m->value;

		if (e->object)
			gw_object_close(e->object);
		free(e);
	}
	gw_map_free(&o->entries, NULL);
	free(o);
}
