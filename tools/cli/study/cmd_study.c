#include "tools/cli/cmd.h"

#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>

#include "base/publish.h"
#include "tools/cli/patch/patch_report.h"
#include "tools/cli/study/study.h"

static int save(struct args *a, const struct study *s, const char *option,
		void (*render)(const struct study *, struct gw_wr *))
{
	const char *path = arg_value(a, option);
	struct gw_stat st;
	struct gw_wr w;
	int err;

	if (!path)
		return 0;
	if (!gw_fs_stat(a->fs, path, &st) && st.type != GW_FILE_REGULAR)
		return gw_diag_set(&a->why, GW_EEXIST,
				   "--%s %s: the path exists and is not a regular file", option, path);
	gw_wr_init(&w, PTRDIFF_MAX);
	render(s, &w);
	err = w.err ? w.err : gw_publish_bytes(a->fs, path, GW_PUBLISH_REPLACE, w.p, w.n, &a->why);
	gw_wr_free(&w);
	return err;
}

/* The files come last: a wrong path then does not cost the result. */
static int tell(struct args *a, const struct study *s)
{
	int err = 0;

	if (arg_flag(a, "json"))
		err = print_json(study_json(s), &a->why);
	else
		study_table(s);
	if (!err)
		err = save(a, s, "csv", study_csv);
	return err ? err : save(a, s, "svg", study_svg);
}

/* Patches tell of the weights, so their folder is closed to others. */
static int study_in(struct args *a, const char *folder, struct gw_pool *pool, unsigned distance)
{
	char *scratch = gw_path_join(folder, "patch");
	struct study s;
	int err = scratch ? gw_fs_chmod(a->fs, folder, 0700) : GW_ENOMEM;

	if (!err) {
		err = study_count(&s, a, pool, distance, scratch);
		if (!err)
			err = tell(a, &s);
		study_free(&s);
	}
	free(scratch);
	return err;
}

static int run(struct args *a)
{
	const char *tmp = getenv("TMPDIR");
	struct gw_pool *pool = patch_pool(a);
	char folder[PATH_MAX];
	uint64_t distance = 8;
	int err;

	if (!pool || arg_u64(a, "max-distance", 1, 1 << 20, &distance))
		return GW_EINVAL;
	if (checkpoint_arguments(a, 0))
		return GW_ENOENT;
	(void)snprintf(folder, sizeof folder, "%s/godwit-study-%016" PRIx64, tmp && tmp[0] ? tmp : "/tmp",
		       gw_fs_nonce(a->fs));
	err = gw_fs_mkdir(a->fs, folder);
	if (err)
		return gw_diag_set(&a->why, err,
				   "cannot create %s: %s; set TMPDIR to a directory with space for one patch", folder,
				   gw_err_text(err));
	err = study_in(a, folder, pool, (unsigned)distance);
	(void)gw_publish_remove(a->fs, folder);
	return err;
}

static const struct opt opts[] = {
	{"max-distance", "N", "compare versions that are 1, 2, 4 and so on up to N steps apart (default: 8)"},
	{"csv", "FILE", "write all rows to a CSV file"},
	{"svg", "FILE", "write plots to an SVG file"},
	{"threads", "N", "maximum number of threads (default: one per usable core)"},
	{"json", NULL, "print JSON instead of tables"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_study = {
	"study", "DIR DIR…",
	"measure how much changes between consecutive checkpoints and how large their patches are", 2, 0, opts, run};
