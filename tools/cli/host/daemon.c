/* Starts and stops the daemon of a host. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/publish.h"
#include "io/os/sockets/seqpacket.h"
#include "tools/cli/doctor/settings.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/host/host.h"
#include "tools/cli/keys/records.h"

enum { POLL_MS = 20, EXPLAIN_MS = 2000, STOP_MS = 120000, LOG_BYTES = 16 << 20, DIGEST_CHARS = 65 };

pid_t daemon_pid(const char *run)
{
	struct gw_seq_peer peer = {0};
	char path[PATH_MAX];
	int fd;

	if (gw_seq_connect(host_path(path, run, "control.sock"), &fd, NULL))
		return -1;
	(void)gw_seq_peer(fd, &peer);
	(void)close(fd);
	return peer.pid;
}

int daemon_has_died(const char *run)
{
	char path[PATH_MAX];

	return daemon_pid(run) < 0 && !access(host_path(path, run, "control.sock"), F_OK);
}

/* The link names the sockets of the running daemon even if host.run has been edited since it started. */
static const char *linked_run(const struct host *h, char out[PATH_MAX])
{
	return !gw_home_linked_run(h->name, out) ? out : host_path(out, h->dir, "run");
}

/* Returns -1 if nobody holds flock() on the file, and otherwise the process that has an fcntl() lock too, or 0. */
static pid_t lock_holder(const char *dir, const char *name)
{
	char path[PATH_MAX];
	struct flock lock = {.l_type = F_WRLCK};
	int fd = open(host_path(path, dir, name), O_RDWR | O_CLOEXEC), held;

	if (fd < 0)
		return -1;
	held = flock(fd, LOCK_SH | LOCK_NB) && errno == EWOULDBLOCK;
	(void)fcntl(fd, F_GETLK, &lock);
	(void)close(fd);
	return !held ? -1 : lock.l_pid > 0 ? lock.l_pid : 0;
}

int holds_state(const char *state)
{
	return lock_holder(state, "lock") >= 0;
}

int host_report_running(const char *name)
{
	char run[PATH_MAX], lock[32];
	int runs = !gw_home_linked_run(name, run) && (daemon_pid(run) >= 0 || gw_home_is_supervised(run));

	if (runs)
		(void)printf("The host %s still runs. To stop it, run: godwit down --name %s\n", name, name);
	for (unsigned gate = 0; run[0] && gate < GW_CONFIG_GATES_MAX; gate++) {
		pid_t pid;

		(void)snprintf(lock, sizeof lock, SERVE_LOCK, gate);
		pid = lock_holder(run, lock);
		if (pid > 0)
			(void)printf("The engine of %s still runs. To stop it, run: kill %d\n", name, pid);
		else if (!pid)
			(void)printf("The engine of %s still runs. Stop the `godwit serve` that runs it.\n", name);
		runs |= pid >= 0;
	}
	(void)fflush(stdout);
	return runs;
}

/* Taking the daemon's claim also waits out one that a lost machine has left behind, where the user sees it. Other
 * errors are for the daemon to report. */
int daemon_check_elsewhere(struct host *h)
{
	struct gw_diag holder = {""};
	struct gw_claim *claim = NULL;
	char path[PATH_MAX];
	int err = 0;

	/* A daemon that ends by itself, as after a revocation, closes its sockets before it frees its state. */
	for (int ms = 0; ms < GW_CLAIM_LEASE_S * 1000 && gw_home_is_here(h->name) &&
			 daemon_pid(linked_run(h, path)) < 0 && holds_state(h->cfg.host_state);
	     ms += POLL_MS)
		(void)poll(NULL, 0, POLL_MS);
	if (daemon_pid(linked_run(h, path)) >= 0)
		return 0;
	if (holds_state(h->cfg.host_state))
		err = gw_diag_set(&holder, GW_ESTATE, "it holds the lock");
	else if (!access(host_path(path, h->cfg.host_state, "claim"), F_OK))
		err = gw_claim_take(&claim, path, &holder);
	gw_claim_release(claim);
	if (err != GW_ESTATE)
		return 0;
	return gw_diag_set(&h->a->why, err,
			   "the host %s already runs on another machine that shares %s (%s); give another --name, or "
			   "run `godwit down --name %s` there",
			   h->name, h->dir, holder.text, h->name);
}

static int ask_settings(const char *run, int reload, struct gw_config *out, struct gw_diag *why)
{
	char file[PATH_MAX];
	struct control c;
	int err = control_open(&c, run, why);

	if (err)
		return err;
	err = settings_ask(&c, reload, out, file, why);
	control_close(&c);
	return err;
}

/* A process that has ended stays a zombie in a container without an init, so its id cannot tell that it is gone. */
int process_state(pid_t pid)
{
	char text[PROCESS_STAT_BYTES];
	const char *state = process_stat(pid, text);

	return state ? state[0] : kill(pid, 0) ? 'Z' : 'R';
}

int daemon_signal(struct host *h, pid_t *pid)
{
	char run[PATH_MAX];

	*pid = daemon_pid(linked_run(h, run));
	if (*pid < 0 || (*pid && !kill(*pid, SIGTERM) && (!kill(*pid, SIGCONT) || errno == ESRCH)))
		return 0;
	return gw_diag_set(&h->a->why, GW_EACCESS,
			   "cannot stop the daemon of %s, because it runs in another container or as another user",
			   h->name);
}

int daemon_await_end(struct host *h, pid_t pid)
{
	const int64_t limit_ms = STOP_MS + (int64_t)(h->cfg.host_stop_wait / 1000000);
	char run[PATH_MAX], socket[PATH_MAX];

	for (int waited = 0; pid >= 0 && (process_state(pid) != 'Z' || holds_state(h->cfg.host_state));
	     waited += POLL_MS) {
		if (waited == EXPLAIN_MS && !h->a->quiet)
			(void)fprintf(stderr,
				      "godwit: waiting for %s to stop, which lets its requests finish first%s\n",
				      h->name, ending_signal() ? "; Ctrl-C stops it at once" : "");
		if (ending_is_urgent() && process_state(pid) != 'Z')
			(void)kill(pid, SIGTERM);
		if (waited > limit_ms)
			return gw_diag_set(&h->a->why, GW_ETIMEOUT,
					   "the daemon of %s (process %d) does not stop; see `godwit logs --name %s`",
					   h->name, (int)pid, h->name);
		(void)poll(NULL, 0, POLL_MS);
	}
	if (pid > 0)
		(void)waitpid(pid, NULL, WNOHANG);
	if (daemon_has_died(linked_run(h, run))) /* The supervisor would start it again. */
		(void)unlink(host_path(socket, run, "control.sock"));
	for (int waited = 0; waited < EXPLAIN_MS && gw_home_is_supervised(run); waited += POLL_MS)
		(void)poll(NULL, 0, POLL_MS);
	return 0;
}

int daemon_stop(struct host *h)
{
	pid_t pid;
	const int err = daemon_signal(h, &pid);

	return err ? err : daemon_await_end(h, pid);
}

/* The daemon of the same installation comes first: beside this program, in ../sbin, or in the build directory. */
static const char *find_program(char path[PATH_MAX])
{
	static const char *const places[] = {"godwitd", "../sbin/godwitd", "../src/daemon/godwitd"};
	char self[PATH_MAX] = "";
	char *slash = readlink("/proc/self/exe", self, sizeof self - 1) > 0 ? strrchr(self, '/') : NULL;

	for (size_t i = 0; slash && i < sizeof places / sizeof places[0]; i++) {
		*slash = 0;
		if (!access(host_path(path, self, places[i]), X_OK))
			return path;
	}
	return "godwitd";
}

/* Two builds may have one release number, and the daemon hides its /proc/PID/exe. So the link "program" records the
 * digest of what was started. It is all zeros for a program that cannot be read. */
static const char *describe_program(const struct host *h, char out[DIGEST_CHARS])
{
	struct args quiet = {.fs = h->a->fs};
	struct gw_digest digest = {0};
	char path[PATH_MAX];
	uint8_t *p;
	size_t n;

	if (!gw_trust_init() && find_program(path) == path && !record_read(&quiet, path, INT_MAX, &p, &n)) {
		gw_digest_of(p, n, &digest);
		free(p);
	}
	return gw_hex(out, digest.b, sizeof digest.b);
}

static int runs_another_program(const struct host *h)
{
	char path[PATH_MAX], started[DIGEST_CHARS] = "", installed[DIGEST_CHARS];

	return readlink(host_path(path, h->dir, "program"), started, sizeof started - 1) < 0 ||
	       strcmp(started, describe_program(h, installed)) != 0;
}

static void exec_daemon(const struct host *h, int with_token)
{
	char path[PATH_MAX], name[] = "godwitd", config[] = "--config", join[] = "--join=-", only[] = "--join-only",
			     file[PATH_MAX];
	char *argv[] = {name, config, file, with_token ? join : NULL, h->joins_only ? only : NULL, NULL};

	memcpy(file, h->config, sizeof file);
	(void)execvp(find_program(path), argv);
}

/* Leaves only the standard streams open. closefrom() would need glibc 2.34. */
static void close_inherited_files(void)
{
	DIR *dir = opendir("/proc/self/fd");

	if (!dir)
		return;
	for (const struct dirent *entry; (entry = readdir(dir));) {
		int fd = (int)strtol(entry->d_name, NULL, 10);

		if (fd > STDERR_FILENO && fd != dirfd(dir))
			(void)close(fd);
	}
	(void)closedir(dir);
}

/* Runs in a child that outlives the command. */
static void detach(int in, int log)
{
	if (setsid() < 0 || in < 0 || dup2(in, STDIN_FILENO) < 0 || dup2(log, STDOUT_FILENO) < 0 ||
	    dup2(log, STDERR_FILENO) < 0 || chdir("/"))
		_exit(1);
	/* A caller that waits for the end of a pipe must not wait for the daemon. */
	close_inherited_files();
	(void)unsetenv("NOTIFY_SOCKET");
}

/* The token goes through standard input, so that it is on no command line. */
static void become_daemon(const struct host *h, int log, const char *token)
{
	int in = token ? memfd_create("token", 0) : open("/dev/null", O_RDONLY);

	if (token && pwrite(in, token, strlen(token), 0) < 0)
		_exit(1);
	detach(in, log);
	(void)setenv("GODWIT_LOG_FILE", h->log, 1);
	exec_daemon(h, token != NULL);
	(void)fprintf(stderr, "cannot run godwitd: %s\n", strerror(errno));
	_exit(1);
}

int daemon_open_log(struct host *h, int *fd)
{
	char old[PATH_MAX];
	struct stat st;

	if (!stat(h->log, &st) && st.st_size > LOG_BYTES)
		(void)gw_publish_move(h->a->fs, h->log, host_path(old, h->dir, "godwitd.log.1"), NULL);
	*fd = open(h->log, O_RDWR | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
	return *fd < 0 ? gw_diag_set(&h->a->why, GW_EIO, "cannot write %s: %s", h->log, strerror(errno)) : 0;
}

/* Finds the error in the daemon's last words, in either form of the log. */
static void cause_in(char *text, char *out, size_t cap)
{
	char *line = strstr(text, "start_failed"), *quoted;
	json_t *doc;

	if (!line)
		line = text + strlen(text);
	while (line > text && line[-1] != '\n')
		line--;
	line[strcspn(line, "\n")] = 0;
	quoted = strstr(line, "error=\"");
	doc = json_loads(quoted ? quoted + strlen("error=") : line, JSON_DECODE_ANY | JSON_DISABLE_EOF_CHECK, NULL);
	if (json_is_string(json_is_object(doc) ? json_object_get(doc, "error") : doc))
		(void)snprintf(out, cap, "%s",
			       json_string_value(json_is_object(doc) ? json_object_get(doc, "error") : doc));
	else
		(void)snprintf(out, cap, "%.*s", (int)cap - 1, line[0] ? line : "it logged no cause");
	json_decref(doc);
}

/* Reports the cause that the daemon logged, and takes over its exit code. */
static int report_failure(struct host *h, int log, off_t from, int status)
{
	char text[16384] = "", cause[sizeof h->a->why.text];
	ssize_t n = pread(log, text, sizeof text - 1, from);

	while (n > 0 && text[n - 1] == '\n')
		text[--n] = 0;
	if (WIFSIGNALED(status))
		(void)snprintf(cause, sizeof cause, "it was ended by signal %d", WTERMSIG(status));
	else
		cause_in(text, cause, sizeof cause);
	h->a->exit_code = WIFEXITED(status) && WEXITSTATUS(status) ? WEXITSTATUS(status) : 1;
	return gw_diag_set(
		&h->a->why, GW_ESTATE, "the daemon did not start: %s%s (see `godwit logs --name %s`)", cause,
		h->a->exit_code == gw_err_exit_code(GW_EUNREACH)
			? "; check that the trainer's host or its relay is up, and that the token is of the mesh that "
			  "runs there now"
			: "",
		h->name);
}

static volatile sig_atomic_t interrupted;

static void on_signal(int signo)
{
	interrupted = signo;
}

/* The daemon answers a request only after everything has started. A signal ends the wait and the daemon, even if that
 * has answered meanwhile. A command that ends in order keeps its own handlers, and only its second signal does so. */
static int await_start(struct host *h, pid_t pid, int log, off_t from)
{
	struct gw_diag ignored = {""};
	bool has_ended = false;
	int status = 0;

	while (!interrupted && !ending_is_urgent()) {
		has_ended = waitpid(pid, &status, WNOHANG) == pid;
		if (has_ended ||
		    (daemon_pid(h->cfg.host_run) == pid && !ask_settings(h->cfg.host_run, 0, NULL, &ignored)))
			break;
		(void)poll(NULL, 0, POLL_MS);
	}
	if (has_ended)
		return h->joins_only && !status ? 0 : report_failure(h, log, from, status);
	if (!interrupted && !ending_is_urgent())
		return 0;
	(void)kill(pid, SIGKILL);
	(void)waitpid(pid, NULL, 0);
	return gw_diag_set(&h->a->why, GW_EINTR, "interrupted");
}

static int start(struct host *h, const char *token)
{
	const struct sigaction catch = {.sa_handler = on_signal}, *own = ending_is_caught() ? NULL : &catch;
	int log, err = daemon_open_log(h, &log);
	char link[PATH_MAX], program[DIGEST_CHARS];
	struct sigaction old_int, old_term;
	off_t from;
	pid_t pid;

	if (err)
		return err;
	from = lseek(log, 0, SEEK_END);
	(void)fflush(NULL);
	/* From the fork on, a signal must not leave a daemon that `down` cannot find, because it has no socket yet. */
	interrupted = 0;
	(void)sigaction(SIGINT, own, &old_int);
	(void)sigaction(SIGTERM, own, &old_term);
	pid = fork();
	if (!pid)
		become_daemon(h, log, token);
	if (!h->joins_only)
		(void)gw_publish_link(h->a->fs, describe_program(h, program), host_path(link, h->dir, "program"), NULL);
	err = pid < 0 ? gw_diag_set(&h->a->why, GW_ENOMEM, "cannot start a process: %s", strerror(errno))
		      : await_start(h, pid, log, from);
	(void)sigaction(SIGINT, &old_int, NULL);
	(void)sigaction(SIGTERM, &old_term, NULL);
	(void)close(log);
	return err;
}

/* Keeps the first error. */
static void roll_back(struct host *h, int was_running)
{
	struct gw_diag why = h->a->why;
	int code = h->a->exit_code;

	if (!host_restore(h) && was_running && !host_save(h) && !start(h, NULL))
		(void)fprintf(stderr, "%s runs again with its previous configuration.\n", h->name);
	h->a->why = why;
	h->a->exit_code = code;
}

int daemon_apply_unsupervised(struct host *h, const char *token, int *started)
{
	struct gw_diag ignored = {""};
	struct gw_config now;
	char run[PATH_MAX];
	int was_running = daemon_pid(linked_run(h, run)) >= 0, keep, err;

	*started = 0;
	err = daemon_check_elsewhere(h);
	if (!err)
		err = gw_config_check(&h->cfg, &h->a->why);
	if (!err)
		err = gw_config_check_sockets(&h->cfg, &h->a->why);
	if (err)
		return err;
	ports_reserve(h);
	keep = was_running && !ask_settings(run, 0, &now, &ignored) && !gw_config_reload(&now, &h->cfg, &ignored);
	if (was_running && !keep && !h->a->quiet)
		(void)fprintf(stderr, "godwit: restarting the daemon of %s, because its configuration has changed\n",
			      h->name);
	if (keep && h->upgrades && daemon_pid(run) > 0 && runs_another_program(h)) {
		(void)fprintf(stderr,
			      "godwit: restarting the daemon of %s, because another godwitd has been installed; "
			      "engines and trainers keep their Godwit until you restart them\n",
			      h->name);
		keep = 0;
	}
	err = was_running && !keep ? daemon_stop(h) : 0;
	if (err)
		return err;
	err = host_save(h);
	if (!err)
		err = keep ? ask_settings(run, 1, NULL, &h->a->why) : start(h, token);
	if (err)
		roll_back(h, was_running && !keep);
	*started = !err && !keep;
	return err;
}

/* The supervisor inherits its lock as standard input, so that it holds the lock from the start. */
void daemon_supervise(struct host *h)
{
	char run[PATH_MAX], self[PATH_MAX] = "";
	int lock, log;

	if (gw_home_is_supervised(linked_run(h, run)) || readlink("/proc/self/exe", self, sizeof self - 1) <= 0 ||
	    daemon_open_log(h, &log))
		return;
	lock = supervisor_lock(run);
	(void)fflush(NULL);
	if (!fork()) {
		detach(lock, log);
		(void)execl(self, "godwit", "supervise", h->name, (char *)NULL);
		_exit(1);
	}
	gw_seq_close_fds((int[]){lock, log}, 2);
}

/* A daemon that was rolled back needs a supervisor too. */
int daemon_apply(struct host *h, const char *token, int *started)
{
	const int err = daemon_apply_unsupervised(h, token, started);
	char run[PATH_MAX];

	if (daemon_pid(linked_run(h, run)) > 0)
		daemon_supervise(h);
	return err;
}
