#include "tools/cli/status/step_table.h"

#include <string.h>

#include "tools/cli/status/survey.h"

enum { WIDTH = 100 };

static const struct column step_columns[] = {
	{"VERSION", 1, 0},  {"ADAPTER", 0, 1}, {"ROLLOUTS", 1, 3},     {"STALENESS", 1, 0},
	{"MAX", 1, 0},	    {"STEP", 1, 0},    {"ROLLOUT-WAIT", 1, 0}, {"UPDATE-WAIT", 1, 0},
	{"TOKENS/S", 1, 4}, {"ISLANDS", 1, 2}, {"WANTED", 1, 5},       {NULL, 0, 0},
};

static const struct column update_columns[] = {
	{"VERSION", 1, 0}, {"ADAPTER", 0, 1}, {"PATCH", 1, 0},	{"ENCODE", 1, 0}, {"DELIVER", 1, 0},
	{"STAGE", 1, 0},   {"PAUSE", 1, 0},   {"SERVED", 1, 0}, {NULL, 0, 0},
};

enum mark { PLAIN, OPEN, MERGED, REWIND, ABANDONED, MERGED_ABANDONED, MARKS };

static const struct {
	const char *sign, *meaning;
} marks[MARKS] = {
	[PLAIN] = {"", NULL},
	[OPEN] = {"*", "The record is not complete yet."},
	[MERGED] = {"~", "These are the means of the steps up to that version."},
	[REWIND] = {"<", "The job went back to this version."},
	[ABANDONED] = {"x", "The step was abandoned when its job went back to an earlier version."},
	[MERGED_ABANDONED] = {"x~", "These are the means of abandoned steps up to that version."},
};

static enum mark mark_of(const json_t *record)
{
	if (doc_flag(record, "abandoned"))
		return doc_int(record, "steps") > 1 ? MERGED_ABANDONED : ABANDONED;
	if (doc_int(record, "steps") > 1)
		return MERGED;
	if (!doc_flag(record, "complete"))
		return OPEN;
	return doc_flag(record, "rewind") ? REWIND : PLAIN;
}

/* --- choosing and ordering --- */

static bool is_same_job(const json_t *a, const json_t *b)
{
	return !strcmp(doc_text(a, "adapter"), doc_text(b, "adapter"));
}

static void keep_last(json_t *records, size_t last)
{
	for (size_t i = json_array_size(records); i-- > 0;) {
		size_t later = 0;

		for (size_t k = i + 1; k < json_array_size(records); k++)
			later += is_same_job(json_array_get(records, i), json_array_get(records, k));
		if (later >= last)
			(void)json_array_remove(records, i);
	}
}

void step_table_keep_last(json_t *doc, size_t last)
{
	keep_last(json_object_get(doc, "steps"), last);
	keep_last(json_object_get(doc, "abandoned"), last);
}

/* Adds the rows newest first, with each job's together. */
static void add_rows(json_t *rows, const json_t *records)
{
	json_t *record;
	size_t i;

	json_array_foreach(records, i, record)
	{
		size_t at = 0;

		while (at < json_array_size(rows) && !is_same_job(json_array_get(rows, at), record))
			at++;
		while (at < json_array_size(rows) && is_same_job(json_array_get(rows, at), record) &&
		       doc_int(json_array_get(rows, at), "published_ns") > doc_int(record, "published_ns"))
			at++;
		(void)json_array_insert(rows, at, record);
	}
}

/* --- tables --- */

static void figure_cell(struct sheet *s, const json_t *record, const char *key, int decimals)
{
	const json_t *figure = json_object_get(record, key);

	if (json_is_number(figure))
		sheet_cell(s, INK_PLAIN, "%.*f", decimals, json_number_value(figure));
	else
		sheet_cell(s, INK_PLAIN, "%s", "");
}

static void name_cells(struct sheet *s, const json_t *record)
{
	sheet_cell(s, INK_PLAIN, "%s%lld", marks[mark_of(record)].sign, doc_int(record, "version"));
	sheet_cell(s, INK_PLAIN, "%s", doc_text(record, "adapter"));
}

static void step_row(struct sheet *s, const json_t *record)
{
	name_cells(s, record);
	figure_cell(s, record, "rollouts", 0);
	figure_cell(s, record, "staleness_mean", 2);
	figure_cell(s, record, "staleness_max", 0);
	figure_cell(s, record, "step_s", 1);
	figure_cell(s, record, "rollout_wait_s", 1);
	figure_cell(s, record, "update_wait_s", 2);
	figure_cell(s, record, "tokens_per_s", 0);
	figure_cell(s, record, "islands", 0);
	figure_cell(s, record, "wanted_islands", 0);
}

static void update_row(struct sheet *s, const json_t *record)
{
	static const char *const times[] = {"encode_s", "deliver_s", "stage_s", "pause_s", "served_s"};
	char size[32];

	name_cells(s, record);
	sheet_cell(s, INK_PLAIN, "%s",
		   human_bytes(size, (uint64_t)json_number_value(json_object_get(record, "patch_bytes"))));
	for (size_t i = 0; i < sizeof times / sizeof *times; i++)
		figure_cell(s, record, times[i], 3);
}

static void table(struct sheet *s, const json_t *steps, void (*row)(struct sheet *s, const json_t *record),
		  const struct column *columns)
{
	for (size_t i = 0; i < json_array_size(steps); i++)
		row(s, json_array_get(steps, i));
	sheet_gap(s);
	sheet_table_of_known(s, columns);
}

static void explain(struct sheet *s, const json_t *steps)
{
	bool has_rollouts = false, has_mark[MARKS] = {};
	const json_t *record;
	size_t i;

	json_array_foreach(steps, i, record)
	{
		has_rollouts |= json_is_number(json_object_get(record, "staleness_mean"));
		has_mark[mark_of(record)] = true;
	}
	sheet_gap(s);
	if (has_rollouts)
		sheet_say(s, INK_PLAIN, 0,
			  "STALENESS is how many versions old the weights of the step's rollouts were, on average.");
	else
		sheet_say(s, INK_PLAIN, 0,
			  "Staleness is not known, because no rollouts have gone through a pool in these steps.");
	for (enum mark mark = OPEN; mark < MARKS; mark++)
		if (has_mark[mark])
			sheet_say(s, INK_PLAIN, 0, "%s %s", marks[mark].sign, marks[mark].meaning);
}

void step_table(struct sheet *s, const json_t *doc)
{
	const json_t *steps = json_object_get(doc, "steps"), *abandoned = json_object_get(doc, "abandoned");
	const char *name = doc_text(doc, "run_name");
	json_t *rows, *record;
	size_t i;

	sheet_limit(s, WIDTH);
	if (!doc_text(doc, "run")[0]) {
		sheet_say(s, INK_PLAIN, 0, "no step records, because this host has not heard of any version yet");
		return;
	}
	if (!json_array_size(steps)) {
		sheet_say(s, INK_PLAIN, 0, "no step records, because the trainer's host has none or did not answer");
		return;
	}
	sheet_say(s, INK_PLAIN, 0, "policy %s, run %s%s%.8s%s; times are in seconds", doc_text(doc, "policy"), name,
		  name[0] ? " (" : "", doc_text(doc, "run"), name[0] ? ")" : "");
	json_array_foreach(abandoned, i, record) json_object_set_new(record, "abandoned", json_true());
	rows = json_array();
	add_rows(rows, steps);
	add_rows(rows, abandoned);
	table(s, rows, step_row, step_columns);
	table(s, rows, update_row, update_columns);
	explain(s, rows);
	json_decref(rows);
}
