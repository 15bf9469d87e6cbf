#include "daemon/crash.h"

#include <assert.h>
#include <config.h>
#include <dlfcn.h>
#include <errno.h>
#include <execinfo.h>
#include <link.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/time.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "base/path.h"
#include "io/os/clock.h"
#include "io/os/process/log_queue.h"
#include "io/os/threads/thread.h"

enum { FRAMES_MAX = 32, REPORT_LIMIT_S = 5 };

static struct sigaction previous[NSIG];
static pid_t daemon_pid;
static struct gw_fs *record_fs;
static struct gw_file *_Atomic record;

/* --- The record --- */

/* The file's first line is this daemon's. Its space was taken at the start, so a full disk does not lose a crash. */
static void write_own_line(const struct gw_exit *e)
{
	struct gw_file *f = record;
	char line[GW_EXIT_LINE_BYTES];

	gw_exit_format(line, e);
	if (f && getpid() == daemon_pid)
		(void)gw_fs_pwrite(record_fs, f, line, sizeof line, 0);
}

static int write_record(const char *state, const struct gw_exits *earlier)
{
	const struct gw_exit own = {.kind = GW_EXIT_RUNNING, .wall_ns = gw_clock_wall_ns(), .release = PACKAGE_VERSION};
	char lines[GW_EXITS_MAX][GW_EXIT_LINE_BYTES];
	struct gw_file *f;
	int err = gw_fs_open_in(record_fs, state, GW_EXITS_FILE, GW_OPEN_WRITE | GW_OPEN_CREATE | GW_OPEN_NOFOLLOW, &f);

	if (err)
		return err;
	record = f;
	memset(lines, '\n', sizeof lines);
	gw_exit_format(lines[0], &own);
	for (size_t i = 0; i < earlier->n && i + 1 < GW_EXITS_MAX; i++)
		gw_exit_format(lines[i + 1], &earlier->v[i]);
	return gw_fs_pwrite(record_fs, f, lines, sizeof lines, 0);
}

const struct gw_exits *gw_crash_open_record(struct gw_fs *fs, const char *state)
{
	static struct gw_exits earlier;
	const uint64_t now_ns = gw_clock_wall_ns();
	int err;

	record_fs = fs;
	gw_exits_read(&earlier, fs, state);
	for (struct gw_exit *e = earlier.v; e < earlier.v + earlier.n; e++) {
		e->wall_ns = gw_min_u64(e->wall_ns, now_ns); /* A clock that was set back must not prolong an alarm. */
		if (e->kind != GW_EXIT_RUNNING)
			continue;
		e->kind = GW_EXIT_KILLED;
		e->wall_ns = now_ns;
		GW_LOG(was_killed, NULL);
	}
	err = write_record(state, &earlier);
	if (err)
		GW_LOG(crashes_not_recorded, "state", state, "error", gw_err_text(err), NULL);
	return &earlier;
}

void gw_crash_close_record(void)
{
	struct gw_file *f = atomic_exchange(&record, NULL);
	char blank[GW_EXIT_LINE_BYTES];

	if (!f)
		return;
	memset(blank, '\n', sizeof blank);
	(void)gw_fs_pwrite(record_fs, f, blank, sizeof blank, 0);
	gw_fs_close(record_fs, f);
}

/* --- Reporting a crash. The heap may be corrupt and any lock may be held, so nothing here allocates. --- */

/* A log that nobody reads, or the lock of the dynamic linker, must not turn a crash into a hang. */
static void limit_time(void)
{
	const struct itimerval limit = {.it_value.tv_sec = REPORT_LIMIT_S};
	sigset_t alarm;

	(void)signal(SIGALRM, _exit); /* A container's first process would ignore the default action. */
	(void)sigemptyset(&alarm);
	(void)sigaddset(&alarm, SIGALRM);
	(void)sigprocmask(SIG_UNBLOCK, &alarm, NULL);
	(void)setitimer(ITIMER_REAL, &limit, NULL);
}

/* Writes each frame as FILE+0xOFFSET, which addr2line takes, innermost first. */
static void describe_stack(char *out, size_t cap)
{
	void *frames[FRAMES_MAX];
	const int count = backtrace(frames, FRAMES_MAX);
	size_t used = 0;

	for (int i = 0; i < count; i++) {
		struct link_map *object;
		const char *slash;
		Dl_info info;
		int n;

		if (!dladdr1(frames[i], &info, (void **)&object, RTLD_DL_LINKMAP))
			continue;
		slash = strrchr(object->l_name, '/');
		n = snprintf(out + used, cap - used, "%s%s+0x%zx", used ? " " : "", slash ? slash + 1 : "godwitd",
			     (size_t)((uintptr_t)frames[i] - object->l_addr));
		if ((size_t)n >= cap - used)
			break;
		used += (size_t)n;
	}
	out[used] = 0;
}

/* Only the first thread that crashes reports. Others wait here until it has ended the process. */
static void report(const char *cause)
{
	static _Thread_local int has_reported;
	static atomic_flag is_taken = ATOMIC_FLAG_INIT;
	struct gw_exit e = {.kind = GW_EXIT_CRASHED, .wall_ns = gw_clock_wall_ns(), .release = PACKAGE_VERSION};
	const struct timespec second = {1, 0};
	char thread[16] = "";

	if (has_reported++) /* A sanitizer's handler runs after ours, and calls back. */
		return;
	while (atomic_flag_test_and_set(&is_taken))
		(void)nanosleep(&second, NULL);
	limit_time();
	gw_log_output(NULL);
	(void)prctl(PR_GET_NAME, thread);
	(void)snprintf(e.cause, sizeof e.cause, "%.220s, in the thread %s", cause, thread);
	write_own_line(&e); /* Reading a damaged stack may be fatal. */
	describe_stack(e.stack, sizeof e.stack);
	write_own_line(&e);
	gw_log_queue_drain();
	GW_LOG(crashed, "cause", e.cause, "release", e.release, "stack", e.stack, NULL);
	(void)setitimer(ITIMER_REAL, &(struct itimerval){0}, NULL);
}

static void describe_signal(char *out, size_t cap, int signo, const siginfo_t *info)
{
	static const char *const names[NSIG] = {
		[SIGABRT] = "SIGABRT", [SIGBUS] = "SIGBUS", [SIGFPE] = "SIGFPE",   [SIGILL] = "SIGILL",
		[SIGSEGV] = "SIGSEGV", [SIGSYS] = "SIGSYS", [SIGTRAP] = "SIGTRAP",
	};

	if (gw_abort_cause())
		(void)snprintf(out, cap, "%s", gw_abort_cause());
	else if (info->si_code <= 0 && info->si_pid != getpid())
		(void)snprintf(out, cap, "%s was sent by process %d%s", names[signo], (int)info->si_pid,
			       signo == SIGABRT ? ", as a watchdog does to a daemon that hangs" : "");
	else if (signo == SIGABRT)
		(void)snprintf(out, cap, "a library called abort(), and the log's line before the crash may say why");
	else if (signo == SIGSYS)
		(void)snprintf(out, cap, "the seccomp filter forbids system call %d", info->si_syscall);
	else
		(void)snprintf(out, cap, "%s at address 0x%zx", names[signo], (size_t)(uintptr_t)info->si_addr);
}

static void on_fatal_signal(int signo, siginfo_t *info, void *context)
{
	char cause[256];
	sigset_t own;

	describe_signal(cause, sizeof cause, signo, info);
	report(cause);
	if (previous[signo].sa_flags & SA_SIGINFO) /* a sanitizer's */
		previous[signo].sa_sigaction(signo, info, context);
	(void)signal(signo, SIG_DFL);
	(void)sigemptyset(&own);
	(void)sigaddset(&own, signo);
	(void)sigprocmask(SIG_UNBLOCK, &own, NULL);
	(void)raise(signo);
	_exit(128 + signo); /* A container's first process survives the signals that it sends to itself. */
}

static void on_sanitizer_report(void)
{
	report("a sanitizer found the error that the log shows");
}

/* NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp): These names belong to the runtime. */
void __sanitizer_set_death_callback(void (*callback)(void)) __attribute__((weak));
void __ubsan_on_report(void);

/* GCC keeps this sanitizer in a library of its own, which does not know the callback. Its reports are fatal here. */
void __ubsan_on_report(void)
{
	on_sanitizer_report();
}

/* The C library's version prints a line that is no event of the log, and keeps the text to itself. */
void __assert_fail(const char *assertion, const char *file, unsigned line, const char *function)
{
	char cause[256];

	(void)snprintf(cause, sizeof cause, "assertion failed in %s (%s:%u): %s", function, file, line, assertion);
	gw_abort(cause);
}
/* NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */

/* libzmq's threads block all signals, and the kernel answers a blocked fault by ending the process without a handler.
 */
int pthread_sigmask(int how, const sigset_t *newmask, sigset_t *oldmask)
{
	sigset_t milder;

	if (newmask && how != SIG_UNBLOCK) {
		milder = *newmask;
		for (const int *fault = gw_thread_faults; *fault; fault++)
			(void)sigdelset(&milder, *fault);
		newmask = &milder;
	}
	return sigprocmask(how, newmask, oldmask) ? errno : 0;
}

void gw_crash_catch(void)
{
	static char signal_stack[GW_THREAD_SIGNAL_STACK_BYTES];
	struct sigaction catch = {.sa_sigaction = on_fatal_signal, .sa_flags = SA_SIGINFO | SA_ONSTACK};
	void *frame;

	daemon_pid = getpid();
	(void)backtrace(&frame, 1); /* The first call loads libgcc, which a signal handler must not do. */
	gw_thread_use_signal_stack(signal_stack);
	(void)sigfillset(&catch.sa_mask);
	for (const int *fault = gw_thread_faults; *fault; fault++)
		(void)sigaction(*fault, &catch, &previous[*fault]);
	if (__sanitizer_set_death_callback)
		__sanitizer_set_death_callback(on_sanitizer_report);
}
