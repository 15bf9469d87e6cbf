#include "base/pool.h"

static int run_serial(struct gw_pool *pool, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	int err = 0;

	(void)pool;
	for (size_t i = 0; !err && i < n; i++)
		err = task(arg, i, 0);
	return err;
}

struct gw_pool gw_pool_serial(void)
{
	return (struct gw_pool){NULL, 1, run_serial};
}

enum { RANGE_ITEMS = 1024 };

struct ranges {
	size_t n;
	int (*range)(void *arg, size_t from, size_t to);
	void *arg;
};

static int run_range(void *arg, size_t i, unsigned worker)
{
	const struct ranges *r = arg;
	const size_t from = i * RANGE_ITEMS;

	(void)worker;
	return r->range(r->arg, from, r->n - from < RANGE_ITEMS ? r->n : from + RANGE_ITEMS);
}

int gw_pool_ranges(struct gw_pool *pool, size_t n, int (*range)(void *arg, size_t from, size_t to), void *arg)
{
	struct ranges r = {n, range, arg};

	return n <= RANGE_ITEMS ? range(arg, 0, n) : pool->run(pool, (n - 1) / RANGE_ITEMS + 1, run_range, &r);
}
