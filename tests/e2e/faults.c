/*
 * What happens to a machine, for one process that loads this first (LD_PRELOAD): its clock jumps and its disk is full, as the file
 * named by GW_FAULTS says at that moment: 8 bytes, ns that the clock is ahead; 8 bytes, 1 while the disk is full, and 2 while it hangs.
 * With 3 only the syncs of stored objects' data hang, and with 4 they fail.
 * In 8 more bytes for each it notes that the process has met it. Another 8 may give the ns that the monotonic clock is ahead.
 * With GW_FULL_PATH the disk is full only for new files and folders that have those letters in their path. With GW_FULL_BYTES it is
 * full only for what is written beyond that offset of a file.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { SYNC_HANGS = 3, SYNC_FAILS };

struct faults {
	volatile int64_t ahead_ns, full, met_clock, met_full, monotonic_ahead_ns;
};

static struct faults *now(void)
{
	static struct faults none, *f;
	const char *path = getenv("GW_FAULTS");
	int fd;

	if (f || !path)
		return f ? f : &none;
	fd = (int)syscall(SYS_openat, AT_FDCWD, path, O_RDWR | O_CLOEXEC);
	f = mmap(NULL, sizeof *f, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (f == MAP_FAILED)
		abort();
	(void)close(fd);
	return f;
}

static int full(const char *path)
{
	const char *only = getenv("GW_FULL_PATH");

	if (!now()->full || now()->full >= SYNC_HANGS || (only && !strstr(path, only)) || (path[0] && getenv("GW_FULL_BYTES")))
		return 0;
	now()->met_full = 1;
	while (now()->full == 2)
		(void)usleep(10000);
	errno = ENOSPC;
	return now()->full != 0;
}

int clock_gettime(clockid_t id, struct timespec *t)
{
	int64_t ns = id == CLOCK_REALTIME ? now()->ahead_ns : id == CLOCK_MONOTONIC ? now()->monotonic_ahead_ns : 0;

	if (syscall(SYS_clock_gettime, id, t))
		return -1;
	if (ns) {
		now()->met_clock = 1;
		ns += (int64_t)t->tv_sec * 1000000000 + t->tv_nsec;
		t->tv_sec = ns / 1000000000;
		t->tv_nsec = ns % 1000000000;
	}
	return 0;
}

ssize_t pwrite(int fd, const void *p, size_t n, off_t at)
{
	const char *limit = getenv("GW_FULL_BYTES");

	return (!limit || at + (off_t)n > strtoll(limit, NULL, 10)) && full("") ? -1 : syscall(SYS_pwrite64, fd, p, n, at);
}

/* A draft is not stored yet, and its name begins with a dot. */
static int is_stored_data(int fd)
{
	char link[32], path[4096] = "";

	(void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	return readlink(link, path, sizeof path - 1) > 0 && !strcmp(strrchr(path, '/'), "/data") && !strstr(path, "/.draft");
}

int fsync(int fd)
{
	if (now()->full >= SYNC_HANGS && is_stored_data(fd)) {
		now()->met_full = 1;
		while (now()->full == SYNC_HANGS)
			(void)usleep(10000);
		errno = EIO;
		if (now()->full == SYNC_FAILS)
			return -1;
	}
	return (int)syscall(SYS_fsync, fd);
}

int mkdir(const char *path, mode_t mode)
{
	return full(path) ? -1 : (int)syscall(SYS_mkdirat, AT_FDCWD, path, mode);
}

int open(const char *path, int flags, ...)
{
	mode_t mode = 0;
	va_list more;

	if (flags & O_CREAT) {
		va_start(more, flags);
		mode = va_arg(more, mode_t);
		va_end(more);
	}
	return flags & O_CREAT && full(path) ? -1 : (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
