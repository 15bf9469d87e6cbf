#include "daemon/publish/publish_adapter.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/publish/publish_inside.h"
#include "export/cover.h"
#include "export/lora.h"
#include "io/os/clock.h"
#include "patch/assemble/assembly.h"
#include "trust/name.h"

struct adapting {
	struct gw_job job;
	struct gw_publisher *p;
	struct gw_publish_job work;
	struct gw_head_adapter entry;
	struct gw_head_adapter before; /* the listed one of that name, or zero */
	struct gw_digest newest;       /* of the base */
	char source[1025];
	int rewinds;
	struct gw_source step; /* has a key if the directory is to be remembered */
	void (*done)(void *ctx, const struct gw_publish_result *res);
	void *ctx;
};

/* --- on the worker --- */

/* *content: the digest of its digests, which are not kept. */
static int read_manifest(struct gw_publish_job *j, struct gw_digest id, struct gw_manifest *m,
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

static int find_base(struct adapting *t)
{
	struct gw_publish_job *j = &t->work;
	struct gw_object_spec *spec = &j->object.spec;
	struct gw_manifest m;
	struct gw_digest unused;
	int err = 0;

	/* A range may stay the same for longer than its first version's manifest is kept. */
	if (t->before.name[0] && !read_manifest(j, t->before.manifest, &m, &unused) && m.from == spec->from) {
		spec->adapter_base = m.before;
		return 0;
	}
	for (m = (struct gw_manifest){.previous = t->newest, .to = NO_VERSION}; !err && m.to > spec->from;)
		err = read_manifest(j, m.previous, &m, &unused);
	if (err || m.to != spec->from || memcmp(m.run, j->run, sizeof m.run))
		return gw_diag_set(&j->result.why, GW_EBASE,
				   "base version %llu was not published, or is no longer stored",
				   (unsigned long long)spec->from);
	spec->adapter_base = m.after;
	return 0;
}

static int make_object(struct gw_publish_job *j, const char *source, const char *patch)
{
	struct gw_diff_options opt = {.replace = 1};
	struct gw_diff_report report = {0};
	struct gw_checkpoint *c;
	int err = gw_checkpoint_open_model(&c, j->ws.fs, source, &j->result.why);

	gw_divergence_observe(j->divergence, 0, &opt);
	if (!err)
		err = gw_lora_check(c, &j->result.why);
	if (!err)
		err = gw_diff(NULL, c, j->ws.fs, j->ws.pool, &opt, patch, &report, &j->result.why);
	if (!err)
		err = gw_checkpoint_check_unwritten(c, &j->result.why);
	if (!err)
		err = gw_divergence_check(j);
	if (!err)
		gw_publish_job_note(j, "%s", gw_checkpoint_left_out(c));
	gw_checkpoint_close(c);
	if (!err)
		err = gw_new_object_finish(&j->object, &j->ws, patch, &j->result.why);
	gw_publish_result_describe(&j->result, &j->object);
	(void)gw_fs_unlink(j->ws.fs, patch);
	j->result.patch_bytes = report.patch_bytes;
	j->result.full_bytes = report.bytes;
	j->result.changed = j->result.elements = report.elements;
	return err;
}

static int is_as_before(struct adapting *t)
{
	struct gw_digest x, y;
	struct gw_manifest a, b;

	return !read_manifest(&t->work, t->before.manifest, &a, &x) &&
	       !read_manifest(&t->work, t->work.result.manifest, &b, &y) && gw_digest_equal(&x, &y) &&
	       a.from == b.from && a.to == b.to;
}

static int compare(struct adapting *t)
{
	struct gw_publish_job *j = &t->work;
	int same_number = t->entry.version == t->before.version;

	j->result.already = (same_number || !j->has_version) && is_as_before(t);
	if (!j->result.already && (!same_number || t->rewinds))
		return 0;
	(void)gw_store_drop(j->ws.store, &j->result.manifest, NULL);
	j->result.manifest = t->before.manifest;
	j->result.version = t->before.version;
	return j->result.already ? 0
				 : gw_diag_set(&j->result.why, GW_EINVAL,
					       "version %llu is already published with different content or for a "
					       "different base. " GW_REWIND_HINT,
					       (unsigned long long)t->before.version);
}

static int work(struct gw_job *job, unsigned worker)
{
	struct adapting *t = (struct adapting *)(void *)job;
	char *patch = gw_path_join(t->work.ws.dir, GW_ASSEMBLY_SCRATCH "adapter");
	uint64_t began = gw_clock_mono_ns();
	int err = patch ? find_base(t) : GW_ENOMEM;

	(void)worker;
	t->step.stamp = gw_checkpoint_stamp(t->work.ws.fs, t->source);
	if (!err)
		err = make_object(&t->work, t->source, patch);
	if (!err && t->before.name[0])
		err = compare(t);
	if (!err && t->step.key)
		gw_source_describe(&t->work, t->source, &t->step);
	free(patch);
	t->work.result.took_ns = gw_clock_mono_ns() - began;
	return err;
}

/* --- on the loop --- */

/* Its place in the list, or the list's end. */
static uint32_t place_of(const struct gw_head_adapters *l, const char *name)
{
	uint32_t i = 0;

	while (i < l->count && strcmp(l->v[i].name, name))
		i++;
	return i;
}

/* made: an object that only the new record names. */
static int record(struct gw_publisher *p, const struct gw_publish_record *r, const struct gw_digest *made,
		  struct gw_diag *why)
{
	int err = gw_publisher_end_doubt(p, why);

	if (err)
		(void)gw_store_drop(p->cfg.store, made, NULL);
	else if ((err = gw_publisher_record(p, r, why)))
		gw_publisher_take_back(p, made);
	else
		p->rec = *r;
	return err;
}

static int settle(struct gw_publisher *p, struct adapting *t)
{
	struct gw_publish_record r = p->rec;
	uint32_t i = place_of(&r.adapters, t->entry.name);
	int err;

	t->entry.manifest = t->work.result.manifest;
	if (memcmp(r.run, t->work.run, sizeof r.run)) {
		(void)gw_store_drop(p->cfg.store, &t->entry.manifest, NULL);
		return gw_diag_set(&t->work.result.why, GW_EWRONGRUN,
				   "another run began while the adapter was being published");
	}
	r.adapters.v[i] = t->entry;
	r.adapters.count += i == r.adapters.count;
	err = record(p, &r, &t->entry.manifest, &t->work.result.why);
	if (err)
		return err;
	gw_publisher_tell(p, &t->work.object);
	GW_LOG(adapter_published, "policy", p->cfg.policy, "run", GW_LOG_RUN(p->rec.run), "adapter", t->entry.name,
	       "adapter_version", GW_LOG_U64(t->entry.version), "bytes", GW_LOG_U64(t->work.result.object_bytes), NULL);
	return 0;
}

static void answer(void *ctx, const struct gw_publish_result *of_next)
{
	struct adapting *t = ctx;
	struct gw_publish_result *res = &t->work.result;

	if (of_next->err)
		res->err = gw_diag_set(&res->why, GW_EPARTLY, "published as %s, but not in all precisions: %s", t->p->policy, of_next->why.text);
	t->p->adapting = 0;
	t->done(t->ctx, res);
	gw_divergence_free(t->work.divergence);
	free(t->work.object.manifest);
	free(t);
}

/* The next precision gets the same number, whatever it has missed. */
static int pass_on(struct adapting *t)
{
	const struct gw_m_ctl_publish same = {.adapter = {t->entry.name, strlen(t->entry.name)}, .path = {t->source, strlen(t->source)},
					      .has_version = 1, .version = t->work.result.version, .rewind = 1, .has_bases = 1,
					      .base_from = t->work.object.spec.from, .base_to = t->work.object.spec.to};

	return gw_publisher_adapter(t->p->next, &same, answer, t);
}

static void finish(struct gw_job *job, int err)
{
	struct adapting *t = (struct adapting *)(void *)job;
	struct gw_publish_result *res = &t->work.result;

	if (!err && !res->already)
		err = settle(t->p, t);
	if (!err && t->step.key)
		gw_sources_add(&t->p->sources, &t->step, t->p->cfg.store, t->p->policy);
	res->err = err ? gw_diag_wrap(&res->why, err, "adapter %s", t->entry.name) : 0;
	res->from = res->version;
	memcpy(res->run, t->work.run, sizeof res->run);
	gw_publisher_note(t->p, res, res->run, UINT64_MAX);
	if (err || !t->p->next)
		answer(t, &(struct gw_publish_result){0});
	else if ((err = pass_on(t)))
		answer(t, &(struct gw_publish_result){.err = err});
}

static int check(const struct gw_publisher *p, const struct gw_m_ctl_publish *q, struct gw_diag *why)
{
	if (!gw_name_ok(q->adapter.p, q->adapter.n, GW_ADAPTER_NAME_MAX))
		return gw_diag_set(why, GW_EINVAL,
				   "an adapter name may contain only letters, digits, '.', '_' and '-', and must not "
				   "be too long");
	if (q->anchor || q->as_is || q->mirror.n)
		return gw_diag_set(why, GW_EINVAL,
				   "--anchor, --as-is and --mirror cannot be used with an adapter; to mirror "
				   "adapters, set publish.mirror");
	if (q->version > INT64_MAX || (q->has_bases && (q->base_from > q->base_to || q->base_to > INT64_MAX)))
		return gw_diag_set(why, GW_EINVAL,
				   "the range of base versions is reversed, or a version number is too large");
	if (p->first && !gw_precision_is_current(p))
		return gw_diag_set(why, GW_EBASE, "%s lacks the newest version of the base model; publish that again", p->policy);
	if (p->rec.newest == NO_VERSION || (q->run_name.n && (q->run_name.n != strlen(p->rec.run_name) ||
							      memcmp(q->run_name.p, p->rec.run_name, q->run_name.n))))
		return gw_diag_set(why, GW_EBASE, "the run has not begun; publish its base model first");
	return gw_root_allows_release(p->cfg.root, p->policy, p->cfg.release.pk, gw_clock_wall_ns(), why);
}

static int plan(struct gw_publisher *p, const struct gw_m_ctl_publish *q, struct adapting *t)
{
	struct gw_publish_job *j = &t->work;
	uint32_t i = place_of(&p->rec.adapters, t->entry.name);
	char step[256];

	if (i == GW_HEAD_ADAPTERS_MAX)
		return gw_diag_set(&j->result.why, GW_ELIMIT,
				   "a run may have at most %d adapters; remove one with `godwit seed withdraw`",
				   GW_HEAD_ADAPTERS_MAX);
	if (i < p->rec.adapters.count)
		t->before = p->rec.adapters.v[i];
	t->entry.version = q->has_version ? q->version : t->before.name[0] ? t->before.version + 1 : 0;
	t->rewinds = q->rewind && q->has_version;
	(void)snprintf(step, sizeof step, "%.*s", (int)q->step.n, q->step.n ? q->step.p : "");
	t->step.key = step[0] ? gw_source_key(step, t->entry.name, t->entry.version) : 0;
	if (t->entry.version < t->before.version && !t->rewinds)
		return gw_diag_set(&j->result.why, GW_EINVAL,
				   "the adapter is already at version %llu, and its version number cannot go back. " GW_REWIND_HINT,
				   (unsigned long long)t->before.version);
	t->newest = p->rec.manifest;
	*j = (struct gw_publish_job){.has_version = q->has_version, .to = t->entry.version, .result.version = t->entry.version};
	gw_publisher_equip(p, j);
	j->ws = gw_publisher_workspace(p); /* The meter belongs to the versions. */
	j->object.spec = (struct gw_object_spec){.kind = GW_KIND_ADAPTER,
						 .from = q->has_bases ? q->base_from : p->rec.newest,
						 .to = q->has_bases ? q->base_to : p->rec.newest};
	memcpy(j->object.spec.run, j->run, sizeof j->run);
	j->divergence = NULL; /* An adapter is checked by itself, and nothing in it is tolerated. */
	return gw_divergence_new(&j->divergence, NULL, NULL, NULL);
}

int gw_publisher_adapter(struct gw_publisher *p, const struct gw_m_ctl_publish *req,
			 void (*done)(void *ctx, const struct gw_publish_result *res), void *ctx)
{
	struct adapting *t = p->adapting ? NULL : malloc(sizeof *t);
	int err;

	if (!t)
		return p->adapting ? GW_EAGAIN : GW_ENOMEM;
	*t = (struct adapting){.job = {.work = work, .done = finish}, .p = p, .done = done, .ctx = ctx};
	(void)snprintf(t->entry.name, sizeof t->entry.name, "%.*s", (int)req->adapter.n, req->adapter.p);
	(void)snprintf(t->source, sizeof t->source, "%.*s", (int)req->path.n, req->path.p);
	p->adapting = 1;
	err = p->first && done != answer ? gw_diag_set(&t->work.result.why, GW_EINVAL, GW_PRECISION_REFUSAL, p->policy, p->first->policy)
					 : check(p, req, &t->work.result.why);
	if (!err)
		err = plan(p, req, t);
	if (!err)
		err = gw_workers_submit(p->cfg.workers, &t->job);
	if (err)
		finish(&t->job, err);
	return 0;
}

int gw_publisher_withdraw(struct gw_publisher *p, struct gw_text name, struct gw_diag *why)
{
	struct gw_publish_record r = p->rec;
	char text[GW_ADAPTER_NAME_MAX + 1];
	uint32_t i;
	int err = p->next ? gw_publisher_withdraw(p->next, name, NULL) : 0;

	if (err && err != GW_ENOENT)
		return err;
	(void)snprintf(text, sizeof text, "%.*s", (int)name.n, name.p);
	i = place_of(&r.adapters, text);
	if (i == r.adapters.count)
		return gw_diag_set(why, GW_ENOENT, "policy %s has no adapter %s", p->policy, text);
	r.adapters.v[i] = r.adapters.v[--r.adapters.count];
	err = record(p, &r, &(struct gw_digest){0}, why);
	if (!err)
		gw_publisher_renew(p);
	return err;
}
