#include "daemon/publish/source_files.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "daemon/publish/publish_base.h"
#include "export/startup_roles.h"
#include "weights/checkpoint_addition.h"

struct completion {
	struct gw_publish_job *j;
	struct gw_checkpoint *given;
};

static int check_syntax(const struct gw_checkpoint *c, struct gw_diag *why)
{
	for (uint32_t i = 0; i < gw_checkpoint_others(c); i++) {
		const struct gw_other_file *f = gw_checkpoint_other(c, i);

		if (gw_startup_is_json_object(f->name) && !gw_model_config_is_json(f->p, f->bytes))
			return gw_diag_set(why, GW_EMALFORMED,
					   "%.200s/%s is not valid JSON, so engines could not start; save it again",
					   gw_checkpoint_path(c), f->name);
	}
	return 0;
}

static int has_vocabulary(const struct gw_checkpoint *c)
{
	for (uint32_t i = 0; i < gw_checkpoint_others(c); i++)
		if (gw_startup_is_vocabulary(gw_checkpoint_other(c, i)->name))
			return 1;
	return 0;
}

/* A new run may be of another model, so it takes no file from the old one. But engines that have used a tokenizer so
 * far would restart without one, and vLLM then answers with empty text. */
static int check_new_run(struct gw_publish_job *j, const struct gw_checkpoint *c)
{
	const struct gw_image *old = j->resident->image;
	const int has_config = gw_checkpoint_find_other(c, "config.json") || gw_checkpoint_find_other(c, "params.json");
	const char *name;

	for (uint32_t at = 0; (name = gw_image_next_file(old, &at));)
		if (has_vocabulary(c) ? !has_config && !strcmp(name, "config.json") : gw_startup_is_vocabulary(name))
			return gw_diag_set(
				&j->result.why, GW_EBASE,
				"%.200s would begin a run without %s, which the engines have used so far; add "
				"the model's files to it, or use `godwit seed publish --as-is`",
				j->source, name);
	return 0;
}

/* An old file is not kept beside a new or changed one that replaces it, since engines might prefer the old one. */
static int is_lacking(const struct completion *c, const char *name)
{
	if (!gw_startup_is_read(name) || gw_checkpoint_find_other(c->given, name))
		return 0;
	for (uint32_t i = 0; i < gw_checkpoint_others(c->given); i++) {
		const struct gw_other_file *f = gw_checkpoint_other(c->given, i);

		if (gw_startup_replaces(f, name) && !gw_image_has_file(c->j->resident->image, f->name, f->p, f->bytes))
			return 0;
	}
	return 1;
}

static const char *next_lacking(const struct completion *c, uint32_t *at)
{
	const char *name;

	do
		name = gw_image_next_file(c->j->resident->image, at);
	while (name && !is_lacking(c, name));
	return name;
}

static int add_lacking(void *ctx, const struct gw_image_source *from)
{
	const struct completion *c = ctx;
	struct gw_other_file f;
	int err = 0;

	for (uint32_t at = 0; !err && (f.name = next_lacking(c, &at));) {
		uint8_t *own = NULL;

		err = gw_base_read_file(c->j->resident, from, &f, &own, &c->j->result.why);
		if (!err)
			err = gw_checkpoint_add_other(c->given, f);
		free(own);
	}
	return err;
}

/* The template may have been in a tokenizer_config.json that the directory replaces. */
static int check_chat_template(struct gw_publish_job *j, const struct gw_checkpoint *c)
{
	struct gw_startup own = gw_base_settings_of(c);
	const int is_lost = gw_startup_has_chat_template(&j->resident->settings) && !gw_startup_has_chat_template(&own);

	gw_startup_free(&own);
	if (!is_lost || gw_checkpoint_find_other(c, "chat_template.json"))
		return 0;
	return gw_diag_set(
		&j->result.why, GW_EBASE,
		"%.200s has a tokenizer without the run's chat template; add chat_template.jinja, or publish "
		"only the tensors with --export",
		j->source);
}

static int keep_files_of_run(struct gw_publish_job *j, struct gw_checkpoint *given)
{
	struct completion c = {j, given};
	const char *first = next_lacking(&c, &(uint32_t){0});
	int err = 0;

	assert(j->has_base && j->folder == GW_FOLDER_CHECKED);
	if (first && gw_checkpoint_is_file(given)) {
		j->folder = GW_FOLDER_EXPORT;
		return 0;
	}
	if (first)
		err = gw_chain_read(&j->chain, &j->ws, add_lacking, &c, &j->result.why);
	if (err)
		return gw_diag_wrap(&j->result.why, err,
				    "%.200s lacks %s, and the run's copy cannot be read; add the file", j->source,
				    first);
	if (first)
		gw_publish_job_note(j, "kept the run's files that the directory lacks, such as %s", first);
	return check_chat_template(j, given);
}

int gw_source_complete_files(struct gw_publish_job *j, struct gw_checkpoint *given)
{
	const int has_predecessor = j->has_base || (j->new_run && !j->is_further);
	int err;

	if (j->folder == GW_FOLDER_AS_IS || (j->has_base && j->folder == GW_FOLDER_EXPORT))
		return 0;
	err = check_syntax(given, &j->result.why);
	/* If the newest version is unreadable, a complete checkpoint is the remedy. Other publications fail later. */
	if (err || !has_predecessor || gw_base_open(j->resident, &j->ws, &j->chain, &(struct gw_diag){""}))
		return err;
	if (!j->has_base)
		return check_new_run(j, given);
	if (!gw_checkpoint_same_tensors(given, gw_image_checkpoint(j->resident->image), j->ws.pool))
		return 0; /* It is converted, and then has all of the run's files. */
	return keep_files_of_run(j, given);
}
