/*
 * `godwit supervise`: starts the daemon of a host again when it dies or hangs, until it stops in order. It need not be
 * the daemon's parent. It starts a daemon only under the host's lock, so it never interferes with another command.
 */
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "base/stall.h"
#include "io/os/clock.h"
#include "io/os/sockets/seqpacket.h"
#include "tools/cli/doctor/settings.h"
#include "tools/cli/host/backoff.h"
#include "tools/cli/host/host.h"

#define HUNG_LEAST_NS (30 * SECOND_NS)
/* A longer question means that this process was frozen too. It is also the time that a crash report may take. */
#define QUESTION_NS (10 * SECOND_NS)
/* A daemon that has run for this long is not counted as failing over and over. */
#define STABLE_NS (60 * SECOND_NS)

enum { POLL_MS = 20, ASK_EVERY_MS = 2000, LOCK = STDIN_FILENO };

struct supervisor {
	struct args *a;
	const char *name;
	char run[PATH_MAX];
	struct gw_config cfg; /* as the daemon has last told */
	unsigned restarts;
	uint64_t restart_ns;
};

int supervisor_lock(const char *run)
{
	char path[PATH_MAX];
	const int fd = open(host_path(path, run, GW_HOME_SUPERVISOR), O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);

	(void)fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_RDLCK});
	return fd;
}

static void take_over(int fd, int as)
{
	if (fd >= 0 && fd != as && dup2(fd, as) >= 0)
		(void)close(fd);
}

/* The log may have been rotated since the last line. */
static void reopen_log(struct supervisor *s)
{
	struct host h;
	int fd;

	if (!host_open(&h, s->a, s->name) && !daemon_open_log(&h, &fd))
		take_over(fd, STDERR_FILENO);
	gw_log_setup(GW_LOG_WARN, strcmp(h.cfg.log_form, "json") ? GW_LOG_TEXT : GW_LOG_JSON, "godwit");
	gw_log_show_times();
	host_close(&h);
}

/* The queue of a daemon that accepts no connections fills up, also with earlier questions. */
static int is_queue_full(const char *run)
{
	char path[PATH_MAX];
	int fd, err = gw_seq_connect(host_path(path, run, "control.sock"), &fd, NULL);

	if (!err)
		(void)close(fd);
	return err == GW_EAGAIN;
}

/* Returns whether the daemon has left a question unanswered. After an answer it waits, unless the daemon ends. */
static int is_silent(struct supervisor *s)
{
	struct gw_diag ignored = {""};
	char file[PATH_MAX];
	struct control c;
	int err = control_open(&c, s->run, &ignored);

	if (err)
		return is_queue_full(s->run) && !poll(NULL, 0, ASK_EVERY_MS);
	if (!gw_home_is_supervised(s->run)) /* The file has been removed. */
		take_over(supervisor_lock(s->run), LOCK);
	err = settings_ask(&c, 0, &s->cfg, file, &ignored);
	if (err != GW_ETIMEOUT)
		(void)gw_seq_wait(c.fd, 0, ASK_EVERY_MS);
	control_close(&c);
	return err == GW_ETIMEOUT;
}

/* Returns when the process has ended. SIGABRT makes a daemon that hangs record where it does. */
static void watch(struct supervisor *s, pid_t pid)
{
	struct gw_stall stall = {0};
	uint64_t watched_ns = 0;
	int was_aborted = 0;

	for (; process_state(pid) != 'Z'; (void)poll(NULL, 0, POLL_MS)) {
		const uint64_t asked_ns = gw_clock_mono_ns();
		const int has_work = is_silent(s);
		uint64_t ns;

		watched_ns += gw_min_u64(gw_clock_mono_ns() - asked_ns, QUESTION_NS);
		ns = gw_stall_observe(&stall, has_work, 0, watched_ns);
		if (!s->cfg.limits_stall ||
		    ns < gw_max_u64(2 * s->cfg.limits_stall, HUNG_LEAST_NS) + (was_aborted ? QUESTION_NS : 0))
			continue;
		reopen_log(s);
		GW_LOG(daemon_hung, "seconds", GW_LOG_U64(ns / SECOND_NS), NULL);
		(void)kill(pid, was_aborted++ || process_state(pid) == 'T' ? SIGKILL : SIGABRT);
	}
}

static int restart(struct supervisor *s)
{
	const struct gw_diag *why = &s->a->why;
	char socket[PATH_MAX];
	struct host h;
	int err = host_open_locked(&h, s->a, s->name), started, fd;

	if (!err && host_is_new(&h))
		err = gw_diag_set(&s->a->why, GW_EINTR, "%s has been removed", h.config);
	if (!err && daemon_has_died(s->run)) {
		reopen_log(s);
		GW_LOG(daemon_died, NULL);
		s->a->why.text[0] = 0;
		err = daemon_apply_unsupervised(&h, NULL, &started);
		/* A start that fails may remove the socket, but the host is still meant to run. */
		if (err && access(host_path(socket, s->run, "control.sock"), F_OK) &&
		    !gw_seq_listen(socket, 0600, &fd, NULL))
			(void)close(fd);
	}
	host_close(&h);
	if (!ftruncate(LOCK, 0) && err && pwrite(LOCK, why->text, strlen(why->text), 0) < 0)
		GW_LOG(start_failed, "error", why->text, NULL);
	return err;
}

/* A command that has started a daemon meanwhile has either seen the lock released, or its daemon is seen here. */
static int has_stopped(const struct supervisor *s)
{
	(void)fcntl(LOCK, F_OFD_SETLK, &(struct flock){.l_type = F_UNLCK});
	return daemon_pid(s->run) <= 0;
}

/* A user who starts this command passes no lock. */
static int take_lock(const struct supervisor *s)
{
	char path[PATH_MAX];
	struct stat have, want;

	if (!gw_home_is_supervised(s->run))
		take_over(supervisor_lock(s->run), LOCK);
	else if (fstat(LOCK, &have) || stat(host_path(path, s->run, GW_HOME_SUPERVISOR), &want) ||
		 have.st_ino != want.st_ino || have.st_dev != want.st_dev)
		return gw_diag_set(&s->a->why, GW_EEXIST, "the host %s already has a supervisor", s->name);
	return 0;
}

static int run(struct args *a)
{
	struct supervisor s = {.a = a, .name = a->count ? a->pos[0] : arg_value(a, "name")};

	if (!s.name || (a->count && arg_value(a, "name")))
		return gw_diag_set(&a->why, GW_EINVAL, "name one host, as NAME or with --name");
	gw_config_defaults(&s.cfg);
	if (gw_home_linked_run(s.name, s.run))
		return gw_diag_set(&a->why, GW_ENOENT, "`godwit up` has made no host named %s", s.name);
	if (take_lock(&s))
		return GW_EEXIST;
	for (; !gw_home_linked_run(s.name, s.run) && gw_home_is_here(s.name); (void)poll(NULL, 0, POLL_MS)) {
		const uint64_t since_ns = gw_clock_mono_ns() - s.restart_ns;
		const pid_t pid = daemon_pid(s.run);

		while (waitpid(-1, NULL, WNOHANG) > 0)
			;
		a->why.text[0] = 0;
		if (pid > 0) {
			watch(&s, pid);
		} else if (!daemon_has_died(s.run)) {
			if (has_stopped(&s))
				break;
		} else if (since_ns >= backoff_ns(s.restarts)) {
			s.restarts = since_ns > STABLE_NS ? 1 : s.restarts + 1;
			if (restart(&s) == GW_EINTR)
				break;
			s.restart_ns = gw_clock_mono_ns();
		}
	}
	a->exit_code = 0;
	return 0;
}

static const struct opt opts[] = {{"name", "NAME", "the same as NAME"}, {NULL, NULL, NULL}};

const struct cmd cmd_supervise = {
	"supervise", "NAME", "start a host's daemon again whenever it dies; godwit up runs this", 0, 1, opts, run,
};
