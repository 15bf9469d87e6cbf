#include "tools/cli/cmd.h"

#include <stdlib.h>

#include "patch/diff/fold.h"
#include "patch/disk/match.h"
#include "tools/cli/patch/patch_report.h"

static int open_all(struct args *a, struct patch_file *files, struct gw_fold_patch *patches, unsigned *opened)
{
	int err = 0;

	for (*opened = 0; !err && *opened < a->count; *opened += !err) {
		err = patch_file_open(&files[*opened], a->fs, a->pos[*opened], &a->why);
		if (!err)
			patches[*opened] = (struct gw_fold_patch){files[*opened].pt, a->pos[*opened]};
	}
	return err;
}

static int fold(struct args *a, const struct gw_fold_patch *patches, struct gw_pool *pool, const char *out)
{
	struct gw_diff_options opt = {.replace = arg_flag(a, "force"), .watch = progress_bar("fold")};
	struct gw_checkpoint *base = NULL;
	int err = checkpoint_option(a, "base");

	if (!err && arg_value(a, "base"))
		err = gw_match_open(&base, patches[0].pt, a->fs, arg_value(a, "base"), &a->why);
	patch_tell_left_out(a, base);
	if (!err)
		err = gw_fold(base, patches, a->count, a->fs, pool, &opt, out, NULL, &a->why);
	progress_end();
	gw_checkpoint_close(base);
	return err;
}

static int run(struct args *a)
{
	const char *out;
	struct gw_fold_patch *patches;
	struct patch_file *files;
	struct gw_pool *pool;
	unsigned opened = 0;
	int err;

	err = patch_out(a, &out);
	if (err)
		return err;
	pool = patch_pool(a);
	if (!pool)
		return a->why.text[0] ? GW_EINVAL : GW_ENOMEM;
	files = calloc(a->count, sizeof *files);
	patches = calloc(a->count, sizeof *patches);
	err = files && patches ? open_all(a, files, patches, &opened) : GW_ENOMEM;
	if (!err)
		err = fold(a, patches, pool, out);
	for (unsigned i = 0; i < opened; i++) {
		int closed = patch_file_close(&files[i], a->pos[i], &a->why);

		err = err ? err : closed;
	}
	free(files);
	free(patches);
	return err ? err : patch_told(a, out);
}

static const struct opt opts[] = {
	{"o", "FILE", "patch file to write"},
	{"base", "DIR", "checkpoint that the first patch applies to (omit if that patch is a full version)"},
	{"force", NULL, "overwrite FILE if it is an existing patch file"},
	{"threads", "N", "maximum number of threads (default: one per usable core)"},
	{"json", NULL, "print the result as JSON"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_fold = {
	"fold", "PATCH PATCH…", "combine a chain of consecutive patches into one patch file", 2, 0,
	opts, run,
};
