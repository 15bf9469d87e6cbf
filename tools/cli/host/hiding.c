#include "tools/cli/host/hiding.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tools/cli/host/host.h"

#define SUBSTITUTE_HOME ".cache/godwit-engine-home"

enum { KEPT_MAX = 8, OVERFLOW_UID = 65534 };

/* --- what is hidden --- */

static void add_path(json_t *set, const char *path)
{
	char real[PATH_MAX];

	if (path[0] != '/' || !realpath(path, real))
		return;
	(void)json_object_set_new_nocheck(set, path, json_null());
	(void)json_object_set_new_nocheck(set, real, json_null());
}

/* gate.engine_key_file is left out, because it is the engine's own. */
static void add_secrets_of(struct hiding *h, const struct gw_config *c)
{
	char identity[PATH_MAX];
	const char *const secrets[] = {
		c->host_identity[0] ? c->host_identity : host_path(identity, c->host_state, "host.key"),
		c->trust_admission_key,
		c->publish_release_key,
		c->publish_secret,
		c->network_mirror_login,
		c->s3_credentials,
		c->gate_token_file,
		c->pool_token_file,
	};

	for (size_t i = 0; i < sizeof secrets / sizeof secrets[0]; i++)
		if (strcmp(secrets[i], h->cfg->gate_engine_key_file) != 0)
			add_path(h->hidden, secrets[i]);
}

/* Hiding the directory of all hosts also covers the hosts and tokens that are made while the engine runs. */
static void find_secrets(struct hiding *h, struct gw_fs *fs)
{
	struct args quiet = {.fs = fs};
	struct gw_home_hosts hosts;
	char all[PATH_MAX];
	struct host host;

	if (!gw_home_dir(GW_HOME_STATE, all))
		add_path(h->hidden, all);
	gw_home_list(GW_HOME_CONFIGURED, &hosts);
	for (unsigned i = 0; i < hosts.n; i++) {
		if (!host_open(&host, &quiet, hosts.name[i])) {
			add_path(h->hidden, host.secrets);
			add_path(h->hidden, host.keys);
			add_secrets_of(h, &host.cfg);
		}
		host_close(&host);
	}
	add_secrets_of(h, h->cfg);
	add_path(h->kept, h->cfg->host_state);
	add_path(h->kept, h->cfg->host_run);
	add_path(h->kept, h->cfg->serve_checkpoint);
}

/* The root directory is written as "". */
static int has_secret_below(const struct hiding *h, const char *directory)
{
	const size_t n = strlen(directory);
	const char *path;
	json_t *unused;

	json_object_foreach(h->hidden, path, unused) if (!strncmp(path, directory, n) && path[n] == '/') return 1;
	return 0;
}

/* --- by mounts --- */

static int write_own_setting(const char *name, const char *text)
{
	char path[PATH_MAX];
	const int fd = open(host_path(path, "/proc/self", name), O_WRONLY | O_CLOEXEC);
	const int is_written = fd >= 0 && write(fd, text, strlen(text)) >= 0;

	if (fd >= 0)
		(void)close(fd);
	return is_written ? 0 : -1;
}

/* The user keeps its ids, so the engine loses the namespace's capabilities at exec, and cannot undo the mounts. */
static int enter_user_namespace(void)
{
	char users[32], groups[32];

	(void)snprintf(users, sizeof users, "%u %u 1", geteuid(), geteuid());
	(void)snprintf(groups, sizeof groups, "%u %u 1", getegid(), getegid());
	if (prctl(PR_SET_DUMPABLE, 1) || unshare(CLONE_NEWUSER)) /* Otherwise root owns /proc/self. */
		return -1;
	if (write_own_setting("setgroups", "deny") || write_own_setting("uid_map", users))
		return -1;
	return write_own_setting("gid_map", groups);
}

/* Covers either the hidden directories with empty ones, or the hidden files that are still to be seen. */
static int cover(const struct hiding *h, int directories)
{
	const char *path;
	json_t *unused;
	struct stat st;

	json_object_foreach(h->hidden, path, unused)
	{
		if (stat(path, &st) || !S_ISDIR(st.st_mode) != !directories)
			continue;
		if (directories ? mount("godwit", path, "tmpfs", MS_NOSUID | MS_NODEV, "mode=0700,size=1m")
				: mount("/dev/null", path, NULL, MS_BIND, NULL))
			return -1;
	}
	return 0;
}

static int uncover(const char *path, int fd)
{
	struct stat now, before;
	char name[PATH_MAX] = "";

	if (!fstat(fd, &before) && !stat(path, &now) && now.st_dev == before.st_dev && now.st_ino == before.st_ino)
		return 0;
	for (size_t i = 0; path[i] && i + 1 < sizeof name; i++) {
		name[i] = path[i];
		if (!path[i + 1] || path[i + 1] == '/')
			(void)mkdir(name, 0700);
	}
	(void)snprintf(name, sizeof name, "/proc/self/fd/%d", fd);
	return mount(name, path, NULL, MS_BIND | MS_REC, NULL);
}

/* Later mounts of the machine, such as automounts, still reach the engine. Its descriptors close at exec. */
static int hide_by_mounts(const struct hiding *h)
{
	char here[PATH_MAX];
	int fds[KEPT_MAX] = {}, n = 0;
	const char *path;
	json_t *unused;

	if (unshare(CLONE_NEWNS) || mount(NULL, "/", NULL, MS_SLAVE | MS_REC, NULL))
		return -1;
	json_object_foreach(h->kept, path, unused) fds[n++] = open(path, O_PATH | O_CLOEXEC);
	if (cover(h, 1))
		return -1;
	n = 0;
	json_object_foreach(h->kept, path, unused) if (uncover(path, fds[n++])) return -1;
	if (cover(h, 0))
		return -1;
	/* A working directory inside a hidden one would stay open. Another may be one that the user cannot enter. */
	return getcwd(here, sizeof here) && chdir(here) && errno == ENOENT ? chdir("/") : 0;
}

/* --- by Landlock --- */

/* From linux/landlock.h, which the oldest systems that build Godwit do not have. */
enum { CREATE_RULESET = 444, ADD_RULE, RESTRICT_SELF, PATH_BENEATH = 1, READ_FILE = 1 << 2, REFER = 1 << 13 };

static int allow(int ruleset, const char *path, uint64_t access)
{
	const struct [[gnu::packed]] {
		uint64_t access;
		int32_t fd;
	} rule = {access, open(path, O_PATH | O_NOFOLLOW | O_CLOEXEC)};
	const int failed = rule.fd < 0 || syscall(ADD_RULE, ruleset, PATH_BENEATH, &rule, 0);

	if (rule.fd >= 0)
		(void)close(rule.fd);
	return failed ? -1 : 0;
}

/* Fails if a directory on the way to a secret cannot be listed, since all else in it would be unreadable. */
static int allow_all_but_secrets(const struct hiding *h, int ruleset, const char *path) // NOLINT(misc-no-recursion)
{
	char child[PATH_MAX];
	int failed = 0;
	DIR *directory;

	if (json_object_get(h->hidden, path))
		return 0;
	if (!has_secret_below(h, path)) {
		(void)allow(ruleset, path, READ_FILE); /* It may have gone, or belong to another user. */
		return 0;
	}
	directory = opendir(path[0] ? path : "/");
	if (!directory)
		return -1;
	for (const struct dirent *entry; !failed && (entry = readdir(directory));)
		if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0 && entry->d_type != DT_LNK)
			failed = allow_all_but_secrets(h, ruleset, host_path(child, path, entry->d_name));
	(void)closedir(directory);
	return failed;
}

/* Libraries make their caches directly in the home directory, where the engine could not read them back. It gets
 * another home directory, with a link to each entry of the real one. */
static int substitute_home(const char *home)
{
	char substitute[PATH_MAX], entry_path[PATH_MAX], link[PATH_MAX];
	DIR *directory;

	(void)mkdir(host_path(link, home, ".cache"), 0700);
	(void)mkdir(host_path(link, home, ".local/share"), 0700);
	(void)mkdir(host_path(substitute, home, SUBSTITUTE_HOME), 0700);
	if (!(directory = opendir(substitute)))
		return -1;
	for (const struct dirent *entry; (entry = readdir(directory));)
		if (access(host_path(link, substitute, entry->d_name), F_OK) && errno == ENOENT)
			(void)unlink(link); /* What it led to has been removed. */
	(void)closedir(directory);
	if (!(directory = opendir(home)))
		return -1;
	for (const struct dirent *entry; (entry = readdir(directory));)
		if (symlink(host_path(entry_path, home, entry->d_name), host_path(link, substitute, entry->d_name)))
			continue; /* It is there already. */
	(void)closedir(directory);
	return setenv("HOME", substitute, 1);
}

/* The daemon creates these when it first needs them, beside the host's key. */
static int make_engines_directories(const char *state)
{
	static const char *const names[] = {"checkpoints", "adapters"};
	char path[PATH_MAX];
	struct stat st;

	if (stat(state, &st))
		return 0; /* The daemon is in another container. */
	for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
		if (!mkdir(host_path(path, state, names[i]), st.st_mode & 0777) && lchown(path, st.st_uid, st.st_gid))
			return -1;
	return 0;
}

static int has_secret_in(const struct hiding *h, const char *directory)
{
	char real[PATH_MAX];

	return directory && realpath(directory, real) && has_secret_below(h, real);
}

/* Without REFER, which came with Linux 5.19, no file could be moved to another directory. Landlock still refuses a
 * move or a link that would make a secret readable. */
static int hide_by_landlock(const struct hiding *h)
{
	const int ruleset = (int)syscall(CREATE_RULESET, &(uint64_t){READ_FILE | REFER}, sizeof(uint64_t), 0);
	const char *path, *home = getenv("HOME");
	char real[PATH_MAX];
	json_t *unused;

	if (ruleset < 0 || make_engines_directories(h->cfg->host_state))
		return -1;
	if (has_secret_in(h, home) && substitute_home(home))
		return -1;
	if (allow(ruleset, "/", REFER) || allow_all_but_secrets(h, ruleset, ""))
		return -1;
	json_object_foreach(h->kept, path,
			    unused) if (realpath(path, real) && allow_all_but_secrets(h, ruleset, real)) return -1;
	return prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || syscall(RESTRICT_SELF, ruleset, 0) ? -1 : 0;
}

/* --- the choice --- */

int hiding_apply(const struct hiding *h)
{
	/* The manual passes a token and the ranks' secret in these. */
	(void)unsetenv("GODWIT_TOKEN");
	(void)unsetenv("GODWIT_CLUSTER");
	if (h->method == HIDING_LANDLOCK)
		return hide_by_landlock(h);
	if (h->method == HIDING_MOUNTS_AS_USER && enter_user_namespace())
		return -1;
	return h->method == HIDING_NONE ? 0 : hide_by_mounts(h);
}

/* A process cannot leave a namespace in which a later step has failed, so a child finds out first. */
static int choose_if_it_works(struct hiding *h, enum hiding_method method)
{
	int status = -1;
	pid_t pid;

	h->method = method;
	pid = fork();
	if (!pid)
		_exit(hiding_apply(h) != 0);
	while (pid > 0 && waitpid(pid, &status, 0) < 0 && errno == EINTR)
		;
	h->method = status ? HIDING_NONE : method;
	return !status;
}

const char *hiding_plan(struct hiding *h, struct args *a, const struct gw_config *cfg, uid_t daemon, int shares_memory)
{
	const uid_t user = geteuid();

	hiding_close(h);
	*h = (struct hiding){.hidden = json_object(), .kept = json_object(), .cfg = cfg};
	if (!h->hidden || !h->kept)
		return "there is too little memory";
	if (user && user != daemon) /* The files' permissions do the work. */
		return NULL;
	find_secrets(h, a->fs);
	/* In a user namespace, root would lose its rights over the machine, such as that to lock memory. */
	if (!json_object_size(h->hidden) || (!user && choose_if_it_works(h, HIDING_MOUNTS)))
		return NULL;
	if (shares_memory)
		return "an engine that is kept from them could not exchange its cache with another on this machine";
	/* There all other users appear as the overflow user, so that user could not keep them from its port. */
	if (user && user != OVERFLOW_UID && choose_if_it_works(h, HIDING_MOUNTS_AS_USER))
		return NULL;
	if (has_secret_in(h, "/tmp") || has_secret_in(h, "/dev/shm") || has_secret_in(h, getenv("TMPDIR")))
		return "this process may not make a mount namespace, and Landlock cannot hide files in a temporary "
		       "directory";
	return choose_if_it_works(h, HIDING_LANDLOCK)
		       ? NULL
		       : "this process may use neither a mount namespace nor the Landlock of Linux 5.19";
}

void hiding_close(struct hiding *h)
{
	json_decref(h->hidden);
	json_decref(h->kept);
	*h = (struct hiding){0};
}
