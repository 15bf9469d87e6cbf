#include "daemon/publish/publish.h"

#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "base/utf8.h"
#include "config/config.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/publish/publish_anchor.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/publish/recognise.h"
#include "daemon/common/tally.h"
#include "io/os/clock.h"
#include "io/os/threads/foreground.h"
#include "report/record.h"

#define BASE_KEPT_NS 3600000000000ull /* after its last use */

struct task {
	struct gw_job job;
	struct gw_publisher *p;
	struct gw_publish_job work;
	struct gw_derivation anchor; /* has a manifest if it accompanies the patch that `work` made */
	char *source, *mirror;
	char run_name[GW_RUN_NAME_MAX + 1];
	int begins;               /* the source is to be the run's origin */
	int may_be_origin;        /* the newest version is the origin, and has the number that is asked for */
	struct gw_source origin;
	struct gw_source step;    /* has a key if the source is to be remembered as a step */
	uint8_t *head;       /* for the mirror */
	size_t head_n;
	struct gw_mirror_folder folder;
	void (*done)(void *ctx, const struct gw_publish_result *res);
	void (*preview)(void *ctx, const struct gw_publish_result *res);
	void *ctx, *preview_ctx;
};

int gw_publisher_record(struct gw_publisher *p, const struct gw_publish_record *r, struct gw_diag *why)
{
	return gw_publish_record_put(r, p->cfg.store, p->slot, why);
}

/* --- publishing --- */

static void post_manifest(struct gw_publisher *p, const struct gw_new_object *o)
{
	struct gw_manifest m;
	struct gw_event ev = {.kind = GW_EV_MANIFEST, .host = GW_HOST_SELF, .manifest = &m,
			      .raw = {o->manifest, o->manifest_bytes}};

	if (gw_root_open_manifest(p->cfg.root, o->manifest, o->manifest_bytes, &m, NULL))
		return; /* new() refuses a release key that the root does not allow */
	p->cfg.sink.put(p->cfg.sink.ctx, &ev);
}

void gw_publisher_tell(struct gw_publisher *p, const struct gw_new_object *o)
{
	post_manifest(p, o);
	gw_publisher_announce(p);
}

void gw_publisher_log(const struct gw_publisher *p, const struct gw_log_event *what, uint64_t number,
		      uint64_t object_bytes)
{
	gw_log(what, GW_LOG_VERSION(p->cfg.policy, p->rec.run, number), "bytes", GW_LOG_U64(object_bytes), NULL);
}

/* The record of a new version was refused, perhaps after it had reached the disk. */
void gw_publisher_take_back(struct gw_publisher *p, const struct gw_digest *object)
{
	if (gw_publisher_record(p, &p->rec, NULL)) {
		p->in_doubt = 1;
		p->doubtful = *object;
	} else {
		(void)gw_store_drop(p->cfg.store, object, NULL);
	}
}

int gw_publisher_end_doubt(struct gw_publisher *p, struct gw_diag *why)
{
	int err = p->in_doubt ? gw_publisher_record(p, &p->rec, why) : 0;

	if (err)
		return gw_diag_wrap(why, err, "cannot write the publication record of policy %s", p->cfg.policy);
	if (p->in_doubt)
		(void)gw_store_drop(p->cfg.store, &p->doubtful, NULL);
	if (!gw_digest_is_zero(&p->doubtful_anchor))
		(void)gw_store_drop(p->cfg.store, &p->doubtful_anchor, NULL);
	p->doubtful_anchor = (struct gw_digest){0};
	p->in_doubt = 0;
	return 0;
}

/* --- versions --- */

static void tell_phases(struct task *t)
{
	const struct gw_publisher_config *c = &t->p->cfg;

	gw_stopwatch_enter(&t->work.watch, GW_PHASE_ADVANCING);
	if (c->timed)
		c->timed(c->mesh_ctx, t->work.run, t->work.to, &t->work.watch);
}

/* A run that is rewound keeps its steps, so that a watcher can tell which directories are abandoned. */
static void remember_origin(struct gw_publisher *p, const struct task *t)
{
	struct gw_sources *s = &p->sources;

	if (strcmp(s->run_name, t->run_name) || p->rec.newest == NO_VERSION)
		memset(s, 0, sizeof *s);
	memcpy(s->run_name, t->run_name, sizeof s->run_name);
	s->has_origin = 1;
	s->origin_version = t->work.to;
	s->origin = t->origin;
	gw_sources_save(s, p->cfg.store, p->policy);
}

/* `r` is about to replace the publisher's record. */
static void report_rewind(const struct gw_publisher *p, const struct gw_publish_record *r, struct gw_publish_job *j)
{
	char text[sizeof j->result.note];

	GW_LOG(run_rewound, GW_LOG_VERSION(p->policy, r->run, r->newest), "name", r->run_name, "abandoned",
	       GW_LOG_U64(p->rec.newest), NULL);
	(void)snprintf(text, sizeof text, "the run%s%s%s went back from version %llu to %llu, and now has the ID %.8s%s",
		       r->run_name[0] ? " '" : "", r->run_name, r->run_name[0] ? "'" : "", (unsigned long long)p->rec.newest,
		       (unsigned long long)r->newest, GW_LOG_RUN(r->run), p->rec.adapters.count ? ", without its adapters" : "");
	gw_publish_job_warn(j, text);
}

/* The job has stored a bridge. */
static struct gw_first_anchor first_anchor_of(const struct gw_publish_job *j)
{
	struct gw_first_anchor a = {j->newest, {j->newest.last, j->newest.version, j->newest.version}, !j->has_base};

	a.chain.last = j->object.id;
	a.chain.version = j->to;
	a.chain.bridges++;
	return a;
}

/* The record makes the version published. */
static int settle(struct gw_publisher *p, struct task *t)
{
	const struct gw_new_object *made = &t->work.object, *beside = t->anchor.object.manifest ? &t->anchor.object : NULL;
	const struct gw_new_object *anchor = made->spec.kind == GW_KIND_ANCHOR ? made : beside;
	const struct gw_bridges *bridges = beside ? &t->anchor.bridges : &t->work.bridges;
	const struct gw_first_anchor first = first_anchor_of(&t->work);
	struct gw_run_rules rules = {t->origin.fingerprint[0], t->work.rules, ""};
	const char *grid = p->precision.reference[0] ? p->precision.reference : t->source;
	struct gw_publish_record r = p->rec;
	int err;

	gw_stopwatch_enter(&t->work.watch, GW_PHASE_ANNOUNCING);
	if (t->work.new_run || t->begins) {
		r = (struct gw_publish_record){.sequence_limit = r.sequence_limit};
		memcpy(r.run, t->work.run, sizeof r.run);
	}
	if (t->run_name[0])
		memcpy(r.run_name, t->run_name, sizeof r.run_name);
	r.newest = t->work.to;
	r.manifest = made->id;
	if (anchor)
		gw_publish_record_anchor(&r, &anchor->id, r.newest);
	err = t->work.defers_anchor ? gw_first_anchor_save(&first, p, &t->work.result.why) : 0;
	if (!err)
		err = t->begins ? gw_run_rules_prepare(p, &rules, grid, t->run_name, &t->work.result.why)
				: gw_run_rules_settle(p, t->work.trial, &t->work.result.why);
	if (!err)
		err = gw_publisher_record(p, &r, &t->work.result.why);
	if (err) {
		if (anchor)
			gw_bridges_discard(bridges, &t->work.ws, &anchor->id);
		gw_publisher_take_back(p, &made->id);
		if (beside && p->in_doubt)
			p->doubtful_anchor = beside->id;
		else if (beside)
			(void)gw_store_drop(p->cfg.store, &beside->id, NULL);
		t->work.result.in_doubt = p->in_doubt;
		return err;
	}
	if (t->work.new_run && !p->first && !strcmp(r.run_name, p->rec.run_name))
		report_rewind(p, &r, &t->work);
	if (!p->first)
		gw_takeover_observe(p, &t->work, r.run_name);
	if (t->work.new_run) /* The old job must be known even if the daemon dies before it has answered. */
		gw_takeover_save(p);
	if (t->begins) {
		remember_origin(p, t);
		p->rules = rules;
	}
	p->rec = r;
	if (anchor) {
		gw_publisher_adopt_bridges(p, *bridges, &anchor->id);
		p->way = (struct gw_shortcut_way){.anchor_bytes = anchor->bytes, .least_bytes = p->cfg.shortcut_least_bytes};
		p->anchored_ns = p->given_ns = 0;
	} else if (t->work.defers_anchor) {
		p->first_anchor = first;
		p->way = (struct gw_shortcut_way){.least_bytes = p->cfg.shortcut_least_bytes};
	} else {
		gw_shortcut_step(&p->way, made->bytes);
	}
	if (beside) {
		post_manifest(p, made);
		gw_publisher_log(p, GW_LOGGED(anchor_published), r.newest, beside->bytes);
	}
	gw_publisher_tell(p, beside ? beside : made);
	tell_phases(t);
	return 0;
}

/* A job that starts again before its first step need not send another anchor. */
static int is_origin_again(struct task *t)
{
	struct gw_publish_job *j = &t->work;
	struct gw_recognition seen = {0};
	struct gw_manifest newest;

	if (!t->may_be_origin || gw_stored_manifest(j->ws.store, &j->chain.last, &newest) ||
	    memcmp(newest.after.lane, t->origin.fingerprint, sizeof t->origin.fingerprint))
		return 0;
	gw_recognise_origin(&j->ws, t->source, &t->origin, &seen);
	if (seen.match != GW_SOURCE_SAME)
		return 0;
	j->result.already = 1;
	memcpy(j->result.run, j->run, sizeof j->run);
	return 1;
}

static int project_origin(struct task *t)
{
	struct gw_recognition seen = {0};

	gw_recognise_origin(&t->work.ws, t->p->first->rules.checkpoint, &t->origin, &seen);
	return gw_precision_project_origin(t->p, seen.match == GW_SOURCE_SAME ? t->origin.stamp : 0, &t->work);
}

static int task_work(struct gw_job *job, unsigned worker)
{
	struct task *t = (struct task *)(void *)job;
	int err;

	(void)worker;
	if (t->begins || t->step.key || (t->work.source && t->p->next))
		t->step.stamp = gw_checkpoint_stamp(t->work.ws.fs, t->source);
	t->work.result.already = t->work.is_further && t->work.same_only && t->work.source;
	if (t->work.result.already || is_origin_again(t))
		return 0;
	gw_foreground_begin();
	err = t->begins && t->work.is_further ? project_origin(t) : 0;
	if (!err)
		err = gw_publish_with_anchor(&t->work, &t->anchor);
	gw_foreground_end();
	if (!err && t->begins)
		t->work.rules = gw_rules_of(t->work.given);
	if (!err && t->begins && !t->work.is_further) {
		t->origin = (struct gw_source){.stamp = t->step.stamp};
		gw_source_describe(&t->work, t->source, &t->origin);
		(void)gw_source_files(t->work.ws.fs, t->source, &t->origin.key, NULL);
	}
	return err;
}

/* Who asked is told too; this is for whoever reads the log later. */
void gw_publisher_note(struct gw_publisher *p, const struct gw_publish_result *r, const uint8_t *run, uint64_t version)
{
	const char *text = !r->err ? "" : r->why.text[0] ? r->why.text : gw_err_text(r->err);

	(void)gw_utf8_clean(p->last_error.text, sizeof p->last_error.text, text);
	if (r->err)
		GW_LOG(publish_failed, GW_LOG_VERSION(p->cfg.policy, run, version), "error", text, NULL);
	gw_sink_written(p->cfg.sink, r->err);
}

void gw_publisher_note_loss(struct gw_publisher *p, const char *why)
{
	p->last_error.text[0] = 0;
	(void)gw_utf8_clean(p->lost_version.text, sizeof p->lost_version.text, why);
	gw_tally_publish_failed(p->cfg.policy);
	gw_publisher_changed(p);
}

static void tally_result(const char *policy, const struct gw_publish_result *r)
{
	if (r->err)
		gw_tally_publish_failed(policy);
	if (r->err || r->already)
		return;
	gw_tally_published(policy, r->took_ns, r->object_bytes);
	if (!r->anchor)
		gw_tally_patch(policy, r->object_bytes, r->changed, r->elements);
}

static void log_result(struct gw_publisher *p, const struct gw_publish_job *j)
{
	const struct gw_publish_result *r = &j->result;

	gw_publisher_note(p, r, j->run, j->to);
	if (!r->err)
		p->lost_version.text[0] = 0;
	if (!r->err && !r->already)
		gw_publisher_log(p, r->anchor && !j->defers_anchor ? GW_LOGGED(anchor_published) : GW_LOGGED(version_published),
				 r->version, r->object_bytes);
}

static void task_end(struct task *t, int err)
{
	t->work.result.err = err;
	if (t->anchor.object.manifest)
		gw_publish_answer_with_anchor(&t->work.result, &t->anchor);
	t->work.result.stamp = t->work.is_delta ? 0 : t->step.stamp;
	if (t->work.is_further) /* The first precision has made the remarks. */
		t->work.result.note[t->work.warning_bytes] = 0;
	t->done(t->ctx, &t->work.result);
	free(t->work.object.manifest);
	free(t->anchor.object.manifest);
	free(t->source);
	gw_mirror_bucket_free(t->folder.bucket);
	free(t->mirror);
	free(t->head);
	free(t);
}

static int mirror_work(struct gw_job *job, unsigned worker)
{
	struct task *t = (struct task *)(void *)job;

	(void)worker;
	return gw_mirror_folder_write(&t->folder, t->head, t->head_n, &t->work.result.why);
}

static void mirror_done(struct gw_job *job, int err)
{
	struct task *t = (struct task *)(void *)job;

	if (err)
		(void)gw_diag_wrap(&t->work.result.why, err,
				   "version %llu is published, but the mirror in %s is not up to date",
				   (unsigned long long)t->work.result.version, t->mirror);
	task_end(t, err ? GW_EPARTLY : 0);
}

/* The same task goes on as another job. */
static void write_mirror(struct gw_publisher *p, struct task *t)
{
	int err = p->head ? 0 : GW_ESTATE; /* why no head could be signed stands in the log */
	struct gw_workers *workers = NULL;

	if (!err)
		err = gw_publisher_open_mirror(p, t->mirror, &t->folder, &workers, &t->work.result.why);
	t->head = err ? NULL : malloc(p->head_n);
	if (t->head) {
		memcpy(t->head, p->head, p->head_n);
		t->head_n = p->head_n;
		t->job.work = mirror_work;
		t->job.done = mirror_done;
		err = gw_workers_submit(workers, &t->job);
	} else if (!err) {
		err = GW_ENOMEM;
	}
	if (err)
		mirror_done(&t->job, err);
}

static void keep_base(struct gw_publisher *p)
{
	(void)gw_timer_set(p->cfg.loop, &p->idle, gw_loop_now_ns(p->cfg.loop) + BASE_KEPT_NS);
}

/* Giving back a model's memory takes too long for the loop. */
struct release {
	struct gw_job job;
	struct gw_base base;
};

static int release_work(struct gw_job *job, unsigned worker)
{
	(void)worker;
	gw_base_drop(&((struct release *)(void *)job)->base);
	return 0;
}

static void release_done(struct gw_job *job, int err)
{
	(void)err;
	(void)release_work(job, 0); /* in case it did not run */
	free(job);
}

void gw_publisher_rest(void *ctx)
{
	struct gw_publisher *p = ctx;
	struct release *r = p->task || p->held || p->fanout.is_active || gw_repair_has_base(p->repair) ? NULL : malloc(sizeof *r);

	if (!r)
		return;
	*r = (struct release){{.work = release_work, .done = release_done}, p->base};
	p->base = (struct gw_base){0};
	if (gw_workers_submit(p->cfg.workers, &r->job))
		release_done(&r->job, 0);
}

static int finish_work(struct gw_job *job, unsigned worker)
{
	struct task *t = (struct task *)(void *)job;

	(void)worker;
	if (t->step.key && !t->work.result.err)
		gw_source_describe(&t->work, t->source, &t->step);
	gw_publish_job_finish(&t->work, !t->work.result.err && !t->work.result.already);
	return 0;
}

static void finish_done(struct gw_job *job, int err)
{
	struct task *t = (struct task *)(void *)job;
	const int is_published = !t->work.result.err && !t->work.result.already;

	if (err) /* It did not run, so the base stays behind, and is loaded anew. */
		gw_publish_job_finish(&t->work, 0);
	else if (t->step.key && !t->work.result.err)
		gw_sources_add(&t->p->sources, &t->step, t->p->cfg.store, t->p->policy);
	gw_takeover_save(t->p);
	t->p->task = NULL;
	gw_deriver_hold(t->p->deriver, 0);
	gw_meter_end(&t->p->meter);
	gw_publisher_changed(t->p);
	if (is_published)
		tell_phases(t);
	if (is_published || gw_publisher_lacks_anchor(t->p))
		gw_publisher_shorten(t->p);
	keep_base(t->p);
	if (!t->work.result.err && t->mirror)
		write_mirror(t->p, t);
	else
		task_end(t, t->work.result.err);
}

static void task_done(struct gw_job *job, int err)
{
	struct task *t = (struct task *)(void *)job;
	struct gw_publisher *p = t->p;

	if (!err && !t->work.result.already && t->preview)
		t->preview(t->preview_ctx, &t->work.result);
	if (!err && !t->work.result.already)
		err = settle(p, t);
	else if (!err)
		err = gw_run_rules_settle(p, t->work.trial, &t->work.result.why);
	if (t->work.result.already)
		t->work.result.version = p->rec.newest;
	t->work.result.err = err;
	log_result(p, &t->work);
	tally_result(p->cfg.policy, &t->work.result);
	t->job = (struct gw_job){.work = finish_work, .done = finish_done};
	err = gw_workers_submit(p->cfg.workers, &t->job);
	if (err)
		finish_done(&t->job, err);
}

struct gw_workspace gw_publisher_workspace(const struct gw_publisher *p)
{
	return (struct gw_workspace){.policy = p->policy, .dir = p->dir, .fs = p->cfg.fs, .store = p->cfg.store,
				     .root = p->cfg.root, .pool = p->cfg.pool};
}

struct gw_chain gw_publisher_chain(const struct gw_publisher *p)
{
	const struct gw_head_entry *skip = gw_publish_record_skip_from_start(&p->rec);
	struct gw_chain c = gw_publisher_lacks_anchor(p) ? p->first_anchor.chain : (struct gw_chain){0};

	c.last = p->rec.manifest;
	c.version = p->rec.newest;
	if (skip)
		c.cumulative = skip->manifest;
	if (p->rec.anchor_count)
		c.anchor = p->rec.anchors[p->rec.anchor_count - 1];
	return c;
}

void gw_publisher_equip(struct gw_publisher *p, struct gw_publish_job *j)
{
	j->ws = gw_publisher_workspace(p);
	j->ws.pool = &p->meter.pool;
	j->ws.meter = &p->meter;
	j->chain = j->newest = gw_publisher_chain(p);
	j->predecessor = j->chain.last;
	j->bridges = p->bridges;
	j->object.action.signer = p->cfg.release;
	j->base_in_file = p->cfg.base_in_file;
	j->compact = p->cfg.compact;
	j->rules = p->rules.rules;
	j->origin = p->rules.checkpoint;
	j->trial = 0;
	j->refuses_non_finite = p->cfg.refuses_non_finite;
	j->divergence = p->divergence;
	memcpy(j->run, p->rec.run, sizeof j->run);
}

static int has_passed(const struct gw_publisher *p, uint64_t version)
{
	return p->rec.newest != NO_VERSION && version <= p->rec.newest;
}

int gw_publisher_prepare_rewind(struct gw_publisher *p, uint64_t version)
{
	return has_passed(p, version) ? gw_deriver_stop(p->deriver) : 0;
}

int gw_publisher_hold(struct gw_publisher *p, struct gw_publish_job *j)
{
	if (p->task || p->held || p->fanout.is_active || gw_repair_has_base(p->repair))
		return GW_EAGAIN;
	p->held = 1;
	p->contested = 0;
	*j = (struct gw_publish_job){.resident = &p->base};
	gw_publisher_equip(p, j);
	return 0;
}

void gw_publisher_let_go(struct gw_publisher *p)
{
	p->held = 0;
	keep_base(p);
}

int gw_publisher_is_contested(const struct gw_publisher *p)
{
	return p->contested;
}

static int begins_anew(const struct gw_publisher *p, const char *run_name)
{
	return run_name && run_name[0] && p->rec.newest != NO_VERSION && strcmp(run_name, p->rec.run_name);
}

static int rewinds(const struct gw_publisher *p, const struct gw_publish_request *req)
{
	return req->rewind && req->has_version && has_passed(p, req->version) && !begins_anew(p, req->run_name);
}

/* A directory that takes the place of the run's first version sets the files and the format, as that one did. */
static void plan_run(struct gw_publisher *p, const struct gw_publish_request *req, struct task *t)
{
	const int starts_over = rewinds(p, req) && !req->assembly && req->version <= p->sources.origin_version;
	struct gw_publish_job *j = &t->work;

	(void)snprintf(t->run_name, sizeof t->run_name, "%s", req->run_name && req->run_name[0] ? req->run_name : p->rec.run_name);
	j->new_run = starts_over || begins_anew(p, req->run_name);
	j->rewinds = !starts_over && rewinds(p, req);
	t->begins = j->new_run || p->rec.newest == NO_VERSION;
	t->origin = p->sources.origin;
	t->may_be_origin = starts_over && req->version == p->rec.newest && t->origin.key;
}

/* A first checkpoint that comes late gets a lower ID of its own, because a rewind may have given its number to other weights. */
static void plan_further_run(struct gw_publisher *p, struct task *t)
{
	const struct gw_publisher *first = p->first;
	struct gw_publish_job *j = &t->work;
	struct gw_manifest newest;

	j->is_further = 1;
	t->begins = !gw_precision_has_origin(p);
	t->origin = first->sources.origin;
	memcpy(t->run_name, first->rec.run_name, sizeof t->run_name);
	j->new_run = t->begins && p->rec.newest != NO_VERSION;
	j->rewinds = !t->begins && !gw_precision_has_run(p);
	memcpy(j->run, first->rec.run, sizeof j->run);
	if (t->begins && (gw_stored_manifest(p->cfg.store, &first->rec.manifest, &newest) || newest.to != first->sources.origin_version ||
			  memcmp(newest.after.lane, t->origin.fingerprint, sizeof t->origin.fingerprint))) {
		memset(j->run + 4, 0, 4);
		randombytes_buf(j->run + 8, 4);
	}
	gw_precision_mark_run(j->run, p->policy, strlen(p->policy));
}

static int plan(struct gw_publisher *p, const struct gw_publish_request *req, struct task *t)
{
	struct gw_publish_job *j = &t->work;
	int first, err;

	if (req->rewind && !req->has_version)
		return gw_diag_set(&j->result.why, GW_EINVAL, "rewinding needs the number of the version to go back to");
	err = gw_root_allows_release(p->cfg.root, p->cfg.policy, p->cfg.release.pk, gw_clock_wall_ns(), &j->result.why);
	if (!err)
		err = gw_publisher_end_doubt(p, &j->result.why);
	if (!err)
		err = gw_takeover_check(p, req, &j->result.why);
	if (err)
		return err;
	gw_publisher_equip(p, j);
	if (p->first)
		plan_further_run(p, t);
	else
		plan_run(p, req, t);
	first = t->begins;
	j->anchor = first || req->anchor;
	j->to = req->has_version ? req->version : first ? 0 : p->rec.newest + 1;
	j->assembly = req->assembly;
	j->masters = req->masters;
	j->stamp = req->stamp;
	j->number_counts = req->assembly != NULL;
	j->has_base = !first;
	j->folder = req->folder;
	j->is_trainers_checkpoint = req->is_trainers_checkpoint;
	j->has_proof = req->proof != NULL;
	if (req->proof)
		j->proof = *req->proof;
	j->writer = gw_takeover_writer(req);
	j->begins_job = req->is_trainers_checkpoint || ((j->new_run || (req->rewind && (first || j->rewinds))) && !j->writer && !(req->step && req->step[0]));
	if (p->first) /* Its base stays in memory only if that of the first precision does. */
		j->begins_job = !p->first->base.memory.p;
	j->expects_ranks = j->begins_job || (p->cfg.settings && p->cfg.settings->publish_listen[0]);
	(void)snprintf(j->keep, sizeof j->keep, "%s", req->keep ? req->keep : "");
	gw_publish_job_note(j, "%s", req->note ? req->note : "");
	j->has_version = req->has_version;
	t->source = strdup(req->assembly ? "" : req->path);
	t->mirror = req->mirror && req->mirror[0] ? strdup(req->mirror) : NULL;
	if (!t->source || (req->mirror && req->mirror[0] && !t->mirror))
		return GW_ENOMEM;
	j->may_defer_anchor = !req->anchor && !t->mirror && gw_publisher_may_defer_anchor(p);
	j->source = req->assembly ? NULL : t->source;
	if (req->step && req->step[0])
		t->step.key = gw_source_key(req->step, "", j->to);
	j->same_only = !first && j->to == p->rec.newest && !(p->first && j->rewinds);
	if (j->same_only)
		j->anchor = 0;
	if (j->to == NO_VERSION || (!first && !j->rewinds && j->to < p->rec.newest))
		return gw_diag_set(&j->result.why, GW_EINVAL,
				   "version %llu is not higher than %llu, the newest version of policy %s; versions "
				   "cannot go back, so publish older weights under a new version number. " GW_REWIND_HINT,
				   (unsigned long long)j->to,
				   (unsigned long long)p->rec.newest, p->cfg.policy);
	return 0;
}

int gw_publisher_publish_one(struct gw_publisher *p, const struct gw_publish_request *req,
			     void (*done)(void *ctx, const struct gw_publish_result *res), void *ctx)
{
	const int replaces_run = p->first ? !gw_precision_has_run(p) : begins_anew(p, req->run_name) || rewinds(p, req);
	struct task *t;
	int err;

	p->contested |= replaces_run;
	if (p->task || p->held || (replaces_run && gw_deriver_stop(p->deriver)))
		return GW_EAGAIN;
	t = calloc(1, sizeof *t);
	if (!t)
		return GW_ENOMEM;
	t->job.work = task_work;
	t->job.done = task_done;
	t->p = p;
	t->work.resident = &p->base;
	t->work.watch = req->watch ? *req->watch : (struct gw_stopwatch){.since = gw_usage_now()};
	t->done = done;
	t->preview = req->preview;
	t->preview_ctx = req->preview_ctx;
	t->ctx = ctx;
	p->task = t;
	gw_deriver_hold(p->deriver, gw_publisher_lacks_anchor(p));
	/* A requested anchor makes the deriver's work useless, and needs the reverse bridge that its result would replace. */
	if (req->anchor && !(req->has_version && has_passed(p, req->version)))
		(void)gw_deriver_stop(p->deriver);
	err = plan(p, req, t);
	if (!err)
		err = gw_repair_submit(p->repair, p->cfg.workers, &t->job, &t->work);
	if (err)
		task_done(&t->job, err);
	return 0;
}

void gw_publisher_start(struct gw_publisher *p)
{
	gw_tally_publisher(p->cfg.policy);
	gw_publisher_renew(p);
	gw_publisher_tell_sources(p);
	gw_publisher_shorten(p);
}

int gw_publisher_is_repairing(const struct gw_publisher *p)
{
	return gw_repair_has_base(p->repair);
}

const char *gw_publisher_policy(const struct gw_publisher *p)
{
	return p->cfg.policy;
}

void gw_publisher_progress(const struct gw_publisher *p, struct gw_r_host_status *r)
{
	gw_meter_read(p->fanout.is_active && p->fanout.at ? &p->fanout.at->meter : &p->meter, r);
}

/* The head in the mirror ages while an update is under way, so half of its lifetime counts as too long. */
void gw_publisher_mirror_trouble(const struct gw_publisher *p, struct gw_diag *out)
{
	out->text[0] = 0;
	if (p->mirror)
		gw_mirror_keeper_trouble(p->mirror, p->cfg.head_expiry_ns / 2, out);
}

int gw_publisher_is_busy(const struct gw_publisher *p)
{
	return p->task || p->held || p->adapting || p->fanout.is_active;
}

uint64_t gw_publisher_newest(const struct gw_publisher *p)
{
	return p->rec.newest;
}

const uint8_t *gw_publisher_run(const struct gw_publisher *p)
{
	return p->rec.run;
}

const char *gw_publisher_run_name(const struct gw_publisher *p)
{
	return p->rec.run_name;
}

void gw_publish_result_pack(struct gw_m_ctl_published *p, const char *policy, const struct gw_publish_result *res)
{
	p->policy = gw_text_of(policy);
	memcpy(p->run, res->run, sizeof p->run);
	p->from = res->from;
	p->version = res->version;
	p->anchor = (uint8_t)res->anchor;
	p->already = (uint8_t)res->already;
	memcpy(p->manifest, res->manifest.b, sizeof p->manifest);
	p->patch_bytes = res->patch_bytes;
	p->object_bytes = res->object_bytes;
	p->full_bytes = res->full_bytes;
	p->changed = res->changed;
	p->elements = res->elements;
	p->pieces = res->pieces;
	p->took_ns = res->took_ns;
	p->note = gw_text_of(res->note);
}
