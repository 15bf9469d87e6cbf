#include "io/os/files/fs_waits.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/slist.h"
#include "base/stall.h"
#include "io/os/files/fs_os.h"

/* A thread that only wakes up to try again uses less processor time than this in a minute. */
enum { CPU_STEP_NS = 10000000, PATH_BYTES = 180 };

struct thread {
	pthread_mutex_t lock; /* over the next two */
	const char *path;     /* NULL while it waits for nothing */
	uint64_t calls;
	long id; /* 0 if it is not observed */
	clockid_t cpu_clock;
	struct gw_stall stall;
	struct thread *next;
};

static _Thread_local struct thread self = {.lock = PTHREAD_MUTEX_INITIALIZER};
static const char *own;
static atomic_uint stalled;

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER; /* over what follows */
static struct thread *threads;
static char last_mapped[PATH_BYTES], longest_path[PATH_BYTES];
static uint64_t longest_ns;

const char *gw_fs_wait_begin(const char *path)
{
	const char *outer = self.path;

	if (!self.id)
		return NULL;
	pthread_mutex_lock(&self.lock);
	self.path = path;
	self.calls++;
	pthread_mutex_unlock(&self.lock);
	return outer;
}

void gw_fs_wait_end(const char *const *outer)
{
	(void)gw_fs_wait_begin(*outer);
}

void gw_fs_waits_note_mapping(const char *path)
{
	if (!own || (!strncmp(path, own, strlen(own)) && path[strlen(own)] == '/'))
		return;
	pthread_mutex_lock(&lock);
	(void)snprintf(last_mapped, sizeof last_mapped, "%s", path);
	pthread_mutex_unlock(&lock);
}

void gw_fs_waits_enable(const char *own_directory)
{
	own = own_directory;
	gw_fs_waits_add_thread();
}

void gw_fs_waits_add_thread(void)
{
	if (!own || pthread_getcpuclockid(pthread_self(), &self.cpu_clock))
		return;
	self.id = syscall(SYS_gettid);
	pthread_mutex_lock(&lock);
	self.next = threads;
	threads = &self;
	pthread_mutex_unlock(&lock);
}

void gw_fs_waits_remove_thread(void)
{
	if (!self.id)
		return;
	pthread_mutex_lock(&lock);
	GW_SLIST_REMOVE(threads, &self);
	pthread_mutex_unlock(&lock);
}

/* A thread that waits for a page is in the state D, and one that waits for another thread is not (proc_pid_stat(5)). */
static int waits_for_page(const struct thread *t)
{
	char path[64], text[40] = "";
	const char *name_end;
	struct gw_file *f;

	(void)snprintf(path, sizeof path, "/proc/self/task/%ld/stat", t->id);
	if (gw_fs_open(gw_fs_os(), path, GW_OPEN_READ, &f))
		return 0;
	name_end = gw_fs_pread(gw_fs_os(), f, text, sizeof text - 1, 0) ? NULL : strrchr(text, ')');
	gw_fs_close(gw_fs_os(), f);
	return name_end && !strncmp(name_end, ") D", 3);
}

static uint64_t observe_thread(struct thread *t, uint64_t now_ns, char path[PATH_BYTES])
{
	struct timespec cpu = {0};
	uint64_t count;
	int waits;

	pthread_mutex_lock(&t->lock);
	waits = t->path != NULL;
	count = t->calls;
	(void)snprintf(path, PATH_BYTES, "%s", waits ? t->path : "");
	pthread_mutex_unlock(&t->lock);
	if (waits && !clock_gettime(t->cpu_clock, &cpu))
		count += ((uint64_t)cpu.tv_sec * 1000000000 + (uint64_t)cpu.tv_nsec) / CPU_STEP_NS;
	if (waits && !path[0] && count == t->stall.count)
		waits = waits_for_page(t);
	return gw_stall_observe(&t->stall, waits, count, now_ns);
}

void gw_fs_waits_observe(void)
{
	static uint64_t now_ns; /* It stands still while the whole process is stopped. */
	unsigned count = 0;

	now_ns += GW_FS_WAITS_TICK_MS * 1000000ull;
	pthread_mutex_lock(&lock);
	longest_ns = 0;
	for (struct thread *t = threads; t; t = t->next) {
		char path[PATH_BYTES];
		const uint64_t ns = observe_thread(t, now_ns, path);

		count += ns >= GW_FS_STALLED_NS;
		if (ns > longest_ns) {
			longest_ns = ns;
			memcpy(longest_path, path, sizeof path);
		}
	}
	pthread_mutex_unlock(&lock);
	stalled = count;
}

unsigned gw_fs_waits_stalled(void)
{
	return stalled;
}

uint64_t gw_fs_waits_longest_ns(char text[GW_FS_WAITS_TEXT_BYTES])
{
	uint64_t ns;

	pthread_mutex_lock(&lock);
	ns = longest_ns;
	if (text)
		(void)snprintf(text, GW_FS_WAITS_TEXT_BYTES, "no answer for %u s from %s%s",
			       (unsigned)(ns / 1000000000),
			       longest_path[0] ? "" : "a mapped file, probably in the same place as ",
			       longest_path[0]	? longest_path
			       : last_mapped[0] ? last_mapped
						: "host.state");
	pthread_mutex_unlock(&lock);
	return ns;
}
