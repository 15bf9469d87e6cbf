#include "daemon/publish/owners.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "base/publish.h"
#include "daemon/publish/publish_inside.h"
#include "gate/adapter_name.h"
#include "io/os/clock.h"
#include "wire/script_name.h"

/* The job that has lost an adapter has most likely made its next call by then, or has ended. */
#define CONTESTED_NS 3600000000000ull

enum { SLOT_NAME_BYTES = GW_POLICY_NAME_MAX + 16 };
/* Scripts without a name compete for the run only with each other. The hash of an adapter is odd. */
enum { THE_RUN = 2, RUN_AMONG_SCRIPTS = 4, RUN_AMONG_DIRECTORIES = 6, NAMELESS_RANKS = 2 };

static const char *slot_name(const struct gw_publisher *p, char name[SLOT_NAME_BYTES])
{
	(void)snprintf(name, SLOT_NAME_BYTES, "owners-%s", p->policy);
	return name;
}

/* The slot has the wall clock's time, because the loop's begins anew with the host. */
static uint64_t clock_offset_ns(const struct gw_publisher *p)
{
	return gw_clock_wall_ns() - gw_loop_now_ns(p->cfg.loop);
}

void gw_owners_load(struct gw_publisher *p)
{
	struct gw_run_owner *run = &p->owners.run;
	char slot[SLOT_NAME_BYTES];
	uint8_t *bytes = NULL;
	size_t n;

	if (!gw_store_get(p->cfg.store, slot_name(p, slot), &bytes, &n, NULL) && n == sizeof p->owners)
		memcpy(&p->owners, bytes, n);
	free(bytes);
	run->made_ns -= gw_min_u64(run->made_ns, clock_offset_ns(p));
	run->made_ns = gw_min_u64(run->made_ns, gw_loop_now_ns(p->cfg.loop)); /* The clock may have been set back. */
}

/* The publication stands if this fails, and the owners are then known until the daemon stops. */
static void save(const struct gw_publisher *p)
{
	struct gw_owners saved = p->owners;
	char slot[SLOT_NAME_BYTES];

	saved.run.made_ns += clock_offset_ns(p);
	(void)gw_store_put(p->cfg.store, slot_name(p, slot), &saved, sizeof saved, NULL);
}

/* --- who writes what --- */

static struct gw_writer writer_of_adapter(const char *name)
{
	const size_t stem = gw_adapter_stem_bytes(name);

	return (struct gw_writer){.subject = gw_siphash13(0, 0, name, stem ? stem : strlen(name)) | 1,
				  .step = stem ? strtoull(name + stem + strlen("-v"), NULL, 10) : GW_NO_VERSION};
}

static uint64_t hash_of(const char *text, size_t n)
{
	struct gw_digest digest;

	gw_digest_of(text, n, &digest);
	return gw_le64(digest.b);
}

static uint64_t hash_parent_directory(const struct gw_publish_request *request)
{
	return hash_of(request->path, (size_t)(gw_path_base(request->path) - request->path));
}

uint64_t gw_owners_job_of(const struct gw_publish_request *request)
{
	if (request->assembly)
		return request->owner.name ? request->owner.name : NAMELESS_RANKS;
	/* Ranks hash their name in the same way. */
	return request->job[0] ? hash_of(request->job, strlen(request->job)) : hash_parent_directory(request);
}

static int is_from_script(const struct gw_publish_request *request)
{
	return !strncmp(request->job, GW_SCRIPT_NAME_PREFIX, strlen(GW_SCRIPT_NAME_PREFIX));
}

static struct gw_writer script_of(const struct gw_publish_request *request, uint64_t subject)
{
	const uint64_t job = subject == RUN_AMONG_SCRIPTS ? gw_owners_job_of(request) : hash_parent_directory(request);

	return (struct gw_writer){.subject = subject, .job = job, .step = GW_NO_VERSION};
}

static struct gw_writer writer_of(const struct gw_publish_request *request)
{
	struct gw_writer writer = {.subject = THE_RUN, .step = GW_NO_VERSION};

	if (request->adapter[0])
		writer = writer_of_adapter(request->adapter);
	if (writer.step == GW_NO_VERSION && request->has_version)
		writer.step = request->version;
	/* Ranks and watchers are new jobs when they start again, so their steps show nothing. */
	if (request->assembly || request->step[0])
		writer.step = GW_NO_VERSION;
	writer.job = gw_owners_job_of(request);
	writer.stride = 1;
	writer.may_be_operator = !request->assembly && !request->is_pool_update && !request->job[0];
	return writer;
}

/* An operator publishes an older model while the trainer goes on, and prepares the run for a job that starts again. */
static int is_from_operator(const struct gw_publish_request *request)
{
	if (request->assembly || request->is_pool_update || request->step[0])
		return 0;
	if (request->adapter[0])
		return request->rewind && !request->job[0];
	return request->rewind || !request->job[0] || is_from_script(request);
}

static int is_same(const struct gw_writer *a, const struct gw_writer *b)
{
	return a->subject == b->subject && a->job == b->job;
}

/* Returns the last entry if the writer has none. */
static struct gw_writer *find(struct gw_owners *owners, const struct gw_writer *writer)
{
	struct gw_writer *entry = owners->writers;

	while (entry < owners->writers + GW_WRITERS_KEPT - 1 && !is_same(entry, writer))
		entry++;
	return entry;
}

void gw_owners_forgive(struct gw_publisher *p, const char *adapter)
{
	const uint64_t subject = adapter ? writer_of_adapter(adapter).subject : 0;

	for (struct gw_writer *entry = p->owners.writers; entry < p->owners.writers + GW_WRITERS_KEPT; entry++) {
		const int is_meant = adapter ? entry->subject == subject : entry->subject % 2 == 0;

		if (!is_meant || !(entry->replaced_ns || entry->abandoned_step))
			continue;
		if (entry->refused_step > entry->abandoned_step) /* The report was about this job. */
			p->takeover.until_ns = p->takeover.untold = 0;
		entry->abandoned_step = entry->refused_step = 0;
		if (entry->replaced_ns)
			*entry = (struct gw_writer){0};
		save(p);
	}
}

/* --- refusing --- */

/* A job that is started again keeps its directory, but goes back in its steps. */
static int goes_on_after_takeover(const struct gw_writer *known, uint64_t step)
{
	return known->replaced_ns && (step == GW_NO_VERSION || known->step == GW_NO_VERSION || step > known->step);
}

/* A second job with the same directory looks like a restart, until the first sends the step that follows its own. */
static int goes_on_after_restart(const struct gw_publisher *p, const struct gw_writer *known, uint64_t step)
{
	const uint64_t reached =
		known->subject == THE_RUN ? gw_trainers_newest(p->rec.newest, p->abandoned.number) : known->step;

	return reached < known->abandoned_step && step >= known->abandoned_step + known->stride &&
	       step <= known->refused_step + known->stride;
}

/* A script may give its run's name with each step, which would begin that run again. */
static int goes_on_with_replaced_run(const struct gw_publisher *p, const struct gw_publish_request *request)
{
	const struct gw_takeover *t = &p->takeover;

	if (request->rewind || request->is_trainers_checkpoint || request->adapter[0] || !request->run_name[0])
		return 0;
	return strcmp(request->run_name, p->rec.run_name) && !strcmp(request->run_name, t->replaced_name) &&
	       request->has_version && request->version > t->replaced_newest;
}

/* Through a wrapper such as timeout or ssh, each command has a new parent, and only its directory shows the script. */
static int is_replaced_script(struct gw_owners *owners, const struct gw_publish_request *request)
{
	struct gw_writer script = script_of(request, RUN_AMONG_SCRIPTS);

	if (!is_same(find(owners, &script), &script))
		script = script_of(request, RUN_AMONG_DIRECTORIES);
	return is_same(find(owners, &script), &script) && find(owners, &script)->replaced_ns;
}

static int is_refused(struct gw_publisher *p, const struct gw_publish_request *request)
{
	const struct gw_writer writer = writer_of(request);
	struct gw_writer *known = find(&p->owners, &writer);

	if (goes_on_with_replaced_run(p, request))
		return 1;
	/* Another name begins a new run. */
	if (is_from_script(request) && (!request->run_name[0] || !strcmp(request->run_name, p->rec.run_name)))
		return is_replaced_script(&p->owners, request);
	if (is_from_operator(request) || !is_same(known, &writer))
		return 0;
	if (!goes_on_after_takeover(known, writer.step) &&
	    !(request->is_pool_update && goes_on_after_restart(p, known, writer.step)))
		return 0;
	known->refused_step = gw_max_u64(known->refused_step, writer.step);
	return 1;
}

int gw_owners_check(struct gw_publisher *p, const struct gw_publish_request *request, struct gw_diag *why)
{
	if (p->first || request->assembly || request->is_rollback)
		return 0;
	/* This is the remedy below, even if it changes nothing. */
	if (is_from_operator(request) && request->rewind && !request->adapter[0])
		gw_owners_forgive(p, NULL);
	if (!is_refused(p, request))
		return 0;
	gw_takeover_report(p, "a job that another has replaced has published again, which was refused",
			   !request->adapter[0]);
	return gw_diag_set(why, GW_EWRONGRUN,
			   "a later job has taken over %s, so this job's latest rollouts may have come from that job's "
			   "weights. Give each job its own %s. If this is the only job, run `godwit seed %s` and start "
			   "it again",
			   request->adapter[0] ? "this adapter" : "the run",
			   request->adapter[0] ? "adapter name or policy" : "policy",
			   request->adapter[0] ? "withdraw NAME" : "publish CHECKPOINT --version STEP --rewind");
}

/* A name without a step is unloaded before each load by a healthy job too. If a replaced job does that, its load fails.
 */
int gw_owners_check_unload(const struct gw_publisher *p, const char *name, struct gw_diag *why)
{
	const struct gw_writer named = writer_of_adapter(name), *all = p->owners.writers;
	int is_owners_newest = 0, is_contested = 0;

	for (const struct gw_writer *entry = all; entry < all + GW_WRITERS_KEPT; entry++) {
		if (entry->subject != named.subject)
			continue;
		is_owners_newest |= !entry->replaced_ns && named.step != GW_NO_VERSION && named.step == entry->step;
		is_contested |= entry->replaced_ns && gw_clock_wall_ns() < entry->replaced_ns + CONTESTED_NS;
	}
	if (!is_owners_newest || !is_contested)
		return 0;
	return gw_diag_set(why, GW_EWRONGRUN,
			   "a later job has taken over this adapter within the last hour, and this call may come from "
			   "the earlier one. Give each job its own adapter name or policy. A load needs no unload "
			   "before it, and `godwit seed withdraw %s` removes the adapter",
			   name);
}

/* --- remembering --- */

static void move_to_step(struct gw_writer *entry, uint64_t step)
{
	const int has_steps = step != GW_NO_VERSION && entry->step != GW_NO_VERSION;

	if (has_steps && step < entry->step)
		entry->abandoned_step = entry->refused_step = entry->step;
	else if (has_steps && step > entry->step && entry->step >= entry->abandoned_step)
		entry->stride = step - entry->step;
	entry->step = step;
}

/* Returns whether the writer was not the owner before. */
static int make_owner(struct gw_owners *owners, struct gw_writer writer)
{
	struct gw_writer *all = owners->writers, *known = find(owners, &writer);
	const int was_owner = is_same(known, &writer) && !known->replaced_ns;

	if (was_owner) {
		move_to_step(known, writer.step);
		known->may_be_operator = writer.may_be_operator;
		writer = *known;
	}
	memmove(all + 1, all, (size_t)(known - all) * sizeof *all);
	all[0] = writer;
	for (size_t i = 1; i < GW_WRITERS_KEPT; i++) {
		if (all[i].subject != writer.subject)
			continue;
		/* An operator may always take an adapter from a job, but two scripts must not take turns. */
		if (all[i].may_be_operator && !writer.may_be_operator)
			all[i] = (struct gw_writer){0};
		else if (!all[i].replaced_ns)
			all[i].replaced_ns = gw_clock_wall_ns();
	}
	return !was_owner;
}

/* The run has no adapters any more. Its owner can come back only by going back in its steps, if it may be alive. */
static void begin_run(struct gw_owners *owners, uint64_t version, int may_owner_live)
{
	for (struct gw_writer *entry = owners->writers; entry < owners->writers + GW_WRITERS_KEPT; entry++) {
		if (entry->subject != THE_RUN)
			*entry = (struct gw_writer){0};
		else if (may_owner_live && !entry->replaced_ns && entry->step != GW_NO_VERSION && version < entry->step)
			move_to_step(entry, version);
	}
}

/* A new process that publishes from the owner's directory may be the owner's wrapper, which never comes a second time.
 */
static void note_script(struct gw_owners *owners, const struct gw_publish_request *request)
{
	const struct gw_writer script = script_of(request, RUN_AMONG_SCRIPTS);
	int has_moved = 0;

	for (size_t i = 0; i < GW_WRITERS_KEPT; i++)
		has_moved |= owners->writers[i].subject == RUN_AMONG_DIRECTORIES;
	has_moved &= make_owner(owners, script_of(request, RUN_AMONG_DIRECTORIES));
	if (has_moved || is_same(find(owners, &script), &script) || owners->unproven_script == script.job)
		(void)make_owner(owners, script);
	else
		owners->unproven_script = script.job;
}

void gw_owners_note_version(struct gw_publisher *p, const struct gw_publish_request *request,
			    const struct gw_publish_job *j, int may_owner_live)
{
	struct gw_owners *owners = &p->owners;
	const struct gw_owners before = *owners;
	const struct gw_writer writer = writer_of(request);
	const int has_job = !is_from_operator(request) && (j->has_base || request->is_pool_update);

	if (j->new_run && !has_job)
		gw_owners_forgive(p, NULL);
	if (j->new_run)
		begin_run(owners, j->to, may_owner_live);
	if (is_from_script(request) && j->new_run) /* A run's first checkpoint lies anywhere. */
		(void)make_owner(owners, script_of(request, RUN_AMONG_SCRIPTS));
	else if (is_from_script(request) && !request->rewind)
		note_script(owners, request);
	if (has_job && make_owner(owners, writer) && !request->assembly)
		owners->run = (struct gw_run_owner){.made_ns = gw_loop_now_ns(p->cfg.loop), .name = writer.job};
	if (request->assembly && request->owner.job != owners->run.job) {
		owners->run = request->owner;
		owners->run.name = writer.job;
	}
	if (memcmp(&before, owners, sizeof before))
		save(p);
}

void gw_owners_note_adapter(struct gw_publisher *p, const struct gw_publish_request *request)
{
	(void)make_owner(&p->owners, writer_of(request));
	save(p);
}
