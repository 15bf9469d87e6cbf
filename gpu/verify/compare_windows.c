/* Fingerprints and gathers windows of elements that lie by pitches. */
#include <stdlib.h>
#include <string.h>

#include "gpu/verify/comparison.h"

enum { SEGMENT_BYTES = 600000, BRIEF_BYTES = 32 << 10, ROWS_BYTES = 96 << 10 };

static int returns(struct gw_comparison *c, int err, int expected)
{
	return expected ? gw_compare_same(c, err == expected) : gw_compare_done(c, err);
}

static int compare_print(struct gw_comparison *c, const struct gw_dev_window *w, const struct gw_dev_mem *host,
			 const struct gw_dev_mem *copy, int expected)
{
	uint64_t a[2] = {1, 2}, b[2] = {1, 2};

	c->doing = w->layout ? "fingerprinting through a layout" : "fingerprinting";
	return !c->err && returns(c, c->cpu.ops->print(c->cpu.dev, w, host, 1, a), expected) &&
	       returns(c, c->dev.ops->print(c->dev.dev, w, copy, 1, b), expected) &&
	       gw_compare_same(c, expected || !memcmp(a, b, sizeof a));
}

int gw_compare_reading(struct gw_comparison *c, const struct gw_dev_window *w, const struct gw_dev_mem *host,
		       const struct gw_dev_mem *copy, int expected)
{
	const size_t n = w->rows * w->cols * w->width + 1; /* The last byte must stay as it is. */
	uint8_t *bits;

	if (!compare_print(c, w, host, copy, expected))
		return 0;
	c->doing = w->layout ? "gathering through a layout" : "gathering";
	bits = calloc(2, n);
	if (!bits)
		return gw_compare_done(c, GW_ENOMEM);
	if (returns(c, c->cpu.ops->gather(c->cpu.dev, w, host, 1, bits), expected) &&
	    returns(c, c->dev.ops->gather(c->dev.dev, w, copy, 1, bits + n), expected))
		(void)gw_compare_same(c, expected || !memcmp(bits, bits + n, n));
	free(bits);
	return !c->err;
}

/* Rows without gaps, aligned to 16 bytes or not: a whole tensor, some of its rows, or a slice of its columns. */
static struct gw_dev_window random_rows(struct gw_rng *r, unsigned width, uint64_t aligned)
{
	struct gw_dev_window w = {.width = width, .col_pitch = width, .tensor_cols = 1024 + gw_rng_below(r, 2) * 40};

	w.base = aligned + (gw_rng_below(r, 4) ? 0 : width);
	w.rows = 1 + gw_rng_below(r, 80);
	w.cols = w.tensor_cols;
	w.row0 = gw_rng_below(r, 5);
	if (gw_rng_below(r, 2)) {
		w.cols = 1 + gw_rng_below(r, w.tensor_cols);
		w.col0 = gw_rng_below(r, w.tensor_cols - w.cols + 1) / 8 * 8;
	}
	w.row_pitch = w.cols * width + gw_rng_below(r, 2) * (16 - w.cols * width % 16);
	w.rows = 1 + (ROWS_BYTES - w.base - w.cols * width) / w.row_pitch % w.rows;
	return w;
}

static void compare_at_random(struct gw_comparison *c, unsigned width, const struct gw_dev_mem *host,
			      const struct gw_dev_mem *copy)
{
	struct gw_dev_window w = random_rows(&c->r, width, -copy->addr % 16);

	(void)gw_compare_reading(c, &w, host, copy, 0);
	w = gw_window_random(&c->r, width, host->bytes);
	(void)gw_compare_reading(c, &w, host, copy, 0);
	w.row_pitch = host->bytes;
	w.rows = w.cols = 2;
	(void)gw_compare_reading(c, &w, host, copy, GW_EINVAL);
}

/* The first window takes the general kernels, and the second the one for aligned rows. */
static void compare_briefly(struct gw_comparison *c, unsigned width, const struct gw_dev_mem *host,
			    const struct gw_dev_mem *copy)
{
	const struct gw_dev_window scattered = {.width = width,
						.base = 3,
						.rows = 3,
						.cols = 70,
						.row_pitch = 2000,
						.col_pitch = 3 * width,
						.row0 = 1,
						.col0 = 5,
						.tensor_cols = 1000};
	const struct gw_dev_window rows = {.width = width,
					   .base = -copy->addr % 16,
					   .rows = 3,
					   .cols = 1024,
					   .row_pitch = 1024 * width,
					   .col_pitch = width,
					   .row0 = 2,
					   .tensor_cols = 1024};

	(void)gw_compare_reading(c, &scattered, host, copy, 0);
	(void)compare_print(c, &rows, host, copy, 0);
}

void gw_compare_windows(struct gw_comparison *c)
{
	const size_t bytes = c->plan.is_brief ? BRIEF_BYTES : SEGMENT_BYTES;
	uint8_t *memory = malloc(bytes);
	struct gw_dev_mem host = {(uintptr_t)memory, bytes}, copy;

	if (!memory) {
		(void)gw_compare_done(c, GW_ENOMEM);
		return;
	}
	gw_random_bytes(&c->r, memory, bytes);
	(void)gw_compare_put(c, host, &copy);
	for (unsigned i = 0; !c->err && i < c->plan.windows; i++)
		(c->plan.is_brief ? compare_briefly : compare_at_random)(c, 1u << i % 4, &host, &copy);
	gw_compare_drop(c, &copy);
	free(memory);
}
