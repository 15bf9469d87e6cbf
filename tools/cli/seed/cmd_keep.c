/* `godwit keep`: protects a stored version from deletion (proto/STORE.md, "Past versions"). */
#include <stdio.h>

#include "tools/cli/seed/archive.h"

static int ask(struct args *a, const struct gw_digest *manifest)
{
	struct gw_msg request = {.type = GW_MSG_ctl_keep, .u.ctl_keep.release = arg_flag(a, "release") != 0}, answer;
	struct control c;
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	if (err)
		return err;
	memcpy(request.u.ctl_keep.manifest, manifest->b, sizeof manifest->b);
	err = control_ask(&c, &request, GW_MSG_ctl_reply, ARCHIVE_ANSWER_MS, &answer, &a->why);
	control_close(&c);
	return err;
}

static int release_all(struct args *a)
{
	int err;

	if (arg_value(a, "policy") || arg_value(a, "precision") || arg_value(a, "run-id") || arg_value(a, "run-name"))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "`--release all` covers every policy, precision and run of this host");
	err = ask(a, &(struct gw_digest){});
	if (!err && arg_flag(a, "json"))
		return print_json(json_pack("{s:b}", "kept", 0), &a->why);
	if (!err)
		(void)puts("no version is kept any more");
	return err;
}

static int change(struct args *a, const struct archive *archive, struct archive_row row)
{
	const int was_kept = row.is_kept, err = ask(a, &row.manifest);
	char name[ARCHIVE_NAME_BYTES];

	row.is_kept = !arg_flag(a, "release");
	if (err)
		return err;
	if (arg_flag(a, "json"))
		return print_json(archive_row_json(archive, &row), &a->why);
	if (row.is_kept)
		(void)printf("%s is kept until you release it\n", archive_name(name, &row));
	else
		(void)printf("%s %s\n", archive_name(name, &row), was_kept ? "is no longer kept" : "was not kept");
	return 0;
}

static int run(struct args *a)
{
	const struct archive_row *row;
	struct archive archive;
	int err;

	if (arg_flag(a, "list") && !arg_flag(a, "release"))
		return archive_list(a);
	if (!a->count || arg_flag(a, "list"))
		return gw_diag_set(&a->why, GW_EINVAL, "give either a version, such as 23 or math@23, or only --list");
	if (arg_flag(a, "release") && !strcmp(a->pos[0], "all"))
		return release_all(a);
	err = archive_read(a, &archive);
	if (!err)
		err = archive_select(a, &archive, a->pos[0], &row);
	if (!err)
		err = change(a, &archive, *row);
	archive_free(&archive);
	return err;
}

static const struct opt opts[] = {
	{"release", NULL, "allow the version to be deleted again; VERSION may be `all`"},
	ARCHIVE_OPTIONS,
	{NULL, NULL, NULL},
};

const struct cmd cmd_keep = {
	"keep", "[VERSION]", "keep a version (23) or an adapter (math@23) from being deleted", 0, 1, opts, run,
};
