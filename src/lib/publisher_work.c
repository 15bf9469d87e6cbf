/* Threads convert a publisher's bands and compare them with the previous version. */
#include <stdlib.h>

#include "io/os/pool.h"
#include "io/os/thread.h"
#include "lib/publisher.h"

enum {
	THREADS_MAX = 8, /* Eight ranks share a host, and this many threads keep up with one GPU's link. */
	QUEUE_MAX = 256,
	PEAK_ELEMENTS = 1 << 18,
};

struct worker {
	struct gw_batch_writer writer;
	struct gw_wr converted;
	int is_sending; /* It holds the lock. */
	float peak;
	struct godwit_publisher *p;
	uint8_t records[GW_BATCH_MAX], rounded[GW_BATCH_STRETCH];
};

struct gw_put_work {
	struct gw_pool pool;
	pthread_mutex_t
		lock; /* It guards the publisher's writer, connection and error text while bands are worked on. */
	int failure;
	struct worker workers[THREADS_MAX];
	size_t queued;
	struct gw_put_band queue[QUEUE_MAX];
};

/* The records of a part must not be mixed with others, so a worker keeps the lock until its band is done. */
static void take_lock(struct worker *w)
{
	if (!w->is_sending)
		(void)pthread_mutex_lock(&w->p->work->lock);
	w->is_sending = 1;
}

static int pass_on(void *ctx, struct gw_batch_writer *from)
{
	struct worker *w = ctx;
	struct gw_put_work *work = w->p->work;

	take_lock(w);
	if (!work->failure)
		work->failure = gw_batch_append(&w->p->writer, from);
	return work->failure;
}

int gw_put_work_new(struct godwit_publisher *p)
{
	int err = (p->work = calloc(1, sizeof *p->work)) ? 0 : GW_ENOMEM;

	if (!err)
		(void)pthread_mutex_init(&p->work->lock, NULL);
	for (size_t i = 0; !err && i < THREADS_MAX; i++) {
		struct worker *w = &p->work->workers[i];

		w->p = p;
		w->writer = (struct gw_batch_writer){.p = w->records, .send = pass_on, .ctx = w, .rounded = w->rounded};
		gw_wr_init(&w->converted, PTRDIFF_MAX);
		err = gw_changes_buf_init(&w->writer.changes);
	}
	return err;
}

void gw_put_work_stop(struct godwit_publisher *p, int is_child)
{
	if (!p->work)
		return;
	if (!is_child)
		gw_pool_threads_free(&p->work->pool);
	p->work->pool = (struct gw_pool){0};
	p->work->queued = 0;
	p->work->failure = 0;
}

void gw_put_work_free(struct godwit_publisher *p)
{
	if (!p->work)
		return;
	for (size_t i = 0; i < THREADS_MAX; i++) {
		gw_changes_buf_free(&p->work->workers[i].writer.changes);
		gw_wr_free(&p->work->workers[i].converted);
	}
	(void)pthread_mutex_destroy(&p->work->lock);
	free(p->work);
}

/* Threads last for one version, so that a trainer may fork between two. Without threads the caller does it all. */
static int run(struct gw_put_work *work, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct gw_pool serial = gw_pool_serial();

	if (n > 1 && !work->pool.run)
		(void)gw_pool_threads_init(&work->pool, (unsigned)gw_min_u64(gw_thread_cpus(), THREADS_MAX), NULL);
	return n > 1 && work->pool.run ? work->pool.run(&work->pool, n, task, arg) : serial.run(&serial, n, task, arg);
}

/* --- bands --- */

static uint64_t bytes_of(const struct gw_put_target *t)
{
	return t->box.elements * t->part.width;
}

static int quantise(struct worker *w, struct gw_put_band *b)
{
	uint8_t *out;

	w->converted.n = 0;
	w->converted.err = 0;
	b->values.part.bits = out = gw_wr_reserve(&w->converted, bytes_of(&b->values) + bytes_of(&b->scales));
	if (!out)
		return GW_ENOMEM;
	b->scales.part.bits = out + bytes_of(&b->values);
	return gw_quantise(gw_rounding_best(), &b->masters, out, out + bytes_of(&b->values));
}

static int explain(struct worker *w, const struct gw_put_band *b, int err)
{
	const char *name = w->p->tensors[b->values.part.tensor].is.name;

	if (err != GW_ELIMIT)
		return gw_quantise_explain(&w->p->why, err, name);
	if (!b->masters.p)
		return gw_diag_set(&w->p->why, err, "%s has a value that is too large for F16", name);
	return gw_diag_set(&w->p->why, GW_EINVAL,
			   "%s: the peak %g is not finite, or is below the largest magnitude in the values "
			   "that were put",
			   name, gw_f32_of(b->masters.above - 1));
}

static int compare(struct worker *w, struct gw_put_target *t)
{
	t->part.box = &t->box;
	return gw_batch_put(&w->writer, &t->part);
}

static int work_on_band(void *arg, size_t i, unsigned worker)
{
	struct gw_put_work *work = arg;
	struct worker *w = &work->workers[worker];
	struct gw_put_band *b = &work->queue[i];
	int err = b->masters.p ? quantise(w, b) : 0;

	w->writer.n = w->writer.compared = 0;
	if (!err)
		err = compare(w, &b->values);
	if (!err && b->masters.p)
		err = compare(w, &b->scales);
	if (!err)
		err = gw_batch_flush(&w->writer);
	take_lock(w);
	if (err && !work->failure)
		work->failure = explain(w, b, err);
	gw_put_progress_add(w->p, bytes_of(&b->values) + bytes_of(&b->scales));
	w->is_sending = 0;
	(void)pthread_mutex_unlock(&work->lock);
	return err;
}

int gw_put_finish_bands(struct godwit_publisher *p)
{
	(void)run(p->work, p->work->queued, work_on_band, p->work);
	p->work->queued = 0;
	return p->work->failure ? p->work->failure : gw_shm_check(&p->base);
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
};

static int search_stretch(void *arg, size_t i, unsigned worker)
{
	const struct search *s = arg;
	uint64_t first = i * PEAK_ELEMENTS, n = gw_min_u64(PEAK_ELEMENTS, s->m->size[0] * s->m->size[1] - first);
	float *peak = &s->workers[worker].peak;

	*peak = gw_quantise_peak(s->m->p + first * s->m->width, s->m->width, n, *peak);
	return 0;
}

float gw_put_peak(struct godwit_publisher *p, const struct gw_matrix *m, float least)
{
	struct search s = {p->work->workers, m};

	for (size_t i = 0; i < THREADS_MAX; i++)
		s.workers[i].peak = least;
	(void)run(p->work, gw_div_up(m->size[0] * m->size[1], PEAK_ELEMENTS), search_stretch, &s);
	for (size_t i = 0; i < THREADS_MAX; i++)
		least = gw_f32_of((uint32_t)gw_max_u64(gw_f32_bits(least), gw_f32_bits(s.workers[i].peak)));
	return least;
}
