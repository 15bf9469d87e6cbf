/* Companions of a diff's rows: which tensors are packed and where their scales are, and what changes of those. */
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "patch/diff/diff_inside.h"

static int by_row_name(const void *name, const void *row)
{
	const struct gw_diff_row *r = row;

	return strcmp(name, (r->new_ ? r->new_ : r->old)->name);
}

static struct gw_diff_row *find(const struct gw_diff *d, const struct gw_diff_row *r, unsigned rule)
{
	char name[GW_COMPANION_NAME_MAX];
	struct gw_diff_row *c;

	if (gw_companion_name(rule, r->new_->name, name))
		return NULL;
	c = bsearch(name, d->rows, d->row_count, sizeof *d->rows, by_row_name);
	return c && c->kind == GW_TENSOR_CHANGED &&
			       !gw_companion_fits((enum gw_dtype)r->new_->dtype, r->elements, c->elements)
		       ? c
		       : NULL;
}

void gw_diff_pair(struct gw_diff *d)
{
	for (uint32_t i = 0; i < d->row_count; i++) {
		struct gw_diff_row *r = &d->rows[i];

		/* Integers of 4 bits in wider elements, with scales over 128 of them, gain 4 % only: left out. */
		for (unsigned rule = 1; r->kind == GW_TENSOR_CHANGED && gw_dtype_width((enum gw_dtype)r->new_->dtype) == 1 &&
					!r->companion && rule <= GW_COMPANION_RULES;
		     rule++) {
			r->companion = find(d, r, rule);
			r->rule = rule;
		}
	}
	/* A companion has none itself. */
	for (uint32_t i = 0; i < d->row_count; i++)
		if (d->rows[i].companion)
			d->rows[i].companion->companion = NULL;
}

enum { TASKS_PER_ROW = 8, ROWS_PER_ROUND = 4096 };

struct heating {
	struct gw_diff *d;
	uint32_t tasks; /* for each row */
	struct gw_diff_row *rows[ROWS_PER_ROUND];
	atomic_int changes[ROWS_PER_ROUND]; /* whether the companion changes at all */
};

static int compare_companion(void *arg, size_t task, unsigned worker)
{
	struct heating *h = arg;
	const struct gw_diff_row *r = h->rows[task / h->tasks];

	for (uint32_t tile = (uint32_t)(task % h->tasks); tile < r->companion->tiling.count; tile += h->tasks) {
		struct gw_diff_tile t;
		int err = gw_diff_look(h->d, r->companion, tile, worker, 0, &t);

		if (!err)
			err = gw_hot_add(r->hot, &t.rect, t.changes.at, t.changes.n);
		if (err)
			return err;
		if (t.changes.n)
			h->changes[task / h->tasks] = 1;
	}
	return 0;
}

int gw_diff_heat_queued(struct gw_diff *d)
{
	int err = d->source->load ? d->source->load(d->source->ctx) : 0;

	while (d->cold) {
		struct heating h; /* It is too large to be cleared for a single row. */
		size_t n = 0;

		h.d = d;
		h.tasks = 0;
		for (; d->cold && n < ROWS_PER_ROUND; d->cold = d->cold->next_cold) {
			atomic_init(&h.changes[n], 0);
			h.rows[n++] = d->cold;
			h.tasks = (uint32_t)gw_min_u64(TASKS_PER_ROW, gw_max_u64(h.tasks, d->cold->companion->tiling.count));
			if (!err)
				err = gw_hot_new(&d->cold->hot, d->cold->companion->elements, d->cold->companion->tiling.count);
		}
		if (!err)
			err = d->pool->run(d->pool, n * h.tasks, compare_companion, &h);
		for (size_t i = 0; i < n; i++)
			if (err || !h.changes[i]) {
				gw_diff_cool(h.rows[i]);
				h.rows[i]->heated = !err;
			}
	}
	return err;
}

void gw_diff_heat(struct gw_diff *d, struct gw_diff_row *r)
{
	if (!r->companion || r->heated || r->is_coded_elsewhere)
		return;
	(void)gw_diff_want(d, r->companion);
	r->heated = 1;
	r->next_cold = d->cold;
	d->cold = r;
}

void gw_diff_cool(struct gw_diff_row *r)
{
	gw_hot_free(r->hot);
	r->hot = NULL;
	r->heated = 0;
}
