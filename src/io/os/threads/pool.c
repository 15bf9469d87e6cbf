#include "io/os/threads/pool.h"

#include <assert.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/num.h"
#include "base/stall.h"
#include "io/os/files/fs_waits.h"
#include "io/os/threads/foreground.h"
#include "io/os/threads/thread.h"

/* Taking a task costs over a microsecond, so a worker takes short ones in batches that last about this long. */
enum { BATCH_NS = 100 * 1000, BATCH_TASKS_MAX = 128 };

struct round {
	size_t n, next; /* tasks; the next to begin */
	int (*task)(void *arg, size_t i, unsigned worker);
	void *arg;
	size_t failed; /* lowest index that failed */
	int err;
	uint64_t core_ns[GW_POOL_MODEL_WIDTH]; /* processor time of the tasks that each modelled core has taken */
	uint64_t span_ns;                      /* the largest of those */
	size_t counted;
	int nested; /* inside another pool's task, whose time includes this round */
};

struct threads {
	pthread_mutex_t turn; /* held by the caller whose round it is */
	pthread_mutex_t lock; /* over what follows */
	pthread_cond_t begin, end;
	struct round *round; /* NULL between rounds */
	uint64_t number;     /* of the round, so that a thread joins each once */
	unsigned busy;       /* threads in the round */
	uint64_t finished;   /* tasks of all rounds */
	struct gw_stall stall;
	int quit, is_background, is_for_waiting;
	unsigned count, named;
	pthread_t ids[];
};

/* The pool that this thread is running a task of. */
static __thread const struct threads *inside;

static pthread_mutex_t usage_lock = PTHREAD_MUTEX_INITIALIZER;
static struct gw_pool_usage usage;

static uint64_t read_clock_ns(clockid_t clock)
{
	struct timespec now = {0, 0};

	(void)clock_gettime(clock, &now);
	return (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
}

/* Gives the task to the modelled core that is free first. It counts at once, since a reading may fall within a round. */
static void count_task(struct round *r, uint64_t ns)
{
	unsigned first = 0;

	for (unsigned i = 1; i < GW_POOL_MODEL_WIDTH; i++)
		if (r->core_ns[i] < r->core_ns[first])
			first = i;
	r->core_ns[first] += ns;
	pthread_mutex_lock(&usage_lock);
	usage.task_ns += ns;
	if (r->core_ns[first] > r->span_ns) {
		usage.span_ns += r->core_ns[first] - r->span_ns;
		r->span_ns = r->core_ns[first];
	}
	usage.rounds += r->counted++ == 0;
	pthread_mutex_unlock(&usage_lock);
}

void gw_pool_usage_read(struct gw_pool_usage *out)
{
	pthread_mutex_lock(&usage_lock);
	*out = usage;
	pthread_mutex_unlock(&usage_lock);
	out->process_ns = read_clock_ns(CLOCK_PROCESS_CPUTIME_ID);
}

double gw_pool_serial_share(const struct gw_pool_usage *before, const struct gw_pool_usage *after)
{
	const double all = (double)(after->process_ns - before->process_ns), ideal = all / GW_POOL_MODEL_WIDTH;
	const double lasts = all - (double)(after->task_ns - before->task_ns) + (double)(after->span_ns - before->span_ns);

	return lasts > ideal && all > 0 ? (lasts - ideal) / (all - ideal) : 0;
}

/* Takes tasks until none is left or one failed. Called and left with the lock held. `ended` and the result are the
 * thread's processor time after its last task, or 0. */
static uint64_t work(struct threads *t, struct round *r, unsigned worker, uint64_t ended)
{
	const struct threads *outer = inside;
	uint64_t began = 0;
	size_t batch = 1;
	GW_FS_WAIT_MAPPED();

	inside = t;
	while (r->next < r->n && !r->err) {
		/* Batches shrink towards the end of a round, so that all workers finish together. */
		const size_t taken = gw_min_u64(batch, (r->n - r->next) / (t->count + 1) / 2 + 1);
		const size_t end = r->next + taken;
		size_t i = r->next;
		int err;

		r->next = end;
		pthread_mutex_unlock(&t->lock);
		/* The clock is a system call, so the end of one task serves as the start of the next. */
		began = ended ? ended : read_clock_ns(CLOCK_THREAD_CPUTIME_ID);
		while (!(err = r->task(r->arg, i, worker)) && i + 1 < end)
			i++;
		ended = read_clock_ns(CLOCK_THREAD_CPUTIME_ID);
		batch = gw_min_u64(taken * BATCH_NS / (ended - began + 1) + 1, gw_min_u64(4 * taken, BATCH_TASKS_MAX));
		pthread_mutex_lock(&t->lock);
		t->finished++;
		if (!r->nested)
			count_task(r, ended - began);
		if (err && (!r->err || i < r->failed)) {
			r->err = err;
			r->failed = i;
		}
	}
	inside = outer;
	return ended;
}

static void *run_thread(void *arg)
{
	struct threads *t = arg;
	uint64_t seen = 0, ended = 0;
	unsigned worker;

	pthread_mutex_lock(&t->lock);
	worker = ++t->named;
	while (!t->quit) {
		if (!t->round || t->number == seen) {
			pthread_cond_wait(&t->begin, &t->lock);
			continue;
		}
		seen = t->number;
		t->busy++;
		ended = work(t, t->round, worker, ended);
		if (--t->busy == 0)
			pthread_cond_signal(&t->end);
	}
	pthread_mutex_unlock(&t->lock);
	return NULL;
}

/* Returns 0 instead if the round that has the turn waits for a file system. */
static int take_turn(struct threads *t)
{
	for (uint64_t wait_ns = 0;; wait_ns = GW_FS_STALLED_NS / 4) {
		const uint64_t until_ns = read_clock_ns(CLOCK_REALTIME) + wait_ns;
		uint64_t stalled_ns;

		if (!pthread_mutex_timedlock(&t->turn, &(struct timespec){(time_t)(until_ns / 1000000000), (long)(until_ns % 1000000000)}))
			return 1;
		pthread_mutex_lock(&t->lock);
		stalled_ns = gw_stall_observe(&t->stall, 1, t->number + t->finished, read_clock_ns(CLOCK_MONOTONIC));
		pthread_mutex_unlock(&t->lock);
		if (stalled_ns >= GW_FS_STALLED_NS && gw_fs_waits_stalled())
			return 0;
	}
}

static int run_on_new_threads(unsigned width, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct gw_pool spare;
	int err = gw_pool_threads_init(&spare, n && n < width ? (unsigned)n : width, NULL);

	if (err)
		return err;
	err = spare.run(&spare, n, task, arg);
	gw_pool_threads_free(&spare);
	return err;
}

static int run(struct gw_pool *pool, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct threads *t = pool->ctx;
	struct round r = {.n = n, .task = task, .arg = arg, .failed = SIZE_MAX, .nested = t->is_for_waiting || (inside && !inside->is_for_waiting)};

	assert(inside != t);
	if (!take_turn(t))
		return run_on_new_threads(t->count + 1, n, task, arg);
	if (!t->is_background)
		gw_foreground_begin();
	pthread_mutex_lock(&t->lock);
	t->round = &r;
	t->number++;
	if (n > t->count)
		pthread_cond_broadcast(&t->begin);
	else
		for (size_t i = 1; i < n; i++)
			pthread_cond_signal(&t->begin);
	(void)work(t, &r, 0, 0);
	/* Whoever has not joined by now would find nothing to do: it is not waited for. */
	t->round = NULL;
	while (t->busy)
		pthread_cond_wait(&t->end, &t->lock);
	pthread_mutex_unlock(&t->lock);
	pthread_mutex_unlock(&t->turn);
	if (!t->is_background)
		gw_foreground_end();
	return r.err;
}

static void stop(struct threads *t)
{
	pthread_mutex_lock(&t->lock);
	t->quit = 1;
	pthread_cond_broadcast(&t->begin);
	pthread_mutex_unlock(&t->lock);
	for (unsigned i = 0; i < t->count; i++)
		(void)pthread_join(t->ids[i], NULL);
	pthread_cond_destroy(&t->end);
	pthread_cond_destroy(&t->begin);
	pthread_mutex_destroy(&t->lock);
	pthread_mutex_destroy(&t->turn);
	free(t);
}

static int start(struct gw_pool *pool, unsigned width, int is_for_waiting, struct gw_diag *why)
{
	struct threads *t;
	int err;

	if (!width)
		width = gw_thread_cpus();
	if (width > GW_POOL_WIDTH_MAX)
		return gw_diag_set(why, GW_ELIMIT, "cannot start %u threads: the limit is %d",
				   width, GW_POOL_WIDTH_MAX);
	t = calloc(1, sizeof *t + (width - 1) * sizeof t->ids[0]);
	if (!t)
		return GW_ENOMEM;
	t->is_for_waiting = is_for_waiting;
	(void)pthread_mutex_init(&t->turn, NULL);
	(void)pthread_mutex_init(&t->lock, NULL);
	(void)pthread_cond_init(&t->begin, NULL);
	(void)pthread_cond_init(&t->end, NULL);
	for (; t->count < width - 1; t->count++) {
		err = gw_thread_start(&t->ids[t->count], is_for_waiting ? "gw-waiter" : "gw-pool", run_thread, t);
		if (err) {
			stop(t);
			return gw_diag_set(why, err, "cannot start %u threads: %s", width, gw_err_text(err));
		}
	}
	*pool = (struct gw_pool){t, width, run};
	return 0;
}

int gw_pool_threads_init(struct gw_pool *pool, unsigned width, struct gw_diag *why)
{
	return start(pool, width, 0, why);
}

int gw_pool_waiters_init(struct gw_pool *pool, unsigned width, struct gw_diag *why)
{
	return start(pool, width, 1, why);
}

void gw_pool_threads_set_background(struct gw_pool *pool)
{
	((struct threads *)pool->ctx)->is_background = 1;
}

void gw_pool_threads_free(struct gw_pool *pool)
{
	if (pool->ctx)
		stop(pool->ctx);
	memset(pool, 0, sizeof *pool);
}
