#include "daemon/rollout/candidates.h"

#include <glob.h>
#include <stdio.h>
#include <string.h>

#include "base/publish.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/common/hub_cache.h"
#include "daemon/common/startup_files.h"
#include "export/restate.h"
#include "io/os/files/fs_waits.h"

enum { REVISION_CHARS = 40 };

static uint64_t count_elements(const struct gw_checkpoint *c)
{
	uint64_t elements = 0;

	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(c, i);

		elements += t->bytes / gw_dtype_width((enum gw_dtype)t->dtype);
	}
	return elements;
}

static uint64_t count_bytes(const struct gw_checkpoint *c)
{
	uint64_t bytes = 0;

	for (uint32_t i = 0; i < gw_checkpoint_shards(c); i++)
		bytes += gw_checkpoint_shard(c, i)->bytes;
	for (uint32_t i = 0; i < gw_checkpoint_others(c); i++)
		bytes += gw_checkpoint_other(c, i)->bytes;
	return bytes;
}

static int has_wanted_size(const struct gw_candidate *c, const struct gw_wanted_models *wanted)
{
	for (size_t i = 0; i < wanted->n; i++)
		if (wanted->v[i].elements == c->model.elements ||
		    (c->converted_bytes && wanted->v[i].elements == c->converted.elements))
			return 1;
	return 0;
}

/* It restates the tensors of `c`, so only its other files may be used afterwards. */
static void describe_conversion(struct gw_candidate *out, struct gw_checkpoint *c, const struct gw_format *format,
				struct gw_wr *config)
{
	const struct gw_project_options opt = {.format = format};
	struct gw_restated restated = {0};
	struct gw_project_outline outline;

	if (!gw_restate_apart(&restated, c, &opt, NULL) && !gw_project_outline(c, &opt, &outline, config, NULL)) {
		out->converted.elements = outline.elements;
		out->converted_bytes = outline.bytes;
	}
	gw_restated_free(&restated);
}

static int describe_files(struct gw_candidate *out, const struct gw_checkpoint *c, const struct gw_wr *converted_config)
{
	struct gw_startup files;
	int err = gw_startup_of(&files, c);

	out->model.tag_ns = gw_startup_tag_ns(&files);
	if (!err && converted_config->n)
		err = gw_startup_put(&files, "config.json", converted_config->p, converted_config->n);
	if (out->converted_bytes)
		out->converted.tag_ns = gw_startup_tag_ns(&files);
	gw_startup_free(&files);
	return err;
}

/* Parsing a tokenizer takes a while, so a model of another size than the wanted ones gets no tag, if any are given. */
static int describe(struct gw_candidate *out, struct gw_fs *fs, const char *path, const struct gw_wanted_models *wanted,
		    struct gw_diag *why)
{
	struct gw_checkpoint *c;
	struct gw_wr config;
	int err;

	*out = (struct gw_candidate){.stamp = gw_checkpoint_stamp(fs, path)};
	(void)snprintf(out->path, sizeof out->path, "%s", path);
	err = gw_checkpoint_open_model(&c, fs, path, why);
	if (err)
		return err;
	gw_wr_init(&config, GW_OTHER_FILE_MAX);
	out->model.elements = count_elements(c);
	out->bytes = count_bytes(c);
	out->is_unquantised = wanted->format && !gw_rules_of(c);
	if (out->is_unquantised)
		describe_conversion(out, c, wanted->format, &config);
	if (!wanted->n || has_wanted_size(out, wanted))
		err = describe_files(out, c, &config);
	gw_wr_free(&config);
	gw_checkpoint_close(c);
	return err;
}

int gw_candidate_describe(struct gw_candidate *out, struct gw_fs *fs, const char *path, const struct gw_format *format,
			  struct gw_diag *why)
{
	return describe(out, fs, path, &(struct gw_wanted_models){.format = format}, why);
}

int gw_outline_fits(const struct gw_model_outline *found, const struct gw_model_outline *published)
{
	return found->elements && found->elements == published->elements &&
	       (!published->tag_ns || found->tag_ns == published->tag_ns);
}

int gw_outline_is_wanted(const struct gw_model_outline *found, const struct gw_wanted_models *wanted)
{
	for (size_t i = 0; i < wanted->n; i++)
		if (gw_outline_fits(found, &wanted->v[i]))
			return 1;
	return 0;
}

/* --- The Hugging Face cache: CACHE/models--OWNER--NAME/{refs/main, snapshots/REVISION, blobs} --- */

/* Returns 0 if there is none. Otherwise the caller frees the result. */
static int list_snapshots(const char *cache, glob_t *out)
{
	GW_FS_WAIT(cache);
	char pattern[2 * PATH_MAX + 32];
	size_t n = 0;

	for (; *cache; cache++) {
		if (strchr("\\*?[", *cache))
			pattern[n++] = '\\';
		pattern[n++] = *cache;
	}
	(void)snprintf(pattern + n, sizeof pattern - n, "/models--*/snapshots/*");
	return !glob(pattern, 0, NULL, out);
}

int gw_hub_cache(char path[PATH_MAX])
{
	glob_t snapshots;

	if (!gw_hub_cache_path(path) || !list_snapshots(path, &snapshots))
		return 0;
	globfree(&snapshots);
	return 1;
}

static int is_main_branch(struct gw_fs *fs, const char *snapshot)
{
	char path[PATH_MAX + 32], revision[REVISION_CHARS + 1] = "";
	struct gw_file *file;
	int err;

	(void)snprintf(path, sizeof path, "%s/../../refs/main", snapshot);
	if (gw_fs_open(fs, path, GW_OPEN_READ, &file))
		return 0;
	err = gw_fs_pread(fs, file, revision, REVISION_CHARS, 0);
	gw_fs_close(fs, file);
	return !err && !strcmp(revision, gw_path_base(snapshot));
}

static void consider(struct gw_candidates *out, struct gw_fs *fs, const char *path,
		     const struct gw_wanted_models *wanted, struct gw_diag *near_miss)
{
	struct gw_candidate c;
	size_t at = out->n;

	if (describe(&c, fs, path, wanted, NULL))
		return;
	if (gw_outline_is_wanted(&c.model, wanted)) {
		c.is_unquantised = 0;
	} else if (!gw_outline_is_wanted(&c.converted, wanted)) {
		if (has_wanted_size(&c, wanted))
			(void)gw_diag_set(near_miss, GW_EBASE,
					  "%s has the size of the published model, but its configuration, tokenizer, "
					  "chat template or model code is different or incomplete",
					  path);
		return;
	}
	for (size_t i = 0; i < out->n; i++)
		if (out->v[i].stamp == c.stamp)
			return;
	for (; at && !c.is_unquantised && out->v[at - 1].is_unquantised; at--)
		out->v[at] = out->v[at - 1];
	out->v[at] = c;
	out->n++;
}

void gw_hub_search(struct gw_candidates *out, struct gw_fs *fs, const struct gw_wanted_models *wanted,
		   struct gw_diag *near_miss)
{
	char cache[PATH_MAX];
	glob_t snapshots;

	if (!wanted->n || !gw_hub_cache_path(cache) || !list_snapshots(cache, &snapshots))
		return;
	for (int is_main = 1; is_main >= 0; is_main--)
		for (size_t i = 0; i < snapshots.gl_pathc && out->n < GW_CANDIDATES_MAX; i++)
			if (is_main_branch(fs, snapshots.gl_pathv[i]) == is_main)
				consider(out, fs, snapshots.gl_pathv[i], wanted, near_miss);
	globfree(&snapshots);
}
