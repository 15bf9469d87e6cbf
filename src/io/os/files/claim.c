#include "io/os/files/claim.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/log.h"
#include "base/publish.h"
#include "base/slist.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "io/os/files/home.h"
#include "io/os/process/log_queue.h"
#include "io/os/threads/thread.h"

#define FREE "free"

enum { RENEW_MS = 1000, POLL_MS = 50, CREATE_TRIES = 3, NAME_BYTES = NAME_MAX + 1 };

/* The file's name is "MACHINE,BOOT-NAMESPACE,PID,START,COUNTER". Process ids can be compared only between holders
 * whose first two fields, the scope, are equal. */
struct gw_claim {
	struct gw_claim *next;
	char path[PATH_MAX - NAME_BYTES], scope[GW_HOME_NAME + 64], name[NAME_BYTES];
	uint64_t started, counter;
	pthread_t thread;
	int stop; /* an eventfd */
};

/* Guards the list, and the name and counter of each claim in it. */
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct gw_claim *held;

/* --- who holds it --- */

static void read_text(const char *path, char *text, size_t cap)
{
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	ssize_t n = fd < 0 ? 0 : read(fd, text, cap - 1);

	text[n > 0 ? n : 0] = 0;
	if (fd >= 0)
		(void)close(fd);
}

uint64_t gw_process_stat(long pid, enum gw_process_field number)
{
	char path[64], text[1024];
	const char *field;

	(void)snprintf(path, sizeof path, pid ? "/proc/%ld/stat" : "/proc/self/stat", pid);
	read_text(path, text, sizeof text);
	field = strrchr(text, ')');
	if (field && !strncmp(field, ") Z", 3))
		return UINT64_MAX;
	for (int i = 2; field && i < (int)number; i++)
		field = strchr(field + 1, ' ');
	return field ? strtoull(field, NULL, 10) : 0;
}

/* The systemd unit hides the boot id, so the machine id stands in for it. A process that can read neither gets a scope
 * that no other has. */
static void identify(struct gw_claim *c)
{
	char machine[GW_HOME_NAME], boot[37];
	struct stat ns;

	c->counter = gw_fs_nonce(gw_fs_os());
	c->started = gw_process_stat(getpid(), GW_PROCESS_START_TICKS);
	gw_home_machine(machine);
	read_text("/proc/sys/kernel/random/boot_id", boot, sizeof boot);
	if (!boot[0])
		read_text("/etc/machine-id", boot, sizeof boot);
	boot[strspn(boot, "0123456789abcdef-")] = 0;
	(void)snprintf(c->scope, sizeof c->scope, "%s,%s-%" PRIx64 ",", machine, boot,
		       boot[0] && !stat("/proc/self/ns/pid", &ns) ? (uint64_t)ns.st_ino : c->counter);
}

static int is_abandoned(const struct gw_claim *c, const char *name)
{
	uint64_t started;
	char *end;
	long pid;

	if (strncmp(name, c->scope, strlen(c->scope)) != 0)
		return !strcmp(name, FREE);
	pid = strtol(name + strlen(c->scope), &end, 10);
	started = gw_process_stat(pid, GW_PROCESS_START_TICKS);
	if (started)
		return *end == ',' && started != strtoull(end + 1, NULL, 10);
	errno = 0;
	return getpriority(PRIO_PROCESS, (id_t)pid) == -1 && errno == ESRCH;
}

static const char *describe(const char *name, struct gw_diag *out)
{
	const char *scope = strchr(name, ','), *pid = scope ? strchr(scope + 1, ',') : NULL;

	(void)snprintf(out->text, sizeof out->text, "process %ld on %.*s", pid ? strtol(pid + 1, NULL, 10) : 0,
		       (int)strcspn(name, ","), name);
	return out->text;
}

/* --- the file --- */

static const char *file_path(char out[PATH_MAX], const struct gw_claim *c, const char *name)
{
	(void)snprintf(out, PATH_MAX, "%s/%s", c->path, name);
	return out;
}

static int look_up(const struct gw_claim *c, const char *name)
{
	char path[PATH_MAX];
	struct gw_stat st;

	return gw_fs_stat(gw_fs_os(), file_path(path, c, name), &st);
}

/* Over NFS, a rename whose reply was lost reports an error although it has happened (rename(2), "Bugs"). */
static int rename_file(const struct gw_claim *c, const char *from, const char *to)
{
	char from_path[PATH_MAX], to_path[PATH_MAX];
	int err = gw_fs_rename(gw_fs_os(), file_path(from_path, c, from), file_path(to_path, c, to));

	return err && look_up(c, to) ? err : 0;
}

/* Gives the file this process's next name. Returns GW_ENOENT if it no longer has the name `from`. */
static int advance(struct gw_claim *c, const char *from)
{
	char name[NAME_BYTES];
	int err;

	(void)snprintf(name, sizeof name, "%s%ld,%" PRIu64 ",%016" PRIx64, c->scope, (long)getpid(), c->started,
		       ++c->counter);
	err = rename_file(c, from, name);
	if (!err)
		memcpy(c->name, name, sizeof name);
	return err;
}

/* A directory cannot be renamed over one that has a file, so only one of several processes creates the claim. */
static int create(const struct gw_claim *c, struct gw_diag *why)
{
	struct gw_fs *fs = gw_fs_os();
	char path[PATH_MAX];
	struct gw_publish p = {0};
	int err;

	(void)rmdir(c->path);
	err = gw_publish_begin_dir(&p, fs, c->path, why);
	if (err)
		return err;
	(void)snprintf(path, sizeof path, "%s/" FREE, p.temp);
	err = gw_publish_bytes(fs, path, 0, "", 0, why);
	if (!err)
		return gw_publish_commit(&p, why);
	gw_publish_abort(&p);
	return err;
}

struct listing {
	char first[NAME_BYTES];
	unsigned count;
};

static int note_name(void *ctx, const char *name)
{
	struct listing *l = ctx;

	if (name[0] != '.' && !l->count++)
		(void)snprintf(l->first, sizeof l->first, "%s", name);
	return 0;
}

/* Creating fails if another process is quicker, and a listing may miss a file that is being renamed. */
static int list(const struct gw_claim *c, struct listing *l, struct gw_diag *why)
{
	struct gw_diag cause = {""};
	int err = 0;

	for (int tries = 0; tries <= CREATE_TRIES; tries++) {
		l->count = 0;
		err = gw_fs_list(gw_fs_os(), c->path, note_name, l);
		if (l->count)
			return 0;
		if (err && err != GW_ENOENT)
			return gw_diag_set(why, err, "cannot read %s: %s", c->path, gw_err_text(err));
		cause.text[0] = 0;
		err = create(c, &cause);
		if (err)
			(void)poll(NULL, 0, POLL_MS);
	}
	return gw_diag_set(why, err ? err : GW_EIO, "cannot create %s: %s", c->path, cause.text);
}

/* --- taking --- */

/* Returns 0 if the file keeps its name for the whole lease, and GW_ENOENT as soon as it does not. */
static int await_expiry(const struct gw_claim *c, const char *name)
{
	const uint64_t began_ns = gw_clock_mono_ns();
	struct gw_diag owner;
	int err = 0, logged = 0;

	while (!is_abandoned(c, name) && !(err = look_up(c, name))) {
		const uint64_t waited_ms = (gw_clock_mono_ns() - began_ns) / 1000000;

		if (waited_ms > GW_CLAIM_LEASE_S * 1000ull)
			break;
		if (waited_ms > 2ull * RENEW_MS && !logged++)
			GW_LOG(claim_waiting, "path", c->path, "owner", describe(name, &owner), "seconds",
			       GW_LOG_U64(GW_CLAIM_LEASE_S), NULL);
		(void)poll(NULL, 0, POLL_MS);
	}
	return err;
}

/* A backup that was restored over the directory leaves several files. All but one are removed once they expire. */
static int acquire(struct gw_claim *c, struct gw_diag *why)
{
	struct gw_diag owner;
	char path[PATH_MAX];
	struct listing l;
	int err;

	for (int changed = 0;; changed = err == GW_ENOENT) {
		err = list(c, &l, why);
		if (err)
			return err;
		if (changed && !is_abandoned(c, l.first))
			return gw_diag_set(why, GW_ESTATE, "%s", describe(l.first, &owner));
		err = await_expiry(c, l.first);
		if (!err)
			err = l.count > 1 ? gw_fs_unlink(gw_fs_os(), file_path(path, c, l.first)) : advance(c, l.first);
		if (!err && l.count == 1)
			return 0;
		if (err && err != GW_ENOENT)
			return gw_diag_set(why, err, "cannot write in %s: %s", c->path, gw_err_text(err));
	}
}

/* --- holding --- */

/* On a disk that is full or read-only, the claim is held for as long as the file keeps its name. */
static int renew(struct gw_claim *c, struct gw_diag *why)
{
	int err = advance(c, c->name);

	if (err && err != GW_ENOENT)
		err = look_up(c, c->name);
	if (err == GW_ENOENT) {
		GW_LOG(claim_lost, "path", c->path, "remedy",
		       "start this host again if no other copy of it runs, or else give it a directory of its own",
		       NULL);
		gw_log_queue_drain();
		_exit(1);
	}
	return err ? gw_diag_set(why, err, "cannot check the claim %s: %s", c->path, gw_err_text(err)) : 0;
}

int gw_claim_confirm(struct gw_diag *why)
{
	int err = 0;

	(void)pthread_mutex_lock(&mutex);
	for (struct gw_claim *c = held; c && !err; c = c->next)
		err = renew(c, why);
	(void)pthread_mutex_unlock(&mutex);
	return err;
}

static void *keep_renewing(void *arg)
{
	struct gw_claim *c = arg;
	struct pollfd stop = {.fd = c->stop, .events = POLLIN};

	while (poll(&stop, 1, RENEW_MS) <= 0) {
		(void)pthread_mutex_lock(&mutex);
		(void)renew(c, NULL);
		(void)pthread_mutex_unlock(&mutex);
	}
	return NULL;
}

int gw_claim_take(struct gw_claim **out, const char *path, struct gw_diag *why)
{
	struct gw_claim *c = calloc(1, sizeof *c);
	int err;

	if (!c)
		return GW_ENOMEM;
	identify(c);
	c->stop = eventfd(0, EFD_CLOEXEC);
	if (c->stop < 0) {
		err = gw_err_from_errno(errno);
		goto err0;
	}
	err = snprintf(c->path, sizeof c->path, "%s", path) < (int)sizeof c->path
		      ? acquire(c, why)
		      : gw_diag_set(why, GW_EINVAL, "the path %.80s… is too long", path);
	if (err)
		goto err1;
	err = gw_thread_start(&c->thread, "claim", keep_renewing, c);
	if (err)
		goto err2;

	(void)pthread_mutex_lock(&mutex);
	c->next = held;
	held = c;
	(void)pthread_mutex_unlock(&mutex);
	*out = c;
	return 0;

err2:
	(void)rename_file(c, c->name, FREE);
err1:
	(void)close(c->stop);
err0:
	free(c);
	return err;
}

void gw_claim_release(struct gw_claim *c)
{
	if (!c)
		return;
	(void)eventfd_write(c->stop, 1);
	(void)pthread_join(c->thread, NULL);
	(void)pthread_mutex_lock(&mutex);
	GW_SLIST_REMOVE(held, c);
	(void)pthread_mutex_unlock(&mutex);
	(void)rename_file(c, c->name, FREE);
	(void)close(c->stop);
	free(c);
}
