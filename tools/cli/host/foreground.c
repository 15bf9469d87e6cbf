/* `godwit up --foreground`: stands for the daemon, also across the restarts that its supervisor and other commands
 * make. */
#include <poll.h>
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tools/cli/host/ending.h"
#include "tools/cli/host/host.h"
#include "tools/cli/host/log_reader.h"

enum { POLL_MS = 200 };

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
	struct log_reader reader;
	int err = 0;

	log_reader_init(&reader, log, from);
	(void)fflush(stdout);
	ending_catch();
	while ((!ending_signal() && !gw_home_linked_run(name, run) && daemon_pid(run) >= 0) ||
	       !is_over(a, name, &err)) {
		(void)log_reader_copy(&reader, STDERR_FILENO);
		while (waitpid(-1, NULL, WNOHANG) > 0) /* As a container's first process, it inherits orphans. */
			;
		(void)poll(NULL, 0, POLL_MS);
	}
	(void)log_reader_copy(&reader, STDERR_FILENO);
	log_reader_close(&reader);
	return err;
}
