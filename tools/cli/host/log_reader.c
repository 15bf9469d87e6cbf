#include "tools/cli/host/log_reader.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

enum { CHUNK_BYTES = 64 << 10, PREFIX_BYTES = 3 };

void log_reader_init(struct log_reader *r, const char *path, off_t offset)
{
	*r = (struct log_reader){.path = path, .fd = -1, .offset = offset};
}

void log_reader_close(struct log_reader *r)
{
	if (r->fd >= 0)
		(void)close(r->fd);
	r->fd = -1;
}

static int is_same_file(int a, int b)
{
	struct stat x, y;

	return !fstat(a, &x) && !fstat(b, &y) && x.st_dev == y.st_dev && x.st_ino == y.st_ino;
}

static void switch_to(struct log_reader *r, int fd, off_t offset)
{
	log_reader_close(r);
	r->fd = fd;
	r->offset = offset;
}

/* Returns the offset of the file's last *lines lines, and leaves in *lines how many of them the file lacks. */
static off_t find_last_lines(int fd, uint64_t *lines)
{
	const off_t size = lseek(fd, 0, SEEK_END);
	char text[CHUNK_BYTES];

	if (size <= 0 || !*lines)
		return size < 0 ? 0 : size;
	/* The last byte is skipped, because a newline there begins no line. */
	for (off_t end = size - 1; end > 0;) {
		const off_t begin = end > CHUNK_BYTES ? end - CHUNK_BYTES : 0;

		for (ssize_t i = pread(fd, text, (size_t)(end - begin), begin); i > 0; i--)
			if (text[i - 1] == '\n' && !--*lines)
				return begin + i;
		end = begin;
	}
	--*lines;
	return 0;
}

int log_reader_seek_last(struct log_reader *r, uint64_t lines)
{
	char path[PATH_MAX];
	int err, rotated;

	assert(r->fd < 0);
	r->fd = open(r->path, O_RDONLY | O_CLOEXEC);
	err = r->fd < 0 ? errno : 0;
	if (!err)
		r->offset = find_last_lines(r->fd, &lines);
	if (!err && !lines)
		return 0;
	if (snprintf(path, sizeof path, "%s.1", r->path) >= (int)sizeof path)
		return err;
	rotated = open(path, O_RDONLY | O_CLOEXEC);
	if (rotated < 0)
		return err;
	if (!err && is_same_file(rotated, r->fd)) /* The log was rotated a moment ago. */
		(void)close(rotated);
	else
		switch_to(r, rotated, find_last_lines(rotated, &lines));
	return 0;
}

static int write_all(int out, const char *p, size_t n)
{
	while (n) {
		const ssize_t written = write(out, p, n);

		if (written < 0 && errno != EAGAIN && errno != EINTR)
			return errno;
		if (written < 0) {
			(void)poll(&(struct pollfd){.fd = out, .events = POLLOUT}, 1, -1);
			continue;
		}
		p += written;
		n -= (size_t)written;
	}
	return 0;
}

/* Returns the word for the level whose prefix begins the line, or NULL. */
static const char *level_of(const char *line, size_t n)
{
	static const char *const words[] = {"error   ", "warning ", "notice  ", "info    ", "debug   "};

	if (n < PREFIX_BYTES || line[0] != '<' || line[1] < '3' || line[1] > '7' || line[2] != '>')
		return NULL;
	return words[line[1] - '3'];
}

/* A prefix that the end of the text may have cut is left for the next read. */
static int copy_lines(struct log_reader *r, int out, const char *text, size_t n)
{
	int err = 0;

	for (size_t at = 0, length; !err && at < n && (!at || n - at >= PREFIX_BYTES); at += length) {
		const char *line = text + at, *end = memchr(line, '\n', n - at);
		const char *level = r->names_levels && !r->is_within_line ? level_of(line, n - at) : NULL;
		const size_t skipped = level ? PREFIX_BYTES : 0;

		length = end ? (size_t)(end + 1 - line) : n - at;
		err = level ? write_all(out, level, strlen(level)) : 0;
		if (!err)
			err = write_all(out, line + skipped, length - skipped);
		r->is_within_line = !end;
		r->offset += (off_t)length;
	}
	return err;
}

static int copy_rest(struct log_reader *r, int out)
{
	char text[CHUNK_BYTES];
	struct stat st;
	int err = 0;

	if (!fstat(r->fd, &st) && st.st_size < r->offset) /* Another program has truncated the file. */
		r->offset = 0;
	for (ssize_t n; !err && (n = pread(r->fd, text, sizeof text, r->offset)) > 0;)
		err = copy_lines(r, out, text, (size_t)n);
	return err;
}

/* The path is opened first. If it names a new file, the old one is therefore complete when its rest is copied. */
int log_reader_copy(struct log_reader *r, int out)
{
	const int fd = open(r->path, O_RDONLY | O_CLOEXEC);
	const int err = r->fd < 0 ? 0 : copy_rest(r, out);

	if (fd < 0)
		return err;
	if (err || (r->fd >= 0 && is_same_file(fd, r->fd))) {
		(void)close(fd);
		return err;
	}
	switch_to(r, fd, r->fd < 0 ? r->offset : 0);
	return copy_rest(r, out);
}
