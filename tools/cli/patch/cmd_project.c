#include "tools/cli/cmd.h"

#include <limits.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/publish.h"
#include "export/restate.h"
#include "tools/cli/patch/patch_report.h"
#include "weights/project.h"

static int tell(struct args *a, const struct gw_project_options *opt, const struct gw_project_report *r)
{
	int measured = r->distortion.signal > 0;
	double error = measured ? sqrt(r->distortion.noise / r->distortion.signal) : 0;
	char from[32], to[32], warning[GW_FINDINGS_TEXT];

	if (gw_findings_warning(&r->findings, opt->rules, warning)[0])
		(void)fprintf(stderr, "godwit project: warning: %s\n", warning);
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

/* The matrices that stay unquantised. Numbers in their names are replaced by '*', so that all layers share an entry. */
static void note_left(void *ctx, const char *weight)
{
	char pattern[GW_FORMAT_NAME_MAX];
	size_t n = 0;

	for (const char *at = weight; *at; at++) {
		size_t digits = at > weight && at[-1] == '.' ? strspn(at, "0123456789") : 0;

		pattern[n++] = *at;
		if (digits && at[digits] == '.') {
			pattern[n - 1] = '*';
			at += digits - 1;
		}
	}
	(void)json_object_setn_new(ctx, pattern, n, json_integer(json_integer_value(json_object_getn(ctx, pattern, n)) + 1));
}

static void tell_left(json_t *left)
{
	const char *pattern, *before = "godwit project: left unquantised: ";
	json_t *count;

	json_object_foreach (left, pattern, count) {
		(void)fprintf(stderr, "%s%s", before, pattern);
		if (json_integer_value(count) > 1)
			(void)fprintf(stderr, " (%lld)", (long long)json_integer_value(count));
		before = ", ";
	}
	if (json_object_size(left))
		(void)fputc('\n', stderr);
}

/* A pattern that matches nothing is probably mistyped, and would leave the weights quantised. */
static int check_skip(struct args *a, const struct gw_checkpoint *masters, const char *patterns)
{
	char pattern[GW_FORMAT_NAME_MAX];

	for (size_t n; patterns && *patterns; patterns += n + (patterns[n] == ',')) {
		uint32_t i = 0;

		n = strcspn(patterns, ",");
		(void)snprintf(pattern, sizeof pattern, "%.*s", (int)n, patterns);
		while (i < gw_checkpoint_tensors(masters) && !gw_format_matches(gw_checkpoint_tensor(masters, i)->name, pattern))
			i++;
		if (i == gw_checkpoint_tensors(masters))
			return gw_diag_set(&a->why, GW_EINVAL, "--skip: no tensor matches the shell pattern '%s'", pattern);
	}
	return 0;
}

/* The same goes for a word, but one list of words may serve several models, so this is no error. */
static void warn_of_unused_words(const struct gw_checkpoint *masters, const char *words)
{
	char word[GW_FORMAT_NAME_MAX];

	for (size_t n; words && *words; words += n + (words[n] == ',')) {
		uint32_t i = 0;

		n = strcspn(words, ",");
		(void)snprintf(word, sizeof word, "%.*s", (int)n, words);
		while (i < gw_checkpoint_tensors(masters) && !gw_format_holds_any(gw_checkpoint_tensor(masters, i)->name, word))
			i++;
		if (n && i == gw_checkpoint_tensors(masters))
			(void)fprintf(stderr, "godwit project: --leave: no tensor has '%s' in its name\n", word);
	}
}

/* Experts are quantised one by one, so stacked ones are taken apart, unless a reference has them stacked. */
static int restate(struct args *a, struct gw_restated *r, struct gw_checkpoint *masters, const struct gw_project_options *opt)
{
	if (!opt->like)
		return opt->format->scheme == GW_SCHEME_BF16 ? 0 : gw_restate_apart(r, masters, opt, &a->why);
	return gw_restate_like(r, masters, opt->like, &a->why);
}

static int project(struct args *a, struct gw_pool *pool, struct gw_project_options *opt)
{
	const char *keep = arg_value(a, "keep-scales"), *out = arg_value(a, "o");
	struct gw_checkpoint *masters = NULL, *old = NULL, *like = NULL;
	json_t *left = json_object();
	struct gw_restated restated = {0};
	struct gw_project_report report;
	int err = patch_open_model(a, a->pos[0], &masters);

	if (!err && arg_value(a, "like"))
		err = gw_checkpoint_open_model(&like, a->fs, arg_value(a, "like"), &a->why);
	opt->like = like;
	opt->rules = like ? gw_rules_of(like) : 0;
	if (!err)
		err = restate(a, &restated, masters, opt);
	if (!err)
		err = check_skip(a, masters, opt->skip);
	if (!err)
		warn_of_unused_words(masters, opt->leave);
	if (!err && !opt->format)
		err = gw_project_format_of(&opt->format, like, masters, &a->why);
	if (!err && (opt->skip || opt->leave)) /* The reference's quantization_config would be wrong. */
		err = gw_format_find(&opt->format, opt->format->name, &a->why);
	if (!err && keep)
		err = gw_checkpoint_open_model(&old, a->fs, keep, &a->why);
	if (!err && opt->format->scheme != GW_SCHEME_BF16 && !gw_checkpoint_is_file(masters) &&
	    !gw_checkpoint_find_other(masters, "config.json"))
		(void)fprintf(stderr,
			      "godwit project: %s has no config.json, so engines cannot detect the format of the "
			      "output\n",
			      a->pos[0]);
	opt->old = old;
	opt->reader = restated.reader;
	opt->left = note_left;
	opt->left_ctx = left;
	(void)gw_publish_sweep_of(a->fs, out);
	if (!err)
		err = gw_project(masters, a->fs, pool, opt, out, &report, &a->why);
	progress_end();
	if (!err && report.quantised)
		tell_left(left);
	json_decref(left);
	gw_checkpoint_close(like);
	gw_checkpoint_close(masters);
	gw_checkpoint_close(old);
	gw_restated_free(&restated);
	return err ? err : tell(a, opt, &report);
}

static int run(struct args *a)
{
	struct gw_project_options opt = {
		.leave = arg_value(a, "leave"), .skip = arg_value(a, "skip"),
		.measure = arg_flag(a, "error"), .watch = progress_bar("project")};
	struct gw_pool *pool;

	if (!arg_value(a, "o") || (!arg_value(a, "to") && !arg_value(a, "like")))
		return gw_diag_set(&a->why, GW_EINVAL, "give -o NEW, and --to FORMAT or --like REFERENCE");
	if ((arg_value(a, "to") && gw_format_find(&opt.format, arg_value(a, "to"), &a->why)) || !(pool = patch_pool(a)))
		return GW_EINVAL;
	if (checkpoint_arguments(a, 0) || checkpoint_option(a, "like") || checkpoint_option(a, "keep-scales"))
		return GW_ENOENT;
	return project(a, pool, &opt);
}

static const struct opt opts[] = {
	{"o", "NEW", "checkpoint to write"},
	{"to", "FORMAT",
	 "bf16, fp8-block128, fp8-block32, fp8-channel, fp8-tensor, mxfp8, nvfp4, mxfp4, int4-g32 or int4-g128"},
	{"keep-scales", "OLD",
	 "reuse the quantisation scales of OLD, the previous output, where possible; this makes patches smaller"},
	{"leave", "WORD,WORD",
	 "do not quantise weights whose names contain one of these words; they stay in bf16"},
	{"skip", "PATTERN,PATTERN", "do not quantise weights whose names contain a match of one of these shell patterns"},
	{"like", "REFERENCE", "quantise the weights that this checkpoint has quantised, by default in its format"},
	{"error", NULL, "measure the relative RMS error of the quantised weights (slow)"},
	{"threads", "N", "maximum number of threads (default: one per usable core)"},
	{"json", NULL, "print the result as JSON"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_project = {"project", "DIR",
				"convert a training checkpoint to the format that engines serve", 1, 1,
				opts,	   run};
