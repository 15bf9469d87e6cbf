#include "io/os/sockets/memfd.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/num.h"
#include "base/pool.h"
#include "io/os/files/guard.h"
#include "io/os/linux_abi.h"
#include "io/os/threads/thread.h"

#ifndef MFD_NOEXEC_SEAL
#define MFD_NOEXEC_SEAL 8u /* Linux 6.3 */
#endif

#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25 /* Linux 6.1 */
#endif

enum { HUGE_FROM = 64 * 1024 * 1024, HUGE_PAGE = 2 * 1024 * 1024, FILL_PART = 8 * HUGE_PAGE }; /* bytes */

int gw_memfd_new(const char *name, int *fd)
{
	*fd = memfd_create(name, MFD_CLOEXEC | MFD_ALLOW_SEALING | MFD_NOEXEC_SEAL);
	if (*fd < 0 && errno == EINVAL)
		*fd = memfd_create(name, MFD_CLOEXEC | MFD_ALLOW_SEALING);
	return *fd < 0 ? gw_err_from_errno(errno) : 0;
}

int gw_memfd_resize(int fd, uint64_t bytes)
{
	int r;

	if (bytes > INT64_MAX)
		return GW_EOVERFLOW;
	do
		r = ftruncate(fd, (off_t)bytes);
	while (r && errno == EINTR);
	return r ? gw_err_from_errno(errno) : 0;
}

static int kernel_seals(unsigned seals)
{
	return (seals & GW_SEAL_SIZE ? F_SEAL_SHRINK | F_SEAL_GROW : 0) | (seals & GW_SEAL_WRITE ? F_SEAL_WRITE : 0);
}

int gw_memfd_seal(int fd, unsigned seals)
{
	if (fcntl(fd, F_ADD_SEALS, kernel_seals(seals) | F_SEAL_SEAL))
		return errno == EBUSY ? GW_ESTATE : gw_err_from_errno(errno);
	return 0;
}

int gw_memfd_check(int fd, unsigned seals, uint64_t max_bytes, uint64_t *bytes, struct gw_diag *why)
{
	struct stat st;
	int have;

	if (fstat(fd, &st))
		return gw_diag_set(why, gw_err_from_errno(errno), "cannot examine a received file descriptor: %s",
				   strerror(errno));
	if (!S_ISREG(st.st_mode) || st.st_size < 0)
		return gw_diag_set(why, GW_EINVAL, "a received file descriptor is not shared memory; pass a memfd");
	if ((uint64_t)st.st_size > max_bytes)
		return gw_diag_set(why, GW_ELIMIT, "a received memfd has %llu bytes, which exceeds the limit of %llu",
				   (unsigned long long)st.st_size, (unsigned long long)max_bytes);
	have = fcntl(fd, F_GET_SEALS);
	if (seals && (have < 0 || (have & kernel_seals(seals)) != kernel_seals(seals)))
		return gw_diag_set(why, GW_ESTATE,
				   "a received memfd is not sealed; add F_SEAL_SHRINK and F_SEAL_GROW%s",
				   seals & GW_SEAL_WRITE ? " and F_SEAL_WRITE" : "");
	*bytes = (uint64_t)st.st_size;
	return 0;
}

static int size_is_sealed(int fd)
{
	int have = fcntl(fd, F_GET_SEALS);

	return have >= 0 && have & F_SEAL_SHRINK;
}

static size_t round_up(size_t n, size_t unit)
{
	return n > SIZE_MAX - unit ? n : (n + unit - 1) / unit * unit;
}

/* Memory with huge pages is mapped by them only from a multiple of their size on, which mmap does not look for. */
static void *map(int fd, size_t bytes, int prot)
{
	size_t room = bytes + HUGE_PAGE, before;
	uint8_t *p, *at;

	if (bytes < HUGE_FROM || room < bytes)
		return mmap(NULL, bytes, prot, MAP_SHARED, fd, 0);
	p = mmap(NULL, room, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	if (p == MAP_FAILED)
		return p;
	before = -(uintptr_t)p % HUGE_PAGE;
	at = mmap(p + before, bytes, prot, MAP_SHARED | MAP_FIXED, fd, 0);
	if (at == MAP_FAILED) {
		(void)munmap(p, room);
		return at;
	}
	if (before)
		(void)munmap(p, before);
	bytes = round_up(bytes, (size_t)sysconf(_SC_PAGESIZE));
	if (room > before + bytes)
		(void)munmap(at + bytes, room - before - bytes);
	return at;
}

int gw_shm_map(int fd, size_t bytes, int writable, struct gw_shm *out)
{
	struct stat st;
	void *p;
	int err = 0;

	memset(out, 0, sizeof *out);
	if (!bytes)
		return GW_EINVAL;
	if (fstat(fd, &st))
		return gw_err_from_errno(errno);
	if ((uint64_t)st.st_size < bytes)
		return GW_ETRUNC;
	p = map(fd, bytes, writable ? PROT_READ | PROT_WRITE : PROT_READ);
	if (p == MAP_FAILED)
		return gw_err_from_errno(errno);
	/* Weights are gone over at random places: with small pages that is a page walk each. A wish, for what is touched
	 * later, where the system has shmem_enabled=advise or more. */
	if (bytes >= HUGE_FROM)
		(void)madvise(p, bytes, MADV_HUGEPAGE);
	if (!size_is_sealed(fd))
		err = gw_guard_add(p, bytes, writable, &out->guard);
	if (err) {
		(void)munmap(p, bytes);
		return err;
	}
	out->p = p;
	out->n = bytes;
	return 0;
}

int gw_shm_new(const char *name, size_t bytes, int *fd, struct gw_shm *out)
{
	int err = gw_memfd_new(name, fd);

	if (!err)
		err = gw_memfd_resize(*fd, bytes);
	if (!err)
		err = gw_memfd_seal(*fd, GW_SEAL_SIZE);
	if (!err)
		err = gw_shm_map(*fd, bytes, 1, out);
	if (err && *fd >= 0) {
		(void)close(*fd);
		*fd = -1;
	}
	return err;
}

static void fill(uint8_t *p, size_t n)
{
	/* The kernel refuses a stretch of which nothing is there yet. */
	for (size_t at = 0; at < n; at += HUGE_PAGE)
		(void)*(volatile const uint8_t *)(p + at);
	(void)madvise(p, n, MADV_COLLAPSE);
}

void gw_shm_fill(const struct gw_shm *m)
{
	if (m->n >= HUGE_FROM)
		fill(m->p, m->n);
}

static int fill_part(void *arg, size_t i, unsigned worker)
{
	const struct gw_shm *m = arg;

	(void)worker;
	fill(m->p + i * FILL_PART, gw_min_u64(FILL_PART, m->n - i * FILL_PART));
	return 0;
}

static int lend_memory(size_t bytes, struct gw_pool *pool, struct gw_shm *out, int *fd)
{
	int err = gw_memfd_new("godwit-base", fd);

	/* Nothing else refuses it: the kernel would end some process when it is filled. */
	if (!err && pool && bytes / (size_t)sysconf(_SC_PAGESIZE) >= (size_t)sysconf(_SC_PHYS_PAGES))
		err = GW_ENOMEM;
	if (!err)
		err = gw_memfd_resize(*fd, bytes);
	if (!err)
		err = gw_shm_map(*fd, bytes, 1, out);
	if (!err && pool && bytes >= HUGE_FROM) /* The kernel clears each page on the thread that asks for it. */
		err = pool->run(pool, gw_div_up(bytes, FILL_PART), fill_part, out);
	if (!err && fcntl(*fd, F_ADD_SEALS, kernel_seals(GW_SEAL_SIZE) | F_SEAL_FUTURE_WRITE | F_SEAL_SEAL))
		err = gw_err_from_errno(errno);
	return err;
}

static int lend_file(const char *path, size_t bytes, int is_sparse, struct gw_shm *out, int *fd)
{
	int own = open(path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0400), failed;

	if (own < 0)
		return gw_err_from_errno(errno);
	*fd = open(path, O_RDONLY | O_CLOEXEC);
	failed = *fd < 0 ? errno : 0;
	(void)unlink(path);
	if (!failed)
		failed = !is_sparse ? posix_fallocate(own, 0, (off_t)bytes) : ftruncate(own, (off_t)bytes) ? errno : 0;
	failed = failed ? gw_err_from_errno(failed) : gw_shm_map(own, bytes, 1, out);
	close(own);
	return failed;
}

int gw_shm_lend(const char *path, size_t bytes, struct gw_pool *pool, struct gw_shm *out, int *fd)
{
	int err;

	*out = (struct gw_shm){0};
	*fd = -1;
	err = path ? lend_file(path, bytes, !pool, out, fd) : lend_memory(bytes, pool, out, fd);
	if (!err && !pool)
		(void)madvise(out->p, bytes, MADV_NOHUGEPAGE);
	if (err && *fd >= 0) {
		(void)gw_shm_unmap(out);
		close(*fd);
		*fd = -1;
	}
	return err;
}

int gw_shm_check(const struct gw_shm *m)
{
	return m->guard && gw_guard_hit(m->guard) ? GW_ESHRUNK : 0;
}

int gw_shm_unmap(struct gw_shm *m)
{
	int hit = gw_guard_remove(m->guard);

	if (m->p)
		(void)munmap(m->p, m->n);
	memset(m, 0, sizeof *m);
	return hit ? GW_ESHRUNK : 0;
}

enum { DISCARD_BYTES = 16 << 20 }; /* that are unmapped at once; other threads' calls of mmap wait meanwhile */

static void *unmap_in_pieces(void *arg)
{
	struct gw_shm *m = arg;

	for (size_t at = 0; at < m->n; at += DISCARD_BYTES)
		(void)munmap(m->p + at, gw_min_u64(DISCARD_BYTES, m->n - at));
	free(m);
	return NULL;
}

void gw_shm_discard(struct gw_shm *m)
{
	struct gw_shm *copy = m->n > DISCARD_BYTES && !m->guard ? malloc(sizeof *copy) : NULL;
	pthread_t thread;

	if (copy && !gw_thread_start(&thread, "gw-unmap", unmap_in_pieces, memcpy(copy, m, sizeof *m))) {
		(void)pthread_detach(thread);
		memset(m, 0, sizeof *m);
		return;
	}
	free(copy);
	(void)gw_shm_unmap(m);
}

int gw_memfd_grow_init(struct gw_memfd_grow *g, const char *name, size_t max)
{
	*g = (struct gw_memfd_grow){-1, NULL, 0, max};
	return gw_memfd_new(name, &g->fd);
}

/* Doubles, so that a list that grows record by record is not mapped anew for each; what was not used is cut off again
 * when it is sealed, and costs no memory before, since untouched pages of a memfd do not exist. */
static void *grow(void *ctx, size_t n)
{
	struct gw_memfd_grow *g = ctx;
	size_t want = round_up(n, (size_t)1 << 20);
	void *p;

	if (n > g->max)
		return NULL;
	if (n <= g->n)
		return g->p;
	if (want < g->n * 2)
		want = g->n * 2;
	if (want > g->max)
		want = g->max;
	if (gw_memfd_resize(g->fd, want))
		return NULL;
	p = g->p ? mremap(g->p, g->n, want, MREMAP_MAYMOVE)
		 : mmap(NULL, want, PROT_READ | PROT_WRITE, MAP_SHARED, g->fd, 0);
	if (p == MAP_FAILED)
		return NULL;
	g->p = p;
	g->n = want;
	return p;
}

struct gw_list_mem gw_memfd_list_mem(struct gw_memfd_grow *g)
{
	return (struct gw_list_mem){g, grow};
}

int gw_memfd_grow_seal(struct gw_memfd_grow *g, size_t bytes)
{
	void *p;
	int err;

	if (!bytes || bytes > g->n)
		return GW_EINVAL;
	err = gw_memfd_resize(g->fd, bytes);
	if (err)
		return err;
	p = mremap(g->p, g->n, bytes, 0);
	if (p == MAP_FAILED)
		return gw_err_from_errno(errno);
	g->n = bytes;
	return gw_memfd_seal(g->fd, GW_SEAL_SIZE);
}

void gw_memfd_grow_free(struct gw_memfd_grow *g)
{
	if (g->p || g->fd > 0)
		(void)close(g->fd);
	gw_shm_discard(&(struct gw_shm){.p = g->p, .n = g->n});
	*g = (struct gw_memfd_grow){.fd = -1};
}
