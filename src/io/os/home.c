#include "io/os/home.h"

#include <ctype.h>
#include <dirent.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "io/os/seqpacket.h"

int gw_home_dir(enum gw_home_kind kind, char out[PATH_MAX])
{
	const char *base = getenv(kind == GW_HOME_STATE ? "XDG_STATE_HOME" : "XDG_CONFIG_HOME"), *below = "";
	struct passwd entry, *found = NULL;
	char room[4096];

	/* The XDG specification says that a relative path is to be ignored. */
	if (!base || base[0] != '/') {
		below = kind == GW_HOME_STATE ? "/.local/state" : "/.config";
		base = getenv("HOME");
	}
	if ((!base || base[0] != '/') && !getpwuid_r(geteuid(), &entry, room, sizeof room, &found) && found)
		base = found->pw_dir;
	if (!base || base[0] != '/')
		return GW_ENOENT;
	return snprintf(out, PATH_MAX, "%s%s/godwit", base, below) < PATH_MAX ? 0 : GW_ENOENT;
}

void gw_home_machine(char out[GW_HOME_NAME])
{
	char name[HOST_NAME_MAX + 1] = "";
	size_t n = 0;

	(void)gethostname(name, sizeof name - 1);
	while (n < GW_HOME_NAME - 8 && (isalnum((unsigned char)name[n]) || (n && (name[n] == '-' || name[n] == '_'))))
		n++;
	name[n] = 0;
	(void)snprintf(out, GW_HOME_NAME, "%.56s%s", name,
		       !n			       ? "island"
		       : strcmp(name, GW_HOME_TRAINER) ? ""
						       : "-island");
}

int gw_home_config(const char *name, char out[PATH_MAX])
{
	char base[PATH_MAX];

	return !gw_home_dir(GW_HOME_CONFIG, base) && snprintf(out, PATH_MAX, "%s/%s.conf", base, name) < PATH_MAX
		       ? 0
		       : GW_ENOENT;
}

static int below(char out[PATH_MAX], const char *base, const char *name, const char *file)
{
	return snprintf(out, PATH_MAX, "%s/%s/%s", base, name, file) < PATH_MAX;
}

static int has(const char *base, const char *name, const char *file)
{
	char path[PATH_MAX];

	return below(path, base, name, file) && !access(path, F_OK);
}

/* Reads the link instead of resolving it, because the path of a socket may have only 107 bytes. */
int gw_home_linked_run(const char *name, char out[PATH_MAX])
{
	char base[PATH_MAX], link[PATH_MAX];
	ssize_t n = !gw_home_dir(GW_HOME_STATE, base) && below(link, base, name, "run")
			    ? readlink(link, out, PATH_MAX - 1)
			    : -1;

	out[n > 0 ? n : 0] = 0;
	return n > 0 ? 0 : GW_ENOENT;
}

static int is_running(const char *name)
{
	char run[PATH_MAX], path[PATH_MAX];
	int fd;

	if (gw_home_linked_run(name, run) || snprintf(path, sizeof path, "%s/control.sock", run) >= PATH_MAX ||
	    gw_seq_connect(path, &fd, NULL))
		return 0;
	(void)close(fd);
	return 1;
}

static int passes(enum gw_home_filter filter, const char *base, const char *name)
{
	char config[PATH_MAX];

	switch (filter) {
	case GW_HOME_RUNNING:
		return is_running(name);
	case GW_HOME_PUBLISHING:
		return has(base, name, "run/publish.sock") && is_running(name);
	case GW_HOME_SERVING:
		return !has(base, name, "run/publish.sock") && is_running(name);
	case GW_HOME_WITH_KEYS:
		return has(base, name, "keys");
	default:
		return !gw_home_config(name, config) && !access(config, F_OK);
	}
}

static int by_name(const void *a, const void *b)
{
	return strcmp(a, b);
}

void gw_home_list(enum gw_home_filter filter, struct gw_home_hosts *out)
{
	char base[PATH_MAX];
	DIR *dir = gw_home_dir(GW_HOME_STATE, base) ? NULL : opendir(base);
	const struct dirent *e;

	out->n = 0;
	if (!dir)
		return;
	while (out->n < GW_HOME_HOSTS_MAX && (e = readdir(dir)))
		if (e->d_name[0] != '.' && strlen(e->d_name) < GW_HOME_NAME && passes(filter, base, e->d_name))
			memcpy(out->name[out->n++], e->d_name, strlen(e->d_name) + 1);
	(void)closedir(dir);
	qsort(out->name, out->n, sizeof out->name[0], by_name);
}

const char *gw_home_default(const struct gw_home_hosts *hosts)
{
	const char *found = hosts->n == 1 ? hosts->name[0] : NULL;
	char machine[GW_HOME_NAME];

	gw_home_machine(machine);
	for (unsigned i = 0; i < hosts->n; i++) {
		if (!strcmp(hosts->name[i], machine))
			return hosts->name[i];
		if (!strcmp(hosts->name[i], GW_HOME_TRAINER))
			found = hosts->name[i];
	}
	return found;
}

int gw_home_run(enum gw_home_filter filter, char out[PATH_MAX])
{
	struct gw_home_hosts hosts;
	const char *name;

	gw_home_list(filter, &hosts);
	name = gw_home_default(&hosts);
	return name ? gw_home_linked_run(name, out) : GW_ENOENT;
}
