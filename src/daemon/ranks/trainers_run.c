/* Decides which run a trainer joins when it says hello (proto/PUBLISH.md, "Runs and version numbers"). */
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/utf8.h"
#include "daemon/common/hub_cache.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/publish/recognise.h"
#include "daemon/ranks/trainers_inside.h"

static int has_begun(const struct gw_rank *k)
{
	const char *name = gw_publisher_run_name(k->round->publisher);

	return gw_publisher_newest(k->round->publisher) != UINT64_MAX &&
	       (!k->run_name[0] || !strcmp(k->run_name, name) || (!name[0] && !k->checkpoint[0]));
}

/* The trainer that is publishing is neither idle nor waiting. Within a run, a later trainer may follow an earlier one
 * that was never closed, so only the earlier one's return counts. */
static int has_other_trainer(void *round, int is_run_replaced)
{
	const struct gw_round *r = round;
	const char *name = gw_publisher_run_name(r->publisher);
	int found = 0;

	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (k->round != r || k->rank || k->is_replaced ||
		    (k->state != GW_RANK_IDLE && k->state != GW_RANK_WAITING))
			continue;
		k->is_replaced = is_run_replaced && (k->begin.turn || k->checkpoint[0]);
		/* Before its first version, a trainer knows no run's ID. The name keeps it out of another job's run. */
		if (k->is_replaced && !k->begin.turn && !k->run_name[0])
			(void)snprintf(k->run_name, sizeof k->run_name, "%s", name[0] ? name : "(unnamed)");
		found |= k->is_replaced || (k->begin.turn && k->serial > r->opener_serial);
	}
	return found;
}

static void tell_pool(struct gw_rank *k)
{
	const char *policy = gw_publisher_policy(k->round->publisher);

	k->has_arrived = 1;
	gw_job_events_put(&k->all->env->job_events, policy, GW_JOB_ARRIVED, k->job);
	if (k->rewinds)
		gw_job_events_put(&k->all->env->job_events, policy, GW_JOB_REWOUND, k->job);
}

static void welcome(struct gw_rank *k, const char *note)
{
	struct gw_msg m = {.type = GW_MSG_pub_welcome};
	char clean[256];

	/* The other ranks may be welcomed before rank 0 has rewound the run. */
	m.u.pub_welcome.newest = k->rewinds	? k->first_version
				 : has_begun(k) ? gw_publisher_newest(k->round->publisher)
						: UINT64_MAX;
	m.u.pub_welcome.note = (struct gw_text){clean, gw_utf8_clean(clean, sizeof clean, note)};
	m.u.pub_welcome.knows_rewind = m.u.pub_welcome.knows_tokens = 1;
	m.u.pub_welcome.instance = k->all->instance;
	memcpy(m.u.pub_welcome.manifest, k->round->publisher->rec.manifest.b, sizeof m.u.pub_welcome.manifest);
	k->state = GW_RANK_IDLE;
	k->round->publisher->takeover.has_other_trainer = has_other_trainer;
	k->round->publisher->takeover.ctx = k->round;
	if (!k->rank)
		tell_pool(k);
	gw_rank_send(k, &m, -1);
}

static void continue_run(struct gw_rank *k, const char *caveat)
{
	const struct gw_publisher *p = k->round->publisher;
	char note[512];

	GW_LOG(run_continued, GW_LOG_VERSION(gw_publisher_policy(p), gw_publisher_run(p), gw_publisher_newest(p)),
	       "name", gw_publisher_run_name(p), NULL);
	(void)snprintf(note, sizeof note,
		       "continuing the run '%s' (ID %.8s) at version %llu%s; to resume from an earlier step, pass "
		       "rewind=True, as Godwit's hooks do",
		       gw_publisher_run_name(p), GW_LOG_RUN(gw_publisher_run(p)),
		       (unsigned long long)gw_publisher_newest(p), caveat);
	welcome(k, note);
}

/* Returns the rank that waited for the checkpoint, or NULL if it has gone. */
static struct gw_rank *end_seeding(struct gw_round *r)
{
	struct gw_rank *k = r->seeder;

	r->seeder = NULL;
	r->seeding = 0;
	return k;
}

static void checkpoint_published(void *ctx, const struct gw_publish_result *result)
{
	struct gw_rank *k = end_seeding(ctx);

	if (!k)
		return;
	if (result->err && k->is_not_origin)
		gw_rank_refuse(k, GW_EBASE, k->why.text);
	else if (result->err)
		gw_rank_refuse(k, result->err, result->why.text);
	else if (result->already)
		continue_run(k, "");
	else
		welcome(k, result->note);
}

static void checkpoint_recognised(void *ctx, const struct gw_recognition *result)
{
	struct gw_rank *k = end_seeding(ctx);

	if (!k)
		return;
	if (result->err == GW_ENOENT) {
		continue_run(k, ", without checking the checkpoint, which is missing");
	} else if (result->err || result->match == GW_SOURCE_OTHER_FILES) {
		gw_rank_refuse(k, result->err ? result->err : GW_EBASE, result->why.text);
	} else if (result->match == GW_SOURCE_OTHER_WEIGHTS) {
		k->is_not_origin = 1; /* The next tick goes on. */
		k->why = result->why;
	} else {
		continue_run(k, result->match == GW_SOURCE_SAME
					? ""
					: ", without checking the checkpoint, since the run's first one is not known");
	}
}

/* A trainer may also name its own save of the newest version. Publishing that again changes nothing if it is one. */
static int submit_checkpoint(struct gw_rank *k)
{
	struct gw_publisher *p = k->round->publisher;
	const struct gw_publish_request request = {
		.path = k->checkpoint,
		.folder = GW_FOLDER_EXPORT,
		.run_name = k->run_name,
		.keep = k->keep,
		.has_version = 1,
		.version = k->is_not_origin ? gw_publisher_newest(p) : k->first_version,
		.rewind = k->rewinds,
		.is_trainers_checkpoint = 1,
		.proof = k->has_copy ? &k->proof : NULL,
	};

	if (has_begun(k) && !k->rewinds && !k->is_not_origin)
		return gw_publisher_recognise(p, &(struct gw_recognise_request){k->checkpoint, "", "", 0},
					      checkpoint_recognised, k->round);
	return gw_publisher_publish(p, &request, checkpoint_published, k->round);
}

/* --- a checkpoint that a rank on another host names --- */

struct search {
	struct gw_job job;
	struct gw_round *round;
	struct gw_checkpoint_proof proof;
	char path[1025], cached[1025];
};

/* Downloads of one revision differ in which other files they take, so only the weights must match in the cache. */
static int find_copy(struct gw_job *job, unsigned worker)
{
	struct search *s = (struct search *)(void *)job;
	struct gw_fs *fs = s->round->all->env->fs;
	struct gw_checkpoint_proof found = gw_checkpoint_prove_path(fs, s->path);
	const char *model = strstr(s->path, "/models--");
	char cache[PATH_MAX];

	(void)worker;
	if (!sodium_memcmp(&found, &s->proof, sizeof found))
		return 0;
	if (!model || strstr(model, "/..") || !gw_hub_cache_path(cache) ||
	    snprintf(s->cached, sizeof s->cached, "%s%s", cache, model) >= (int)sizeof s->cached)
		return GW_ENOENT;
	found = gw_checkpoint_prove_path(fs, s->cached);
	if (sodium_memcmp(found.weights, s->proof.weights, sizeof found.weights))
		return GW_ENOENT;
	s->proof = found;
	memcpy(s->path, s->cached, sizeof s->path);
	return 0;
}

/* The answer is the same for a missing directory and for a different one, so it reveals nothing about this host. */
static void answer_without_copy(struct gw_rank *k, const char *problem)
{
	char text[1024];

	if (has_begun(k) && !k->rewinds) {
		continue_run(k, k->checkpoint[0] ? ", without checking the checkpoint, which is on another host" : "");
		return;
	}
	(void)snprintf(
		text, sizeof text,
		"a run must begin with a checkpoint on the daemon's host, but %s %.200s; put the same files "
		"at that path on both hosts, or run `godwit seed publish MODEL --version %llu --rewind%s%s` there%s",
		problem, k->checkpoint, (unsigned long long)k->first_version, k->run_name[0] ? " --run-name " : "",
		k->run_name, k->rewinds ? " instead of rewind=True" : "");
	gw_rank_refuse(k, GW_EINVAL, text);
}

static void search_done(struct gw_job *job, int err)
{
	struct search *s = (struct search *)(void *)job;
	struct gw_rank *k = end_seeding(s->round);

	if (k && err == GW_ENOENT) {
		answer_without_copy(k, s->cached[0] ? "neither that path nor its Hugging Face cache has the files of"
						    : "it cannot read the same files as rank 0 at");
	} else if (k && !err) { /* The next tick goes on. */
		k->has_copy = 1;
		k->proof = s->proof;
		memcpy(k->checkpoint, s->path, sizeof k->checkpoint);
	}
	free(s);
}

static int submit_search(struct gw_rank *k)
{
	struct search *s = malloc(sizeof *s);
	int err;

	if (!s)
		return GW_ENOMEM;
	*s = (struct search){.job = {.work = find_copy, .done = search_done}, .round = k->round, .proof = k->proof};
	memcpy(s->path, k->checkpoint, sizeof s->path);
	err = gw_workers_submit(k->round->publisher->cfg.workers, &s->job);
	if (err)
		free(s);
	return err;
}

void gw_rank_seed(struct gw_rank *k)
{
	struct gw_round *r = k->round;

	if (r->seeder == k) /* The run may have begun already, but the answer comes when the base is filled. */
		return;
	k->is_not_origin = k->is_not_origin && has_begun(k);
	if (k->rank || (!has_begun(k) && !k->checkpoint[0])) {
		welcome(k, "");
	} else if (k->checkpoint[0] != '/' ||
		   (!k->local && sodium_is_zero(k->proof.weights, sizeof k->proof.weights))) {
		answer_without_copy(k, "rank 0 is older than 0.4.0 or cannot itself read");
	} else if (!r->seeding) {
		r->seeder = k;
		r->seeding = 1;
		if (k->local || k->has_copy ? submit_checkpoint(k) : submit_search(k)) /* The next tick tries again. */
			(void)end_seeding(r);
	}
}
