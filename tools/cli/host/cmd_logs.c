/* `godwit logs`: prints or follows the log of a host, whether or not its daemon runs. */
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tools/cli/control.h"
#include "tools/cli/host/host.h"
#include "tools/cli/host/log_reader.h"

enum { POLL_MS = 200, LINES_BEFORE_FOLLOWING = 10 };

static const struct opt opts[] = {
	CONTROL_OPTION_RUN,
	{"follow", NULL, "keep printing new lines, also after the daemon has restarted"},
	{"f", NULL, "the same as --follow"},
	{"n", "N", "print only the last N lines (default: all, or 10 with --follow)"},
	{NULL, NULL, NULL},
};

static int follows(const struct args *a)
{
	return arg_flag(a, "follow") || arg_flag(a, "f");
}

/* A host whose first start has failed has a log, but no configuration. */
static int find_log_of_host(struct args *a, const char *name, char path[PATH_MAX])
{
	struct host h;
	const int err = host_open(&h, a, name);

	memcpy(path, h.log, PATH_MAX);
	host_close(&h);
	if (!path[0])
		return err;
	a->why.text[0] = 0; /* An error in the configuration does not keep the log from being read. */
	return access(path, F_OK) ? host_check_name(a, name) : 0;
}

/* Writes the name of the service in whose control group the process runs, or "", and returns whether a user's own
 * systemd runs it. */
static int find_service(pid_t pid, char unit[NAME_MAX + 1])
{
	char line[PATH_MAX];
	int is_of_user = 0;
	FILE *f;

	unit[0] = 0;
	(void)snprintf(line, sizeof line, "/proc/%d/cgroup", (int)pid);
	f = fopen(line, "re");
	if (!f)
		return 0;
	while (!unit[0] && fgets(line, sizeof line, f)) {
		const char *last = strrchr(line, '/'), *suffix = last ? strstr(last, ".service\n") : NULL;

		if (suffix)
			(void)snprintf(unit, NAME_MAX + 1, "%.*s", (int)(suffix - last - 1), last + 1);
		is_of_user = strstr(line, "/user@") != NULL;
	}
	(void)fclose(f);
	return is_of_user;
}

/* A daemon that `godwit up` has not started logs to its standard error, which can be read if it is a file. */
static int find_log_of_daemon(struct args *a, const char *run, char path[PATH_MAX])
{
	const char *follow = follows(a) ? " -f" : "";
	const pid_t pid = daemon_pid(run);
	char link[64], unit[NAME_MAX + 1];
	struct stat st;
	int is_visible, is_of_user;

	if (pid <= 0)
		return gw_diag_set(
			&a->why, GW_ENOENT,
			"found no host of `godwit up`, and no daemon's process at %s; choose a host with --name, "
			"or run `journalctl -u godwitd%s` if systemd runs the daemon",
			run, follow);
	(void)snprintf(link, sizeof link, "/proc/%d/fd/2", (int)pid);
	is_visible = !stat(link, &st);
	if (is_visible && S_ISREG(st.st_mode) && realpath(link, path))
		return 0;
	is_of_user = find_service(pid, unit);
	/* The journal takes a service's output through a socket. */
	if (unit[0] && (!is_visible || S_ISSOCK(st.st_mode)))
		return gw_diag_set(&a->why, GW_ENOENT, "systemd keeps this daemon's log; run `journalctl %s %s%s`",
				   is_of_user ? "--user-unit" : "-u", unit, follow);
	return gw_diag_set(&a->why, GW_ENOENT,
			   "`godwit up` has not started this daemon (process %d), so it logs to its standard error; "
			   "look in the terminal, container or batch job that has started it",
			   (int)pid);
}

/* default_run() has chosen a host if one runs. One that is down comes after the system's daemon. */
static int find_log(struct args *a, char path[PATH_MAX])
{
	const char *run = arg_flag(a, "run") ? arg_value(a, "run") : getenv("GODWIT_RUN"), *name;
	struct gw_home_hosts hosts;

	if (arg_flag(a, "name") && arg_flag(a, "run"))
		return gw_diag_set(&a->why, GW_EINVAL, "give either --name or --run");
	if (arg_flag(a, "name"))
		return find_log_of_host(a, arg_value(a, "name"), path);
	gw_home_list(GW_HOME_CONFIGURED, &hosts);
	if (run && run[0])
		name = chosen_host(a, &hosts);
	else if (!hosts.n || daemon_pid(CONTROL_RUN_DEFAULT) >= 0)
		return find_log_of_daemon(a, CONTROL_RUN_DEFAULT, path);
	else if (hosts_check_one_mesh(a, &hosts, CHOOSE_BY_NAME))
		return GW_EINVAL;
	else if (!(name = gw_home_default(&hosts)))
		return host_ambiguous(a, &hosts, CHOOSE_BY_NAME);
	if (!name)
		return find_log_of_daemon(a, run, path);
	if (hosts.n > 1)
		(void)fprintf(stderr, "godwit logs: this is the log of %s; --name chooses another host\n", name);
	return find_log_of_host(a, name, path);
}

/* Waits until it is time to look again. It also notices that a pipe's reader has left while nothing is logged. */
static int output_is_open_after_pause(void)
{
	return poll(&(struct pollfd){.fd = STDOUT_FILENO}, 1, POLL_MS) <= 0;
}

static int print_log(struct args *a, struct log_reader *r)
{
	int err = log_reader_copy(r, STDOUT_FILENO);

	while (!err && follows(a) && output_is_open_after_pause())
		err = log_reader_copy(r, STDOUT_FILENO);
	if (!err || err == EPIPE) /* A reader such as `head` has seen enough. */
		return 0;
	return gw_diag_set(&a->why, GW_EIO, "cannot write to standard output: %s", strerror(err));
}

static int run(struct args *a)
{
	uint64_t lines = follows(a) ? LINES_BEFORE_FOLLOWING : LOG_ALL_LINES;
	struct log_reader reader;
	char path[PATH_MAX];
	int err = arg_u64(a, "n", 0, INT64_MAX, &lines);

	if (!err)
		err = find_log(a, path);
	if (err)
		return err;
	log_reader_init(&reader, path, 0);
	reader.names_levels = true;
	err = log_reader_seek_last(&reader, lines);
	if (err && (err != ENOENT || !follows(a))) /* The daemon makes the file again with its next line. */
		return gw_diag_set(&a->why, gw_err_from_errno(err), "cannot read %s: %s", path, strerror(err));
	err = print_log(a, &reader);
	log_reader_close(&reader);
	return err;
}

const struct cmd cmd_logs = {"logs", "", "print or follow the log of this host's daemon", 0, 0, opts, run};
