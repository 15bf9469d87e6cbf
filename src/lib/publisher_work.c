/* Threads convert a publisher's bands and compare them with the previous version. They also encode its tiles. */
#include <stdlib.h>

#include "io/os/threads/pool.h"
#include "io/os/threads/thread.h"
#include "lib/publisher.h"

enum {
	THREADS_MAX =
		GW_FINDER_THREADS, /* Eight ranks share a host, and this many threads keep up with one GPU's link. */
	HOST_BANDS_MAX = 256,	   /* The daemon must hear from the rank after so many. */
	QUEUE_MAX = 4096,	   /* The GPU takes all in one launch. */
	PEAK_ELEMENTS = 1 << 16,
};

struct worker {
	struct gw_wr converted;
	float peak;
};

struct gw_put_work {
	struct gw_pool lazy, pool; /* The first starts the second's threads. */
	pthread_mutex_t
		lock; /* It guards the publisher's progress, findings and error text while bands are worked on. */
	int failure;
	int (*after_bands)(struct godwit_publisher *p);
	struct worker workers[THREADS_MAX];
	size_t queued, first; /* The threads work on the bands from `first` on. */
	struct gw_put_band queue[QUEUE_MAX];
};

/* Threads last for one version, so that a trainer may fork between two. Without threads the caller does it all. */
static int run(struct gw_pool *lazy, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct gw_put_work *work = lazy->ctx;
	struct gw_pool serial = gw_pool_serial();

	if (n > 1 && !work->pool.run)
		(void)gw_pool_threads_init(&work->pool, lazy->width, NULL);
	return n > 1 && work->pool.run ? work->pool.run(&work->pool, n, task, arg) : serial.run(&serial, n, task, arg);
}

int gw_put_work_new(struct godwit_publisher *p, int (*after_bands)(struct godwit_publisher *p))
{
	p->work = calloc(1, sizeof *p->work);
	if (!p->work)
		return GW_ENOMEM;
	p->work->after_bands = after_bands;
	p->work->lazy = (struct gw_pool){p->work, (unsigned)gw_min_u64(gw_thread_cpus(), THREADS_MAX), run};
	(void)pthread_mutex_init(&p->work->lock, NULL);
	for (size_t i = 0; i < THREADS_MAX; i++)
		gw_wr_init(&p->work->workers[i].converted, PTRDIFF_MAX);
	return 0;
}

struct gw_pool *gw_put_pool(struct godwit_publisher *p)
{
	return &p->work->lazy;
}

void gw_put_work_stop(struct godwit_publisher *p, int is_child)
{
	if (!p->work)
		return;
	if (is_child) /* A thread of the parent may have held the lock. */
		(void)pthread_mutex_init(&p->work->lock, NULL);
	else
		gw_pool_threads_free(&p->work->pool);
	p->work->pool = (struct gw_pool){0};
	p->work->queued = 0;
	p->work->failure = 0;
}

void gw_put_work_free(struct godwit_publisher *p)
{
	if (!p->work)
		return;
	for (size_t i = 0; i < THREADS_MAX; i++)
		gw_wr_free(&p->work->workers[i].converted);
	(void)pthread_mutex_destroy(&p->work->lock);
	free(p->work);
}

/* --- bands --- */

static int quantise(struct worker *w, struct gw_put_band *b, struct gw_findings *found)
{
	uint8_t *out;

	w->converted.n = 0;
	w->converted.err = 0;
	b->values.bits = out = gw_wr_reserve(&w->converted, b->values.bytes + b->scales.bytes);
	if (!out)
		return GW_ENOMEM;
	b->scales.bits = out + b->values.bytes;
	return gw_requantise(&b->masters, out, out + b->values.bytes, found);
}

static int explain(struct godwit_publisher *p, const struct gw_put_band *b, int err)
{
	const char *name = p->tensors[b->values.tensor].is.name;

	if (err == GW_EDEVICE)
		return gw_put_gpu_explain(p, err);
	if (err != GW_ELIMIT)
		return gw_quantise_explain(&p->why, err, name);
	if (!b->masters.p)
		return gw_diag_set(&p->why, err, "%s has a value that is too large for F16", name);
	return gw_diag_set(&p->why, GW_EINVAL,
			   "%s: the peak %g is not finite, or is below the largest magnitude in the values "
			   "that were put",
			   name, gw_f32_of(b->masters.above - 1));
}

static int work_on_band(void *arg, size_t i, unsigned worker)
{
	struct godwit_publisher *p = arg;
	struct gw_put_work *work = p->work;
	struct gw_put_band *b = &work->queue[work->first + i];
	struct gw_findings found = {0};
	int err = b->is_on_gpu ? gw_put_gpu_fetch(p, b, worker) : 0;

	if (!err && b->masters.p)
		err = quantise(&work->workers[worker], b, &found);
	if (!err)
		err = gw_share_compare(p->share, b->values.copy, b->values.bits, b->values.round, worker);
	if (!err && b->scales.copy)
		err = gw_share_compare(p->share, b->scales.copy, b->scales.bits, NULL, worker);
	(void)pthread_mutex_lock(&work->lock);
	if (err && !work->failure)
		work->failure = explain(p, b, err);
	gw_findings_add(&p->served.findings, &found);
	gw_put_progress_add(p, b->values.bytes + b->scales.bytes);
	(void)pthread_mutex_unlock(&work->lock);
	return err;
}

int gw_put_finish_bands(struct godwit_publisher *p)
{
	struct gw_put_work *work = p->work;
	int err = p->gpu.finder && work->queued ? gw_put_gpu_find(p, work->queue, &work->queued) : 0;

	for (work->first = 0; !err && (!work->first || work->first < work->queued); work->first += HOST_BANDS_MAX) {
		(void)run(gw_put_pool(p), gw_min_u64(work->queued - work->first, HOST_BANDS_MAX), work_on_band, p);
		err = work->failure ? work->failure : gw_shm_check(&p->base);
		if (!err)
			err = work->after_bands(p);
	}
	work->queued = 0;
	return err;
}

int gw_put_queue(struct godwit_publisher *p, const struct gw_put_band *band)
{
	p->work->queue[p->work->queued++] = *band;
	return p->work->queued == QUEUE_MAX ? gw_put_finish_bands(p) : 0;
}

/* --- the largest magnitude --- */

struct search {
	struct worker *workers;
	const struct gw_matrix *m;
	uint8_t *copy;
};

static int search_stretch(void *arg, size_t i, unsigned worker)
{
	const struct search *s = arg;
	uint64_t first = i * PEAK_ELEMENTS, n = gw_min_u64(PEAK_ELEMENTS, s->m->size[0] * s->m->size[1] - first);
	float *peak = &s->workers[worker].peak;

	*peak = gw_quantise_peak(s->m->p + first * s->m->width, s->m->width, n, *peak);
	if (s->copy)
		memcpy(s->copy + first * s->m->width, s->m->p + first * s->m->width, n * s->m->width);
	return 0;
}

float gw_put_peak(struct godwit_publisher *p, const struct gw_matrix *m, float least, uint8_t *copy)
{
	struct search s = {p->work->workers, m, copy};

	for (size_t i = 0; i < THREADS_MAX; i++)
		s.workers[i].peak = least;
	(void)run(gw_put_pool(p), gw_div_up(m->size[0] * m->size[1], PEAK_ELEMENTS), search_stretch, &s);
	for (size_t i = 0; i < THREADS_MAX; i++)
		least = gw_f32_of((uint32_t)gw_max_u64(gw_f32_bits(least), gw_f32_bits(s.workers[i].peak)));
	return least;
}
