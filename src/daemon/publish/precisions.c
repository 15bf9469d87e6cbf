#include "daemon/publish/precisions.h"

#include "base/publish.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/publish/publish_inside.h"
#include "export/restate.h"

int gw_precision_has_run(const struct gw_publisher *p)
{
	return p->rec.newest != NO_VERSION && !memcmp(p->rec.run, p->first->rec.run, GW_RUN_SHARED_BYTES);
}

int gw_precision_has_origin(const struct gw_publisher *p)
{
	const struct gw_source *own = &p->sources.origin, *wanted = &p->first->sources.origin;

	return gw_precision_has_run(p) ||
	       (p->sources.has_origin && !strcmp(p->rec.run_name, p->first->rec.run_name) && own->key == wanted->key &&
		!memcmp(own->fingerprint, wanted->fingerprint, sizeof own->fingerprint));
}

int gw_precision_is_current(const struct gw_publisher *p)
{
	return gw_precision_has_run(p) && p->rec.newest == p->first->rec.newest;
}

static int project(const struct gw_precision *to, struct gw_checkpoint *masters, const struct gw_checkpoint *like,
		   struct gw_publish_job *j)
{
	struct gw_project_options opt = {.like = like, .rules = like ? gw_rules_of(like) : 0};
	struct gw_diag *why = &j->result.why;
	struct gw_restated restated = {0};
	int err = like ? gw_restate_like(&restated, masters, like, why) : gw_format_find(&opt.format, to->format, why);

	if (!err)
		err = like ? gw_project_format_of(&opt.format, like, masters, why)
			   : gw_restate_apart(&restated, masters, &opt, why);
	if (!err && strncmp(opt.format->name, to->name, strlen(to->name)))
		err = gw_diag_set(why, GW_ECONFIG, "%s has the format %s; correct publish.precisions", to->reference,
				  opt.format->name);
	opt.reader = restated.reader;
	opt.watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0);
	(void)gw_publish_remove(j->ws.fs, j->source);
	if (!err)
		err = gw_project(masters, j->ws.fs, j->ws.pool, &opt, j->source, &(struct gw_project_report){0}, why);
	gw_restated_free(&restated);
	return err;
}

int gw_precision_project_origin(const struct gw_publisher *p, uint64_t stamp, struct gw_publish_job *j)
{
	const char *path = p->first->rules.checkpoint;
	struct gw_checkpoint *masters = NULL, *like = NULL;
	int err = stamp ? gw_checkpoint_open_model(&masters, j->ws.fs, path, &j->result.why) : 0;

	if (!err && p->precision.reference[0])
		err = gw_checkpoint_open_model(&like, j->ws.fs, p->precision.reference, &j->result.why);
	if (!err && masters)
		err = project(&p->precision, masters, like, j);
	if (!err && (!masters || gw_checkpoint_stamp(j->ws.fs, path) != stamp))
		err = gw_diag_set(&j->result.why, GW_EBASE,
				  "the run's first checkpoint '%.200s' is missing or has changed; put it back, or "
				  "begin a new run",
				  path);
	gw_checkpoint_close(masters);
	gw_checkpoint_close(like);
	return err;
}
