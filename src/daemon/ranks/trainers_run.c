/* Decides which run a trainer joins when it says hello (proto/PUBLISH.md, "Runs and version numbers"). */
#include <stdio.h>
#include <string.h>

#include "base/log.h"
#include "base/utf8.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/publish/recognise.h"
#include "daemon/ranks/trainers_inside.h"

static int has_begun(const struct gw_rank *k)
{
	const char *name = gw_publisher_run_name(k->round->publisher);

	return gw_publisher_newest(k->round->publisher) != UINT64_MAX &&
	       (!k->run_name[0] || !strcmp(k->run_name, name) || (!name[0] && !k->checkpoint[0]));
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
	m.u.pub_welcome.knows_rewind = 1;
	m.u.pub_welcome.instance = k->all->instance;
	memcpy(m.u.pub_welcome.manifest, k->round->publisher->rec.manifest.b, sizeof m.u.pub_welcome.manifest);
	k->state = GW_RANK_IDLE;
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
	};

	if (has_begun(k) && !k->rewinds && !k->is_not_origin)
		return gw_publisher_recognise(p, &(struct gw_recognise_request){k->checkpoint, "", "", 0},
					      checkpoint_recognised, k->round);
	return gw_publisher_publish(p, &request, checkpoint_published, k->round);
}

void gw_rank_seed(struct gw_rank *k)
{
	const int is_readable = k->local && k->checkpoint[0] == '/';
	struct gw_round *r = k->round;

	if (r->seeder == k) /* The run may have begun already, but the answer comes when the base is filled. */
		return;
	k->is_not_origin = k->is_not_origin && has_begun(k);
	if (k->rank || (!has_begun(k) && !k->checkpoint[0])) {
		welcome(k, "");
	} else if (has_begun(k) && !k->rewinds && !is_readable) {
		continue_run(k, k->checkpoint[0] ? ", without checking the checkpoint, which is on another host" : "");
	} else if (!is_readable) {
		gw_rank_refuse(k, GW_EINVAL,
			       "a run must begin with a checkpoint on the daemon's host; run `godwit seed publish DIR "
			       "--run-name NAME` there");
	} else if (!r->seeding) {
		r->seeder = k;
		r->seeding = 1;
		if (submit_checkpoint(k)) /* The next tick tries again. */
			(void)end_seeding(r);
	}
}
