#include "daemon/publish/takeover.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "base/publish.h"
#include "daemon/publish/publish_inside.h"

#define SHOWN_NS 3600000000000ull

enum { RANKS = 1, SLOT_NAME_BYTES = GW_POLICY_NAME_MAX + 16 };

static const char *slot_name(const struct gw_publisher *p, char name[SLOT_NAME_BYTES])
{
	(void)snprintf(name, SLOT_NAME_BYTES, "jobs-%s", p->policy);
	return name;
}

void gw_takeover_load(struct gw_publisher *p)
{
	char slot[SLOT_NAME_BYTES];
	uint8_t *bytes = NULL;
	size_t n;

	if (!gw_store_get(p->cfg.store, slot_name(p, slot), &bytes, &n, NULL) && n == sizeof p->takeover.saved)
		memcpy(&p->takeover.saved, bytes, n);
	free(bytes);
}

void gw_takeover_save(struct gw_publisher *p)
{
	struct gw_takeover *t = &p->takeover;
	char slot[SLOT_NAME_BYTES];

	if (t->must_save && t->pool_requests)
		t->must_save = gw_store_put(p->cfg.store, slot_name(p, slot), &t->saved, sizeof t->saved, NULL) != 0;
}

uint64_t gw_takeover_writer(const struct gw_publish_request *req)
{
	struct gw_digest parent;

	if (!req->is_pool_update)
		return req->assembly ? RANKS : 0;
	gw_digest_of(req->path, (size_t)(gw_path_base(req->path) - req->path), &parent);
	return gw_le64(parent.b);
}

void gw_takeover_report(struct gw_publisher *p, const char *evidence, unsigned jobs_to_tell)
{
	struct gw_takeover *t = &p->takeover;

	(void)snprintf(t->text.text, sizeof t->text.text, "two jobs use the policy %s: %s", p->policy, evidence);
	t->until_ns = gw_loop_now_ns(p->cfg.loop) + SHOWN_NS;
	t->untold = jobs_to_tell;
	GW_LOG(policy_taken_over, "policy", p->policy, "reason", evidence, NULL);
}

/* A job that is started again writes to the same place, but goes on from the version that it has rewound the run to. */
static int is_of_replaced_job(const struct gw_publisher *p, const struct gw_publish_request *req)
{
	const struct gw_takeover *t = &p->takeover;
	const struct gw_job_trace *old = &t->saved.replaced, *now = &t->saved.current;
	const uint64_t v = req->version;

	if (!req->is_pool_update || (req->rewind && v <= p->rec.newest) || gw_takeover_writer(req) != old->writer)
		return 0;
	if (now->writer && now->writer != old->writer)
		return !req->has_version || v > old->version;
	return req->has_version && p->rec.newest < old->version && v >= old->version + old->stride &&
	       v <= gw_max_u64(old->version, t->saved.refused) + old->stride &&
	       (now->writer ? v != now->version + now->stride : t->saved.was_renamed || t->saved.was_in_use);
}

int gw_takeover_check(struct gw_publisher *p, const struct gw_publish_request *req, struct gw_diag *why)
{
	struct gw_takeover *t = &p->takeover;

	if (t->saved.refused && req->rewind && !req->assembly) { /* This is the remedy below. */
		t->saved.replaced.writer = t->saved.refused = t->until_ns = t->untold = 0;
		t->must_save = 1;
	}
	if (!is_of_replaced_job(p, req))
		return 0;
	if (req->rewind) { /* It says that the job has resumed, which makes it the later one. */
		gw_takeover_report(p, "a replaced run's job has resumed, and has taken over the new run", 1);
		return 0;
	}
	t->saved.refused = req->has_version ? req->version : 1;
	t->must_save = 1;
	gw_takeover_report(p, "the job whose run was replaced has sent another update, which was refused", 1);
	return gw_diag_set(
		why, GW_EWRONGRUN,
		"another job has taken over the policy with the run '%s' since this job's version %llu, so the "
		"latest rollouts came from other weights. Give each job its own policy and pool. If this is the "
		"only job, run `godwit seed publish BASE --version 0 --rewind` and start it again",
		p->rec.run_name, (unsigned long long)t->saved.replaced.version);
}

static void observe_new_run(struct gw_publisher *p, struct gw_publish_job *j, const struct gw_publish_record *before)
{
	const char *run_name = p->rec.run_name;
	struct gw_takeover *t = &p->takeover;
	const uint64_t writer = t->saved.current.writer;
	const int is_renamed = strcmp(run_name, before->run_name) != 0, is_own = j->writer && j->writer == writer;
	const char *evidence = NULL;

	if (gw_publish_has_other_trainer(p->machine))
		evidence = "a run was replaced while its trainer was still connected";
	else if (!is_own && (is_renamed || writer > RANKS) && t->pool_requests && *t->pool_requests)
		evidence = "a run was replaced while the pool was generating rollouts for it";
	else if (is_renamed && !strcmp(run_name, t->replaced_name) && j->to > t->replaced_newest)
		evidence = "a job whose run was replaced has taken the policy back";
	if (evidence)
		gw_takeover_report(p, evidence, 1);
	else if (is_renamed && t->pool_requests && writer != RANKS)
		gw_publish_job_note(j, "this ends the run '%s', whose job must no longer use the pool",
				    before->run_name);
	if (writer) {
		t->saved.replaced = is_own ? (struct gw_job_trace){0} : t->saved.current;
		t->saved.was_renamed = t->saved.was_in_use = t->saved.refused = 0;
	}
	t->saved.was_renamed |= (uint64_t)is_renamed;
	t->saved.was_in_use |= evidence != NULL;
	t->saved.current.writer = 0;
	memcpy(t->replaced_name, before->run_name, sizeof t->replaced_name);
	t->replaced_newest = before->newest;
}

void gw_takeover_observe(struct gw_publisher *p, struct gw_publish_job *j, const struct gw_publish_record *before)
{
	struct gw_takeover *t = &p->takeover;
	struct gw_job_trace *now = &t->saved.current;

	t->must_save |= j->new_run || j->writer > RANKS || (j->writer && j->writer != now->writer);
	if (j->new_run)
		observe_new_run(p, j, before);
	else if (j->writer > RANKS && now->writer > RANKS && j->writer != now->writer)
		t->saved.replaced = *now; /* A job with another directory has taken over the run. */
	if (j->writer)
		*now = (struct gw_job_trace){j->writer, j->to, now->writer == j->writer ? j->to - now->version : 1};
	if (t->untold) {
		t->untold--;
		gw_publish_job_warn(j, t->text.text);
	}
}
