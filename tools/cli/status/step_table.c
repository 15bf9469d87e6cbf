#include "tools/cli/status/step_table.h"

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
	const char *mark = doc_int(record, "steps") > 1 ? "~" : doc_flag(record, "complete") ? "" : "*";

	sheet_cell(s, INK_PLAIN, "%s%lld", mark, doc_int(record, "version"));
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
	for (size_t i = json_array_size(steps); i-- > 0;)
		row(s, json_array_get(steps, i));
	sheet_gap(s);
	sheet_table_of_known(s, columns);
}

static void explain(struct sheet *s, const json_t *steps)
{
	int has_rollouts = 0, has_merged = 0, has_open = 0;
	const json_t *record;
	size_t i;

	json_array_foreach(steps, i, record)
	{
		has_rollouts |= json_is_number(json_object_get(record, "staleness_mean"));
		has_merged |= doc_int(record, "steps") > 1;
		has_open |= !doc_flag(record, "complete");
	}
	sheet_gap(s);
	if (has_rollouts)
		sheet_say(s, INK_PLAIN, 0,
			  "STALENESS is how many versions old the weights of the step's rollouts were, on average.");
	else
		sheet_say(s, INK_PLAIN, 0,
			  "Staleness is not known, because no rollouts have gone through a pool in these steps.");
	if (has_open)
		sheet_say(s, INK_PLAIN, 0, "* The record is not complete yet.");
	if (has_merged)
		sheet_say(s, INK_PLAIN, 0, "~ These are the means of the steps up to that version.");
}

void step_table(struct sheet *s, const json_t *doc)
{
	const json_t *steps = json_object_get(doc, "steps");
	const char *name = doc_text(doc, "run_name");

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
	table(s, steps, step_row, step_columns);
	table(s, steps, update_row, update_columns);
	explain(s, steps);
}
