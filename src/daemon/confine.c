#include "daemon/confine.h"

#include <config.h>
#include <errno.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/log.h"
#include "io/os/linux_abi.h"

#if defined __x86_64__
#define PROCESSOR AUDIT_ARCH_X86_64
#elif defined __aarch64__
#define PROCESSOR AUDIT_ARCH_AARCH64
#endif

#if defined PROCESSOR && !defined GW_SANITIZED

/* The last call of Linux 5.17; from about there on all processors number new ones alike. */
enum { YOUNGEST = 450 };

#define NAMESPACES                                                                                                     \
	(CLONE_NEWCGROUP | CLONE_NEWIPC | CLONE_NEWNET | CLONE_NEWNS | CLONE_NEWPID | CLONE_NEWUSER | CLONE_NEWUTS)

/* clang-format off */

/* One instruction each; a jump has the number of those that it passes over where the test fails. */
#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define WHERE(test, value, else_pass) BPF_JUMP(BPF_JMP | BPF_K | (test), (value), 0, (else_pass))
#define END(action) BPF_STMT(BPF_RET | BPF_K, (action))
#define WHERE_EQUAL(value, action) WHERE(BPF_JEQ, (value), 1), END(action)
#define NO_SUCH_CALL (SECCOMP_RET_ERRNO | ENOSYS)

static struct sock_filter program[] = {
	LOAD(arch),
	BPF_JUMP(BPF_JMP | BPF_K | BPF_JEQ, PROCESSOR, 1, 0),
	END(SECCOMP_RET_KILL_PROCESS), /* by the numbers of another processor */
	LOAD(nr),
	WHERE(BPF_JGT, YOUNGEST, 1), END(NO_SUCH_CALL),
	/* Its flags lie in memory, where no filter can see them: without it the C library takes clone. */
	WHERE_EQUAL(SYS_clone3, NO_SUCH_CALL),
	/* Threads, yes. No user namespace, in which everybody is root and the kernel's weakest parts can be reached. */
	WHERE(BPF_JEQ, SYS_clone, 4),
	LOAD(args[0]),
	WHERE(BPF_JSET, NAMESPACES, 1), END(SECCOMP_RET_TRAP),
	END(SECCOMP_RET_ALLOW),
	/* The kernel has some forty families of sockets, most of them seldom looked at. */
	WHERE(BPF_JEQ, SYS_socket, 10),
	LOAD(args[0]),
	WHERE_EQUAL(AF_UNIX, SECCOMP_RET_ALLOW),
	WHERE_EQUAL(AF_INET, SECCOMP_RET_ALLOW),
	WHERE_EQUAL(AF_INET6, SECCOMP_RET_ALLOW),
	WHERE_EQUAL(AF_NETLINK, SECCOMP_RET_ALLOW), /* the C library asks there which addresses this host has */
	END(SECCOMP_RET_TRAP),
#define GW_SYSCALL(name) WHERE_EQUAL(SYS_##name, SECCOMP_RET_ALLOW),
#define GW_SYSCALL_FAILS(name) WHERE_EQUAL(SYS_##name, SECCOMP_RET_ERRNO | EPERM),
#include "daemon/syscalls.def"
#undef GW_SYSCALL_FAILS
#undef GW_SYSCALL
	END(SECCOMP_RET_TRAP),
};

/* clang-format on */

static struct sigaction previous;

/* The call was not made. In a thread that blocks SIGSYS, the kernel ends the process without this. */
static void on_forbidden(int signo, siginfo_t *info, void *context)
{
	char number[16], pid[16];

	(void)snprintf(number, sizeof number, "%d", info->si_syscall);
	(void)snprintf(pid, sizeof pid, "%d", (int)getpid()); /* not the daemon's where a library started it */
	gw_log_output(NULL); /* The queue's lock may be held. */
	GW_LOG(seccomp_violated, "number", number, "pid", pid, "remedy",
	       "check for an intrusion; if a system library makes this call (ausyscall gives its name), set "
	       "host.seccomp = no", NULL);
	if (previous.sa_flags & SA_SIGINFO) /* crash.c */
		previous.sa_sigaction(signo, info, context);
	(void)raise(signo); /* comes when this function returns, and then nothing catches it */
}

int gw_confine(struct gw_diag *why)
{
	const struct sock_fprog filter = {sizeof program / sizeof program[0], program};
	struct sigaction sa = {.sa_sigaction = on_forbidden, .sa_flags = SA_SIGINFO | (int)SA_RESETHAND};
	/* All threads; and memory stays as fast as it is, while kernels before 5.16 slow it down for filtered
	 * processes, as some of those run foreign code. */
	unsigned flags = SECCOMP_FILTER_FLAG_TSYNC | SECCOMP_FILTER_FLAG_SPEC_ALLOW;

	(void)sigemptyset(&sa.sa_mask);
	if (sigaction(SIGSYS, &sa, &previous) || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) ||
	    syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter))
		return gw_diag_set(why, GW_EUNSUP, "the kernel rejected the seccomp filter: %s", strerror(errno));
	return 0;
}

#else

int gw_confine(struct gw_diag *why)
{
	return gw_diag_set(why, GW_EUNSUP,
			   "this build has no seccomp filter, because it is for an unsupported architecture or uses "
			   "a sanitizer");
}

#endif
