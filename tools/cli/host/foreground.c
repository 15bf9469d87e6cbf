/* `godwit up --foreground`: stands for the daemon, also across the restarts that its supervisor and other commands
 * make. */
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tools/cli/host/ending.h"
#include "tools/cli/host/host.h"

enum { POLL_MS = 200 };

static void copy_rest(int fd, off_t *at)
{
	char text[4096];

	for (ssize_t n; (n = pread(fd, text, sizeof text, *at)) > 0; *at += n)
		(void)fwrite(text, 1, (size_t)n, stderr);
}

/* Copies what the daemon has logged since `*at`. The file stays open, so that a rotation loses no lines. */
static void copy_log(const char *path, off_t *at)
{
	static int previous = -1;
	const int fd = open(path, O_RDONLY | O_CLOEXEC);
	struct stat st, old;

	if (previous >= 0)
		copy_rest(previous, at);
	if (fd < 0)
		return;
	if (!fstat(fd, &st) &&
	    (st.st_size < *at || (previous >= 0 && !fstat(previous, &old) && old.st_ino != st.st_ino)))
		*at = 0;
	if (previous >= 0)
		(void)close(previous);
	previous = fd;
	copy_rest(fd, at);
}

/* A command that restarts the daemon holds the host's lock until the new one runs. */
static int is_over(struct args *a, const char *name, int *err)
{
	char run[PATH_MAX];
	struct host h;
	int over;

	(void)host_open_locked(&h, a, name);
	a->why.text[0] = 0;
	(void)gw_home_linked_run(name, run);
	over = ending_signal() || (daemon_pid(run) < 0 && !holds_state(h.cfg.host_state) &&
				   !(daemon_has_died(run) && gw_home_is_supervised(run)));
	if (ending_signal())
		*err = daemon_stop(&h);
	else if (over && daemon_has_died(run))
		*err = gw_diag_set(&a->why, GW_ESTATE, "the daemon has crashed or was killed");
	host_close(&h);
	return over;
}

int foreground(struct args *a, const char *name, const char *log, off_t from)
{
	char run[PATH_MAX];
	int err = 0;

	(void)fflush(stdout);
	ending_catch();
	while ((!ending_signal() && !gw_home_linked_run(name, run) && daemon_pid(run) >= 0) ||
	       !is_over(a, name, &err)) {
		copy_log(log, &from);
		while (waitpid(-1, NULL, WNOHANG) > 0) /* As a container's first process, it inherits orphans. */
			;
		(void)poll(NULL, 0, POLL_MS);
	}
	copy_log(log, &from);
	return err;
}
