/*
 * Makes a process that loads this first (LD_PRELOAD) behave as on one node of a cluster with a shared file system. Its
 * machine is named $GW_NODE. flock keeps nobody out: it fails with the errno in $GW_FLOCK_ERRNO, or else succeeds.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <unistd.h>

int flock(int fd, int operation)
{
	const char *number = getenv("GW_FLOCK_ERRNO");

	(void)fd;
	(void)operation;
	errno = number ? (int)strtol(number, NULL, 10) : 0;
	return errno ? -1 : 0;
}

int gethostname(char *name, size_t len)
{
	const char *node = getenv("GW_NODE");

	return snprintf(name, len, "%s", node ? node : "node") < 0 ? -1 : 0;
}
