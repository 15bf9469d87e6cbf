#include "tools/cli/seed/archive.h"

#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/hex.h"

enum { RETRY_MS = 100, LABEL_DIGITS = 8 };

/* --- asking --- */

static int add_rows(struct archive *archive, const struct gw_m_ctl_archived *m)
{
	struct archive_row *rows = reallocarray(archive->rows, archive->count + m->versions.n + 1, sizeof *rows);

	if (!rows)
		return GW_ENOMEM;
	archive->rows = rows;
	for (const struct gw_r_stored_version *v = m->versions.v; v < m->versions.v + m->versions.n; v++) {
		struct archive_row *row = &rows[archive->count];

		if (v->source > archive->count++)
			return GW_EMALFORMED;
		*row = (struct archive_row){.source = v->source,
					    .version = v->version,
					    .is_in_lineage = v->is_in_lineage,
					    .is_kept = v->is_kept};
		memcpy(row->manifest.b, v->manifest, sizeof row->manifest.b);
		(void)gw_hex(row->run, v->run, sizeof v->run);
		(void)snprintf(row->run_name, sizeof row->run_name, "%.*s", (int)v->run_name.n,
			       v->run_name.n ? v->run_name.p : "");
		(void)snprintf(row->adapter, sizeof row->adapter, "%.*s", (int)v->adapter.n,
			       v->adapter.n ? v->adapter.p : "");
	}
	(void)snprintf(archive->policy, sizeof archive->policy, "%.*s", (int)m->policy.n, m->policy.p);
	(void)snprintf(archive->state, sizeof archive->state, "%.*s", (int)m->state.n, (const char *)m->state.p);
	archive->publishes = m->publishes;
	archive->kept_bytes = m->kept_bytes;
	archive->lost_objects = m->lost_objects;
	return 0;
}

int archive_read(struct args *a, struct archive *out)
{
	const struct gw_msg request = {
		.type = GW_MSG_ctl_archive,
		.u.ctl_archive = {seed_text(arg_value(a, "policy")), seed_text(arg_value(a, "precision"))}};
	struct gw_msg answer;
	struct control c;
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	*out = (struct archive){0};
	if (err)
		return err;
	/* A daemon that has just started is still reading its store. */
	for (int waited_ms = 0;; waited_ms += RETRY_MS) {
		err = control_ask(&c, &request, GW_MSG_ctl_archived, ARCHIVE_ANSWER_MS, &answer, &a->why);
		if (err != GW_EAGAIN || waited_ms >= ARCHIVE_ANSWER_MS)
			break;
		a->why.text[0] = 0;
		(void)poll(NULL, 0, RETRY_MS);
	}
	while (!err && !(err = add_rows(out, &answer.u.ctl_archived)) && answer.u.ctl_archived.more)
		err = control_next(&c, GW_MSG_ctl_archived, ARCHIVE_ANSWER_MS, &answer, &a->why);
	control_close(&c);
	return err;
}

void archive_free(struct archive *archive)
{
	free(archive->rows);
}

/* --- listing --- */

const char *archive_name(char text[ARCHIVE_NAME_BYTES], const struct archive_row *row)
{
	(void)snprintf(text, ARCHIVE_NAME_BYTES, "%s %s%s%" PRIu64 " of run %s",
		       row->adapter[0] ? "adapter" : "version", row->adapter, row->adapter[0] ? "@" : "", row->version,
		       row->run);
	return text;
}

static const char *label_digits(char digits[LABEL_DIGITS + 1], const struct archive_row *row)
{
	return gw_hex(digits, row->manifest.b, LABEL_DIGITS / 2);
}

json_t *archive_row_json(const struct archive *archive, const struct archive_row *row)
{
	char label[ARCHIVE_NAME_BYTES], digits[LABEL_DIGITS + 1];

	(void)snprintf(label, sizeof label, "%s@%" PRIu64 ".%s", row->adapter, row->version, label_digits(digits, row));
	return json_pack("{s:s, s:s, s:o?, s:o, s:s?, s:s?, s:b, s:b}", "policy", archive->policy, "run", row->run,
			 "run_name", row->run_name[0] ? json_clean(row->run_name) : NULL, "version",
			 json_u64(row->version), "adapter", row->adapter[0] ? row->adapter : NULL, "label",
			 row->adapter[0] ? label : NULL, "abandoned", !row->is_in_lineage, "kept", row->is_kept);
}

static int is_same_series(const struct archive_row *a, const struct archive_row *b)
{
	return !strcmp(a->run, b->run) && !strcmp(a->adapter, b->adapter);
}

/* After a rewind, a run may have several versions of an adapter with one number. Those are shown with their labels. */
static int has_twin(const struct archive_row *row, const struct archive_row *first, const struct archive_row *end)
{
	return (row > first && row[-1].version == row->version) || (row + 1 < end && row[1].version == row->version);
}

enum selection { CURRENT, ABANDONED, KEPT };

static int is_selected(const struct archive_row *row, enum selection which)
{
	return which == KEPT ? row->is_kept : row->is_in_lineage == (which == CURRENT);
}

/* Prints one line, such as "0 to 7, 9", unless no row is selected. */
static void print_ranges(FILE *f, const struct archive_row *first, const struct archive_row *end, enum selection which)
{
	static const char *const titles[] = {"stored", "abandoned", "kept"};
	char digits[LABEL_DIGITS + 1];
	size_t printed = 0;

	for (const struct archive_row *row = first; row < end; row++) {
		const struct archive_row *start = row;

		if (!is_selected(row, which))
			continue;
		if (printed++)
			(void)fputs(", ", f);
		else
			(void)fprintf(f, "  %-9s  %s%s", titles[which], row->adapter, row->adapter[0] ? "@" : "");
		(void)fprintf(f, "%" PRIu64, row->version);
		if (!row->is_in_lineage && has_twin(row, first, end)) {
			(void)fprintf(f, ".%s", label_digits(digits, row));
			continue;
		}
		while (row + 1 < end && row[1].version == row->version + 1 && is_selected(row + 1, which) &&
		       (row[1].is_in_lineage || !has_twin(row + 1, first, end)))
			row++;
		if (row != start)
			(void)fprintf(f, " to %" PRIu64, row->version);
	}
	if (printed)
		(void)fputc('\n', f);
}

static void print_run(FILE *f, const struct archive *archive, const struct archive_row *of_run)
{
	const struct archive_row *end = archive->rows + archive->count;
	const char *run = of_run->run;

	(void)fprintf(f, "run %s%s%s\n", run, of_run->run_name[0] ? ", " : "", of_run->run_name);
	for (const struct archive_row *first = archive->rows, *next; first < end; first = next) {
		for (next = first; next < end && is_same_series(first, next);)
			next++;
		for (enum selection which = CURRENT; which <= KEPT && !strcmp(first->run, run); which++)
			print_ranges(f, first, next, which);
	}
}

/* Returns the first row of the next run. Later runs have greater IDs. */
static const struct archive_row *next_run(const struct archive *archive, const char *after)
{
	const struct archive_row *next = NULL;

	for (const struct archive_row *row = archive->rows; row < archive->rows + archive->count; row++)
		if (strcmp(row->run, after) > 0 && (!next || strcmp(row->run, next->run) < 0))
			next = row;
	return next;
}

static void print_archive(FILE *f, const struct archive *archive)
{
	char bytes[32];

	if (!archive->count)
		(void)fprintf(f, "This host stores no version of policy %s.\n", archive->policy);
	for (const struct archive_row *row = next_run(archive, ""); row; row = next_run(archive, row->run))
		print_run(f, archive, row);
	if (archive->kept_bytes)
		(void)fprintf(f, "Kept versions take %s, in all policies and precisions.\n",
			      human_bytes(bytes, archive->kept_bytes));
	if (archive->lost_objects)
		(void)fprintf(f, "Some kept versions are lost: %" PRIu32 " of their objects %s damaged or gone.\n",
			      archive->lost_objects, archive->lost_objects == 1 ? "is" : "are");
	if (!archive->publishes)
		(void)fputs("Past versions are stored on the host that publishes the policy.\n", f);
}

int archive_list(struct args *a)
{
	struct archive archive;
	int err;

	if (a->count || arg_flag(a, "run-id") || arg_flag(a, "run-name"))
		return gw_diag_set(&a->why, GW_EINVAL, "--list shows all runs, and takes no version");
	err = archive_read(a, &archive);
	if (!err && arg_flag(a, "json")) {
		json_t *rows = json_array();

		for (size_t i = 0; i < archive.count; i++)
			json_array_append_new(rows, archive_row_json(&archive, &archive.rows[i]));
		err = print_json(json_pack("{s:o, s:o, s:o}", "versions", rows, "kept_bytes",
					   json_u64(archive.kept_bytes), "lost_objects",
					   json_u64(archive.lost_objects)),
				 &a->why);
	} else if (!err) {
		print_archive(stdout, &archive);
	}
	if (!err && archive.lost_objects)
		a->exit_code = 4;
	archive_free(&archive);
	return err;
}

/* --- selecting --- */

struct wanted {
	char adapter[GW_ADAPTER_NAME_MAX + 1];
	uint64_t version;
	const char *digits, *run; /* Either may be empty. */
	const char *run_name;	  /* or NULL */
};

static int is_hexadecimal(const char *text)
{
	return text[0] && !text[strspn(text, "0123456789abcdef")];
}

static int parse(struct args *a, const char *text, struct wanted *w)
{
	const char *at = strchr(text, '@'), *number = at ? at + 1 : text, *run = arg_value(a, "run-id");
	char *end;

	errno = 0;
	*w = (struct wanted){
		.version = strtoull(number, &end, 10), .run = run ? run : "", .run_name = arg_value(a, "run-name")};
	w->digits = *end == '.' ? end + 1 : end;
	if (run && !is_hexadecimal(run))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--run-id must be a run's ID, as --list shows it, or its beginning; for a name, use "
				   "--run-name");
	if (w->run_name && !w->run_name[0])
		return gw_diag_set(&a->why, GW_EINVAL, "--run-name must not be empty");
	if (errno || *number < '0' || *number > '9' || at == text || (at && at - text > GW_ADAPTER_NAME_MAX) ||
	    (*end && !(at && *end == '.' && is_hexadecimal(w->digits))))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "a version is a number such as 23, or an adapter's name and number such as math@23");
	memcpy(w->adapter, text, at ? (size_t)(at - text) : 0);
	return 0;
}

static int matches(const struct archive_row *row, const struct wanted *w)
{
	char id[2 * sizeof row->manifest.b + 1];

	return row->version == w->version && !strcmp(row->adapter, w->adapter) &&
	       !strncmp(row->run, w->run, strlen(w->run)) && (!w->run_name || !strcmp(row->run_name, w->run_name)) &&
	       !strncmp(gw_hex(id, row->manifest.b, sizeof row->manifest.b), w->digits, strlen(w->digits));
}

/* An abandoned version is taken only if its run or label is named. It may be another job's, under the same number. */
int archive_select(struct args *a, const struct archive *archive, const char *text, const struct archive_row **out)
{
	const struct archive_row *current = NULL, *abandoned = NULL;
	size_t count = 0, runs = 0;
	struct wanted w;
	const int err = parse(a, text, &w);

	if (err)
		return err;
	for (const struct archive_row *row = archive->rows; row < archive->rows + archive->count; row++) {
		const struct archive_row *before = current ? current : abandoned;

		if (!matches(row, &w))
			continue;
		count++;
		runs += !before || strcmp(before->run, row->run) != 0;
		*(row->is_in_lineage ? &current : &abandoned) = row;
	}
	*out = current && (!w.run[0] || runs == 1) ? current : NULL;
	if (!*out && count == 1 && (w.run[0] || w.run_name || w.digits[0]))
		*out = abandoned;
	if (*out)
		return 0;
	print_archive(stderr, archive);
	if (!count)
		return gw_diag_set(&a->why, GW_ENOENT, "%s %s is not stored on this host%s%s",
				   w.adapter[0] ? "adapter" : "version", text,
				   w.run[0] || w.run_name ? " in that run" : "",
				   archive->count ? "; it has the versions above" : "");
	if (count == 1)
		return gw_diag_set(&a->why, GW_ENOENT,
				   "the only stored %s %s was abandoned by a rewind or a later run; add --run-id %s if "
				   "you mean that one",
				   w.adapter[0] ? "adapter" : "version", text, abandoned->run);
	return gw_diag_set(&a->why, GW_EINVAL, "%zu stored versions match %s; choose one from above with %s", count,
			   text, runs > 1 ? "--run-id" : "the digits after its number");
}
