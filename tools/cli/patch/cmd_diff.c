#include "tools/cli/cmd.h"

#include <stdio.h>

#include "export/cover.h"
#include "patch/diff/diff.h"
#include "tools/cli/patch/overwrite.h"
#include "tools/cli/patch/patch_report.h"

static int open_checkpoint(struct args *a, const char *path, struct gw_checkpoint **out)
{
	return arg_flag(a, "as-is") ? gw_checkpoint_open(out, a->fs, path, &a->why) : patch_open_model(a, path, out);
}

/* Master weights make a valid patch, but one that also turns the receiver's checkpoint into master weights. */
static void tell_other_dtype(const struct gw_checkpoint *old, const struct gw_checkpoint *new_)
{
	for (uint32_t i = 0; old && i < gw_checkpoint_tensors(new_); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(new_, i), *before = gw_checkpoint_find(old, t->name);

		if (!before || before->dtype == t->dtype)
			continue;
		(void)fprintf(stderr,
			      "godwit diff: the patch changes dtypes (%s was %s and becomes %s); if NEW holds master weights, "
			      "convert them first with `godwit project --like OLD`\n",
			      t->name, gw_dtype_name((enum gw_dtype)before->dtype), gw_dtype_name((enum gw_dtype)t->dtype));
		return;
	}
}

static int run(struct args *a)
{
	json_t *overwrites[2] = {NULL, NULL};
	struct gw_diff_options opt = {
		.alter = overwrite_scattered, .ctx = overwrites,
		.replace = arg_flag(a, "force"), .compact = arg_flag(a, "compact"), .watch = progress_bar("diff")};
	struct gw_checkpoint *old = NULL, *new_ = NULL;
	const char *out;
	struct gw_pool *pool;
	int nothing = arg_flag(a, "from-nothing"), err;

	err = patch_out(a, &out);
	if (err)
		return err;
	if (a->count != (nothing ? 1 : 2))
		return gw_diag_set(&a->why, GW_EINVAL, "%s",
				   nothing ? "with --from-nothing, give only NEW" : "give two checkpoints, OLD "
				   "and NEW");
	pool = patch_pool(a);
	if (!pool)
		return a->why.text[0] ? GW_EINVAL : GW_ENOMEM;
	err = checkpoint_arguments(a, 0);
	if (!err && !nothing)
		err = open_checkpoint(a, a->pos[0], &old);
	if (!err)
		err = open_checkpoint(a, a->pos[nothing ? 0 : 1], &new_);
	if (!err && !arg_flag(a, "as-is"))
		err = gw_cover_placeholders(new_, &a->why);
	if (!err && arg_value(a, "overwrite"))
		err = overwrite_in_memory(new_, arg_value(a, "overwrite"), &overwrites[1], &a->why);
	if (!err && arg_value(a, "overwrite-old"))
		err = old ? overwrite_in_memory(old, arg_value(a, "overwrite-old"), &overwrites[0], &a->why)
			  : gw_diag_set(&a->why, GW_EINVAL, "--overwrite-old needs OLD; leave out --from-nothing");
	if (!err)
		tell_other_dtype(old, new_);
	if (!err)
		err = gw_diff(old, new_, a->fs, pool, &opt, out, NULL, &a->why);
	progress_end();
	json_decref(overwrites[0]);
	json_decref(overwrites[1]);
	gw_checkpoint_close(old);
	gw_checkpoint_close(new_);
	return err ? err : patch_told(a, out);
}

static const struct opt opts[] = {
	{"o", "FILE", "patch file to write"},
	{"from-nothing", NULL, "make a patch that contains all of NEW; omit OLD"},
	{"as-is", NULL, "include every file, even hidden files, trainer state and second copies of the weights"},
	{"overwrite", "FILE", "treat NEW as if it had the bytes that this JSON file lists"},
	{"overwrite-old", "FILE", "the same for OLD"},
	{"compact", NULL, "compress the patch's tables (patch format 2)"},
	{"force", NULL, "overwrite FILE if it is an existing patch file"},
	{"threads", "N", "maximum number of threads (default: one per usable core)"},
	{"json", NULL, "print the result as JSON"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_diff = {
	"diff", "OLD NEW",
	"make a patch file from two checkpoints (directories or .safetensors files)", 1, 2, opts, run,
};
