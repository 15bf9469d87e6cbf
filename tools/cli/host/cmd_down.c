/* `godwit down`: stops daemons that `godwit up` has started, and keeps their files. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tools/cli/host/ending.h"
#include "tools/cli/host/host.h"

static const struct opt opts[] = {
	{"name", "NAME", "host to stop (default: the only one, or those that were made without --name)"},
	{"all", NULL, "stop all of this user's hosts on this machine"},
	{NULL, NULL, NULL},
};

struct stopped {
	struct host host;
	pid_t pid;
};

/* A configuration file with an error does not keep a daemon from being stopped. */
static int open_host(struct host *h, struct args *a, const char *name)
{
	const int err = host_open_locked(h, a, name);

	if (!h->name[0])
		return err;
	a->why.text[0] = 0;
	if (err || host_is_new(h))
		h->cfg.host_state[0] = 0;
	return 0;
}

/* All hosts are told before any is waited for, so that they drain together and hand nothing over to each other. */
static int stop(struct args *a, const struct gw_home_hosts *hosts)
{
	struct stopped *all = calloc(hosts->n, sizeof *all);
	unsigned opened = 0, told = 0;
	int err = all ? 0 : GW_ENOMEM;

	for (; !err && opened < hosts->n; opened++)
		err = open_host(&all[opened].host, a, hosts->name[opened]);
	ending_begin(SIGTERM); /* The command itself is the first notice. */
	ending_catch();
	while (!err && told < opened && !(err = daemon_signal(&all[told].host, &all[told].pid)))
		told++;
	for (unsigned i = 0; i < told; i++) {
		struct host *h = &all[i].host;
		const int late = daemon_await_end(h, all[i].pid);

		if (!late)
			(void)printf("%s is down. Its files stay in %s, and `godwit up --name %s` starts it again.\n",
				     h->name, h->dir, h->name);
		err = err ? err : late;
	}
	for (unsigned i = 0; i < opened; i++)
		host_close(&all[i].host);
	free(all);
	return err;
}

/* The socket that a daemon leaves when it dies keeps its mesh among those that a command could mean. */
static int forget_crash(struct args *a, const char *name)
{
	struct host h;
	int err = open_host(&h, a, name);

	if (!err)
		err = daemon_check_elsewhere(&h);
	if (!err && !host_is_listed(GW_HOME_RUNNING, name))
		err = daemon_await_end(&h, -1);
	host_close(&h);
	return err;
}

/* Their supervisors would start these daemons again. One that runs on another machine is left alone. */
static void forget_crashes(struct args *a)
{
	struct gw_home_hosts hosts;

	gw_home_list(GW_HOME_RUNNING | GW_HOME_OR_CRASHED, &hosts);
	if (!arg_flag(a, "all") && hosts_check_one_mesh(a, &hosts, ""))
		hosts.n = 0;
	if (!arg_flag(a, "all"))
		host_keep_defaults(&hosts);
	for (unsigned i = 0; i < hosts.n; i++)
		if (!host_is_listed(GW_HOME_RUNNING, hosts.name[i]))
			(void)forget_crash(a, hosts.name[i]);
	a->why.text[0] = 0;
}

static int stop_chosen(struct args *a)
{
	const char *name = arg_value(a, "name");
	struct gw_home_hosts hosts, running, all;
	int err = 0;

	if (name && arg_flag(a, "all"))
		return gw_diag_set(&a->why, GW_EINVAL, "give either --name or --all");
	if (name && host_check_name(a, name))
		return GW_ENOENT;
	if (name && !host_is_listed(GW_HOME_RUNNING, name) &&
	    host_is_listed(GW_HOME_RUNNING | GW_HOME_OR_CRASHED, name))
		err = forget_crash(a, name);
	if (err)
		return err;
	if (name && host_is_listed(GW_HOME_RUNNING, name)) { /* Its supervisor may just have started it again. */
		hosts.n = 1;
		(void)snprintf(hosts.name[0], sizeof hosts.name[0], "%s", name);
		return stop(a, &hosts);
	}
	if (!name)
		forget_crashes(a);
	gw_home_list(GW_HOME_RUNNING, &hosts);
	if (name || !hosts.n) {
		(void)printf("%s on this machine.\n",
			     name ? "That host is not running" : "No host of `godwit up` runs");
		return 0;
	}
	running = hosts;
	if (!arg_flag(a, "all")) {
		gw_home_list(GW_HOME_RUNNING | GW_HOME_OR_CRASHED, &all);
		err = hosts_check_one_mesh(a, &all, "give --name NAME or --all");
		host_keep_defaults(&hosts);
	}
	if (err)
		return err;
	return hosts.n ? stop(a, &hosts) : host_ambiguous(a, &running, "give --name NAME or --all");
}

static int run(struct args *a)
{
	const int err = stop_chosen(a);
	struct gw_home_hosts hosts;
	char run[PATH_MAX];

	gw_home_list(GW_HOME_CONFIGURED, &hosts);
	for (unsigned i = 0; !err && !a->quiet && i < hosts.n; i++)
		if (gw_home_is_here(hosts.name[i]) || (!gw_home_linked_run(hosts.name[i], run) && daemon_pid(run) >= 0))
			(void)host_report_running(hosts.name[i]);
	return err;
}

const struct cmd cmd_down = {"down", "", "stop a daemon that godwit up has started", 0, 0, opts, run};
