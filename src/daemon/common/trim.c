#include "daemon/common/trim.h"

#include <malloc.h>
#include <stdlib.h>

#include "base/num.h"

#define EVERY_NS 30000000000ull

/* Blocks and pieces come and go a thousand times a second. By itself the C library gives each back as soon as it is freed, and the kernel
 * must clear the next one's pages. */
enum { MAPPED_BYTES = 8 << 20, KEPT_BYTES = 32 << 20 };

/* What staging frees grows with the number of threads. One of them would give it all back while the commit waits. */
enum { KEPT_BYTES_PER_THREAD = 16 << 20, KEPT_THREADS_MAX = 64 };

void gw_trim_setup(unsigned threads)
{
	const uint64_t for_threads = gw_min_u64(threads, KEPT_THREADS_MAX) * KEPT_BYTES_PER_THREAD;

	(void)mallopt(M_MMAP_THRESHOLD, MAPPED_BYTES);
	(void)mallopt(M_TRIM_THRESHOLD, (int)gw_max_u64(KEPT_BYTES, for_threads));
	/* malloc_trim leaves the free end of every arena but the first: each thread would keep the most that it ever had. */
	if (!getenv("MALLOC_ARENA_MAX"))
		(void)mallopt(M_ARENA_MAX, 1);
}

static int work(struct gw_job *job, unsigned worker)
{
	(void)job;
	(void)worker;
	(void)malloc_trim(0);
	return 0;
}

static void done(struct gw_job *job, int err)
{
	(void)err;
	((struct gw_trim *)(void *)job)->busy = 0;
}

static void fire(void *ctx)
{
	struct gw_trim *t = ctx;

	if (!t->busy)
		t->busy = !gw_workers_submit(t->workers, &t->job);
	(void)gw_timer_set(t->loop, &t->timer, gw_loop_now_ns(t->loop) + EVERY_NS);
}

void gw_trim_begin(struct gw_trim *t, struct gw_loop *loop, struct gw_workers *workers)
{
	*t = (struct gw_trim){.job = {.work = work, .done = done}, .loop = loop, .workers = workers, .timer = {.fire = fire, .ctx = t}};
	fire(t);
}

void gw_trim_end(struct gw_trim *t)
{
	if (t->loop)
		gw_timer_stop(t->loop, &t->timer);
}
