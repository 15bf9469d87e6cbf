#include "io/os/files/mapped_writer.h"

#include <fcntl.h>
#include <linux/magic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/statfs.h>
#include <unistd.h>

#include "io/os/files/guard.h"

#ifndef MADV_POPULATE_WRITE
#define MADV_POPULATE_WRITE 23 /* since Linux 5.14 */
#endif

struct gw_mapped_writer {
	uint8_t *bytes;
	size_t size, page_bytes;
	struct gw_guard *guard;
};

/* These keep the blocks that were allocated for a file. Network file systems may make a round trip for each fault. */
static int is_suitable(int fd)
{
	struct statfs fs;

	return !fstatfs(fd, &fs) && (fs.f_type == EXT4_SUPER_MAGIC || fs.f_type == XFS_SUPER_MAGIC);
}

/* Faults that had to reserve their own blocks would wait for each other. */
struct gw_mapped_writer *gw_mapped_writer_new(int fd, uint64_t size)
{
	struct gw_mapped_writer *w;

	if (size < GW_MAPPED_WRITER_MIN_BYTES || size > SIZE_MAX / 2)
		return NULL;
	if (!is_suitable(fd) || fallocate(fd, 0, 0, (off_t)size))
		return NULL;
	w = calloc(1, sizeof *w);
	if (!w)
		return NULL;
	w->size = (size_t)size;
	w->page_bytes = (size_t)sysconf(_SC_PAGESIZE);
	w->bytes = mmap(NULL, w->size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (w->bytes != MAP_FAILED && !gw_guard_add(w->bytes, w->size, 1, &w->guard))
		return w;
	gw_mapped_writer_free(w);
	return NULL;
}

void gw_mapped_writer_free(struct gw_mapped_writer *w)
{
	if (!w)
		return;
	(void)gw_guard_remove(w->guard);
	if (w->bytes != MAP_FAILED)
		(void)munmap(w->bytes, w->size);
	free(w);
}

int gw_mapped_writer_put(const struct gw_mapped_writer *w, const void *p, size_t n, uint64_t at)
{
	size_t first_page, span;

	if (!w || at > w->size || n > w->size - at)
		return 0;
	first_page = (size_t)at - (size_t)at % w->page_bytes;
	span = (size_t)at + n - first_page;
	if (madvise(w->bytes + first_page, span, MADV_POPULATE_WRITE))
		return 0;
	memcpy(w->bytes + at, p, n);
	/* The pages stay in the file. Otherwise one thread would have to unmap them all at the end. */
	(void)madvise(w->bytes + first_page, span, MADV_DONTNEED);
	return !gw_guard_hit(w->guard);
}
