#include "tools/cli/status/run_table.h"

#include <string.h>

#include "tools/cli/status/survey.h"

enum { ID_DIGITS_MIN = 4 };

static const struct column columns[] = {
	{"RUN", 0, 0},		{"NAME", 0, 0},	     {"ADAPTER", 0, 0},	 {"BEGAN-UTC", 0, 3},
	{"STEPS", 1, 0},	{"ABANDONED", 1, 1}, {"ROLLOUTS", 1, 2}, {"TOKENS", 1, 0},
	{"ISLAND-HOURS", 1, 0}, {"BORDER", 1, 0},    {NULL, 0, 0},
};

static bool is_whole_run(const json_t *totals)
{
	return !doc_text(totals, "adapter")[0];
}

static void row(struct sheet *s, const json_t *totals)
{
	sheet_cell(s, INK_PLAIN, "%.8s", doc_text(totals, "run"));
	sheet_text(s, totals, "run_name");
	sheet_text(s, totals, "adapter");
	sheet_time(s, totals, "first_published_ns");
	sheet_number(s, totals, "steps");
	sheet_number(s, totals, "abandoned_steps");
	sheet_number(s, totals, "rollouts");
	sheet_number(s, totals, "tokens");
	if (is_whole_run(totals))
		sheet_cell(s, INK_PLAIN, "%.2f", json_number_value(json_object_get(totals, "island_hours")));
	else
		sheet_cell(s, INK_PLAIN, "%s", "");
	sheet_bytes(s, totals, "border_bytes");
}

void run_table(struct sheet *s, const json_t *runs, size_t last)
{
	const json_t *run, *job;
	size_t i, k, count = 0;

	json_array_foreach(runs, i, run)
	{
		if (!is_whole_run(run) || ++count > last)
			continue;
		row(s, run);
		json_array_foreach(runs, k, job)
		{
			if (!is_whole_run(job) && !strcmp(doc_text(job, "run"), doc_text(run, "run")))
				row(s, job);
		}
	}
	if (!count)
		return;
	sheet_gap(s);
	sheet_say(s, INK_PLAIN, 0, "%zu run%s%s; --steps --run-name NAME shows the steps of one", count, plural(count),
		  count > last ? ", of which --last N shows more" : "");
	sheet_gap(s);
	sheet_table_of_known(s, columns);
}

const json_t *run_table_find(const json_t *runs, const char *name_or_id)
{
	const size_t n = strlen(name_or_id);
	const json_t *run, *by_id = NULL;
	size_t i;

	json_array_foreach(runs, i, run)
	{
		if (n && !strcmp(doc_text(run, "run_name"), name_or_id))
			return run;
		if (!by_id && n >= ID_DIGITS_MIN && !strncmp(doc_text(run, "run"), name_or_id, n))
			by_id = run;
	}
	return by_id;
}
