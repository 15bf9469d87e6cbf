#include "io/os/process/log_queue.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "io/os/threads/thread.h"

#define SECOND_NS 1000000000ull
/*
 * A line is normally written before its thread goes on, so that it precedes the reply that it explains and survives a
 * kill. Only the writer renews this allowance, at most once a second, so a log that is stuck costs it only once.
 */
#define ALLOWANCE_NS 30000000ull

enum { QUEUE_BYTES = 256 << 10, FILE_BYTES = 16 << 20 };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER; /* over changes to the next three lines */
static char queue[QUEUE_BYTES];
static _Atomic uint64_t queued, written;
static uint64_t allowance_ns = ALLOWANCE_NS;
static pthread_cond_t has_lines = PTHREAD_COND_INITIALIZER, has_written;
static _Atomic uint64_t dropped;
static const char *file;
static _Thread_local int is_writer;

/* Called with the lock held. Returns how long it has waited. */
static uint64_t await_writer(uint64_t limit_ns)
{
	const uint64_t end = queued, began_ns = gw_clock_mono_ns(), until_ns = began_ns + limit_ns;
	const struct timespec until = {(time_t)(until_ns / SECOND_NS), (long)(until_ns % SECOND_NS)};

	while (limit_ns && written < end && !pthread_cond_timedwait(&has_written, &lock, &until))
		continue;
	return gw_clock_mono_ns() - began_ns;
}

/* It also notices that the file was moved or removed. */
static void rotate(void)
{
	struct stat named, own;
	char old[PATH_MAX];
	int fd;

	if (!stat(file, &named) && !fstat(STDERR_FILENO, &own) && named.st_ino == own.st_ino) {
		(void)snprintf(old, sizeof old, "%s.1", file);
		if (own.st_size < FILE_BYTES || gw_fs_rename(gw_fs_os(), file, old))
			return;
	}
	fd = open(file, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
	if (fd < 0)
		return;
	(void)dup2(fd, STDOUT_FILENO);
	(void)dup2(fd, STDERR_FILENO);
	(void)close(fd);
}

static int write_line(const char *line, size_t n)
{
	if (file)
		rotate();
	while (n) {
		const ssize_t done = write(STDERR_FILENO, line, n);

		if (done > 0) {
			line += done;
			n -= (size_t)done;
		} else if (done < 0 && (errno == EAGAIN || errno == EINTR)) {
			(void)poll(&(struct pollfd){.fd = STDERR_FILENO, .events = POLLOUT}, 1, -1);
		} else {
			dropped++;
			return 0;
		}
	}
	return 1;
}

static void enqueue(const char *line, size_t n)
{
	if (is_writer) {
		(void)write_line(line, n);
		return;
	}
	pthread_mutex_lock(&lock);
	if (queued - written + n > QUEUE_BYTES) {
		dropped++;
	} else {
		uint64_t waited_ns;

		for (size_t i = 0; i < n; i++)
			queue[(queued + i) % QUEUE_BYTES] = line[i];
		queued += n;
		pthread_cond_signal(&has_lines);
		waited_ns = await_writer(allowance_ns);
		allowance_ns -= gw_min_u64(waited_ns, allowance_ns);
	}
	pthread_mutex_unlock(&lock);
}

static void *write_lines(void *unused)
{
	uint64_t reported = 0, renew_ns = 0;
	char line[PIPE_BUF];

	(void)unused;
	is_writer = 1;
	pthread_mutex_lock(&lock);
	for (;;) {
		size_t n = 0;
		int is_last;

		while (written == queued)
			pthread_cond_wait(&has_lines, &lock);
		do
			line[n] = queue[(written + n) % QUEUE_BYTES];
		while (line[n++] != '\n' && n < sizeof line && written + n < queued);
		is_last = written + n == queued;
		pthread_mutex_unlock(&lock);
		if (write_line(line, n) && is_last && dropped > reported) {
			const uint64_t count = dropped - reported;

			reported += count;
			GW_LOG(lines_dropped, "lines", GW_LOG_U64(count), NULL);
		}
		pthread_mutex_lock(&lock);
		written += n;
		if (is_last && gw_clock_mono_ns() >= renew_ns) {
			allowance_ns = ALLOWANCE_NS;
			renew_ns = gw_clock_mono_ns() + SECOND_NS;
		}
		pthread_cond_broadcast(&has_written);
	}
	return NULL;
}

int gw_log_queue_start(const char *path)
{
	pthread_condattr_t monotonic;
	pthread_t writer;
	int err;

	file = path;
	(void)pthread_condattr_init(&monotonic);
	(void)pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
	(void)pthread_cond_init(&has_written, &monotonic);
	err = gw_thread_start(&writer, "gw-log", write_lines, NULL);
	if (!err)
		gw_log_output(enqueue);
	return err;
}

void gw_log_queue_drain(void)
{
	const uint64_t end = queued, until_ns = gw_clock_mono_ns() + SECOND_NS;

	while (written < end && gw_clock_mono_ns() < until_ns)
		(void)poll(NULL, 0, 1);
}

uint64_t gw_log_queue_dropped(void)
{
	return dropped;
}
