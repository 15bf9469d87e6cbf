/* `godwit ledger`: who served which version when, or why not, and what each run has cost (proto/HEALTH.md). */
#include "base/hex.h"
#include "config/precisions.h"
#include "report/ledger.h"
#include "report/record.h"
#include "report/report.h"
#include "report/steps.h"
#include "tools/cli/control.h"
#include "tools/cli/status/run_table.h"
#include "tools/cli/status/sheet.h"
#include "tools/cli/status/step_table.h"
#include "tools/cli/status/survey.h"

enum { HOST_NAME_BYTES = 64, REASONS_SHOWN = 3 };
#define NO_RUNS "the runs are not known, because the trainer's host did not answer or has not been upgraded"

static void version_cells(struct sheet *s, const json_t *v)
{
	sheet_cell(s, INK_PLAIN, "%.8s", doc_text(v, "run"));
	sheet_number(s, v, "version");
	sheet_time(s, v, "published_ns");
}

static void last_cells(struct sheet *s, const json_t *o)
{
	const json_t *checks = json_object_get(o, "checks");

	sheet_bytes(s, o, "border_bytes");
	if (doc_int(checks, "failed"))
		sheet_cell(s, INK_BAD, "%lld FAILED", doc_int(checks, "failed"));
	else if (doc_int(checks, "passed"))
		sheet_cell(s, INK_PLAIN, "%lld passed", doc_int(checks, "passed"));
	else
		sheet_cell(s, INK_PLAIN, "-");
}

static const struct column total_columns[] = {
	{"RUN", 0, 9},	       {"VERSION", 1, 0},   {"PUBLISHED-UTC", 0, 3}, {"PATCH", 1, 5},
	{"REGION", 0, 0},      {"SERVED", 1, 0},    {"FETCHED-P50", 1, 8},   {"SERVING-P50", 1, 4},
	{"SERVING-MAX", 1, 0}, {"PAUSE-MAX", 1, 2}, {"BORDER", 1, 6},	     {"CHECKS", 0, 1},
	{"TOTAL-MAX", 1, 7},   {"BORDER/S", 1, 7}, {"LOST-MAX", 1, 2}, {NULL, 0, 0},
};

/* of: the version itself, or one of its regions. */
static void total_row(struct sheet *s, const json_t *v, const json_t *of)
{
	const json_t *serving = json_object_get(of, "serving_ms");

	version_cells(s, v);
	sheet_bytes(s, v, "patch_bytes");
	sheet_cell(s, INK_PLAIN, "%s", of == v ? "(all)" : doc_text(of, "name"));
	sheet_cell(s, doc_int(of, "failed") ? INK_BAD : INK_PLAIN, "%lld/%lld", doc_int(serving, "hosts"),
		   doc_int(of, "engines"));
	sheet_number(s, json_object_get(of, "fetched_ms"), "p50");
	sheet_number(s, serving, "p50");
	sheet_number(s, serving, "max");
	sheet_number(s, json_object_get(of, "pause_ms"), "max");
	last_cells(s, of);
	sheet_number(s, json_object_get(of, "total_ms"), "max");
	sheet_bytes(s, of, "border_bytes_per_s");
	sheet_number(s, json_object_get(of, "lost_ms"), "max");
}

static void totals(struct sheet *s, const json_t *versions, int regions)
{
	const json_t *v, *region;
	size_t i, k;

	json_array_foreach(versions, i, v) {
		total_row(s, v, v);
		json_array_foreach(regions ? json_object_get(v, "regions") : NULL, k, region)
			total_row(s, v, region);
	}
	sheet_gap(s);
	sheet_table(s, total_columns);
}

static const struct column host_columns[] = {
	{"RUN", 0, 9},	   {"VERSION", 1, 0}, {"PUBLISHED-UTC", 0, 8}, {"REGION", 0, 7}, {"HOST", 0, 0},
	{"OUTCOME", 0, 0}, {"HEARD", 1, 6},   {"FETCHED", 1, 3},       {"STAGED", 1, 4}, {"SERVING", 1, 0},
	{"PAUSE", 1, 2},   {"BORDER", 1, 5},  {"CHECKS", 0, 1},	       {"LOST", 1, 2},	 {NULL, 0, 0},
};

static void host_row(struct sheet *s, const json_t *v, const json_t *h)
{
	static const char *const times[] = {"heard_ms", "fetched_ms", "staged_ms", "serving_ms", "pause_ms"};
	const char *outcome = doc_text(h, "outcome");

	version_cells(s, v);
	sheet_text(s, h, "region");
	sheet_text(s, h, "name");
	sheet_cell(s, strcmp(outcome, "failed") ? INK_PLAIN : INK_BAD, "%s", outcome);
	for (size_t i = 0; i < sizeof times / sizeof *times; i++)
		sheet_number(s, h, times[i]);
	last_cells(s, strcmp(outcome, "unknown") ? h : NULL);
	sheet_number(s, h, "lost_ms");
}

static void hosts(struct sheet *s, const json_t *versions)
{
	long long omitted = doc_int(json_array_get(versions, 0), "hosts_omitted");
	const json_t *v, *h;
	size_t i, k;

	json_array_foreach(versions, i, v)
		json_array_foreach(json_object_get(v, "hosts"), k, h)
			host_row(s, v, h);
	sheet_gap(s);
	sheet_table(s, host_columns);
	if (omitted)
		sheet_say(s, INK_PLAIN, 0, "only the worst hosts are listed; --all lists the other %lld", omitted);
}

static const struct column phase_columns[] = {
	{"HOST", 0, 0}, {"PHASE", 0, 0},  {"START", 1, 0},   {"WALL", 1, 0},
	{"CPU", 1, 1},	{"SERIAL", 1, 3}, {"WRITTEN", 1, 2}, {NULL, 0, 0},
};

static void phases(struct sheet *s, const json_t *v)
{
	static const char *const times[] = {"start_ms", "wall_ms", "cpu_ms", "serial_ms"};
	const json_t *all = json_object_get(v, "phases"), *phase;
	size_t i;

	if (!json_array_size(all))
		return;
	sheet_gap(s);
	sheet_say(s, INK_PLAIN, 0, "phases in run %.8s; START is in ms since %s", doc_text(v, "run"),
		  doc_int(v, "handed_over_ns") ? "the trainer handed the version over" : "publication");
	json_array_foreach(all, i, phase) {
		sheet_text(s, phase, "host");
		sheet_text(s, phase, "name");
		for (size_t k = 0; k < sizeof times / sizeof *times; k++)
			sheet_number(s, phase, times[k]);
		sheet_bytes(s, phase, "written_bytes");
	}
	sheet_gap(s);
	sheet_table(s, phase_columns);
}

/* Rows with errors come first. */
static void reasons(struct sheet *s, const json_t *versions, size_t most)
{
	const json_t *v, *h;
	size_t i, k;

	json_array_foreach(versions, i, v)
		json_array_foreach(json_object_get(v, "hosts"), k, h)
			if (k < most && doc_text(h, "error")[0])
				sheet_say(s, INK_NOTE, 0, "version %lld on %s (%s): %s", doc_int(v, "version"),
					  doc_text(h, "name"), doc_text(h, "outcome"), doc_text(h, "error"));
}

static void show(struct sheet *s, const struct args *a, const json_t *doc)
{
	const json_t *versions = json_object_get(doc, "versions"), *sum = json_object_get(doc, "summary");
	int by_host = arg_flag(a, "host") || arg_flag(a, "version") || arg_flag(a, "all");
	size_t n = json_array_size(versions);

	if (n)
		sheet_say(s, INK_PLAIN, 0, "policy %s, %zu version%s; times are in ms since publication, but PAUSE and LOST are durations",
			  doc_text(doc, "policy"), n, plural(n));
	else
		sheet_say(s, INK_PLAIN, 0, "no entries");
	if (doc_flag(doc, "partial"))
		sheet_say(s, INK_BAD, 0,
			  "PARTIAL: %lld of %lld hosts sent their ledgers; godwit health shows which did not "
			  "answer",
			  doc_int(sum, "answered"), doc_int(sum, "hosts"));
	if (n && !arg_flag(a, "host"))
		totals(s, versions, arg_flag(a, "version"));
	if (n && by_host)
		hosts(s, versions);
	for (size_t i = 0; i < n; i++)
		phases(s, json_array_get(versions, i));
	reasons(s, versions, by_host ? SIZE_MAX : REASONS_SHOWN);
}

static int question(struct args *a, struct gw_m_ctl_mesh *q)
{
	uint64_t last = GW_REPORT_LAST;
	int err = arg_u64(a, "last", 1, GW_LEDGER_POLICY_MAX, &last);

	q->last = (uint16_t)last;
	q->has_version = arg_flag(a, "version") != 0;
	q->host = gw_text_of(arg_flag(a, "host") ? arg_value(a, "host") : "");
	if (q->host.n > HOST_NAME_BYTES)
		return gw_diag_set(&a->why, GW_EINVAL, "--host %s: a host name has at most %d bytes", arg_value(a, "host"),
				   HOST_NAME_BYTES);
	return err ? err : arg_u64(a, "version", 0, INT64_MAX, &q->version);
}

/* A number within reach of the newest cannot have been dropped for its age. */
static int explain_absence(struct args *a, const json_t *doc, uint64_t version)
{
	const unsigned long long asked = version, newest = (unsigned long long)doc_int(doc, "newest");

	if (!json_is_integer(json_object_get(doc, "newest")))
		return gw_diag_set(&a->why, GW_ENOTREADY, "no ledger has version %llu; this host has not heard of any version yet", asked);
	if (asked > newest)
		return gw_diag_set(&a->why, GW_ENOTREADY, "no ledger has version %llu, which has not been published yet; the newest is %llu",
				   asked, newest);
	if (newest - asked >= GW_LEDGER_POLICY_MAX)
		return gw_diag_set(&a->why, GW_ENOTREADY, "no ledger has version %llu; the newest is %llu, and hosts keep only the last %d versions",
				   asked, newest, GW_LEDGER_POLICY_MAX);
	if (arg_flag(a, "host"))
		return gw_diag_set(&a->why, GW_ENOTREADY, "%s has no entry for version %llu; leave out --host to ask all hosts",
				   arg_value(a, "host"), asked);
	return gw_diag_set(&a->why, GW_ENOTREADY,
			   "no ledger has version %llu, although the newest is %llu; the run began later or skipped that number, or the "
			   "hosts that had it are gone", asked, newest);
}

static int judge(struct args *a, const struct gw_m_ctl_mesh *q, const json_t *doc)
{
	if (arg_flag(a, "host") && !doc_int(json_object_get(doc, "summary"), "hosts"))
		return gw_diag_set(&a->why, GW_ENOENT, "no member is named %s; godwit mesh members lists them",
				   arg_value(a, "host"));
	if (doc_flag(doc, "partial"))
		a->exit_code = EXIT_PARTIAL;
	else if (arg_flag(a, "version") && !json_array_size(json_object_get(doc, "versions")))
		return explain_absence(a, doc, q->version);
	return 0;
}

/* Gives the document the member "runs", which is null unless the trainer's host has answered. */
static int add_runs(struct args *a, json_t *doc)
{
	json_t *answer;
	int err = survey(a, gw_history_question(gw_text_of(""), GW_RUNS_QUERY), 0, &answer);

	if (!err && json_object_update(doc, answer))
		err = GW_ENOMEM;
	json_decref(answer);
	return err;
}

static void show_runs(struct sheet *s, const json_t *doc, size_t last)
{
	const json_t *runs = json_object_get(doc, "runs");

	run_table(s, runs, last);
	if (!json_is_null(runs) || !doc_text(doc, "run")[0])
		return;
	sheet_gap(s);
	sheet_say(s, INK_NOTE, 0, NO_RUNS);
}

/* A run gets a new ID whenever it goes back, and only its step records have the earlier ones. */
static const json_t *find_by_earlier_id(struct args *a, const json_t *runs, const char *earlier)
{
	const json_t *run;
	size_t i;

	json_array_foreach(runs, i, run)
	{
		uint8_t id[GW_RUN_BYTES];
		bool has_it;
		json_t *doc;

		if (doc_text(run, "adapter")[0] || gw_unhex(id, sizeof id, doc_text(run, "run")))
			continue;
		if (survey(a, gw_history_question(gw_text_of(""), gw_steps_query_of(id)), 0, &doc))
			return NULL;
		has_it = run_table_find(json_object_get(doc, "steps"), earlier) ||
			 run_table_find(json_object_get(doc, "abandoned"), earlier);
		json_decref(doc);
		if (has_it)
			return run;
	}
	return NULL;
}

/* Finds the query for the steps of the run that --run-name names. */
static int find_run(struct args *a, uint64_t *query)
{
	const char *name = arg_value(a, "run-name");
	uint8_t id[GW_RUN_BYTES];
	const json_t *runs, *run;
	json_t *doc;
	int err = survey(a, gw_history_question(gw_text_of(""), GW_RUNS_QUERY), 0, &doc);

	if (err)
		return err;
	runs = json_object_get(doc, "runs");
	run = run_table_find(runs, name);
	if (!run && !name[strspn(name, "0123456789abcdef")])
		run = find_by_earlier_id(a, runs, name);
	if (json_is_null(runs))
		err = gw_diag_set(&a->why, GW_ENOTREADY, NO_RUNS);
	else if (gw_unhex(id, sizeof id, doc_text(run, "run")))
		err = gw_diag_set(&a->why, GW_ENOENT, "no run has the name or ID %s; godwit ledger lists the runs", name);
	else
		*query = gw_steps_query_of(id);
	json_decref(doc);
	return err;
}

static int judge_steps(struct args *a, const json_t *doc)
{
	if (json_array_size(json_object_get(doc, "steps")))
		return 0;
	if (gw_precision_format_of(doc_text(doc, "policy")))
		return gw_diag_set(&a->why, GW_EINVAL, "step records cover all precisions, so name the policy without one");
	if (arg_flag(a, "run-name"))
		return gw_diag_set(&a->why, GW_ENOENT, "only the totals of the run %s are left, because the trainer's host keeps the steps of %d earlier runs",
				   arg_value(a, "run-name"), GW_STEP_LOGS_MAX);
	if (doc_text(doc, "run")[0])
		a->exit_code = EXIT_PARTIAL;
	return 0;
}

/* JSON has the whole run, unless --last is given. */
static int run_steps(struct args *a, size_t last)
{
	uint64_t query = GW_STEPS_QUERY;
	struct sheet s;
	json_t *doc;
	int err;

	if (arg_flag(a, "version") || arg_flag(a, "host") || arg_flag(a, "all"))
		return gw_diag_set(&a->why, GW_EINVAL, "--steps takes none of --version, --host and --all; --last N shows more records");
	if (arg_flag(a, "run-name") && (err = find_run(a, &query)))
		return err;
	if ((err = survey(a, gw_history_question(gw_text_of(""), query), 0, &doc)))
		return err;
	if ((err = judge_steps(a, doc))) {
		json_decref(doc);
		return err;
	}
	if (arg_flag(a, "last") || !arg_flag(a, "json"))
		step_table_keep_last(doc, last);
	if (arg_flag(a, "json"))
		return print_json(doc, &a->why);
	sheet_begin(&s);
	step_table(&s, doc);
	json_decref(doc);
	return sheet_print(&s);
}

static int run(struct args *a)
{
	struct gw_m_ctl_mesh q = {0};
	struct sheet s;
	json_t *doc;
	int err = question(a, &q);

	if (!err && arg_flag(a, "steps"))
		return run_steps(a, q.last);
	if (!err && arg_flag(a, "run-name"))
		return gw_diag_set(&a->why, GW_EINVAL, "--run-name needs --steps");
	if (err || (err = survey(a, q, arg_flag(a, "all"), &doc)))
		return err;
	err = judge(a, &q, doc);
	if (!err && !q.has_version && !q.host.n)
		err = add_runs(a, doc);
	if (!err && arg_flag(a, "json"))
		return print_json(doc, &a->why);
	if (!err) {
		sheet_begin(&s);
		show(&s, a, doc);
		show_runs(&s, doc, q.last);
		err = sheet_print(&s);
	}
	json_decref(doc);
	return err;
}

static const struct opt opts[] = {
	{"steps", NULL, "show each step's record: the staleness of its rollouts, and where its time went"},
	{"run-name", "NAME", "with --steps, show the run of this name or ID instead of the newest"},
	{"version", "N", "show only this version, by region, host and phase"},
	{"host", "NAME", "show only this host"},
	{"last", "N", "show the last N versions and runs (default: 10; limited to 100,000 entries over all hosts)"},
	{"all", NULL, "list every host (default: the 16 worst hosts of each version)"},
	{"policy", "NAME", "policy to show, if the mesh has several"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_ledger = {
	"ledger", "", "show the runs with their totals, and when each host served each recent version", 0, 0, opts, run,
};
