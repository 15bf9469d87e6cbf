#include "daemon/common/meter.h"

#include "base/num.h"
#include "io/os/clock.h"

static void told(void *ctx, uint64_t done, uint64_t total)
{
	struct gw_meter *m = ctx;

	m->total = total;
	m->done = done;
}

struct gw_progress *gw_meter_begin(struct gw_meter *m, enum gw_activity activity, uint64_t bytes)
{
	if (!m)
		return NULL;
	m->watch = (struct gw_progress){.told = told, .ctx = m, .total = bytes};
	m->next_run_bytes = 0;
	m->done = 0;
	m->total = bytes;
	m->began_ns = gw_clock_mono_ns();
	m->activity = activity;
	return &m->watch;
}

void gw_meter_add(struct gw_meter *m, uint64_t bytes)
{
	if (m)
		m->done += bytes;
}

void gw_meter_end(struct gw_meter *m)
{
	if (m)
		m->activity = GW_ACTIVITY_NONE;
}

struct run {
	struct gw_meter *meter;
	int (*task)(void *arg, size_t i, unsigned worker);
	void *arg;
	size_t stride; /* Only one task in so many counts, or the cores would queue for the counters. */
	uint64_t stride_bytes;
};

static int count_task(void *arg, size_t i, unsigned worker)
{
	const struct run *r = arg;
	int err = r->task(r->arg, i, worker);

	if (i % r->stride)
		return err;
	gw_meter_add(r->meter, r->stride_bytes);
	r->meter->tasks++;
	return err;
}

static int run(struct gw_pool *pool, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct gw_meter *m = pool->ctx;
	uint64_t bytes = atomic_exchange(&m->next_run_bytes, 0);
	const size_t stride = n / 4096 + 1;

	if (!n)
		return m->real_pool->run(m->real_pool, n, task, arg);
	return m->real_pool->run(m->real_pool, n, count_task,
				 &(struct run){m, task, arg, stride, gw_div_up(bytes, gw_div_up(n, stride))});
}

struct gw_pool *gw_meter_pool(struct gw_meter *m, struct gw_pool *real)
{
	m->real_pool = real;
	m->pool = (struct gw_pool){.ctx = m, .width = real->width, .run = run};
	return &m->pool;
}

void gw_meter_begin_run(struct gw_meter *m, enum gw_activity activity, uint64_t bytes)
{
	if (gw_meter_begin(m, activity, bytes))
		m->next_run_bytes = bytes;
}

/* The fields are read one by one, so a reading may mix two activities. */
void gw_meter_read(const struct gw_meter *m, struct gw_r_host_status *r)
{
	const unsigned activity = m->activity;
	const uint64_t began_ns = m->began_ns, ns = gw_clock_mono_ns() - began_ns;

	if (activity == GW_ACTIVITY_NONE)
		return;
	r->activity = (uint8_t)activity;
	r->total_bytes = m->total;
	r->done_bytes = gw_min_u64(m->done, r->total_bytes);
	r->done_bytes_per_s = ns ? (uint64_t)((double)r->done_bytes * 1e9 / (double)ns) : 0;
}
