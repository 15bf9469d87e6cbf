#include "daemon/publish/takeover.h"

#include <stdio.h>
#include <string.h>

#include "base/log.h"
#include "daemon/publish/publish_inside.h"

#define SHOWN_NS 3600000000000ull

void gw_takeover_report(struct gw_publisher *p, const char *evidence, unsigned jobs_to_tell)
{
	struct gw_takeover *t = &p->takeover;

	(void)snprintf(t->text.text, sizeof t->text.text, "two jobs use the policy %s: %s", p->policy, evidence);
	t->until_ns = gw_loop_now_ns(p->cfg.loop) + SHOWN_NS;
	t->untold = jobs_to_tell;
	GW_LOG(policy_taken_over, "policy", p->policy, "reason", evidence, NULL);
}

static int observe_new_run(struct gw_publisher *p, struct gw_publish_job *j, const struct gw_publish_record *before)
{
	const char *run_name = p->rec.run_name;
	struct gw_takeover *t = &p->takeover;
	const struct gw_run_owner *owner = t->is_run_unused ? &(struct gw_run_owner){0} : &p->owners.run;
	const int is_renamed = strcmp(run_name, before->run_name) != 0, is_own = j->writer && j->writer == owner->name;
	const int has_sent_directories = owner->name && !owner->job;
	/* TRL's hook begins such a run before it knows whether the job will send adapters or weights. */
	const int is_provisional = !before->run_name[0] && !owner->name && !before->adapters.count;
	const char *evidence = NULL;

	if (gw_publish_has_other_trainer(p->machine))
		evidence = "a run was replaced while its trainer was still connected";
	else if (!is_own && (is_renamed || has_sent_directories) && t->pool_requests && *t->pool_requests)
		evidence = "a run was replaced while the pool was generating rollouts for it";
	else if (is_renamed && !strcmp(run_name, t->replaced_name) && j->to > t->replaced_newest)
		evidence = "a job whose run was replaced has taken the policy back";
	if (evidence)
		gw_takeover_report(p, evidence, 1);
	else if (is_renamed && t->pool_requests && !owner->job && !is_provisional)
		gw_publish_job_note(j, "this ends the run '%s', whose job must no longer use the pool",
				    before->run_name);
	memcpy(t->replaced_name, before->run_name, sizeof t->replaced_name);
	t->replaced_newest = before->newest;
	return evidence || is_renamed;
}

int gw_takeover_observe(struct gw_publisher *p, struct gw_publish_job *j, const struct gw_publish_record *before)
{
	struct gw_takeover *t = &p->takeover;
	const int may_job_live = j->new_run && observe_new_run(p, j, before);

	t->is_run_unused = !j->writer && (j->new_run || t->is_run_unused);
	if (t->untold) {
		t->untold--;
		gw_publish_job_warn(j, t->text.text);
	}
	return may_job_live;
}
