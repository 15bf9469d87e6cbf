/* Lets the verbs find a host of `godwit up` without options. */
#include <stdlib.h>
#include <string.h>

#include "tools/cli/host/host.h"

#define CHOOSE_OR_STOP CHOOSE_BY_NAME GW_HOME_OR_STOP

static int option_index(const struct args *a, const char *name)
{
	for (int i = 0; a->cmd->opts[i].name; i++)
		if (!strcmp(a->cmd->opts[i].name, name))
			return i;
	return -1;
}

/* Like arg_value(), but the verb need not have the option. */
static const char *given(const struct args *a, const char *name)
{
	const int i = option_index(a, name);

	return i < 0 ? NULL : a->value[i];
}

static const char *env_run(void)
{
	const char *run = getenv("GODWIT_RUN");

	return run && run[0] ? run : NULL;
}

static enum gw_home_filter filter_of(const char *verb)
{
	if (!strncmp(verb, "seed ", strlen("seed ")) || !strcmp(verb, "rollback"))
		return GW_HOME_PUBLISHING;
	return !strcmp(verb, "serve") ? GW_HOME_SERVING : GW_HOME_RUNNING;
}

/* Returns GW_ENOENT, without a message, if none of this user's hosts is the default. */
static int find_default(struct args *a, enum gw_home_filter filter, const char *policy, char run[PATH_MAX])
{
	const char *remedy = filter == GW_HOME_SERVING ? CHOOSE_BY_NAME : CHOOSE_OR_STOP, *name;
	struct gw_home_hosts running, hosts;
	struct args quiet = {.fs = a->fs};

	if (filter == GW_HOME_PUBLISHING)
		return gw_home_publisher(policy, remedy, run, &a->why);
	gw_home_list(filter, &running);
	if (!running.n && filter == GW_HOME_RUNNING && daemon_pid(CONTROL_RUN_DEFAULT) < 0)
		gw_home_list(filter | GW_HOME_OR_CRASHED, &running);
	if (!running.n)
		return GW_ENOENT;
	gw_home_list(filter | GW_HOME_OR_CRASHED, &hosts);
	if (hosts_check_one_mesh(&quiet, &hosts, remedy)) {
		gw_home_keep_policy(&hosts, policy);
		if (hosts_check_one_mesh(a, &hosts, remedy))
			return GW_EINVAL;
		running = hosts;
	}
	name = gw_home_default(&running);
	if (name)
		return gw_home_linked_run(name, run);
	if (filter == GW_HOME_SERVING)
		return host_ambiguous(a, &running, remedy);
	/* These hosts are of one mesh, and all were given names. */
	gw_home_list(GW_HOME_PUBLISHING, &hosts);
	gw_home_keep_policy(&hosts, policy);
	for (unsigned i = 0; hosts.n == 1 && i < running.n; i++)
		if (!strcmp(running.name[i], hosts.name[0]))
			return gw_home_linked_run(hosts.name[0], run);
	return host_ambiguous(a, &running, CHOOSE_BY_NAME);
}

int is_default_host(const struct host *h)
{
	struct args quiet = {.fs = h->a->fs};
	char run[PATH_MAX];

	return !find_default(&quiet, GW_HOME_RUNNING, NULL, run) &&
	       (h->cfg.publish_policy[0] || daemon_pid(run) == daemon_pid(h->cfg.host_run));
}

/* Turns --name into the options that it stands for. It never falls back to another daemon. */
static int use_named_host(struct args *a, const char *name, int reads_file)
{
	static char run[PATH_MAX], config[PATH_MAX], *file = config;

	if (given(a, "run") || given(a, "config") || (reads_file && a->count))
		return gw_diag_set(&a->why, GW_EINVAL, "give either --name or %s",
				   given(a, "run") ? "--run" : "a configuration file");
	if (host_check_name(a, name))
		return GW_ENOENT;
	(void)gw_home_config(name, config);
	if (reads_file) {
		a->pos = &file;
		a->count = 1;
		return 0;
	}
	if (gw_home_linked_run(name, run))
		return gw_diag_set(&a->why, GW_EUNREACH, "%s has never run; start it with `godwit up --name %s`", name,
				   name);
	(void)arg_set(a, "run", run);
	(void)arg_set(a, "config", config);
	return 0;
}

int default_run(struct args *a)
{
	static char run[PATH_MAX];
	const char *verb = a->cmd->verb, *name = given(a, "name");
	const int reads_file = !strcmp(verb, "config check") || (!strcmp(verb, "config show") && !given(a, "running"));
	int err;

	if (!reads_file && option_index(a, "run") < 0)
		return 0;
	if (name && !strcmp(verb, "logs")) /* It needs no daemon, nor one that has ever run. */
		return 0;
	/* `serve` starts a host that is down, and `mesh revoke` can use its keys with another daemon. */
	if (name && strcmp(verb, "serve") != 0 && strcmp(verb, "mesh revoke") != 0)
		return use_named_host(a, name, reads_file);
	if (given(a, "run") || given(a, "config") || (reads_file && a->count))
		return 0;
	if (name && !gw_home_linked_run(name, run) && daemon_pid(run) >= 0)
		return arg_set(a, "run", run) ? 0 : GW_EINVAL;
	if (env_run() || (name && !strcmp(verb, "serve")))
		return 0;
	/* The pool is usually on the host that publishes. */
	if (!strcmp(verb, "hold") && !gw_home_publisher(NULL, CHOOSE_BY_NAME, run, &(struct gw_diag){""}))
		return arg_set(a, "run", run) ? 0 : GW_EINVAL;
	err = find_default(a, filter_of(verb), given(a, "policy"), run);
	if (!err && !reads_file)
		(void)arg_set(a, "run", run);
	return err == GW_ENOENT ? 0 : err;
}

static const char *host_in(const struct gw_home_hosts *hosts, const char *run)
{
	char wanted[PATH_MAX], base[PATH_MAX], dir[PATH_MAX], link[PATH_MAX], real[PATH_MAX];

	if (!realpath(run, wanted) || gw_home_dir(GW_HOME_STATE, base))
		return NULL;
	for (unsigned i = 0; i < hosts->n; i++)
		if (realpath(host_path(link, host_path(dir, base, hosts->name[i]), "run"), real) &&
		    !strcmp(real, wanted))
			return hosts->name[i];
	return NULL;
}

const char *chosen_host(const struct args *a, const struct gw_home_hosts *hosts)
{
	const char *run = given(a, "run") ? given(a, "run") : env_run();

	return run ? host_in(hosts, run) : NULL;
}

/* A host that is down comes after the system's file. */
const char *default_config(struct gw_fs *fs, const char *run)
{
	static char file[PATH_MAX];
	const char *system = gw_config_file(fs, NULL), *name;
	struct args quiet = {.fs = fs};
	struct gw_home_hosts hosts;
	char running[PATH_MAX];

	if (!run)
		run = env_run() ? env_run() : find_default(&quiet, GW_HOME_RUNNING, NULL, running) ? NULL : running;
	gw_home_list(GW_HOME_CONFIGURED, &hosts);
	name = run ? host_in(&hosts, run) : system ? NULL : gw_home_default(&hosts);
	return name && !gw_home_config(name, file) ? file : system;
}
