/* Decides which run a rank 0 joins when it says hello (proto/PUBLISH.md, "Runs and version numbers"). */
#include <assert.h>
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/utf8.h"
#include "daemon/common/hub_cache.h"
#include "daemon/publish/precisions.h"
#include "daemon/publish/recognise.h"
#include "daemon/ranks/server.h"

struct gw_checkpoint_check {
	struct gw_job job;
	struct gw_rank_connection *connection; /* NULL once that has gone */
	struct gw_publisher *publisher;
	int is_busy;	/* A worker or the queue will call back. */
	int must_retry; /* The workers had no room. */

	char path[1025];
	struct gw_checkpoint_proof proof; /* of a rank on another host */
	int has_copy;	   /* `path` now names this host's copy of that rank's, and `proof` is the copy's. */
	char cached[1025]; /* where the Hugging Face cache would have it, once that was tried */
	char origin[1025]; /* where the run's first checkpoint was, if the rank continues the run */

	int is_not_origin; /* It is not the run's first checkpoint, as `why` says, but may be the newest version. */
	struct gw_diag why;
	int repeats_origin;	 /* It is the run's first checkpoint, and must_repeat_origin holds. */
	struct gw_digest newest; /* when the checkpoint was queued */
};

int gw_checkpoint_check_new(struct gw_rank_connection *c, const struct gw_m_pub_hello *hello)
{
	struct gw_checkpoint_check *check = calloc(1, sizeof *check);

	if (!check)
		return GW_ENOMEM;
	check->connection = c;
	(void)snprintf(check->path, sizeof check->path, "%.*s", (int)hello->checkpoint.n,
		       hello->checkpoint.n ? hello->checkpoint.p : "");
	memcpy(&check->proof, hello->checkpoint_proof, sizeof check->proof);
	c->check = check;
	return 0;
}

void gw_checkpoint_check_abandon(struct gw_checkpoint_check *check)
{
	if (!check)
		return;
	if (!check->is_busy) {
		free(check);
		return;
	}
	check->connection = NULL;
	gw_publisher_cancel(check->publisher, check);
}

/* Call this first in a callback. It returns 0 if nobody needs the check any longer, which is then freed. */
static int is_still_needed(struct gw_checkpoint_check *check)
{
	assert(check->is_busy);
	check->is_busy = 0;
	if (check->connection)
		return 1;
	free(check);
	return 0;
}

/* --- answers --- */

/* `text` is the refusal, or else a note for the user. */
static void answer(struct gw_checkpoint_check *check, int err, const char *text)
{
	struct gw_rank_connection *c = check->connection;

	(void)gw_utf8_clean(c->note, sizeof c->note, text);
	c->check = NULL;
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_CHECKED, .err = err, .text = text});
	free(check);
}

static int continues_run(const struct gw_checkpoint_check *check)
{
	struct gw_policy_facts facts;

	gw_publisher_describe(check->publisher, &facts);
	return gw_rank_continues_run(&check->connection->rank, &facts) && !check->connection->rank.rewinds;
}

/* The job's first rollouts come before its first version. They may need a precision that lacks the first checkpoint, or
 * that checkpoint to be the newest version, where heads name a lost one. */
static int must_repeat_origin(const struct gw_publisher *p)
{
	return gw_precisions_lack_beginning(p) || (p->unsynced.is_lost && gw_publisher_is_at_origin(p));
}

static void continue_run(struct gw_checkpoint_check *check)
{
	const struct gw_publish_record *record = &check->publisher->rec;
	const char *loss = check->publisher->unsynced.is_lost
				   ? "; the disk has lost the next one, so publish before you ask for rollouts"
				   : "";
	char note[512];

	GW_LOG(run_continued, GW_LOG_VERSION(check->publisher->policy, record->run, record->newest), "name",
	       record->run_name, NULL);
	(void)snprintf(note, sizeof note, "continuing the run '%s' (ID %.8s) at version %llu%s", record->run_name,
		       GW_LOG_RUN(record->run), (unsigned long long)record->newest, loss);
	answer(check, 0, note);
}

static int has_proof(const struct gw_checkpoint_check *check)
{
	return !sodium_is_zero(check->proof.weights, sizeof check->proof.weights);
}

/* A checkpoint that cannot be compared with the run's may be of another model. But the run's own may be deleted while
 * a script goes on naming it, and no trainer has then loaded anything from there. */
static void answer_unverified(struct gw_checkpoint_check *check, const char *problem)
{
	struct gw_diag why = {""};

	if (!check->path[0] || (!has_proof(check) && !strcmp(check->path, check->origin))) {
		continue_run(check);
		return;
	}
	(void)gw_diag_set(&why, GW_EBASE,
			  "the daemon cannot verify that the run began with the trainer's checkpoint: %s %.200s. Pass "
			  "an exact copy of the run's first checkpoint, or checkpoint=None to continue the run as it "
			  "is. For another model, choose a new run name",
			  problem, check->path);
	answer(check, GW_EBASE, why.text);
}

/* The answer is the same for a missing directory and for a different one, so it reveals nothing about this host. */
static void answer_without_copy(struct gw_checkpoint_check *check, const char *problem)
{
	const struct gw_rank *rank = &check->connection->rank;
	char text[1024];

	if (continues_run(check)) {
		answer_unverified(check, problem);
		return;
	}
	(void)snprintf(
		text, sizeof text,
		"a run must begin with a checkpoint on the daemon's host, but %s %.200s; put the same files "
		"at that path on both hosts, or run `godwit seed publish MODEL --version %llu --rewind%s%s` there%s",
		problem, check->path, (unsigned long long)rank->first_version, rank->run_name[0] ? " --run-name " : "",
		rank->run_name, rank->rewinds ? " instead of rewind=True" : "");
	answer(check, GW_EINVAL, text);
}

/* --- a checkpoint that this host can read --- */

static void on_published(void *ctx, const struct gw_publish_result *result)
{
	struct gw_checkpoint_check *check = ctx;
	int has_run_moved;

	if (!is_still_needed(check))
		return;
	has_run_moved = result->err != GW_EPARTLY && !gw_digest_equal(&check->newest, &check->publisher->rec.manifest);
	if (result->err && has_run_moved) /* The request was made for the run as it was before the wait in the queue. */
		gw_checkpoint_check_start(check);
	else if (result->err && check->is_not_origin)
		answer(check, GW_EBASE, check->why.text);
	else if (result->err)
		answer(check, result->err, result->why.text);
	else if (result->already)
		continue_run(check);
	else
		answer(check, 0, result->note);
}

/* A trainer may also name its own save of the newest version. Publishing that again changes nothing if it is one,
 * unless the version after it is lost. */
static int publish(struct gw_checkpoint_check *check)
{
	const struct gw_rank *rank = &check->connection->rank;
	const int repeats_newest = check->is_not_origin || check->repeats_origin;
	const struct gw_publish_request request = {
		.path = check->path,
		.folder = GW_FOLDER_EXPORT,
		.run_name = rank->run_name,
		.keep = check->connection->keep,
		.has_version = 1,
		.version = repeats_newest ? gw_publisher_newest(check->publisher) : rank->first_version,
		.rewind = rank->rewinds,
		.is_trainers_checkpoint = 1,
		.proof = check->has_copy ? &check->proof : NULL,
	};

	check->newest = check->publisher->rec.manifest;
	return gw_publisher_publish(check->publisher, &request, on_published, check);
}

static void on_recognised(void *ctx, const struct gw_recognition *result)
{
	struct gw_checkpoint_check *check = ctx;

	if (!is_still_needed(check))
		return;
	if (result->err == GW_ENOENT) {
		answer_unverified(check, "there is no checkpoint at");
	} else if (result->err || result->match == GW_SOURCE_OTHER_FILES) {
		answer(check, result->err ? result->err : GW_EBASE, result->why.text);
	} else if (result->match == GW_SOURCE_OTHER_WEIGHTS) {
		check->is_not_origin = 1;
		check->why = result->why;
		gw_checkpoint_check_start(check);
	} else if (result->match == GW_SOURCE_SAME && must_repeat_origin(check->publisher)) {
		check->repeats_origin = 1;
		gw_checkpoint_check_start(check);
	} else if (result->match == GW_SOURCE_SAME) {
		continue_run(check);
	} else {
		check->origin[0] = 0;
		answer_unverified(check, "it has no record of how the run began, to compare with");
	}
}

/* --- a checkpoint that a rank on another host names --- */

static int is_copy(const struct gw_checkpoint_check *check, const char *path)
{
	const struct gw_checkpoint_proof found = gw_checkpoint_prove_path(check->publisher->cfg.fs, path);

	return !sodium_memcmp(&found, &check->proof, sizeof found);
}

/* Downloads of one revision differ in which other files they take, so only the weights must match in the cache. */
static int find_copy(struct gw_job *job, unsigned worker)
{
	struct gw_checkpoint_check *check = (struct gw_checkpoint_check *)(void *)job;
	const char *model = strstr(check->path, "/models--");
	struct gw_checkpoint_proof found;
	char cache[PATH_MAX];

	(void)worker;
	if (is_copy(check, check->path))
		return 0;
	if (check->origin[0] && is_copy(check, check->origin)) {
		memcpy(check->path, check->origin, sizeof check->path);
		return 0;
	}
	if (!model || strstr(model, "/..") || !gw_hub_cache_path(cache))
		return GW_ENOENT;
	if (snprintf(check->cached, sizeof check->cached, "%s%s", cache, model) >= (int)sizeof check->cached)
		return GW_ENOENT;
	found = gw_checkpoint_prove_path(check->publisher->cfg.fs, check->cached);
	if (sodium_memcmp(found.weights, check->proof.weights, sizeof found.weights))
		return GW_ENOENT;
	check->proof = found;
	memcpy(check->path, check->cached, sizeof check->path);
	return 0;
}

static void on_searched(struct gw_job *job, int err)
{
	struct gw_checkpoint_check *check = (struct gw_checkpoint_check *)(void *)job;

	if (!is_still_needed(check))
		return;
	check->has_copy = !err;
	if (err != GW_ENOENT)
		gw_checkpoint_check_start(check);
	else if (check->cached[0])
		answer_without_copy(check, "neither that path nor its Hugging Face cache has the files of");
	else
		answer_without_copy(check, "it cannot read the same files as rank 0 at");
}

/* --- the next step --- */

static int submit(struct gw_checkpoint_check *check)
{
	if (!check->connection->is_local && !check->has_copy) {
		check->job = (struct gw_job){.work = find_copy, .done = on_searched};
		return gw_workers_submit(check->publisher->cfg.workers, &check->job);
	}
	check->is_not_origin = check->is_not_origin && continues_run(check);
	if (!continues_run(check) || !must_repeat_origin(check->publisher))
		check->repeats_origin = 0;
	if (!continues_run(check) || check->is_not_origin || check->repeats_origin)
		return publish(check);
	return gw_publisher_recognise(check->publisher, &(struct gw_recognise_request){check->path, "", "", 0},
				      on_recognised, check);
}

void gw_checkpoint_check_start(struct gw_checkpoint_check *check)
{
	const struct gw_rank_connection *c = check->connection;

	assert(!check->is_busy && c->rank.phase == GW_RANK_CHECKING);
	check->publisher = c->driver->publisher;
	if (c->server->is_stopping)
		return;
	(void)snprintf(check->origin, sizeof check->origin, "%s",
		       continues_run(check) ? check->publisher->rules.checkpoint : "");
	if (check->path[0] != '/' || (!c->is_local && !has_proof(check))) {
		answer_without_copy(check, "rank 0 cannot itself read");
		return;
	}
	check->is_busy = 1;
	check->must_retry = 0;
	if (submit(check)) {
		check->is_busy = 0;
		check->must_retry = 1;
	}
}

void gw_checkpoint_check_retry(struct gw_checkpoint_check *check)
{
	if (check->must_retry)
		gw_checkpoint_check_start(check);
}
