/* `godwit remove`: deletes what `godwit up` has made for a host, and nothing else. */
#include <dirent.h>
#include <errno.h>
#include <fnmatch.h>
#include <ftw.h>
#include <mntent.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tools/cli/host/host.h"

enum { OWN_DIRS = 6, OPEN_DIRS = 16, WALK = FTW_PHYS | FTW_MOUNT | FTW_DEPTH };

/* What Godwit puts into a host's directory. `godwit up` can start a host that has lost any first part of this list.
 * Only the first few are directories, so a directory with one of the other names is the user's. */
static const char own_files[][16] = {"state.removed",  "keys.removed",	"sockets.removed", "state",	 "keys",
				     "sockets",	       "run",		"machine",	   "policies",	 "base",
				     "godwitd.log",    "godwitd.log.1", "precision-open",  "join.token", "pool.token",
				     "publish.secret", "cluster",	"invite.token",	   "own.token",	 "relay-*.key",
				     "relay-*.token",  "program"};

/* nftw() passes no context. */
static uint64_t bytes;
static char mesh_keys[1024];
static int is_key_dir;

static int measure(const char *path, const struct stat *st, int type, struct FTW *at)
{
	const size_t n = strlen(mesh_keys);

	bytes += type == FTW_NS ? 0 : (uint64_t)st->st_blocks * 512;
	if (is_key_dir && type == FTW_F && !fnmatch("*.key", path, 0))
		(void)snprintf(mesh_keys + n, sizeof mesh_keys - n, "%s%s", n ? ", " : "", path + at->base);
	return 0;
}

static int is_inside(const char *path, const char *dir)
{
	return !strncmp(path, dir, strlen(dir)) && (!path[strlen(dir)] || path[strlen(dir)] == '/');
}

/* nftw() would walk into a bind mount of the same file system. Mount points are not touched, since one may hang. */
static int check_nothing_foreign(const struct host *h, const char *dir)
{
	const char *const users[] = {h->cfg.serve_checkpoint, h->cfg.publish_mirror, h->cfg.pool_root};
	FILE *mounts = setmntent("/proc/self/mounts", "re");
	const char *found = NULL;
	char real[PATH_MAX];

	for (size_t i = 0; !found && i < sizeof users / sizeof users[0]; i++)
		found = realpath(users[i], real) && is_inside(real, dir) ? users[i] : NULL;
	for (const struct mntent *m; mounts && !found && (m = getmntent(mounts));)
		found = is_inside(m->mnt_dir, dir) ? m->mnt_dir : NULL;
	if (found)
		(void)gw_diag_set(&h->a->why, GW_EEXIST,
				  "nothing was deleted, because %s is your own; move or unmount it first", found);
	if (mounts)
		(void)endmntent(mounts);
	return found ? GW_EEXIST : 0;
}

/* Adds the path to the plan if it exists, and prints it. */
static int plan_path(const struct host *h, json_t *plan, const char *path, int may_be_dir)
{
	char size[32], target[PATH_MAX];
	struct stat st;

	if (lstat(path, &st) || (S_ISDIR(st.st_mode) && !may_be_dir))
		return 0;
	if (!S_ISLNK(st.st_mode) && realpath(path, target) && check_nothing_foreign(h, target))
		return GW_EEXIST;
	bytes = 0;
	is_key_dir = !strncmp(path, h->keys, strlen(h->keys)) || (!strcmp(path, h->secrets) && !access(h->keys, F_OK));
	(void)nftw(path, measure, OPEN_DIRS, WALK);
	(void)printf("%10s  %s", S_ISLNK(st.st_mode) ? "link" : human_bytes(size, bytes), path);
	if (S_ISLNK(st.st_mode) && strcmp(strrchr(path, '/'), "/run") != 0 && realpath(path, target))
		(void)printf(" (but not its target, %s)", target);
	(void)putchar('\n');
	return json_array_append_new(plan, json_string_nocheck(path)) ? GW_ENOMEM : 0;
}

/* The configuration comes last, so that a command that was interrupted finds the host again. */
static int plan_host(const struct host *h, json_t *plan)
{
	char path[PATH_MAX];
	const int is_link = readlink(h->dir, path, sizeof path) > 0;
	DIR *dir = is_link ? NULL : opendir(h->dir);
	int err = is_link ? plan_path(h, plan, h->dir, 0) : 0;
	struct stat st;

	for (size_t i = 0; dir && i < sizeof own_files / sizeof own_files[0]; i++, rewinddir(dir))
		for (const struct dirent *e; !err && (e = readdir(dir));)
			if (!fnmatch(own_files[i], e->d_name, 0))
				err = plan_path(h, plan, host_path(path, h->dir, e->d_name), i < OWN_DIRS);
	if (dir)
		(void)closedir(dir);
	if (!err && strcmp(h->secrets, h->dir) != 0)
		err = plan_path(h, plan, h->secrets, 1);
	host_short_run(h, path);
	if (!err && !lstat(path, &st) && st.st_uid == geteuid())
		err = plan_path(h, plan, path, 1);
	return err ? err : plan_path(h, plan, h->config, 0);
}

static int confirm(struct args *a)
{
	char answer[16] = "";

	if (mesh_keys[0])
		(void)printf("Keys of the mesh are among them: %s.\nRoot and release keys CANNOT BE RECOVERED. "
			     "Without a copy, nobody can renew the mesh or publish to it.\n",
			     mesh_keys);
	else
		(void)puts("No root or release key of the mesh is among them.");
	(void)fflush(stdout);
	if (arg_flag(a, "yes"))
		return 0;
	if (!isatty(STDIN_FILENO) || !isatty(STDOUT_FILENO))
		return gw_diag_set(&a->why, GW_EINVAL, "nothing was deleted; give --yes to delete these files");
	(void)fputs("Type yes to delete them: ", stderr);
	if (!fgets(answer, sizeof answer, stdin) || strcmp(answer, "yes\n") != 0)
		return gw_diag_set(&a->why, GW_EINTR, "nothing was deleted");
	return 0;
}

static int delete_entry(const char *path, const struct stat *st, int type, struct FTW *at)
{
	(void)st, (void)type, (void)at;
	return remove(path) ? errno : 0;
}

/* A directory is renamed first, so that no daemon ever starts on a part of it. */
int host_delete_path(struct args *a, const char *path)
{
	char aside[PATH_MAX];
	struct stat st;
	int code;

	if (!lstat(path, &st) && S_ISDIR(st.st_mode) && fnmatch("*.removed", path, 0) &&
	    snprintf(aside, PATH_MAX, "%s.removed", path) < PATH_MAX && !rename(path, aside))
		path = aside;
	code = nftw(path, delete_entry, OPEN_DIRS, WALK);
	code = code < 0 ? errno : code;
	return code ? gw_diag_set(&a->why, GW_EIO, "cannot delete all of %s: %s", path, strerror(code)) : 0;
}

static int check_stopped(struct host *h)
{
	if (host_report_running(h->name))
		return gw_diag_set(&h->a->why, GW_ESTATE, "nothing was deleted, because %s is in use", h->name);
	return daemon_check_elsewhere(h);
}

/* A configuration with an error is refused, because it would not tell which files are the user's. */
static int open_stopped(struct host *h, struct args *a, const char *name)
{
	int err = host_open_locked(h, a, name);

	if (!err && host_is_new(h))
		err = HOST_SET(h, host_state, "%s/state", h->dir);
	return err ? gw_diag_wrap(&a->why, err, "nothing was deleted") : check_stopped(h);
}

static int choose_hosts(struct args *a, struct gw_home_hosts *hosts)
{
	const char *name = arg_value(a, "name");
	int err = name && host_check_name(a, name) ? GW_ENOENT : gw_trust_init();

	gw_home_list(GW_HOME_CONFIGURED, hosts);
	if (!err && !name && hosts->n > 1)
		err = arg_flag(a, "mesh") ? hosts_check_one_mesh(a, hosts, CHOOSE_BY_NAME)
					  : host_ambiguous(a, hosts, "give --name NAME, or --mesh for all of a mesh");
	if (name && !arg_flag(a, "mesh")) {
		hosts->n = 1;
		(void)snprintf(hosts->name[0], GW_HOME_NAME, "%s", name);
	} else if (hosts->n) {
		hosts_keep_mesh_of(a, hosts, name ? name : hosts->name[0]);
	}
	return err || hosts->n ? err : gw_diag_set(&a->why, GW_ENOENT, "no host of `godwit up` is configured here");
}

static int run(struct args *a)
{
	struct gw_home_hosts hosts;
	int err = choose_hosts(a, &hosts);
	struct host *all = err ? NULL : calloc(hosts.n, sizeof *all);
	json_t *plan = json_array();
	unsigned opened = 0;

	for (err = err ? err : all ? 0 : GW_ENOMEM; !err && opened < hosts.n; opened++)
		err = open_stopped(&all[opened], a, hosts.name[opened]);
	for (unsigned i = 0; !err && i < hosts.n; i++) {
		(void)printf("Removing the host %s deletes these files:\n", all[i].name);
		err = plan_host(&all[i], plan);
	}
	if (!err)
		err = confirm(a);
	for (unsigned i = 0; !err && i < hosts.n; i++) /* Somebody may have started godwitd by hand meanwhile. */
		err = check_stopped(&all[i]);
	for (size_t i = 0; !err && i < json_array_size(plan); i++)
		err = host_delete_path(a, json_string_value(json_array_get(plan, i)));
	for (unsigned i = 0; i < opened; i++) {
		const struct host *h = &all[i];

		if (!err)
			(void)printf("%s is removed.\n", h->name);
		if (!err && rmdir(h->dir) && errno != ENOENT)
			(void)printf("%s stays, because it holds other files.\n", h->dir);
		if (!err && !access(h->cfg.host_state, F_OK))
			(void)printf("%s stays, because host.state was set to it.\n", h->cfg.host_state);
		host_close(&all[i]);
	}
	json_decref(plan);
	free(all);
	return err;
}

static const struct opt opts[] = {
	{"name", "NAME", "host to remove (default: the only one)"},
	{"mesh", NULL, "also remove this user's other hosts of the same mesh"},
	{"yes", NULL, "do not ask; this is required without a terminal"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_remove = {"remove", "", "delete a host or a mesh that godwit up has made", 0, 0, opts, run};
