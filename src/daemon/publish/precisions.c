#include "daemon/publish/precisions.h"

#include "base/publish.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/publish/stored_checkpoint.h"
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

int gw_publisher_is_at_origin(const struct gw_publisher *p)
{
	struct gw_manifest newest;

	return !gw_stored_manifest(p->cfg.store, &p->rec.manifest, &newest) && newest.to == p->sources.origin_version &&
	       !memcmp(newest.after.lane, p->sources.origin.fingerprint, sizeof p->sources.origin.fingerprint);
}

int gw_precisions_lack_beginning(const struct gw_publisher *first)
{
	for (const struct gw_publisher *further = first->next; further; further = further->next)
		if (!gw_precision_is_current(further))
			return gw_publisher_is_at_origin(first);
	return 0;
}

static int is_quantised(const struct gw_checkpoint *c)
{
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(c, i);
		const int is_narrow =
			gw_dtype_bits(t->dtype) <= 8 || t->dtype == GW_DT_I32; /* int4 is packed in I32. */

		if (is_narrow && t->rank >= 2 && (strstr(t->name, "weight") || strstr(t->name, "_blocks")))
			return 1;
	}
	return 0;
}

int gw_precision_check_name(const char *name, const struct gw_checkpoint *c, struct gw_diag *why)
{
	const int should_be_quantised = strcmp(name, "bf16") != 0;

	if (!name[0] || is_quantised(c) == should_be_quantised)
		return 0;
	return gw_diag_set(
		why, GW_EBASE,
		"this checkpoint is %squantised, but its replies would be labelled %s; correct publish.precisions",
		should_be_quantised ? "not " : "", name);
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
	/* A rank passes one peak for a weight, and nvfp4 may need another than this format. */
	if (!err && opt.format->scheme == GW_SCHEME_FP8_TENSOR)
		err = gw_diag_set(why, GW_ECONFIG,
				  "%s has the format %s, which cannot be one of several precisions; publish it as a "
				  "run of its own",
				  to->reference, opt.format->name);
	opt.reader = restated.reader;
	opt.watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0);
	(void)gw_publish_remove(j->ws.fs, j->source);
	if (!err)
		err = gw_project(masters, j->ws.fs, j->ws.pool, &opt, j->source, &(struct gw_project_report){0}, why);
	gw_restated_free(&restated);
	return err;
}

/* Returns whether the run's first checkpoint was usable from beginning to end. Only then is `err` set. */
static int project_first_checkpoint(const struct gw_publisher *p, uint64_t stamp, const struct gw_checkpoint *like,
				    struct gw_publish_job *j, int *err)
{
	const char *path = p->first->rules.checkpoint;
	struct gw_checkpoint *masters;
	int result;

	if (!stamp || gw_checkpoint_open_model(&masters, j->ws.fs, path, NULL))
		return 0;
	result = project(&p->precision, masters, like, j);
	gw_checkpoint_close(masters);
	if (gw_checkpoint_stamp(j->ws.fs, path) != stamp) {
		j->result.why.text[0] = 0;
		return 0;
	}
	*err = result;
	return 1;
}

/* These are the weights of the newest version, so they get its number. */
static int project_newest(const struct gw_publisher *p, struct gw_publish_job *newest, const struct gw_checkpoint *like,
			  struct gw_publish_job *j)
{
	struct gw_stored_checkpoint stored;
	int err = gw_stored_checkpoint_open(&stored, newest, &j->result.why);

	if (!err)
		err = project(&p->precision, stored.checkpoint, like, j);
	gw_stored_checkpoint_close(&stored);
	j->to = newest->chain.version;
	return err;
}

int gw_precision_project_origin(const struct gw_publisher *p, uint64_t stamp, struct gw_publish_job *newest,
				struct gw_publish_job *j)
{
	struct gw_diag *why = &j->result.why;
	struct gw_checkpoint *like = NULL;
	int err =
		p->precision.reference[0] ? gw_checkpoint_open_model(&like, j->ws.fs, p->precision.reference, why) : 0;

	if (err)
		return gw_diag_wrap(why, err,
				    "cannot read the checkpoint of %s; restore it, or correct publish.precisions",
				    p->precision.name);
	if (project_first_checkpoint(p, stamp, like, j, &err))
		goto done;
	if (newest)
		err = project_newest(p, newest, like, j);
	else
		err = gw_diag_set(
			why, GW_EBASE,
			"the run's first checkpoint '%.200s' is missing or has changed; put it back, or publish "
			"again to begin %s from the newest version",
			p->first->rules.checkpoint, p->precision.name);
done:
	gw_checkpoint_close(like);
	return err;
}
