/* Checks a staged list and its old bits, and copies it to the GPU, while the engine computes. That can take seconds. */
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/num.h"
#include "gpu/cuda.h"
#include "io/os/threads/pool.h"
#include "io/os/threads/thread.h"
#include "lib/object.h"

enum { BYTES_PER_THREAD = 4 << 20, THREADS_MAX = 8 };

void gw_lib_place_list(const struct godwit_engine *e, const void *list)
{
	if (gw_lib_reads_itself(e))
		(void)e->dev.ops->check(e->dev.dev, list, e->mem, (uint32_t)e->segment_n, NULL);
}

static void check_old_bits(struct godwit_engine *e, struct gw_client_event *ev, struct gw_pool *pool)
{
	const struct gw_device cpu = gw_device_cpu_pool(pool);

	gw_cuda_discard_kept(e->dev, e->intake.replaced); /* The list needs their room. */
	gw_lib_place_list(e, ev->list);
	if (gw_lib_reads_itself(e))
		ev->err = gw_cuda_check_listed(e->dev, ev->list, e->mem, (uint32_t)e->segment_n, &ev->found);
	else if (e->in_process)
		ev->err = cpu.ops->check(cpu.dev, ev->list, e->mem, (uint32_t)e->segment_n, &ev->found);
}

/* If the list has not passed here, the engine's thread checks it again, and only the swap compares its old bits. */
static void *check_list(void *arg)
{
	struct godwit_engine *e = arg;
	struct gw_client_event *ev = &e->intake.event;
	uint64_t *sizes = calloc(e->segment_n + 1, sizeof *sizes);
	struct gw_pool pool;

	if (sizes &&
	    !gw_pool_threads_init(&pool, (unsigned)gw_min_u64(ev->list_n / BYTES_PER_THREAD + 1, THREADS_MAX), NULL)) {
		for (size_t i = 0; i < e->segment_n; i++)
			sizes[i] = e->mem[i].bytes;
		ev->is_list_checked =
			!gw_list_check_on(ev->list, ev->list_n, sizes, (uint32_t)e->segment_n, &pool, NULL);
		if (ev->is_list_checked)
			check_old_bits(e, ev, &pool);
		gw_pool_threads_free(&pool);
	}
	free(sizes);
	(void)eventfd_write(e->intake.done_fd, 1);
	return NULL;
}

/* Outside a commit, the daemon gives up the staged version as soon as it sends another, even if that is refused. */
static uint32_t replaced_name(const struct godwit_engine *e, const void *list)
{
	if (!e->dev.dev || gw_client_state(e->client) != GW_CLIENT_SERVING)
		return 0;
	for (const struct gw_lib_pair *pair = e->pairs; pair < e->pairs + GW_LIB_PAIRS; pair++)
		if (pair->list.p != list && gw_lib_kept_name(pair))
			return gw_lib_kept_name(pair);
	return 0;
}

int gw_lib_intake_begin(struct godwit_engine *e, const struct gw_client_event *ev)
{
	struct gw_lib_intake *intake = &e->intake;

	if (!ev->list)
		return 0;
	*intake = (struct gw_lib_intake){.event = *ev, .message = *ev->msg, .done_fd = eventfd(0, EFD_CLOEXEC)};
	intake->event.msg = &intake->message;
	intake->replaced = replaced_name(e, ev->list);
	if (intake->done_fd < 0)
		return 0;
	intake->is_running =
		!epoll_ctl(e->epoll, EPOLL_CTL_ADD, intake->done_fd, &(struct epoll_event){.events = EPOLLIN}) &&
		!gw_thread_start(&intake->thread, "godwit-list", check_list, e);
	if (intake->is_running) /* Later messages wait, and must not wake the engine. */
		(void)epoll_ctl(e->epoll, EPOLL_CTL_MOD, e->sock, &(struct epoll_event){.events = EPOLLONESHOT});
	else
		(void)close(intake->done_fd);
	return intake->is_running;
}

struct gw_client_event *gw_lib_intake_end(struct godwit_engine *e)
{
	if (!e->intake.is_running)
		return NULL;
	(void)pthread_join(e->intake.thread, NULL);
	(void)epoll_ctl(e->epoll, EPOLL_CTL_DEL, e->intake.done_fd, NULL); /* A child may have a copy. */
	(void)close(e->intake.done_fd);
	(void)epoll_ctl(e->epoll, EPOLL_CTL_MOD, e->sock, &(struct epoll_event){.events = EPOLLIN});
	e->intake.is_running = 0;
	return &e->intake.event;
}
