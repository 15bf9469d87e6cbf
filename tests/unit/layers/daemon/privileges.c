/* What godwitd gives up, and what it keeps to itself. Each try is a process of its own, since there is no way back. */
#include <config.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "daemon/confine.h"
#include "io/os/linux_abi.h"
#include "io/os/process/private.h"
#include "io/os/threads/thread.h"
#include "tests/unit/support/os.h"
#include "trust/key.h"
#include "tests/unit/support/unit.h"

static char dir[64], said[4096]; /* what the last child wrote to stderr */

/* The child's wait status. */
static int in_child(void (*run)(const void *arg), const void *arg)
{
	int out[2], status;
	size_t n = 0;
	ssize_t r;
	pid_t pid;

	ck_assert_int_eq(pipe(out), 0);
	pid = fork();
	ck_assert_int_ge(pid, 0);
	if (!pid) {
		(void)dup2(out[1], STDERR_FILENO);
		run(arg);
		_exit(0);
	}
	(void)close(out[1]);
	while ((r = read(out[0], said + n, sizeof said - 1 - n)) > 0)
		n += (size_t)r;
	said[n] = 0;
	(void)close(out[0]);
	ck_assert_int_eq(waitpid(pid, &status, 0), pid);
	return status;
}

static void confine(void)
{
	struct gw_diag why = {""};

	if (!gw_confine(&why))
		return;
	(void)fprintf(stderr, "%s\n", why.text);
	_exit(77);
}

/* Then there are system calls of its own, so no filter, which gw_confine says; mlock does nothing, and cores are huge.
 */
static int has_sanitizer(void)
{
#ifdef GW_SANITIZED
	return 1;
#else
	return 0;
#endif
}

static void *answer(void *arg)
{
	return arg;
}

static void live(const void *arg)
{
	char *p;
	pthread_t t;
	void *got = NULL;

	(void)arg;
	confine();
	p = malloc(1 << 20);
	if (!p || gw_thread_start(&t, "one", answer, p) || pthread_join(t, &got) || got != p ||
	    socket(AF_INET6, SOCK_STREAM, 0) < 0)
		_exit(1);
	free(p);
	if (syscall(SYS_clone3, NULL, 0) != -1 || errno != ENOSYS || syscall(1000) != -1 || errno != ENOSYS)
		_exit(2);
	if (syscall(SYS_mknodat, AT_FDCWD, "/tmp/none", S_IFCHR | 0600, 0) != -1 || errno != EPERM)
		_exit(3);
	/* What NVIDIA's driver may try. Each of these would succeed without the filter, or fail with another error. */
	if (chown("/nowhere", 0, 0) != -1 || errno != EPERM || kill(getpid(), 0) != -1 || errno != EPERM ||
	    execl("/nowhere", "none", NULL) != -1 || errno != EPERM ||
	    syscall(SYS_move_pages, 0, 0, NULL, NULL, NULL, 0) != -1 || errno != EPERM)
		_exit(4);
}

START_TEST(what_it_needs_goes_on_and_younger_calls_fail)
{
	int status = in_child(live, NULL);

	ck_assert_msg(WIFEXITED(status) && WEXITSTATUS(status) == (has_sanitizer() ? 77 : 0), "status %x: %s",
		      (unsigned)status, said);
}
END_TEST

struct call {
	long number, a, b;
};

static void make_call(const void *arg)
{
	const struct call *c = arg;

	confine();
	(void)syscall(c->number, c->a, c->b, 0, 0, 0, 0);
}

START_TEST(other_calls_end_it_and_are_named)
{
	static const struct call calls[] = {
		{SYS_execveat, 0, 0},
		{SYS_ptrace, 0, 0},
		{SYS_process_vm_readv, 1, 0},
		{SYS_tkill, 0, 0},
		{SYS_unshare, CLONE_NEWUSER, 0},
		{SYS_clone, CLONE_NEWUSER, 0},
		{SYS_clone, CLONE_NEWNET, 0},
		{SYS_mount, 0, 0},
		{SYS_pidfd_getfd, 0, 0},
		{SYS_setuid, 0, 0},
		{SYS_keyctl, 0, 0},
		{SYS_bpf, 0, 0},
		{SYS_io_uring_setup, 0, 0},
		{SYS_socket, AF_PACKET, SOCK_RAW},
		{SYS_socket, 38 /* AF_ALG */, SOCK_SEQPACKET},
	};

	for (size_t i = 0; !has_sanitizer() && i < sizeof calls / sizeof calls[0]; i++) {
		int status = in_child(make_call, &calls[i]);
		char number[32];

		(void)snprintf(number, sizeof number, "number=%ld ", calls[i].number);
		ck_assert_msg(WIFSIGNALED(status) && WTERMSIG(status) == SIGSYS, "call %ld: status %x", calls[i].number,
			      (unsigned)status);
		ck_assert_msg(strstr(said, number) != NULL, "call %ld: %s", calls[i].number, said);
	}
}
END_TEST

/* As libzmq's threads are. */
static void call_deaf(const void *arg)
{
	sigset_t all;

	(void)sigfillset(&all);
	(void)sigprocmask(SIG_BLOCK, &all, NULL);
	make_call(arg);
}

START_TEST(who_blocks_all_signals_is_ended_too)
{
	static const struct call call = {SYS_execveat, 0, 0};
	int status = in_child(call_deaf, &call);

	if (!has_sanitizer())
		ck_assert(WIFSIGNALED(status) && WTERMSIG(status) == SIGSYS);
}
END_TEST

/* --- secrets --- */

enum { MARK = 32 };

/* Two marks that no other memory holds: one in a secret, one outside. */
static void mark(uint8_t out[MARK], uint8_t first)
{
	for (unsigned i = 0; i < MARK; i++)
		out[i] = (uint8_t)(first ^ i * 37);
}

/* Dies as by a fault, where dumps would be allowed. */
static void die(const void *closed)
{
	const struct rlimit none = {RLIM_INFINITY, RLIM_INFINITY};
	static uint8_t *volatile other; /* The compiler would otherwise drop a mark that nothing reads. */
	uint8_t *secret;

	if (gw_trust_init() || !(secret = gw_secret_new(MARK)) || !(other = malloc(MARK)) || chdir(dir))
		_exit(1);
	mark(secret, 'S');
	mark(other, 'O');
	if (closed)
		gw_private_process();
	(void)setrlimit(RLIMIT_CORE, &none); /* may be refused once it was low: so the flag is asked for too */
	if (closed && prctl(PR_GET_DUMPABLE))
		_exit(2);
	abort();
}

/* The one file in the folder, whatever the system calls it. */
static int find_core(char path[128])
{
	DIR *d = opendir(dir);
	int found = 0;

	ck_assert_ptr_nonnull(d);
	for (struct dirent *e; !found && (e = readdir(d));)
		if (e->d_name[0] != '.')
			found = snprintf(path, 128, "%s/%.60s", dir, e->d_name) > 0;
	(void)closedir(d);
	return found;
}

static int holds(const char *file, uint8_t first)
{
	uint8_t want[MARK], *p = NULL;
	size_t n = 0, cap = 0;
	FILE *f = fopen(file, "rb");
	int found;

	ck_assert_ptr_nonnull(f);
	do {
		p = realloc(p, cap += 1 << 20);
		ck_assert_ptr_nonnull(p);
		n += fread(p + n, 1, cap - n, f);
	} while (n == cap);
	(void)fclose(f);
	mark(want, first);
	found = memmem(p, n, want, MARK) != NULL;
	free(p);
	return found;
}

START_TEST(a_core_has_no_secret_and_a_private_process_has_no_core)
{
	char path[128];
	int status = in_child(die, NULL);

	ck_assert(WIFSIGNALED(status));
	/* Where this machine writes cores into the folder. */
	if (WCOREDUMP(status) && find_core(path)) {
		ck_assert(holds(path, 'O'));
		ck_assert(!holds(path, 'S'));
		ck_assert_int_eq(unlink(path), 0);
	}
	status = in_child(die, "");
	ck_assert(WIFSIGNALED(status) && !WCOREDUMP(status) && !find_core(path));
}
END_TEST

/* The flags that the kernel has for the pages around p ("lo": locked, "dd": not in dumps). */
static int has_flag(const void *p, const char *flag)
{
	unsigned long from, to;
	char line[512];
	int here = 0, found = 0;
	FILE *f = fopen("/proc/self/smaps", "r");

	ck_assert_ptr_nonnull(f);
	while (fgets(line, sizeof line, f)) {
		if (sscanf(line, "%lx-%lx ", &from, &to) == 2)
			here = (uintptr_t)p >= from && (uintptr_t)p < to;
		else if (here && !strncmp(line, "VmFlags:", 8))
			found |= strstr(line, flag) != NULL;
	}
	(void)fclose(f);
	return found;
}

START_TEST(a_secret_is_locked)
{
	void *p;

	ck_assert_int_eq(gw_trust_init(), 0);
	ck_assert_int_eq(gw_private_memory(4096), 0);
	p = gw_secret_new(100);
	ck_assert(has_flag(p, " lo") && has_flag(p, " dd"));
	gw_secret_free(p);
}
END_TEST

static void lock_nothing(const void *arg)
{
	const struct rlimit none = {0, 0};

	(void)arg;
	/* Root may lock all it likes. */
	if (setrlimit(RLIMIT_MEMLOCK, &none) || (!geteuid() && syscall(SYS_setuid, 65534)))
		_exit(1);
	_exit(gw_private_memory(4096) == GW_ELIMIT ? 0 : 2);
}

START_TEST(a_limit_that_forbids_locking_is_noticed)
{
	ck_assert_int_eq(in_child(lock_nothing, NULL), 0);
}
END_TEST

static void name_threads(const void *arg)
{
	char path[64];

	(void)arg;
	if (!geteuid() && syscall(SYS_setuid, 65534)) /* root may write there always */
		_exit(1);
	gw_private_process();
	(void)snprintf(path, sizeof path, "/proc/self/task/%d/comm", (int)syscall(SYS_gettid));
	_exit(open(path, O_WRONLY | O_CLOEXEC) >= 0 ? 0 : 2);
}

/* NVIDIA's driver does, and gives up where it may not. */
START_TEST(a_private_process_names_its_threads)
{
	ck_assert_int_eq(in_child(name_threads, NULL), 0);
}
END_TEST

static void set_up(void)
{
	ck_assert_ptr_nonnull(temp_dir(dir));
}

static void tear_down(void)
{
	temp_dir_remove(dir);
}

static Suite *privileges(void)
{
	Suite *s = suite_create("privileges");
	TCase *t = tcase_create("calls");

	tcase_add_test(t, what_it_needs_goes_on_and_younger_calls_fail);
	tcase_add_test(t, other_calls_end_it_and_are_named);
	tcase_add_test(t, who_blocks_all_signals_is_ended_too);
	suite_add_tcase(s, t);
	t = tcase_create("secrets");
	tcase_add_checked_fixture(t, set_up, tear_down);
	tcase_add_test(t, a_private_process_names_its_threads);
	if (!has_sanitizer()) {
		tcase_add_test(t, a_core_has_no_secret_and_a_private_process_has_no_core);
		tcase_add_test(t, a_secret_is_locked);
		tcase_add_test(t, a_limit_that_forbids_locking_is_noticed);
	}
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(privileges)
