#include "tools/cli/cmd.h"

#include <math.h>

#include "base/publish.h"
#include "export/cover.h"
#include "tools/cli/patch/patch_report.h"
#include "weights/project.h"

static int tell(struct args *a, const struct gw_project_options *opt, const struct gw_project_report *r)
{
	int measured = r->distortion.signal > 0;
	double error = measured ? sqrt(r->distortion.noise / r->distortion.signal) : 0;
	char from[32], to[32];

	if (arg_flag(a, "json"))
		return print_json(json_pack("{s:s, s:o, s:o, s:o, s:o, s:o, s:o?}", "format", opt->format->name,
					    "quantised", json_u64(r->quantised), "cast", json_u64(r->cast), "copied",
					    json_u64(r->copied), "master_bytes", json_u64(r->master_bytes), "bytes",
					    json_u64(r->bytes), "error", measured ? json_real(error) : NULL),
				  &a->why);
	(void)printf("%s: %s of %s; %u tensor%s quantised, %u cast to bf16, %u copied", opt->format->name,
		     human_bytes(to, r->bytes), human_bytes(from, r->master_bytes), r->quantised, plural(r->quantised),
		     r->cast, r->copied);
	if (measured)
		(void)printf("; error %.3f %%", 100 * error);
	(void)putchar('\n');
	return 0;
}

static int project(struct args *a, struct gw_pool *pool, struct gw_project_options *opt)
{
	const char *keep = arg_value(a, "keep-scales"), *out = arg_value(a, "o");
	struct gw_checkpoint *masters = NULL, *old = NULL;
	struct gw_project_report report;
	int err = gw_checkpoint_open_some(&masters, a->fs, a->pos[0], gw_cover_is_of_model, &a->why);

	if (!err && keep)
		err = gw_checkpoint_open_some(&old, a->fs, keep, gw_cover_is_of_model, &a->why);
	if (!err && opt->format->stored[GW_STORED_SCALES].suffix && !gw_checkpoint_is_file(masters) &&
	    !gw_checkpoint_find_other(masters, "config.json"))
		(void)fprintf(stderr,
			      "godwit project: %s has no config.json, so engines cannot detect the format of the "
			      "output\n",
			      a->pos[0]);
	opt->old = old;
	(void)gw_publish_sweep_of(a->fs, out);
	if (!err)
		err = gw_project(masters, a->fs, pool, opt, out, &report, &a->why);
	progress_end();
	gw_checkpoint_close(masters);
	gw_checkpoint_close(old);
	return err ? err : tell(a, opt, &report);
}

static int run(struct args *a)
{
	struct gw_project_options opt = {
		.leave = arg_value(a, "leave"), .measure = arg_flag(a, "error"), .watch = progress_bar("project")};
	struct gw_pool *pool;

	if (!arg_value(a, "o") || !arg_value(a, "to"))
		return gw_diag_set(&a->why, GW_EINVAL, "give -o NEW and --to FORMAT");
	if (gw_format_find(&opt.format, arg_value(a, "to"), &a->why) || !(pool = patch_pool(a)))
		return GW_EINVAL;
	return project(a, pool, &opt);
}

static const struct opt opts[] = {
	{"o", "NEW", "checkpoint to write"},
	{"to", "FORMAT", "bf16, fp8-block128, fp8-channel, nvfp4, mxfp4, int4-g32 or int4-g128 (the format to convert to)"},
	{"keep-scales", "OLD",
	 "reuse the quantisation scales of OLD, the previous output, where possible; this makes patches smaller"},
	{"leave", "WORD,WORD",
	 "do not quantise weights whose names contain one of these words; they stay in bf16"},
	{"error", NULL, "measure the relative RMS error of the quantised weights (slow)"},
	{"threads", "N", "maximum number of threads (default: one per core, up to 16)"},
	{"json", NULL, "print the result as JSON"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_project = {"project", "DIR",
				"convert an fp32 or bf16 training checkpoint to the format that engines serve", 1, 1,
				opts,	   run};
