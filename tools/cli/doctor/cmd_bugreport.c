/* `godwit bugreport`: one JSON file, of which every part has passed redact.h, is doctor's, or is the
 * record of crashes, which quotes only the program itself. */
#include "config.h"

#include <errno.h>
#include <fcntl.h>
#include <spawn.h>
#include <stdlib.h>
#include <string.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/publish.h"
#include "report/exits.h"
#include "tools/cli/doctor/doctor.h"
#include "tools/cli/keys/records.h"
#include "tools/cli/doctor/redact.h"

enum { LOG_LINES = 2000 };

/* What `take` makes of a program's output; NULL where it cannot be run. */
static json_t *output_of(const char *const argv[], json_t *(*take)(FILE *from))
{
	posix_spawn_file_actions_t files;
	json_t *doc = NULL;
	int fds[2], failed;
	FILE *from;
	pid_t pid;

	if (pipe2(fds, O_CLOEXEC))
		return NULL;
	(void)posix_spawn_file_actions_init(&files);
	(void)posix_spawn_file_actions_adddup2(&files, fds[1], STDOUT_FILENO);
	(void)posix_spawn_file_actions_addopen(&files, STDERR_FILENO, "/dev/null", O_WRONLY, 0);
	failed = posix_spawnp(&pid, argv[0], &files, NULL, (char *const *)argv, environ);
	(void)posix_spawn_file_actions_destroy(&files);
	(void)close(fds[1]);
	from = failed ? NULL : fdopen(fds[0], "r");
	if (from)
		doc = take(from);
	(void)(from ? fclose(from) : close(fds[0]));
	if (!failed)
		(void)waitpid(pid, NULL, 0);
	return doc;
}

static json_t *take_document(FILE *from)
{
	return json_loadf(from, 0, NULL);
}

static json_t *take_log(FILE *from)
{
	json_t *lines = json_array();
	uint64_t others = 0;
	char line[8192];

	while (fgets(line, sizeof line, from)) {
		others += json_array_append_new(lines, redact_log_line(line)) != 0;
		if (json_array_size(lines) > LOG_LINES)
			json_array_remove(lines, 0);
	}
	return json_pack("{s:o, s:o}", "lines_left_out", json_u64(others), "events", lines);
}

static int read_log(struct args *a, json_t **log)
{
	static const char *const journal[] = {"journalctl", "-q", "-u",		"godwitd*", "-n",
					      "2000",	    "-o", "short-unix", NULL};
	const char *path = arg_value(a, "log");
	FILE *from = !path ? NULL : strcmp(path, "-") ? fopen(path, "re") : stdin;

	if (path && !from)
		return gw_diag_set(&a->why, gw_err_from_errno(errno), "%s: %s", path, strerror(errno));
	*log = from ? take_log(from) : output_of(journal, take_log);
	if (from && from != stdin)
		(void)fclose(from);
	if (!json_array_size(json_object_get(*log, "events")))
		(void)fprintf(stderr, "godwit bugreport: found no godwitd log; use --log to name the log file, or run "
				      "`godwit logs | godwit bugreport --log -`\n");
	return 0;
}

/* The document of another verb, not yet redacted. */
static json_t *ask(const struct doctor *d, const char *verb, const char *policy)
{
	const char *argv[] = {"/proc/self/exe",		  verb,	  "--json", "--run", settings_run(d->a, &d->cfg),
			      policy ? "--policy" : NULL, policy, NULL};

	return d->answers ? output_of(argv, take_document) : NULL;
}

static json_t *ask_by_policy(const struct doctor *d, const char *verb, const json_t *status)
{
	const json_t *policies = json_object_get(status, "policies");
	json_t *all = json_array();

	for (size_t i = 0; !i || i < json_array_size(policies); i++)
		json_array_append_new(
			all, ask(d, verb, json_string_value(json_object_get(json_array_get(policies, i), "policy"))));
	redact_json(all);
	return all;
}

static json_t *examine(struct doctor *d, struct args *a)
{
	json_t *doc = doctor_examine(d, a);

	for (size_t i = 0; doc && i < json_array_size(d->checks); i++) {
		json_t *check = json_array_get(d->checks, i);
		const char *code = json_string_value(json_object_get(check, "code"));

		if (code && !strcmp(code, "config_bad"))
			json_object_del(check, "what");
	}
	return doc;
}

static json_t *list_crashes(const struct doctor *d)
{
	json_t *list = json_array();
	struct gw_exits exits;

	gw_exits_read(&exits, d->a->fs, d->state);
	for (const struct gw_exit *e = exits.v; e < exits.v + exits.n; e++)
		if (e->kind != GW_EXIT_RUNNING || !d->runs)
			json_array_append_new(list, json_pack("{s:s, s:o, s:s, s:s, s:s}", "kind",
							      e->kind == GW_EXIT_CRASHED ? "crashed" : "killed", "time_ns",
							      json_u64(e->wall_ns), "release", e->release, "cause",
							      e->cause, "stack", e->stack));
	return list;
}

static json_t *gather(struct args *a, json_t *log)
{
	struct doctor d;
	json_t *findings = examine(&d, a), *status = ask(&d, "status", NULL);
	json_t *health = ask_by_policy(&d, "health", status), *ledger = ask_by_policy(&d, "ledger", status);
	struct utsname u = {0};

	redact_json(status); /* only now: a long name of a policy does not survive it */
	(void)uname(&u);
	return json_pack("{s:s, s:o, s:{s:o, s:o, s:i}, s:o, s:o?, s:o?, s:o, s:o, s:o, s:o?}", "release", PACKAGE_VERSION,
			 "made_ns", json_u64(d.now_ns), "system", "kernel", json_clean(u.release), "machine",
			 json_clean(u.machine), "cores", (int)sysconf(_SC_NPROCESSORS_ONLN), "doctor", findings,
			 "config", d.configured ? redact_config(&d.cfg) : NULL, "status", status, "health", health,
			 "ledger", ledger, "crashes", list_crashes(&d), "log", log);
}

static int save(struct args *a, const char *path, json_t *doc)
{
	char *text = json_dumps(doc, JSON_INDENT(1));
	int err = text ? gw_publish_bytes(a->fs, path, GW_PUBLISH_PRIVATE, text, strlen(text), &a->why) : GW_ENOMEM;

	if (!err)
		(void)printf("wrote %s; it contains host names, addresses and policy names, so read it before you "
			     "send it\n", path);
	free(text);
	json_decref(doc);
	return err;
}

static int run(struct args *a)
{
	const char *path = arg_flag(a, "o") ? arg_value(a, "o") : "godwit-bugreport.json";
	json_t *log = NULL;
	int err = secrets_init();

	if (!err)
		err = read_log(a, &log);
	if (err)
		return err;
	return arg_flag(a, "json") ? print_json(gather(a, log), &a->why) : save(a, path, gather(a, log));
}

static const struct opt opts[] = {
	{"o", "FILE", "file to write, with mode 0600 (default: godwit-bugreport.json)"},
	{"log", "FILE|-", "the daemon's log file (default: read the systemd journal)"},
	DOCTOR_OPTIONS,
	{"json", NULL, "print the report instead of writing a file"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_bugreport = {"bugreport", "",
				  "collect diagnostics for a bug report in one file, without secrets", 0, 0,
				  opts,	       run};
