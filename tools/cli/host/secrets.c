/* Finds a place for a host's secrets if its directory is on a volume that ignores permissions. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/publish.h"
#include "tools/cli/host/host.h"

/* Returns 1 if a private file there is open to others, 0 if it is not, and -1 if none can be made. */
static int exposes_files(const char *dir)
{
	char path[PATH_MAX];
	struct stat st;
	int fd, result;

	(void)host_path(path, dir, ".probe-XXXXXX");
	fd = mkstemp(path);
	if (fd < 0)
		return -1;
	result = fstat(fd, &st) ? -1 : (st.st_mode & 077) != 0;
	(void)close(fd);
	(void)unlink(path);
	return result;
}

static int is_private_dir(const char *path)
{
	struct stat st;

	return !lstat(path, &st) && S_ISDIR(st.st_mode) && st.st_uid == geteuid() && !(st.st_mode & 077);
}

static int make_private_dir(struct host *h, const char *parent, const char *name)
{
	if (!parent || parent[0] != '/' || exposes_files(parent))
		return 0;
	(void)mkdir(host_path(h->secrets, parent, name), 0700);
	return is_private_dir(h->secrets);
}

/* Whoever can reach the sockets controls the daemon, so they leave the volume too. */
static int move_secrets(struct host *h)
{
	char name[64], run[PATH_MAX], link[PATH_MAX];
	int err;

	host_short_run(h, run);
	(void)snprintf(name, sizeof name, SECRETS_PREFIX "%.32s", strchr(run, '-') + 1);
	if (!make_private_dir(h, getenv("HOME"), name) && !make_private_dir(h, "/var/tmp", name))
		return gw_diag_set(
			&h->a->why, GW_EACCESS,
			"other users can read every file in %s, and neither the home directory nor /var/tmp can hold "
			"the keys; set HOME to a local directory",
			h->dir);
	(void)host_path(h->keys, h->secrets, "keys");
	(void)fprintf(stderr, "godwit: files in %s cannot be private, so the keys are in %s%s\n", h->dir, h->secrets,
		      arg_value(h->a, "publish") ? "; keep a copy if that disk may be erased" : "");
	err = HOST_SET(h, host_identity, "%s/host.key", h->secrets);
	if (!err) /* A serving host that loses its key then joins again, and keeps its checkpoints. */
		err = HOST_SET(h, trust_certificate, "%s/member", h->secrets);
	if (!err)
		err = HOST_SET(h, host_run, "%s", run);
	if (!err && (arg_value(h->a, "publish") || h->cfg.publish_policy[0]))
		err = gw_publish_link(h->a->fs, h->keys, host_path(link, h->dir, "keys"), &h->a->why);
	return err;
}

int secrets_place(struct host *h)
{
	char path[PATH_MAX];
	const int has_moved = strcmp(h->secrets, h->dir) != 0;
	const int has_secrets = has_moved && !access(h->secrets, F_OK);
	const int has_root = h->cfg.trust_root[0] || !access(host_path(path, h->cfg.host_state, "root"), F_OK);
	int err;

	if (has_secrets && !is_private_dir(h->secrets)) /* Anybody can take the name once /var/tmp has been cleaned. */
		return gw_diag_set(&h->a->why, GW_EACCESS,
				   "%s is for this host's keys, so it must be your own directory, with mode 0700",
				   h->secrets);
	if (!host_is_new(h) && (!has_moved || (has_secrets && has_root)))
		return 0;
	if (readlink(host_path(path, h->dir, "keys"), (char[1]){0}, 1) > 0 && access(path, F_OK) && has_root)
		return gw_diag_set(&h->a->why, GW_ENOENT,
				   "the mesh's keys, to which %s/keys leads, are gone; restore them, or give another "
				   "--name to make a new mesh",
				   h->dir);
	(void)snprintf(path, sizeof path, "%s", h->cfg.host_state);
	while (access(path, F_OK) && strrchr(path, '/')) /* A command that fails is to leave no directory behind. */
		*strrchr(path, '/') = 0;
	if (!has_moved && exposes_files(path) <= 0)
		return 0;
	err = host_make_state(h);
	if (!err)
		err = move_secrets(h);
	if (!err && !has_root) /* A host whose volume has been erased must join again. */
		(void)unlink(h->cfg.trust_certificate);
	return err;
}
