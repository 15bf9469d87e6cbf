/* Linked into godwit and godwitd with --wrap, for tests/e2e/doctor.py: clock and disk are as the environment says. */
#include <stdint.h>
#include <stdlib.h>
#include <sys/statfs.h>
#include <sys/timex.h>

uint64_t __real_gw_clock_wall_ns(void), __wrap_gw_clock_wall_ns(void);
int __wrap_adjtimex(struct timex *t);
int __wrap_statfs(const char *path, struct statfs *fs);

static long long told(const char *name, long long otherwise)
{
	const char *text = getenv(name);

	return text ? strtoll(text, NULL, 0) : otherwise;
}

uint64_t __wrap_gw_clock_wall_ns(void)
{
	return __real_gw_clock_wall_ns() + (uint64_t)(told("AHEAD_S", 0) * 1000000000);
}

int __wrap_adjtimex(struct timex *t)
{
	(void)t;
	return told("UNSYNCHRONISED", 0) ? TIME_ERROR : TIME_OK;
}

int __wrap_statfs(const char *path, struct statfs *fs)
{
	(void)path;
	*fs = (struct statfs){
		.f_type = (int)told("FS_TYPE", 0), .f_bsize = 1 << 20, .f_bavail = (unsigned)told("FREE_MIB", 4096)};
	return 0;
}
