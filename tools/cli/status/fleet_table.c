#include "tools/cli/status/fleet_table.h"

#include <stdio.h>
#include <string.h>

#include "tools/cli/status/survey.h"

/* A fleet of up to ISLANDS_SHOWN fits on one screen. In a larger one, only a few alike islands get a row each. */
enum { ISLANDS_SHOWN = 16, ALIKE_SHOWN = 3, TEXT_BYTES = 512 };

static const struct column columns[] = {
	{"ISLAND", 0, 0},   {"REGION", 0, 3},	{"STATE", 0, 0}, {"PRECISION", 0, 0}, {"VERSION", 1, 0}, {"LAG", 1, 1},
	{"TOKENS/S", 1, 0}, {"REQUESTS", 1, 4}, {"QUEUE", 1, 0}, {"LOST-MS", 1, 5},   {"TROUBLE", 0, 2}, {NULL, 0, 0},
};

static void say_speed(struct sheet *s, const json_t *sum)
{
	if (json_is_integer(json_object_get(sum, "tokens_per_s")))
		sheet_say(s, INK_PLAIN, 2, "they generate %lld token%s a second, and %lld request%s in their queues",
			  doc_int(sum, "tokens_per_s"), doc_int(sum, "tokens_per_s") == 1 ? "" : "s",
			  doc_int(sum, "queue"), doc_int(sum, "queue") == 1 ? " is" : "s are");
}

void fleet_summary(struct sheet *s, const json_t *doc)
{
	static const char *const others[][2] = {{"held", "held"},
						{"catching_up", "catching up"},
						{"long_step", "waiting for an engine's long step"},
						{"starting", "starting"},
						{"restarting", "restarting"},
						{"queued", "queued"},
						{"drained", "drained"},
						{"stopped", "stopped"},
						{"leaving", "leaving"},
						{"disconnected", "disconnected"},
						{"down", "down"},
						{"stuck", "stuck"},
						{"unknown", "not heard from"}};
	const json_t *sum = json_object_get(json_object_get(doc, "fleet"), "summary");
	const json_t *states = json_object_get(sum, "states");
	const long long islands = doc_int(sum, "islands"), newest = doc_int(sum, "serving_newest");
	char text[TEXT_BYTES];
	size_t n;

	if (!islands) {
		sheet_say(s, INK_PLAIN, 0, "no islands");
		return;
	}
	n = (size_t)snprintf(text, sizeof text, "%lld serving the newest version", newest);
	if (doc_int(states, "serving") > newest)
		n += (size_t)snprintf(text + n, sizeof text - n, ", %lld an older one",
				      doc_int(states, "serving") - newest);
	for (size_t i = 0; i < sizeof others / sizeof *others; i++)
		if (doc_int(states, others[i][0]))
			n += (size_t)snprintf(text + n, sizeof text - n, ", %lld %s", doc_int(states, others[i][0]),
					      others[i][1]);
	sheet_say(s, doc_int(states, "stuck") || doc_int(states, "down") ? INK_BAD : INK_PLAIN, 0, "%lld island%s: %s",
		  islands, plural((size_t)islands), text);
	say_speed(s, sum);
}

static enum ink ink_of(const json_t *island)
{
	const char *state = doc_text(island, "state");

	if (doc_flag(island, "unhealthy") || !strcmp(state, "stuck") || !strcmp(state, "down"))
		return INK_BAD;
	return strcmp(state, "serving") ? INK_NOTE : INK_GOOD;
}

static void version_cell(struct sheet *s, const json_t *island, const json_t *group)
{
	const long long least = group ? doc_int(group, "min_version") : doc_int(island, "version");
	const long long most = group ? doc_int(group, "max_version") : least;
	const char *mark = doc_flag(island, "other_run") ? "*" : "";

	if (!json_is_integer(json_object_get(group ? group : island, group ? "min_version" : "version")))
		sheet_cell(s, INK_PLAIN, "-");
	else if (least == most)
		sheet_cell(s, INK_PLAIN, "%lld%s", least, mark);
	else
		sheet_cell(s, INK_PLAIN, "%lld-%lld%s", least, most, mark);
}

/* With a group, the island is its first one, and the row stands for all. */
static void add_row(struct sheet *s, const json_t *island, const json_t *group)
{
	const json_t *figures = group ? group : island;

	if (group)
		sheet_cell(s, INK_PLAIN, "(%lld islands)", doc_int(group, "islands"));
	else
		sheet_text(s, island, "name");
	sheet_text(s, group ? NULL : island, "region");
	sheet_cell(s, ink_of(island), "%s", doc_text(island, "state"));
	sheet_text(s, island, "precision");
	version_cell(s, island, group);
	sheet_number(s, figures, "lag");
	sheet_number(s, figures, "tokens_per_s");
	sheet_number(s, figures, "requests");
	sheet_number(s, figures, "queue");
	sheet_number(s, figures, "lost_ms");
	sheet_text(s, island, "trouble");
}

static void say_reason(struct sheet *s, const json_t *first, size_t count)
{
	char more[40] = "";

	if (count > 1)
		(void)snprintf(more, sizeof more, " and %zu more", count - 1);
	if (doc_text(first, "reason")[0])
		sheet_say(s, INK_PLAIN, 0, "%s%s: %s", doc_text(first, "name"), more, doc_text(first, "reason"));
}

static void say_source(struct sheet *s, const json_t *fleet)
{
	if (doc_flag(fleet, "partial"))
		sheet_say(s, INK_NOTE, 0, "the pool's table is too large to send, so some islands lack its figures");
}

void fleet_table(struct sheet *s, const json_t *doc, int all)
{
	const json_t *fleet = json_object_get(doc, "fleet"), *islands = json_object_get(fleet, "islands");
	const json_t *groups = json_object_get(fleet, "groups"), *group;
	const int is_small = all || json_array_size(islands) <= ISLANDS_SHOWN;
	int has_other_run = 0, has_groups = 0;
	size_t i, first = 0;

	json_array_foreach(groups, i, group)
	{
		const size_t count = (size_t)doc_int(group, "islands");
		const int is_listed = is_small || count <= ALIKE_SHOWN;

		for (size_t k = 0; k < (is_listed ? count : 1); k++)
			add_row(s, json_array_get(islands, first + k), is_listed ? NULL : group);
		has_groups |= !is_listed;
		has_other_run |= doc_flag(json_array_get(islands, first), "other_run");
		first += count;
	}
	sheet_table_of_known(s, columns);
	if (has_other_run)
		sheet_say(s, INK_PLAIN, 0, "* a version of an earlier run, or from before a rewind");
	first = 0;
	json_array_foreach(groups, i, group)
	{
		say_reason(s, json_array_get(islands, first), (size_t)doc_int(group, "islands"));
		first += (size_t)doc_int(group, "islands");
	}
	say_source(s, fleet);
	if (has_groups)
		sheet_say(s, INK_PLAIN, 0, "alike islands share a row; --all lists every island and host");
}
