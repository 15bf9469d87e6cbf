/* The stages of a version (task.h), whether it comes from a directory, from ranks or from the first precision. */
#include <assert.h>
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "config/config.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/publish/publish_anchor.h"
#include "daemon/publish/recognise.h"
#include "daemon/publish/task.h"
#include "io/os/clock.h"
#include "io/os/threads/foreground.h"

struct version_task {
	struct gw_publish_task task;
	enum gw_run_change change;
	char run_name[GW_RUN_NAME_MAX + 1];
	int may_repeat_origin; /* The run starts over at its newest version, which is its first checkpoint. */
	struct gw_source origin;
	struct gw_source step;	     /* It has a key if the directory is to be remembered as a step. */
	struct gw_derivation anchor; /* It has a manifest if it accompanies the patch that the job has made. */
	struct gw_rollback rollback;
	struct gw_abandoned_version obsolete; /* Its file is to be removed. */
};

static struct version_task *version_of(struct gw_publish_task *task)
{
	return (struct version_task *)(void *)task;
}

static int sets_origin(const struct version_task *t)
{
	return gw_run_change_sets_origin(t->change);
}

/* --- plan --- */

static void plan_further_run(struct version_task *t)
{
	const struct gw_publisher *p = t->task.publisher, *first = p->first;
	struct gw_publish_job *j = &t->task.work;

	j->is_further = 1;
	t->origin = first->sources.origin;
	memcpy(t->run_name, first->rec.run_name, sizeof t->run_name);
	memcpy(j->run, first->rec.run, sizeof j->run);
	/* A first checkpoint that comes late gets a lower ID of its own, since a rewind may have given its number away.
	 */
	if (sets_origin(t) && !gw_publisher_is_at_origin(first)) {
		memset(j->run + 4, 0, 4);
		randombytes_buf(j->run + 8, 4);
	}
	gw_precision_mark_run(j->run, p->policy, strlen(p->policy));
}

static void plan_first_run(struct version_task *t)
{
	const struct gw_publisher *p = t->task.publisher;
	const struct gw_publish_request *request = &t->task.request;

	(void)snprintf(t->run_name, sizeof t->run_name, "%s",
		       request->run_name[0] ? request->run_name : p->rec.run_name);
	t->origin = p->sources.origin;
	t->may_repeat_origin = t->change == GW_RUN_STARTS_OVER && request->version == p->rec.newest && t->origin.key;
	t->may_repeat_origin &= !p->unsynced.is_lost;	/* Hosts may be at the lost version. */
	t->may_repeat_origin &= !p->rec.adapters.count; /* They are the earlier job's, and end only with its run. */
}

/* Whether a job is about to start, whose ranks may need no base in memory. */
static int precedes_job(const struct version_task *t)
{
	const struct gw_publisher *p = t->task.publisher;
	const struct gw_publish_request *request = &t->task.request;

	if (p->first) /* Its base stays in memory only if that of the first precision does. */
		return !p->first->base.memory.p;
	if (request->is_trainers_checkpoint)
		return 1;
	if (t->task.work.writer || request->step[0]) /* The job is running, and publishes directories. */
		return 0;
	return gw_run_change_ends_run(t->change) || (request->rewind && t->change == GW_RUN_BEGINS);
}

/* Losing the patch may end the run. A further precision cannot do that alone, the run's adapters would end with it, and
 * the bridge to the next run needs an anchor behind it. An abandoned version would be lost too. */
static int may_defer_sync(const struct version_task *t)
{
	const struct gw_publisher *p = t->task.publisher;

	return !p->first && !p->rec.adapters.count && p->rec.anchor_count && !t->task.request.anchor &&
	       !p->abandoned.number;
}

static void plan_job(struct version_task *t)
{
	const struct gw_publish_request *request = &t->task.request;
	const struct gw_publisher *p = t->task.publisher;
	struct gw_publish_job *j = &t->task.work;

	j->has_base = !sets_origin(t);
	j->new_run = sets_origin(t) && t->change != GW_RUN_BEGINS;
	j->rewinds = gw_run_change_rewinds(t->change);
	j->same_only = gw_run_change_may_repeat(t->change);
	j->anchor = sets_origin(t) || (request->anchor && !j->same_only);
	j->may_defer_anchor = !request->anchor && !request->mirror[0] && gw_publisher_may_defer_anchor(p);
	j->may_defer_sync = may_defer_sync(t);
	j->lost = p->unsynced.is_lost ? &p->unsynced : NULL;
	j->has_version = request->has_version;

	j->source = request->assembly ? NULL : request->path;
	j->assembly = request->assembly;
	j->number_counts = request->assembly != NULL;
	j->masters = sets_origin(t) ? NULL : request->masters; /* An origin is written as a directory first. */
	j->stamp = request->stamp;
	j->folder = request->folder;
	j->label = sets_origin(t) && !p->first ? p->precision.name : NULL;
	j->has_proof = request->proof != NULL;
	if (request->proof)
		j->proof = *request->proof;
	(void)snprintf(j->keep, sizeof j->keep, "%s", request->keep);

	j->writer = request->assembly || request->is_pool_update ? gw_owners_job_of(request) : 0;
	j->begins_job = precedes_job(t);
	j->expects_ranks = j->begins_job || (p->cfg.settings && p->cfg.settings->publish_listen[0]);
	gw_publish_job_note(j, "%s", request->note);
}

static int is_repeated_rollback(const struct version_task *t)
{
	return t->task.request.is_rollback && t->task.work.same_only && !t->task.work.lost;
}

static int plan_rollback(struct version_task *t)
{
	struct gw_publish_job *j = &t->task.work;

	if (!j->is_further)
		gw_choose_next_run(j->run, 1);
	j->same_only = 0;
	return gw_rollback_plan(&t->rollback, t->task.publisher, &t->task.request, j);
}

static int check_request(struct gw_publish_task *task)
{
	struct gw_publisher *p = task->publisher;
	struct gw_diag *why = &task->work.result.why;
	int err = gw_root_allows_release(p->cfg.root, p->policy, p->cfg.release.pk, gw_clock_wall_ns(), why);

	if (!err)
		err = gw_publisher_end_doubt(p, why);
	if (!err)
		err = gw_owners_check(p, &task->request, why);
	/* The ranks have quantised by these rules, so they must last even if the version turns out to be a repeat. */
	if (!err && task->request.assembly)
		err = gw_run_rules_settle(p, task->request.trial, why);
	return err;
}

static int plan(struct gw_publish_task *task)
{
	struct version_task *t = version_of(task);
	struct gw_publisher *p = task->publisher;
	const struct gw_publish_request *request = &task->request;
	const struct gw_publish_intent intent = gw_publish_intent_of(request);
	struct gw_publish_job *j = &task->work;
	int err;

	j->resident = &p->base;
	j->watch = request->watch ? *request->watch : (struct gw_stopwatch){.since = gw_usage_now()};
	t->change = gw_run_change_of(&task->facts, &intent);
	gw_deriver_hold(p->deriver, gw_publisher_lacks_anchor(p));
	/* A requested anchor makes the deriver's work useless, and needs the reverse bridge that its result would
	 * replace. */
	if (request->anchor && t->change == GW_RUN_ADVANCES)
		(void)gw_deriver_stop(p->deriver);
	err = check_request(task);
	if (!err)
		err = gw_run_number(&task->facts, &intent, &j->to, &j->result.why);
	if (err)
		return err;
	j->rules = p->rules.rules;
	(p->first ? plan_further_run : plan_first_run)(t);
	plan_job(t);
	if (request->step[0])
		t->step.key = gw_source_key(request->step, "", j->to);
	if (sets_origin(t) || is_repeated_rollback(t))
		return 0;
	if (request->is_rollback && j->rewinds)
		return plan_rollback(t);
	j->chain = gw_publisher_chain_before(p, j->to);
	j->predecessor = j->chain.last;
	return 0;
}

/* --- encode --- */

/* A job that starts again before its first step need not send another anchor. */
static int is_origin_again(struct version_task *t)
{
	const struct gw_publish_job *j = &t->task.work;
	struct gw_recognition seen = {0};
	struct gw_manifest newest;

	if (!t->may_repeat_origin || gw_stored_manifest(j->ws.store, &j->chain.last, &newest))
		return 0;
	if (memcmp(newest.after.lane, t->origin.fingerprint, sizeof t->origin.fingerprint))
		return 0;
	gw_recognise_origin(&j->ws, j->source, &t->origin, &seen);
	return seen.match == GW_SOURCE_SAME;
}

static int project_origin(struct version_task *t)
{
	const struct gw_publisher *p = t->task.publisher;
	struct gw_recognition seen = {0};

	gw_recognise_origin(&t->task.work.ws, p->first->rules.checkpoint, &t->origin, &seen);
	return gw_precision_project_origin(p, seen.match == GW_SOURCE_SAME ? t->origin.stamp : 0,
					   t->task.request.masters, &t->task.work);
}

static void describe_origin(struct version_task *t)
{
	struct gw_publish_job *j = &t->task.work;

	j->rules = gw_rules_of(j->given);
	if (j->is_further)
		return;
	t->origin = (struct gw_source){.stamp = t->step.stamp};
	gw_source_describe(j, j->source, &t->origin);
	(void)gw_source_files(j->ws.fs, j->source, &t->origin.key, NULL);
}

static int save_manifest(struct gw_publish_task *task)
{
	struct gw_publish_job *j = &task->work;
	const int err =
		gw_unsynced_save_manifest(&j->ws, &j->object, !task->publisher->has_saved_manifest, &j->result.why);

	if (err)
		(void)gw_store_drop(j->ws.store, &j->object.id, NULL);
	return err;
}

static int encode(struct gw_publish_task *task)
{
	struct version_task *t = version_of(task);
	struct gw_publish_job *j = &task->work;
	const int is_repeat_of_first = j->is_further && j->same_only && j->source;
	int err = 0;

	if (sets_origin(t) || t->step.key || (j->source && task->publisher->next && !task->request.is_rollback))
		t->step.stamp = gw_checkpoint_stamp(j->ws.fs, task->request.path);
	if (is_repeat_of_first || is_repeated_rollback(t) || is_origin_again(t)) {
		j->result.already = 1;
		memcpy(j->result.run, j->run, sizeof j->run);
		return 0;
	}
	gw_foreground_begin();
	if (sets_origin(t) && j->is_further)
		err = project_origin(t);
	if (!err)
		err = gw_publish_with_anchor(j, &t->anchor);
	if (!err && j->object.unsynced && !j->is_restored)
		err = save_manifest(task);
	gw_foreground_end();
	if (!err && sets_origin(t))
		describe_origin(t);
	return err;
}

/* --- record --- */

static const struct gw_new_object *anchor_beside(const struct version_task *t)
{
	return t->anchor.object.manifest ? &t->anchor.object : NULL;
}

static const struct gw_new_object *new_anchor(const struct version_task *t)
{
	const struct gw_new_object *made = &t->task.work.object;

	return made->spec.kind == GW_KIND_ANCHOR ? made : anchor_beside(t);
}

static const struct gw_bridges *new_bridges(const struct version_task *t)
{
	return anchor_beside(t) ? &t->anchor.bridges : &t->task.work.bridges;
}

static struct gw_publish_record next_record(const struct version_task *t)
{
	const struct gw_publish_job *j = &t->task.work;
	struct gw_publish_record record = t->task.publisher->rec;

	if (j->new_run || sets_origin(t)) {
		record = (struct gw_publish_record){.sequence_limit = record.sequence_limit};
		memcpy(record.run, j->run, sizeof record.run);
	}
	if (t->run_name[0])
		memcpy(record.run_name, t->run_name, sizeof record.run_name);
	record.newest = j->to;
	record.manifest = j->object.id;
	if (new_anchor(t))
		gw_publish_record_anchor(&record, &new_anchor(t)->id, record.newest);
	return record;
}

/* The job has stored a bridge. */
static struct gw_first_anchor first_anchor_of(const struct gw_publish_job *j)
{
	struct gw_first_anchor first = {
		j->newest, {j->newest.last, j->newest.version, j->newest.version}, !j->has_base};

	first.chain.last = j->object.id;
	first.chain.version = j->to;
	first.chain.bridges++;
	return first;
}

/* These slots must be true once the record is written, and stay true if it never is. */
static int save_before_record(struct version_task *t, struct gw_run_rules *rules)
{
	struct gw_publisher *p = t->task.publisher;
	struct gw_publish_job *j = &t->task.work;
	const struct gw_first_anchor first = first_anchor_of(j);
	const char *grid = p->precision.reference[0] ? p->precision.reference : t->task.request.path;
	int err = j->defers_anchor ? gw_first_anchor_save(&first, p, &j->result.why) : 0;

	if (!err && j->new_run && !sets_origin(t) && !p->first)
		err = gw_ancestry_add(p, &j->object.id, j->rollback ? j->result.restored_run : p->rec.run,
				      &j->result.why);
	if (err)
		return err;
	if (sets_origin(t))
		return gw_run_rules_prepare(p, rules, grid, t->run_name, &j->result.why);
	return gw_run_rules_settle(p, j->trial, &j->result.why);
}

static int commit(struct version_task *t, struct gw_run_rules *rules)
{
	struct gw_publisher *p = t->task.publisher;
	struct gw_publish_job *j = &t->task.work;
	const struct gw_publish_record record = next_record(t);
	struct gw_unrecorded made = {0};
	int err = save_before_record(t, rules);

	made.objects[0] = j->object.id;
	if (anchor_beside(t))
		made.objects[1] = anchor_beside(t)->id;
	if (err)
		gw_publisher_discard(p, &made);
	else
		err = gw_publisher_commit(p, &record, &made, &j->result.why);
	if (err && new_anchor(t))
		gw_bridges_discard(new_bridges(t), &j->ws, &new_anchor(t)->id);
	j->result.in_doubt = err && p->in_doubt;
	return err;
}

/* A run that is rewound keeps its steps, so that a watcher can tell which directories are abandoned. */
static void remember_origin(const struct version_task *t)
{
	struct gw_publisher *p = t->task.publisher;
	struct gw_sources *sources = &p->sources;

	if (strcmp(sources->run_name, t->run_name) || t->change == GW_RUN_BEGINS)
		memset(sources, 0, sizeof *sources);
	memcpy(sources->run_name, t->run_name, sizeof sources->run_name);
	sources->has_origin = 1;
	sources->origin_version = t->task.work.to;
	sources->origin = t->origin;
	gw_sources_save(sources, p->cfg.store, p->policy);
}

static void warn_of_rewind(const struct gw_publisher *p, const struct gw_publish_record *before,
			   struct gw_publish_job *j)
{
	const struct gw_publish_record *now = &p->rec;
	const uint64_t abandoned =
		j->lost ? j->lost->manifest.to : before->newest; /* Hosts may have served a lost one. */
	char name[sizeof now->run_name + 3] = "", text[sizeof j->result.note];

	GW_LOG(run_rewound, GW_LOG_VERSION(p->policy, now->run, now->newest), "name", now->run_name, "abandoned",
	       GW_LOG_U64(abandoned), NULL);
	if (now->run_name[0])
		(void)snprintf(name, sizeof name, " '%s'", now->run_name);
	(void)snprintf(text, sizeof text, "the run%s went back from version %llu to %llu, and now has the ID %.8s%s",
		       name, (unsigned long long)abandoned, (unsigned long long)now->newest, GW_LOG_RUN(now->run),
		       before->adapters.count ? ", without its adapters" : "");
	gw_publish_job_warn(j, text);
}

static void warn_of_loss(const struct gw_publisher *p, const struct gw_publish_record *before, struct gw_publish_job *j)
{
	const uint64_t lost = j->lost->manifest.to;
	char text[sizeof j->result.note];

	GW_LOG(run_rewound, GW_LOG_VERSION(p->policy, p->rec.run, p->rec.newest), "name", p->rec.run_name, "abandoned",
	       GW_LOG_U64(lost), NULL);
	(void)snprintf(text, sizeof text,
		       "the run now has the ID %.8s, because the disk lost the unconfirmed version %llu%s",
		       GW_LOG_RUN(p->rec.run), (unsigned long long)lost,
		       before->adapters.count ? "; publish its adapters again" : "");
	gw_publish_job_warn(j, text);
}

/* The first precision speaks for all. */
static void observe_jobs(struct version_task *t, const struct gw_publish_record *before)
{
	struct gw_publisher *p = t->task.publisher;
	struct gw_publish_job *j = &t->task.work;

	if (j->lost && j->new_run && !gw_run_change_ends_run(t->change))
		warn_of_loss(p, before, j);
	else if (j->new_run && !strcmp(p->rec.run_name, before->run_name))
		warn_of_rewind(p, before, j);
	if (!j->rollback) /* That is no job's work, and the run stays its owner's. */
		gw_owners_note_version(p, &t->task.request, j, gw_takeover_observe(p, j, before));
}

/* The trainer's version is now the newest one, unless the job is a rollback. */
static void replace_abandoned(struct version_task *t)
{
	struct gw_publisher *p = t->task.publisher;

	t->obsolete = p->abandoned;
	p->abandoned = t->rollback.abandoned;
}

/* A trainer that publishes the newest version by its number holds it, so it has followed the rollback. */
static int has_trainer_gone_back(const struct version_task *t)
{
	return !t->task.request.is_rollback && t->task.request.has_version;
}

/* This is what a new host has to fetch. */
static void extend_chain(const struct version_task *t)
{
	struct gw_publisher *p = t->task.publisher;
	const struct gw_publish_job *j = &t->task.work;
	const struct gw_new_object *anchor = new_anchor(t);

	if (anchor) {
		gw_publisher_adopt_bridges(p, *new_bridges(t), &anchor->id);
		p->way = (struct gw_shortcut_way){.anchor_bytes = anchor->bytes,
						  .least_bytes = p->cfg.shortcut_least_bytes};
		p->anchored_ns = p->given_ns = 0;
	} else if (j->defers_anchor) {
		p->first_anchor = first_anchor_of(j);
		p->way = (struct gw_shortcut_way){.least_bytes = p->cfg.shortcut_least_bytes};
	} else {
		gw_shortcut_step(&p->way, j->object.bytes);
	}
}

static void tell_phases(struct gw_publish_task *task)
{
	const struct gw_publisher_config *cfg = &task->publisher->cfg;

	gw_stopwatch_enter(&task->work.watch, GW_PHASE_ADVANCING);
	if (cfg->timed)
		cfg->timed(cfg->mesh_ctx, task->work.run, task->work.to, &task->work.watch);
}

static void announce(struct version_task *t)
{
	struct gw_publisher *p = t->task.publisher;
	const struct gw_new_object *made = &t->task.work.object, *beside = anchor_beside(t);

	p->handover.handed_ns = t->task.work.watch.costs[GW_PHASE_WAITING].began_ns;
	p->handover.announced_ns = gw_clock_wall_ns();
	if (beside) {
		gw_publisher_tell_manifest(p, made);
		gw_publisher_log(p, GW_LOGGED(anchor_published), p->rec.newest, beside->bytes);
	}
	gw_publisher_tell(p, beside ? beside : made);
	tell_phases(&t->task);
}

/* The record names the version, so the head can leave. All else waits for `confirm`. */
static void announce_unsynced(struct version_task *t)
{
	struct gw_publisher *p = t->task.publisher;
	struct gw_new_object *made = &t->task.work.object;

	p->has_saved_manifest = 1;
	gw_unsynced_begin(p, made->manifest, made->manifest_bytes);
	announce(t);
	made->manifest = NULL;
}

static int record(struct gw_publish_task *task)
{
	struct version_task *t = version_of(task);
	struct gw_publisher *p = task->publisher;
	struct gw_publish_job *j = &task->work;
	const struct gw_publish_record before = p->rec;
	struct gw_run_rules rules = {t->origin.fingerprint[0], j->rules, ""};
	int err;

	if (j->result.already && has_trainer_gone_back(t))
		replace_abandoned(t);
	if (j->result.already)
		return gw_run_rules_settle(p, j->trial, &j->result.why);
	if (task->request.preview)
		task->request.preview(task->request.preview_ctx, &j->result);
	gw_stopwatch_enter(&j->watch, GW_PHASE_ANNOUNCING);
	if (j->is_restored) /* The record and the heads name it already. */
		return gw_run_rules_settle(p, j->trial, &j->result.why);
	err = commit(t, &rules);
	if (err)
		return err;
	assert(p->rec.newest == j->to && gw_digest_equal(&p->rec.manifest, &j->object.id));
	replace_abandoned(t);
	if (j->object.unsynced) {
		announce_unsynced(t);
		return 0;
	}
	if (!p->first)
		observe_jobs(t, &before);
	gw_unsynced_forget(p);
	if (sets_origin(t)) {
		remember_origin(t);
		p->rules = rules;
	}
	if (task->request.assembly)
		p->from_ranks = j->object.id;
	extend_chain(t);
	announce(t);
	return 0;
}

static int confirm(struct gw_publish_task *task, int sync_err)
{
	struct version_task *t = version_of(task);
	struct gw_publisher *p = task->publisher;
	struct gw_publish_job *j = &task->work;
	const struct gw_publish_record before = p->rec;

	if (sync_err) {
		gw_lost_version_declare(p, j->result.why.text[0] ? j->result.why.text : gw_err_text(sync_err));
		gw_publisher_announce(p);
		j->result.in_doubt = 1;
		return gw_diag_wrap(&j->result.why, sync_err,
				    "version %llu was announced, but cannot be saved; publish it again",
				    (unsigned long long)j->to);
	}
	gw_unsynced_confirm(p);
	observe_jobs(t, &before);
	if (task->request.assembly)
		p->from_ranks = j->object.id;
	extend_chain(t);
	if (j->is_restored) /* Heads still call the patch lost, and the mirror has been waiting for it. */
		gw_publisher_announce(p);
	return 0;
}

static void describe(struct gw_publish_task *task, struct gw_publish_outcome *outcome)
{
	struct gw_publish_job *j = &task->work;

	j->result.version = j->result.already ? task->publisher->rec.newest : j->to;
	memcpy(j->result.run, j->run, sizeof j->run);
	outcome->subject = GW_OUTCOME_OF_VERSION;
	outcome->is_bridge = j->defers_anchor;
}

/* --- conclude and release --- */

static int is_published(const struct gw_publish_job *j)
{
	return !j->result.err && !j->result.already;
}

static void conclude(struct gw_publish_task *task)
{
	struct version_task *t = version_of(task);

	if (t->step.key && !task->work.result.err)
		gw_source_describe(&task->work, task->request.path, &t->step);
	if (task->work.result.err && !task->work.result.in_doubt)
		gw_abandoned_version_remove(&t->rollback.abandoned, &task->work.ws);
	gw_abandoned_version_remove(&t->obsolete, &task->work.ws);
	gw_publish_job_finish(&task->work, is_published(&task->work));
}

static void complete_result(struct version_task *t)
{
	struct gw_publish_job *j = &t->task.work;

	if (anchor_beside(t))
		gw_publish_answer_with_anchor(&j->result, &t->anchor);
	j->result.stamp = j->is_delta ? 0 : t->step.stamp;
	if (j->is_further) /* The first precision has made the remarks. */
		j->result.note[j->warning_bytes] = 0;
}

static void release(struct gw_publish_task *task, int has_concluded)
{
	struct version_task *t = version_of(task);
	struct gw_publisher *p = task->publisher;
	struct gw_publish_job *j = &task->work;

	if (!has_concluded) /* The base stays behind, and is loaded anew. */
		gw_publish_job_finish(j, 0);
	else if (t->step.key && !j->result.err)
		gw_sources_add(&p->sources, &t->step, p->cfg.store, p->policy);
	gw_deriver_hold(p->deriver, 0);
	gw_meter_end(&p->meter);
	if (is_published(j))
		tell_phases(task);
	if (is_published(j) || gw_publisher_lacks_anchor(p))
		gw_publisher_shorten(p);
	gw_publisher_keep_base(p);
	complete_result(t);
	free(t->anchor.object.manifest);
	gw_chain_free_found(&t->rollback.target);
}

const struct gw_publish_stages gw_version_stages = {
	sizeof(struct version_task), plan, encode, record, confirm, describe, conclude, release,
};
