/*
 * The driver passes commands, messages and the results of jobs to one engine's state machine, and carries out its
 * actions. It reports outcomes only after the last action, so the owner may answer them with a command.
 */
#include "gpu/driver.h"
#include "base/num.h"
#include "daemon/attach/job.h"
#include "daemon/common/tally.h"
#include "io/os/clock.h"
#include "io/os/threads/foreground.h"

#define SCRUB_NO_ENGINE_NS 10000000000ull
#define SCRUB_POLL_NS 20000000ull
#define SCRUB_YIELD_MAX_NS 60000000000ull

enum { STAGER_JOBS_MAX = 16 };

static void finish_job(struct gw_job *base, int err);

/* The resulting actions are appended to those that have not been carried out yet. */
static int step_machine(struct gw_attach_driver *d, struct gw_engine_event ev)
{
	ev.now_ns = gw_loop_now_ns(d->cfg->loop);
	return d->is_stopped ? GW_ESTATE : gw_engine_step(d->machine, &ev, &d->actions);
}

/* --- Actions --- */

/* The machine always gets its answer, even if `job` is NULL or cannot start. Returns whether it has started. */
static int start_job(struct gw_attach_driver *d, struct gw_attach_job *job, const struct gw_engine_action *a,
		     enum gw_engine_event_kind answer)
{
	struct gw_engine_event result = {.kind = answer, .key = a->key, .rank = a->rank, .op = a->op, .err = GW_ENOMEM};

	if (job) {
		job->job.done = finish_job;
		job->submitter = d;
		job->instance = d->instance;
		job->result = result;
		result.err = gw_workers_submit(job->stage.built && d->stager ? d->stager : d->cfg->workers, &job->job);
		if (!result.err) {
			d->instance->refs++;
			return 1;
		}
		job->instance = NULL;
		gw_job_free(job);
	}
	(void)step_machine(d, result);
	return 0;
}

/* Early staging blocks while it waits for pieces, so it needs a thread of its own. */
static void start_early(struct gw_attach_driver *d, const struct gw_engine_action *a, const struct gw_engine_command *c)
{
	assert(!d->early && c && c->kind == GW_EC_STAGE_EARLY);
	if (d->stager || !gw_workers_new(&d->stager, d->cfg->loop, 1, STAGER_JOBS_MAX, NULL))
		d->early = gw_job_new_staging(d->instance, c, gw_engine_served(d->machine));
	if (!start_job(d, d->early, a, GW_EE_STAGED_EARLY))
		d->early = NULL;
}

static void discard_early(struct gw_attach_driver *d)
{
	if (d->early && d->early->instance) /* It is freed when it ends. */
		gw_incoming_cancel(d->early->stage.incoming);
	else
		gw_job_discard(d->early, d->is_stopped ? NULL : d->stager);
	d->early = NULL;
}

static void finish_early(struct gw_attach_driver *d)
{
	const struct gw_attach_patch *patch = d->staging->stage.patch;

	if (d->early && !patch->next && d->early->stage.incoming->view.object == patch->object)
		gw_incoming_stop_waiting(d->early->stage.incoming);
	else
		discard_early(d);
}

static int has_open_gpu(const struct gw_instance *in)
{
	for (uint32_t i = 0; i < in->rank_count; i++)
		if (in->memory[i].dev.dev && in->ranks[i]->info->kind != GW_SHARE_OWN)
			return 1;
	return 0;
}

static void abandon_ranks(struct gw_attach_driver *d)
{
	char text[256];

	(void)snprintf(text, sizeof text,
		       "the daemon's CUDA context has failed with %s; the engine attaches again to be verified, and "
		       "then writes its weights itself",
		       gw_cu_fault());
	GW_LOG(engine_refused, "error", text, NULL);
	gw_driver_explain_disconnect(d, text);
	for (uint32_t i = 0; i < d->instance->rank_count; i++)
		gw_attach_rank_dismiss(d->instance->ranks[i], text);
}

static enum gw_decision write_commit_page(const struct gw_write_lists *lists, const struct gw_engine_action *a)
{
	struct gw_commit_page *page = (struct gw_commit_page *)lists->page.p;

	if (a->kind == GW_EA_REPORT)
		return gw_commit_report(page, &a->attempt);
	return a->adopt ? gw_commit_adopt(page, a->decision) : gw_commit_decide(page, a->decision);
}

static void fire_machine_timer(void *ctx, uint64_t key)
{
	(void)gw_driver_event(ctx, (struct gw_engine_event){.kind = GW_EE_TIMER, .key = key});
}

static void schedule_scrub(struct gw_attach_driver *d, uint64_t delay_ns)
{
	const uint64_t at_ns = gw_loop_now_ns(d->cfg->loop) + gw_min_u64(delay_ns, d->cfg->scrub_every_ns);

	if (d->cfg->scrub_every_ns && !d->is_stopped)
		(void)gw_timer_set(d->cfg->loop, &d->scrub_timer, at_ns);
}

static void carry_out(struct gw_attach_driver *d, const struct gw_engine_action *a, const struct gw_engine_command *c)
{
	struct gw_instance *in = d->instance;

	assert(in && a->rank < in->rank_count);
	switch (a->kind) {
	case GW_EA_PROVE:
		(void)start_job(d, gw_job_new_verification(in, a, gw_driver_ask_for_checkpoint(d)), a, GW_EE_PROVED);
		break;
	case GW_EA_SLICE:
		if (!start_job(d, gw_job_new(in, gw_job_scrub_slice), a, GW_EE_SLICED))
			schedule_scrub(d, SCRUB_POLL_NS);
		break;
	case GW_EA_STAGE_EARLY:
		start_early(d, a, c);
		break;
	case GW_EA_FINISH_EARLY:
		finish_early(d);
		break;
	case GW_EA_DISCARD_EARLY:
		discard_early(d);
		break;
	case GW_EA_STAGE:
		assert(d->staging && (!d->early || (!d->early->instance && d->early->table == d->staging->table)));
		d->staging->stage.early = d->early;
		(void)start_job(d, d->staging, a, GW_EE_LISTED);
		d->staging = d->early = NULL;
		break;
	case GW_EA_OP:
		assert(in->lists && in->lists->to == a->version && !d->early);
		if (in->ranks[a->rank]->info->in_process)
			gw_instance_send(in, a, c);
		else if (start_job(d, gw_job_new(in, gw_job_apply_list), a, GW_EE_DID))
			in->ranks[a->rank]->list_jobs++;
		break;
	case GW_EA_DECIDE:
	case GW_EA_REPORT:
		(void)step_machine(d, (struct gw_engine_event){.kind = GW_EE_DECIDED,
							       .decision = write_commit_page(in->lists, a)});
		break;
	case GW_EA_HELD:
		gw_table_free(in->table);
		in->table = gw_table_hold(in->lists->table);
		break;
	case GW_EA_UNSTAGE:
		if (in->lists)
			gw_instance_send(in, a, c);
		gw_write_lists_release(in->lists);
		in->lists = NULL;
		break;
	case GW_EA_TRIM:
		if (has_open_gpu(in))
			(void)start_job(d, gw_job_new(in, gw_job_trim_gpus), a, GW_EE_TRIMMED);
		break;
	case GW_EA_REFUSE:
		(void)gw_refuse(&in->refusal, a->err, NULL, "%s", gw_err_text(a->err));
		for (uint32_t i = 0; i < in->rank_count; i++)
			gw_attach_rank_refuse(in->ranks[i], &in->refusal);
		break;
	case GW_EA_LET_GO:
		gw_attach_rank_dismiss(in->ranks[a->rank], "another rank of the engine has disconnected");
		break;
	case GW_EA_ABANDON:
		abandon_ranks(d);
		break;
	case GW_EA_TIMER:
		if (gw_loop_at(d->cfg->loop, a->at_ns, fire_machine_timer, d, a->key))
			GW_LOG(engine_no_timer, NULL);
		break;
	default:
		gw_instance_send(in, a, c);
	}
}

static void drop_waiting_jobs(struct gw_attach_driver *d)
{
	discard_early(d);
	gw_job_free(d->staging);
	d->staging = NULL;
}

/* `c` is the command that led to the actions, or NULL. */
static void run_actions(struct gw_attach_driver *d, const struct gw_engine_command *c)
{
	struct queued_report **const earlier_reports_end = d->reports_end;
	struct gw_instance *detached = NULL;

	assert(!d->is_acting);
	d->is_acting = 1;
	for (size_t i = 0; i < d->actions.n && !d->actions.err; i++) {
		const struct gw_engine_action a = d->actions.v[i]; /* The array may grow meanwhile. */

		carry_out(d, &a, c);
		gw_driver_record_action(d, &a);
	}
	if (d->actions.err) { /* The ranks restore their weights, and the next daemon verifies them. */
		GW_LOG(engine_out_of_memory, NULL);
		gw_abort("out of memory for the state of an engine");
	}
	if (!gw_engine_ranks_wanted(d->machine)) {
		drop_waiting_jobs(d);
		detached = d->instance;
		d->earlier_jobs += detached ? detached->refs - 1 : 0;
		d->instance = NULL;
	}
	d->actions.n = 0;
	d->is_acting = d->is_late = 0;
	/* The owner may be in the middle of a report, and must not be interrupted by a command that had no effect. */
	if (d->reports_end != earlier_reports_end)
		gw_driver_deliver_reports(d);
	gw_instance_release(detached);
}

int gw_driver_event(struct gw_attach_driver *d, struct gw_engine_event ev)
{
	struct gw_engine_status before;
	int err;

	gw_engine_status(d->machine, gw_loop_now_ns(d->cfg->loop), &before);
	err = step_machine(d, ev);
	gw_driver_note_silence(d, &ev, before.unanswered_ns);
	if (!err && !gw_op_ok(ev.op, &ev.found))
		gw_driver_explain_mismatch(&d->instance->refusal, &ev);
	run_actions(d, NULL);
	return err;
}

/* --- Commands --- */

static void mark_outdated(struct gw_instance *in, const char *reason)
{
	if (reason[0] && !in->files.outdated[0]) {
		GW_LOG(engine_outdated, "error", reason, NULL);
		(void)snprintf(in->files.outdated, sizeof in->files.outdated, "%.*s", GW_OUTDATED_BYTES - 1, reason);
	}
}

/* Poisons an engine that needs other start-up files, unless it is busy. */
static void stop_outdated(struct gw_attach_driver *d, const struct gw_refusal *no)
{
	const struct gw_engine_event poison = {.kind = GW_EE_POISON, .err = GW_ENOENT};

	if (!d->instance || d->instance->files.outdated[0] || step_machine(d, poison))
		return;
	d->instance->refusal = *no;
	mark_outdated(d->instance, no->why.text);
	run_actions(d, NULL);
}

static int check_reload(struct gw_attach_driver *d, const struct gw_engine_command *c)
{
	struct gw_table *table = gw_versions_find(d->cfg->versions, c->run, c->version);
	struct gw_refusal no = {0};

	if (table && d->instance && gw_startup_check_version(d->instance, table, &no))
		stop_outdated(d, &no);
	gw_table_free(table);
	return no.err ? no.err : c->directory[0] != '/' || strlen(c->directory) > GW_ATTACH_TEXT_MAX ? GW_EINVAL : 0;
}

/* The machine knows versions only by their numbers, so the driver checks what a patch applies to. */
static int check_patch(const struct gw_attach_driver *d, const struct gw_engine_command *c, struct gw_diag *why)
{
	const enum gw_engine_state s = gw_engine_state(d->machine);
	const uint64_t holds = gw_engine_served(d->machine);
	const struct gw_instance *in = d->instance;
	const struct gw_table *base;

	assert(!c->anchor == !c->patch->anchor);
	if (s == GW_ENGINE_DETACHED || (s == GW_ENGINE_PROVING && holds == GW_VERSION_NONE))
		return gw_diag_set(why, GW_ENOTREADY,
				   "no engine is attached and verified; start the engine, then try again");
	if (holds == GW_VERSION_NONE && (s == GW_ENGINE_POISONED || s == GW_ENGINE_STAGED) && !c->anchor)
		return gw_diag_set(why, GW_EPOISONED, "the engine is poisoned (%s); only an anchor can restore it",
				   d->history.last_error);
	if (s != GW_ENGINE_SERVING && s != GW_ENGINE_STAGED && s != GW_ENGINE_POISONED && s != GW_ENGINE_WAITING)
		return gw_diag_set(why, GW_EAGAIN, "the engine is %s; try again", gw_engine_state_text(s));
	assert((s == GW_ENGINE_STAGED) == (in->lists != NULL));
	base = in->lists ? in->lists->table : in->table;
	if (!c->anchor &&
	    (c->patch->from != gw_table_version(base) || memcmp(c->patch->from_run, gw_table_run(base), 16) != 0))
		return gw_diag_set(why, GW_EBASE, "the patch applies to version %llu, but the engine %s version %llu",
				   (unsigned long long)c->patch->from, in->lists ? "has staged" : "serves",
				   (unsigned long long)gw_table_version(base));
	if (c->version == GW_VERSION_NONE || (c->version == holds && !memcmp(c->run, gw_table_run(in->table), 16)))
		return gw_diag_set(why, GW_EINVAL, "version %llu is already being served",
				   (unsigned long long)c->version);
	return 0;
}

static int command_machine(struct gw_attach_driver *d, const struct gw_engine_command *c)
{
	const uint64_t now_ns = gw_loop_now_ns(d->cfg->loop);

	return d->is_stopped || gw_engine_command(d->machine, c, now_ns, &d->actions) ? GW_EAGAIN : 0;
}

static int order_staging(struct gw_attach_driver *d, const struct gw_engine_command *c, struct gw_diag *why)
{
	const int err = check_patch(d, c, why);
	struct gw_attach_job *job = err ? NULL : gw_job_new_staging(d->instance, c, gw_engine_served(d->machine));

	if (!job) {
		c->patch->release(c->patch);
		return err ? err : GW_ENOMEM;
	}
	if (command_machine(d, c)) {
		gw_job_free(job);
		return gw_diag_set(why, GW_EAGAIN, "the engine's weights are being verified; try again");
	}
	assert(!d->staging);
	d->staging = job;
	memcpy(d->ordered_run, c->run, sizeof d->ordered_run);
	return 0;
}

int gw_driver_command(struct gw_attach_driver *d, const struct gw_engine_command *c, struct gw_diag *why)
{
	int err = c->kind == GW_EC_RELOAD ? check_reload(d, c) : 0;

	/* The island has agreed on the staged version, and not on one that is still being staged over it. */
	if (c->kind == GW_EC_COMMIT && c->attempt && gw_engine_state(d->machine) != GW_ENGINE_STAGED)
		return GW_EAGAIN;
	if (!err)
		err = c->kind == GW_EC_STAGE ? order_staging(d, c, why) : command_machine(d, c);
	run_actions(d, c);
	if (c->kind == GW_EC_SCRUB && gw_engine_state(d->machine) != GW_ENGINE_SERVING)
		return gw_diag_set(why, GW_EAGAIN,
				   "the engine is %s; its weights can be verified again only while it is serving",
				   gw_engine_state_text(gw_engine_state(d->machine)));
	return err;
}

/* --- The results of jobs --- */

static void take_verification(struct gw_instance *in, struct gw_attach_job *job)
{
	struct gw_verification *v = &job->verify;

	in->refusal = job->refusal;
	if (v->new_plan)
		in->plan = v->new_plan;
	v->new_plan = NULL;
	if (!job->result.err) {
		gw_table_free(in->table);
		in->table = gw_table_hold(v->match);
		in->bytes = v->bytes;
		gw_tally_time(GW_TIME_VERIFY, gw_clock_mono_ns() - job->created_ns);
	} else if (job->result.err == GW_EFINGERPRINT && v->is_expected) {
		gw_tally_failure(GW_FAILED_WEIGHTS);
	}
	mark_outdated(in, v->files.outdated);
	job->result.must_load |= in->files.outdated[0] != 0;
	if (v->files.known && !in->files.known) {
		in->files = v->files;
		v->files.startup = (struct gw_startup){0};
	}
}

static int names_kept_changes(const struct gw_write_lists *lists)
{
	for (uint32_t i = 0; i < lists->count; i++)
		if (lists->headers[i]->kept)
			return 1;
	return 0;
}

static void take_lists(struct gw_instance *in, struct gw_attach_job *job)
{
	in->refusal = job->refusal;
	if (job->result.err)
		return;
	gw_write_lists_release(in->lists);
	in->lists = job->stage.built;
	job->stage.built = NULL;
	if (names_kept_changes(in->lists)) {
		assert(!job->stage.patch->next);
		in->lists->patch = job->stage.patch;
		in->lists->base = gw_table_hold(job->table);
		job->stage.patch = NULL;
	}
	gw_tally_time(GW_TIME_STAGE, gw_clock_mono_ns() - job->created_ns);
	if (job->stage.early)
		GW_LOG(early_staging_used, GW_LOG_VERSION(in->cfg->policy, in->lists->run, in->lists->to), NULL);
}

static struct gw_engine_event take_result(struct gw_instance *in, struct gw_attach_job *job)
{
	/* Only the driver and running jobs hold references to the instance. */
	if (gw_cu_fault() && has_open_gpu(in))
		return (struct gw_engine_event){.kind = GW_EE_GPU_LOST, .is_last = in->refs == 2};
	if (job->result.kind == GW_EE_PROVED)
		take_verification(in, job);
	else if (job->result.kind == GW_EE_LISTED)
		take_lists(in, job);
	else if (job->result.kind == GW_EE_SLICED)
		in->next_tensor = job->next_tensor;
	else if (job->result.kind == GW_EE_DID && !in->ranks[job->result.rank]->peer)
		job->result.kind = GW_EE_RANK_DOWN;
	return job->result;
}

/* A version that needs other start-up files is usually written to CURRENT first, while the engine still serves. A host
 * that has no directory of that run cannot do that. It stops the engine at once, which makes it fetch an anchor. */
static void stop_unless_current_can_follow(struct gw_attach_driver *d)
{
	const struct gw_refusal no = d->instance->refusal;
	struct gw_host_checkpoint host = gw_driver_ask_for_checkpoint(d);

	if (host.keeps_current && (!host.current || memcmp(gw_table_run(host.current), d->ordered_run, 16) != 0)) {
		(void)gw_driver_command(d, &(struct gw_engine_command){.kind = GW_EC_UNSTAGE}, NULL);
		stop_outdated(d, &no);
	}
	gw_host_checkpoint_release(&host);
}

static void finish_job(struct gw_job *base, int err)
{
	struct gw_attach_job *job = (struct gw_attach_job *)base;
	struct gw_attach_driver *d = job->submitter;
	struct gw_instance *in = job->instance;
	const int is_wanted = in == d->instance && !d->is_stopped, needs_other_files = job->stage.needs_other_files;
	struct gw_engine_event result = job->result;

	job->instance = NULL;
	job->result.err = err;
	d->earlier_jobs -= in != d->instance;
	if (result.kind == GW_EE_DID)
		in->ranks[result.rank]->list_jobs--;
	if (result.kind == GW_EE_SLICED)
		schedule_scrub(d, result.is_last ? d->cfg->scrub_every_ns : 0);
	if (result.kind == GW_EE_STAGED_EARLY && err) {
		const struct gw_manifest *m = gw_object_manifest(job->stage.incoming->view.object);

		GW_LOG(early_staging_dropped, GW_LOG_VERSION(m->policy, m->run, m->to), "reason",
		       err == GW_EINTR ? "the engine or the path to the newest version has changed" : gw_err_text(err),
		       NULL);
	}
	if (is_wanted)
		result = take_result(in, job);
	if (job != d->early)
		gw_job_discard(job, d->is_stopped ? NULL : d->stager);
	else if (err)
		discard_early(d);
	gw_instance_release(in);
	if (is_wanted && !gw_driver_event(d, result) && needs_other_files && d->instance)
		stop_unless_current_can_follow(d);
}

/* --- Lifetime --- */

static void fire_scrub_timer(void *ctx)
{
	struct gw_attach_driver *d = ctx;
	const uint64_t now_ns = gw_loop_now_ns(d->cfg->loop);
	const int should_yield = d->instance && gw_yield_decide(&d->scrub_yield, gw_foreground_demand(now_ns), now_ns);

	schedule_scrub(d, d->cfg->scrub_every_ns); /* The end of a slice brings this forward. */
	if (gw_driver_event(d, (struct gw_engine_event){.kind = GW_EE_SLICE_DUE, .should_yield = should_yield}))
		schedule_scrub(d, d->instance ? SCRUB_POLL_NS : SCRUB_NO_ENGINE_NS);
}

int gw_driver_init(struct gw_attach_driver *d, const struct gw_attach_config *cfg, uint32_t index)
{
	struct gw_engine_limits limits;

	*d = (struct gw_attach_driver){.cfg = cfg, .index = index, .reports_end = &d->reports};
	d->scrub_timer = (struct gw_timer){.fire = fire_scrub_timer, .ctx = d};
	d->scrub_yield.max_ns = (int64_t)gw_min_u64(cfg->scrub_every_ns, SCRUB_YIELD_MAX_NS);
	(void)gw_yield_decide(&d->scrub_yield, 0, gw_loop_now_ns(cfg->loop));
	schedule_scrub(d, cfg->scrub_every_ns);
	gw_engine_limits_default(&limits);
	limits.asks = cfg->waits_for_go;
	return gw_engine_new(&d->machine, &limits);
}

void gw_driver_stop(struct gw_attach_driver *d)
{
	d->is_stopped = 1;
	gw_timer_stop(d->cfg->loop, &d->scrub_timer);
	drop_waiting_jobs(d);
	gw_workers_free(d->stager);
	d->stager = NULL;
}

void gw_driver_free(struct gw_attach_driver *d)
{
	assert(d->is_stopped && !d->reports);
	gw_instance_release(d->instance);
	gw_engine_free(d->machine);
	free(d->actions.v);
}
