/* Lets the verbs find a host of `godwit up` without options. */
#include <stdlib.h>
#include <string.h>

#include "tools/cli/host/host.h"

static int is_given(const struct args *a, const char *name)
{
	for (int i = 0; a->cmd->opts[i].name; i++)
		if (!strcmp(a->cmd->opts[i].name, name))
			return a->value[i] != NULL;
	return 0;
}

static int has_env_run(void)
{
	const char *run = getenv("GODWIT_RUN");

	return run && run[0];
}

static enum gw_home_filter filter_of(const char *verb)
{
	return !strncmp(verb, "seed ", strlen("seed ")) ? GW_HOME_PUBLISHING
	       : !strcmp(verb, "serve")			? GW_HOME_SERVING
							: GW_HOME_RUNNING;
}

void default_run(struct args *a)
{
	static char run[PATH_MAX];
	const int shows = !strcmp(a->cmd->verb, "config show");

	if (has_env_run() || is_given(a, "run") || is_given(a, "config") || (shows && !is_given(a, "running")))
		return;
	if (arg_set(a, "run", NULL) && !gw_home_run(filter_of(a->cmd->verb), run))
		(void)arg_set(a, "run", run);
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

/* A host that is down comes after the system's file. */
const char *default_config(struct gw_fs *fs, const char *run)
{
	static char file[PATH_MAX];
	const char *system = gw_config_file(fs, NULL), *name;
	struct gw_home_hosts hosts;
	char running[PATH_MAX];

	if (!run)
		run = has_env_run() ? getenv("GODWIT_RUN") : gw_home_run(GW_HOME_RUNNING, running) ? NULL : running;
	gw_home_list(GW_HOME_CONFIGURED, &hosts);
	name = run ? host_in(&hosts, run) : system ? NULL : gw_home_default(&hosts);
	return name && !gw_home_config(name, file) ? file : system;
}
