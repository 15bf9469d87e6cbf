/*
 * Takes back the group's access to a host's own files. Kubernetes's fsGroup grants that at every mount of a volume, and
 * the daemon refuses a key that the group can read.
 *
 * Only what `godwit up` has made is changed, and it only loses permissions. What cannot be changed is left to the
 * checks that follow, which name the file.
 */
#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tools/cli/host/host.h"

static int has_suffix(const char *name, const char *suffix)
{
	const size_t n = strlen(name), m = strlen(suffix);

	return n > m && !strcmp(name + n - m, suffix);
}

static int is_secret_name(const char *name)
{
	if (has_suffix(name, ".key") || has_suffix(name, ".token"))
		return 1;
	return !strcmp(name, "publish.secret") || !strcmp(name, "cluster");
}

static int may_revoke(const struct stat *st, mode_t bits)
{
	if (st->st_uid != geteuid())
		return 0;
	/* A mount grants other users nothing. If they have had the same access, the user must hear of that. */
	if (st->st_mode & (bits >> 3))
		return 0;
	/* A second name could be that of a file elsewhere. */
	return S_ISDIR(st->st_mode) || (S_ISREG(st->st_mode) && st->st_nlink == 1);
}

/* Returns whether the group had any of those bits, and has lost them. It follows no link, and changes the very file
 * that it has examined, because the group can still rename files. */
static int revoke_bits(int directory, const char *name, mode_t bits)
{
	const int fd = openat(directory, name, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
	struct stat st;
	int has_revoked = 0;

	if (fd < 0)
		return 0;
	if (!fstat(fd, &st) && (st.st_mode & bits) && may_revoke(&st, bits)) {
		/* Some file systems accept a mode and ignore it. */
		if (!fchmod(fd, st.st_mode & 07777 & ~bits) && !fstat(fd, &st))
			has_revoked = !(st.st_mode & bits);
	}
	(void)close(fd);
	return has_revoked;
}

/* Returns the number of secrets that it has made private. The group may go on reading the directory, through which an
 * engine may reach its checkpoint, but it can no longer replace the secrets. */
static unsigned tighten_directory(const char *path)
{
	const struct dirent *entry;
	unsigned count = 0;
	DIR *directory;

	(void)revoke_bits(AT_FDCWD, path, S_IWGRP);
	directory = opendir(path);
	if (!directory)
		return 0;
	while ((entry = readdir(directory)))
		if (is_secret_name(entry->d_name))
			count += (unsigned)revoke_bits(dirfd(directory), entry->d_name, S_IRWXG);
	(void)closedir(directory);
	return count;
}

void host_tighten(const struct host *h, const char *state)
{
	char path[PATH_MAX];
	unsigned count = tighten_directory(h->dir);

	(void)revoke_bits(AT_FDCWD, h->config, S_IWGRP);
	if (strcmp(h->secrets, h->dir)) {
		(void)revoke_bits(AT_FDCWD, h->secrets, S_IRWXG);
		count += tighten_directory(h->secrets);
	}
	count += tighten_directory(h->keys);
	if (snprintf(path, sizeof path, "%s/state", h->dir) < PATH_MAX)
		count += tighten_directory(path);
	/* A state directory elsewhere is the user's, but the key in it is the host's. */
	if (state && snprintf(path, sizeof path, "%s/host.key", state) < PATH_MAX)
		count += (unsigned)revoke_bits(AT_FDCWD, path, S_IRWXG);
	if (count)
		(void)fprintf(
			stderr,
			"godwit: the group could read %u secret file%s of %s, as Kubernetes's fsGroup allows at each "
			"mount; %s private again\n",
			count, count == 1 ? "" : "s", h->name, count == 1 ? "it is" : "they are");
}
