/* Lets other commands see whether `godwit serve` runs. */
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>

#include "tools/cli/host/host.h"

int serve_runs(const char *run, unsigned gate)
{
	struct flock lock = {.l_type = F_WRLCK};
	char name[32], path[PATH_MAX];
	int fd, is_locked;

	(void)snprintf(name, sizeof name, SERVE_LOCK, gate);
	fd = open(host_path(path, run, name), O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return 0;
	is_locked = !fcntl(fd, F_GETLK, &lock) && lock.l_type != F_UNLCK;
	(void)close(fd);
	return is_locked;
}
