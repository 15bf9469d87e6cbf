/* The stages of an adapter (task.h and proto/ADAPTERS.md). It does not use the base, so it holds up no version. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/task.h"
#include "export/lora.h"
#include "gate/adapter_name.h"
#include "io/os/clock.h"
#include "trust/name.h"

#define JOB_ENDED_NS 3600000000000ull

enum { GENERATED_DIGITS = 8 };

struct adapter_task {
	struct gw_publish_task task;
	struct gw_head_adapter entry;
	struct gw_head_adapter before; /* the listed one of that name, or zero */
	int rewinds;
	struct gw_source step; /* It has a key if the directory is to be remembered. */
};

static struct adapter_task *adapter_of(struct gw_publish_task *task)
{
	return (struct adapter_task *)(void *)task;
}

/* Returns the list's end if it has no adapter of that name. */
static uint32_t find_adapter(const struct gw_head_adapters *list, const char *name)
{
	uint32_t i = 0;

	while (i < list->count && strcmp(list->v[i].name, name))
		i++;
	return i;
}

/* `content` gets the digest of the manifest's digests, which are not kept. */
static int read_manifest(const struct gw_publish_job *j, struct gw_digest id, struct gw_manifest *m,
			 struct gw_digest *content)
{
	uint8_t *bytes;
	size_t n;
	int err = gw_store_manifest(j->ws.store, &id, &bytes, &n);

	if (err)
		return err;
	err = gw_root_open_manifest(j->ws.root, bytes, n, m, NULL);
	if (!err)
		gw_digest_of(m->digests, m->digest_count * sizeof id, content);
	free(bytes);
	return err;
}

/* --- making room in a full list --- */

/* AReaL gives each step a name and never unloads it from vLLM. */
static int is_superseded(const struct gw_head_adapters *list, uint32_t i)
{
	const size_t n = gw_adapter_stem_bytes(list->v[i].name);

	for (uint32_t later = i + 1; n && later < list->count; later++)
		if (gw_adapter_stem_bytes(list->v[later].name) == n && !memcmp(list->v[later].name, list->v[i].name, n))
			return 1;
	return 0;
}

/* The hooks end the name that they make up for a job with a dot and eight hexadecimal digits. The first is a
 * letter, so that a date does not pass for them. */
static int is_generated(const char *name)
{
	const char *dot = strrchr(name, '.');

	return dot && dot[1] >= 'a' && strlen(dot + 1) == GENERATED_DIGITS &&
	       strspn(dot + 1, "0123456789abcdef") == GENERATED_DIGITS;
}

/* Returns the adapter that may give way, or NULL. A job leaves its last step listed, and a killed one says nothing, so
 * only time shows that it has ended. An adapter that a user has named is never taken for such a leftover. */
static const char *find_unused(const struct gw_publish_job *j, const struct gw_head_adapters *list)
{
	uint64_t oldest_ns = gw_clock_wall_ns() - JOB_ENDED_NS;
	const char *oldest = NULL;

	for (uint32_t i = 0; i < list->count; i++) {
		struct gw_digest unused;
		struct gw_manifest m;

		if (is_superseded(list, i))
			return list->v[i].name;
		if (!is_generated(list->v[i].name) || read_manifest(j, list->v[i].manifest, &m, &unused))
			continue;
		if (m.created_ns < oldest_ns) {
			oldest_ns = m.created_ns;
			oldest = list->v[i].name;
		}
	}
	return oldest;
}

static void remove_entry(struct gw_head_adapters *list, uint32_t i)
{
	list->count--; /* The list stays in the order in which the names came. */
	memmove(list->v + i, list->v + i + 1, (list->count - i) * sizeof list->v[0]);
}

static int unlist(struct gw_publisher *p, const char *name, struct gw_diag *why)
{
	struct gw_publish_record next = p->rec;
	const uint32_t i = find_adapter(&next.adapters, name);
	int err;

	if (i == next.adapters.count)
		return gw_diag_set(why, GW_ENOENT, "policy %s has no adapter %s", p->policy, name);
	remove_entry(&next.adapters, i);
	err = gw_publisher_commit(p, &next, NULL, why);
	if (!err)
		gw_publisher_renew(p);
	return err;
}

static int unlist_in_further_precisions(const struct gw_publisher *p, const char *name)
{
	for (struct gw_publisher *further = p->next; further; further = further->next) {
		const int err = unlist(further, name, NULL);

		if (err && err != GW_ENOENT)
			return err;
	}
	return 0;
}

/* Finds the adapter that must give way, which is none unless the list is full. The first precision decides for all. */
static int find_room(struct adapter_task *t, const char **unused)
{
	const struct gw_publisher *p = t->task.publisher;

	*unused = NULL;
	if (find_adapter(&p->rec.adapters, t->entry.name) < GW_HEAD_ADAPTERS_MAX)
		return 0;
	*unused = p->first ? NULL : find_unused(&t->task.work, &p->rec.adapters);
	return *unused ? 0
		       : gw_diag_set(&t->task.work.result.why, GW_ELIMIT,
				     "a run may have at most %d adapters; remove one with `godwit seed withdraw`",
				     GW_HEAD_ADAPTERS_MAX);
}

/* --- plan --- */

static int has_valid_numbers(const struct gw_publish_request *request)
{
	if (request->version > INT64_MAX)
		return 0;
	return !request->has_bases || (request->base_from <= request->base_to && request->base_to <= INT64_MAX);
}

static int check_request(const struct gw_publisher *p, const struct gw_publish_request *request, struct gw_diag *why)
{
	const int names_other_run = request->run_name[0] && strcmp(request->run_name, p->rec.run_name);

	if (!gw_name_ok(request->adapter, strlen(request->adapter), GW_ADAPTER_NAME_MAX))
		return gw_diag_set(why, GW_EINVAL,
				   "an adapter name may contain only letters, digits, '.', '_' and '-', and must not "
				   "be too long");
	if (request->anchor || request->folder == GW_FOLDER_AS_IS || request->mirror[0])
		return gw_diag_set(why, GW_EINVAL,
				   "--anchor, --as-is and --mirror cannot be used with an adapter; to mirror "
				   "adapters, set publish.mirror");
	if (!has_valid_numbers(request))
		return gw_diag_set(why, GW_EINVAL,
				   "the range of base versions is reversed, or a version number is too large");
	if (p->first && !gw_precision_is_current(p))
		return gw_diag_set(why, GW_EBASE, "%s lacks the newest version of the base model; publish that again",
				   p->policy);
	if (p->rec.newest == NO_VERSION || names_other_run)
		return gw_diag_set(why, GW_EBASE, "the run has not begun; publish its base model first");
	if (p->unsynced.is_lost) /* The run may be about to end, and its adapters with it. */
		return gw_diag_set(why, GW_EBASE,
				   "version %llu of the base model did not reach the disk; publish that again first",
				   (unsigned long long)p->unsynced.manifest.to);
	return gw_root_allows_release(p->cfg.root, p->policy, p->cfg.release.pk, gw_clock_wall_ns(), why);
}

static int choose_number(struct adapter_task *t)
{
	const struct gw_publish_request *request = &t->task.request;
	const struct gw_head_adapters *listed = &t->task.publisher->rec.adapters;
	const uint32_t i = find_adapter(listed, t->entry.name);
	struct gw_diag *why = &t->task.work.result.why;

	if (i < listed->count) {
		t->before = listed->v[i];
		t->entry.version = t->before.version + 1;
	}
	if (request->has_version)
		t->entry.version = request->version;
	t->rewinds = request->rewind && request->has_version;
	if (t->entry.version < t->before.version && !t->rewinds)
		return gw_diag_set(why, GW_EINVAL,
				   "the adapter is already at version %llu, and its version number cannot go "
				   "back. " GW_REWIND_HINT,
				   (unsigned long long)t->before.version);
	return 0;
}

static int plan(struct gw_publish_task *task)
{
	struct adapter_task *t = adapter_of(task);
	const struct gw_publisher *p = task->publisher;
	const struct gw_publish_request *request = &task->request;
	struct gw_publish_job *j = &task->work;
	int err = check_request(p, request, &j->result.why);

	j->ws = gw_publisher_workspace(p); /* The meter belongs to the versions. */
	j->watch.since.wall_ns = gw_clock_wall_ns();
	j->divergence = NULL;
	(void)snprintf(t->entry.name, sizeof t->entry.name, "%s", request->adapter);
	if (!err)
		err = gw_owners_check(task->publisher, request, &j->result.why);
	if (!err) /* Nothing gives way before the new adapter has passed its checks. */
		err = find_room(t, &(const char *){NULL});
	if (!err)
		err = choose_number(t);
	if (err)
		return err;
	if (request->step[0])
		t->step.key = gw_source_key(request->step, t->entry.name, t->entry.version);
	j->has_version = request->has_version;
	j->to = j->result.version = t->entry.version;
	j->object.spec = (struct gw_object_spec){.kind = GW_KIND_ADAPTER,
						 .from = request->has_bases ? request->base_from : p->rec.newest,
						 .to = request->has_bases ? request->base_to : p->rec.newest};
	memcpy(j->object.spec.run, j->run, sizeof j->run);
	/* An adapter is checked by itself, and nothing in it is tolerated. */
	return gw_divergence_new(&j->divergence, NULL, NULL, NULL);
}

/* --- encode --- */

static int find_base(struct adapter_task *t)
{
	struct gw_publish_job *j = &t->task.work;
	struct gw_object_spec *spec = &j->object.spec;
	struct gw_manifest m;
	struct gw_digest unused;
	int err = 0;

	/* A range may stay the same for longer than its first version's manifest is kept. */
	if (t->before.name[0] && !read_manifest(j, t->before.manifest, &m, &unused) && m.from == spec->from) {
		spec->adapter_base = m.before;
		return 0;
	}
	for (m = (struct gw_manifest){.previous = j->newest.last, .to = NO_VERSION}; !err && m.to > spec->from;)
		err = read_manifest(j, m.previous, &m, &unused);
	if (err || m.to != spec->from || memcmp(m.run, j->run, sizeof m.run))
		return gw_diag_set(&j->result.why, GW_EBASE,
				   "base version %llu was not published, or is no longer stored",
				   (unsigned long long)spec->from);
	spec->adapter_base = m.after;
	return 0;
}

/* Only the newest version is at hand, but a run keeps its tensors. If the store cannot supply it, the engines decide.
 */
static int check_fit(struct gw_publish_job *j, const struct gw_checkpoint *adapter)
{
	struct gw_base base = {0};
	int err = 0;

	if (!gw_base_open(&base, &j->ws, &j->newest, &(struct gw_diag){""}))
		err = gw_lora_check_fit(adapter, gw_image_checkpoint(base.image), &base.config, &j->result.why);
	if (!err)
		err = gw_lora_check_ranks(adapter, base.config.experts, &j->result.why);
	gw_base_drop(&base);
	return err;
}

static int make_object(struct gw_publish_job *j, const char *source, const char *patch)
{
	struct gw_diff_options options = {.replace = 1};
	struct gw_diff_report report = {0};
	struct gw_checkpoint *checkpoint = NULL;
	int err = gw_checkpoint_open_model(&checkpoint, j->ws.fs, source, &j->result.why);

	gw_divergence_observe(j->divergence, 0, &options);
	if (!err)
		err = gw_lora_check(checkpoint, &j->result.why);
	if (!err)
		err = check_fit(j, checkpoint);
	if (!err)
		err = gw_diff(NULL, checkpoint, j->ws.fs, j->ws.pool, &options, patch, &report, &j->result.why);
	if (!err)
		err = gw_checkpoint_check_unwritten(checkpoint, &j->result.why);
	if (!err)
		err = gw_divergence_check(j);
	if (!err)
		gw_publish_job_note(j, "%s", gw_checkpoint_left_out(checkpoint));
	gw_checkpoint_close(checkpoint);
	if (!err)
		err = gw_new_object_finish(&j->object, &j->ws, patch, &j->result.why);
	gw_publish_result_describe(&j->result, &j->object);
	(void)gw_fs_unlink(j->ws.fs, patch);
	j->result.patch_bytes = report.patch_bytes;
	j->result.full_bytes = report.bytes;
	j->result.changed = j->result.elements = report.elements;
	return err;
}

static int is_as_before(const struct adapter_task *t)
{
	const struct gw_publish_job *j = &t->task.work;
	struct gw_digest old_content, new_content;
	struct gw_manifest old, new;

	if (read_manifest(j, t->before.manifest, &old, &old_content) ||
	    read_manifest(j, j->result.manifest, &new, &new_content))
		return 0;
	return gw_digest_equal(&old_content, &new_content) && old.from == new.from &&old.to == new.to;
}

/* Drops the new object if the listed adapter has its content or its number. */
static int compare_with_listed(struct adapter_task *t)
{
	struct gw_publish_job *j = &t->task.work;
	const int has_same_number = t->entry.version == t->before.version;

	j->result.already = (has_same_number || !j->has_version) && is_as_before(t);
	if (!j->result.already && (!has_same_number || t->rewinds))
		return 0;
	(void)gw_store_drop(j->ws.store, &j->result.manifest, NULL);
	j->result.manifest = t->before.manifest;
	j->result.version = t->before.version;
	if (j->result.already)
		return 0;
	return gw_diag_set(
		&j->result.why, GW_EINVAL,
		"version %llu is already published with different content or for a different base. " GW_REWIND_HINT,
		(unsigned long long)t->before.version);
}

static int encode(struct gw_publish_task *task)
{
	struct adapter_task *t = adapter_of(task);
	struct gw_publish_job *j = &task->work;
	char *patch = gw_path_join(j->ws.dir, GW_ASSEMBLY_SCRATCH "adapter");
	const uint64_t began_ns = gw_clock_mono_ns();
	int err = patch ? find_base(t) : GW_ENOMEM;

	t->step.stamp = gw_checkpoint_stamp(j->ws.fs, task->request.path);
	if (!err)
		err = make_object(j, task->request.path, patch);
	if (!err && t->before.name[0])
		err = compare_with_listed(t);
	if (!err && t->step.key)
		gw_source_describe(j, task->request.path, &t->step);
	free(patch);
	j->result.took_ns = gw_clock_mono_ns() - began_ns;
	return err;
}

/* --- record --- */

static int record(struct gw_publish_task *task)
{
	struct adapter_task *t = adapter_of(task);
	struct gw_publisher *p = task->publisher;
	struct gw_publish_job *j = &task->work;
	const struct gw_unrecorded made = {{j->result.manifest}};
	struct gw_publish_record next = p->rec;
	char displaced[GW_ADAPTER_NAME_MAX + 1] = "";
	const char *unused;
	uint32_t i;
	int err;

	if (j->result.already)
		return 0;
	if (memcmp(next.run, j->run, sizeof next.run)) {
		gw_publisher_discard(p, &made);
		return gw_diag_set(&j->result.why, GW_EWRONGRUN,
				   "another run began while the adapter was being published");
	}
	err = find_room(t, &unused);
	if (unused) {
		(void)snprintf(displaced, sizeof displaced, "%s", unused);
		remove_entry(&next.adapters, find_adapter(&next.adapters, displaced));
		err = unlist_in_further_precisions(p, displaced);
	}
	if (err) {
		gw_publisher_discard(p, &made);
		return err;
	}
	i = find_adapter(&next.adapters, t->entry.name);
	t->entry.manifest = j->result.manifest;
	p->handover.handed_ns = j->watch.since.wall_ns;
	next.adapters.v[i] = t->entry;
	next.adapters.count += i == next.adapters.count;
	err = gw_publisher_commit(p, &next, &made, &j->result.why);
	if (err)
		return err;
	if (displaced[0])
		GW_LOG(adapter_displaced, "policy", p->policy, "adapter", displaced, "by", t->entry.name, NULL);
	gw_publisher_tell(p, &j->object);
	return 0;
}

static void describe(struct gw_publish_task *task, struct gw_publish_outcome *outcome)
{
	const struct adapter_task *t = adapter_of(task);
	struct gw_publish_job *j = &task->work;

	if (j->result.err)
		(void)gw_diag_wrap(&j->result.why, j->result.err, "adapter %s", t->entry.name);
	j->result.from = j->result.version;
	j->result.base_from = j->object.spec.from;
	j->result.base_to = j->object.spec.to;
	memcpy(j->result.run, j->run, sizeof j->run);
	outcome->subject = GW_OUTCOME_OF_ADAPTER;
	outcome->adapter = t->entry.name;
	outcome->has_diverged = j->diverged;
}

static void release(struct gw_publish_task *task, int has_concluded)
{
	const struct adapter_task *t = adapter_of(task);
	struct gw_publisher *p = task->publisher;

	(void)has_concluded;
	if (!task->work.result.err && t->step.key)
		gw_sources_add(&p->sources, &t->step, p->cfg.store, p->policy);
	if (!task->work.result.err && !p->first)
		gw_owners_note_adapter(p, &task->request);
	if (!task->work.result.err)
		gw_adapter_log_update(p);
	gw_divergence_free(task->work.divergence);
}

const struct gw_publish_stages gw_adapter_stages = {
	sizeof(struct adapter_task), plan, encode, record, NULL, describe, NULL, release,
};

/* --- withdrawing one --- */

/* The first precision comes last, so that the command can be repeated after a failure. */
int gw_publisher_withdraw(struct gw_publisher *p, struct gw_text name, struct gw_diag *why)
{
	char text[GW_ADAPTER_NAME_MAX + 1];
	int err;

	(void)snprintf(text, sizeof text, "%.*s", (int)name.n, name.p);
	err = unlist_in_further_precisions(p, text);
	return err ? err : unlist(p, text, why);
}
