#include "engine/proof.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/num.h"
#include "engine/map.h"

enum { TASK_ELEMENTS = 4 << 20, GATHER_BYTES = 1 << 20, SLICE_BYTES = 64 << 20, SLICE_TENSORS = 4096 };

/* A piece of a part, or (of_owner) of the region of the owner that a copy repeats. */
struct task {
	uint32_t tensor;
	size_t part;
	int of_owner;
	uint32_t rank;
	struct gw_dev_window w;
	uint64_t lane[2];
};

struct sum {
	const struct gw_rank_mem *ranks;
	uint32_t rank_count, from;
	struct task *tasks;
	size_t n, cap;
};

static int add_task(struct sum *s, const struct task *t)
{
	if (GW_ARRAY_ROOM(s->tasks, s->n, s->cap, 256))
		return GW_ENOMEM;
	s->tasks[s->n++] = *t;
	return 0;
}

/* Cuts a window into pieces of about TASK_ELEMENTS: by rows, and rows longer than that by columns. Devices other than row 0
 * divide their work themselves. */
static int add_window(struct sum *s, struct task t)
{
	struct gw_dev_window w = t.w;
	uint64_t cols = gw_min_u64(w.cols, TASK_ELEMENTS), rows = gw_max_u64(TASK_ELEMENTS / cols, 1);

	if (s->ranks[t.rank].dev.ops != gw_device_cpu().ops)
		return add_task(s, &t);
	for (uint64_t r = 0; r < w.rows; r += rows)
		for (uint64_t c = 0; c < w.cols; c += cols) {
			int err;

			t.w = gw_window_part(&w, r, gw_min_u64(rows, w.rows - r), c, gw_min_u64(cols, w.cols - c));
			err = add_task(s, &t);
			if (err)
				return err;
		}
	return 0;
}

static int add_tensor(struct sum *s, const struct gw_plan_tensor *t, uint32_t index)
{
	for (size_t i = 0; i < t->part_n; i++) {
		const struct gw_plan_window *p = &t->parts[i], *o;
		struct task task = {.tensor = index, .part = i, .rank = p->rank, .w = p->w};
		int err = add_window(s, task);

		if (err)
			return err;
		if (p->owner < 0)
			continue;
		o = &t->parts[p->owner];
		task.of_owner = 1;
		task.rank = o->rank;
		task.w = gw_window_part(&o->w, p->w.row0 - o->w.row0, p->w.rows, p->w.col0 - o->w.col0, p->w.cols);
		err = add_window(s, task);
		if (err)
			return err;
	}
	return 0;
}

/* All tasks of a rank whose device takes many at once. */
static int run_rank(struct sum *s, uint32_t rank)
{
	const struct gw_rank_mem *m = &s->ranks[rank];
	const size_t cap = gw_min_u64(s->n, GW_DEV_BATCH_BYTES / sizeof(struct gw_dev_read));
	struct gw_dev_read *reads = calloc(cap + 1, sizeof *reads);
	int err = reads ? 0 : GW_ENOMEM;

	for (size_t from = 0, to = 0; !err && to < s->n; from = to) {
		size_t n = 0;

		for (; to < s->n && n < cap; to++)
			if (s->tasks[to].rank == rank)
				reads[n++].w = s->tasks[to].w;
		err = m->dev.ops->read(m->dev.dev, reads, n, m->mem, m->segments);
		for (n = 0; from < to; from++)
			if (s->tasks[from].rank == rank)
				memcpy(s->tasks[from].lane, reads[n++].lane, sizeof reads->lane);
	}
	free(reads);
	return err;
}

/* The ranks come first, and then the tasks. */
static int run_task(void *arg, size_t i, unsigned worker)
{
	struct sum *s = arg;
	struct task *t = i < s->rank_count ? NULL : &s->tasks[i - s->rank_count];
	const struct gw_rank_mem *m = &s->ranks[t ? t->rank : i];

	(void)worker;
	if (m->dev.ops->read)
		return t ? 0 : run_rank(s, (uint32_t)i);
	return t ? m->dev.ops->print(m->dev.dev, &t->w, m->mem, m->segments, t->lane) : 0;
}

/* Tasks of one copy follow each other: first its own pieces, then those of its owner's region. */
static int take_results(const struct gw_plan *p, const struct sum *s, uint64_t *prints, struct gw_refusal *no)
{
	size_t i = 0;

	while (i < s->n) {
		const struct task *first = &s->tasks[i];
		const struct gw_plan_tensor *t = gw_plan_tensor(p, s->from + first->tensor);
		const struct gw_plan_window *part = &t->parts[first->part];
		uint64_t own[2] = {0, 0}, owner[2] = {0, 0};

		for (; i < s->n && s->tasks[i].tensor == first->tensor && s->tasks[i].part == first->part; i++) {
			uint64_t *sum = s->tasks[i].of_owner ? owner : own;

			sum[0] += s->tasks[i].lane[0];
			sum[1] += s->tasks[i].lane[1];
		}
		if (part->owner < 0) {
			prints[2 * (size_t)first->tensor] += own[0];
			prints[2 * (size_t)first->tensor + 1] += own[1];
		} else if (own[0] != owner[0] || own[1] != owner[1]) {
			return gw_refuse(no, GW_EFINGERPRINT, t->name,
					 "tensor %s: the copy on rank %u differs from the copy on rank %u", t->name,
					 part->rank, t->parts[part->owner].rank);
		}
	}
	return 0;
}

int gw_proof_sum(const struct gw_plan *p, const struct gw_rank_mem *ranks, struct gw_pool *pool, uint32_t from,
		 uint32_t to, uint64_t *prints, struct gw_refusal *no)
{
	struct sum s = {.ranks = ranks, .rank_count = gw_plan_ranks(p), .from = from};
	int err = 0;

	memset(prints, 0, sizeof *prints * 2 * (to - from));
	for (uint32_t i = from; !err && i < to; i++)
		if (gw_plan_tensor(p, i)->opaque == GW_OPAQUE_NONE)
			err = add_tensor(&s, gw_plan_tensor(p, i), i - from);
	if (!err)
		err = pool->run(pool, s.rank_count + s.n, run_task, &s);
	if (err)
		gw_refuse(no, err, NULL, "cannot read the weights in the engine's memory: %s", gw_err_text(err));
	else
		err = take_results(p, &s, prints, no);
	free(s.tasks);
	return err;
}

int gw_proof_compare(const struct gw_plan *p, const struct gw_table *t, uint32_t from, uint32_t to,
		     const uint64_t *prints, struct gw_refusal *no)
{
	unsigned long long version = gw_table_version(t);
	size_t near = 0;

	for (uint32_t i = from; i < to; i++) {
		const struct gw_plan_tensor *pt = gw_plan_tensor(p, i);
		const struct gw_table_row *r = gw_table_seek(t, pt->name, &near);

		if (pt->opaque != GW_OPAQUE_NONE)
			continue;
		if (!r)
			return gw_refuse(no, GW_EINVAL, pt->name, "tensor %s does not exist in version %llu", pt->name,
					 version);
		if (!gw_table_row_is(r, pt->dtype, pt->dims, pt->shape))
			return gw_refuse(no, GW_EINVAL, pt->name,
					 "tensor %s has a different dtype or shape in version %llu",
					 pt->name, version);
		if (memcmp(gw_table_print(t, r), prints + 2 * (size_t)(i - from), 2 * sizeof *prints) != 0)
			return gw_refuse(no, GW_EFINGERPRINT, pt->name,
					 "tensor %s in the engine's memory does not match version %llu",
					 pt->name, version);
	}
	return 0;
}

int gw_proof_slice(const struct gw_plan *p, const struct gw_rank_mem *ranks, const struct gw_table *t, uint32_t *next)
{
	const uint32_t from = *next;
	struct gw_pool serial = gw_pool_serial();
	uint64_t prints[2 * SLICE_TENSORS], bytes = 0;
	struct gw_refusal no = {0};
	int err;

	for (; *next < gw_plan_tensors(p) && *next - from < SLICE_TENSORS && bytes < SLICE_BYTES; ++*next)
		bytes += gw_plan_tensor(p, *next)->elements * gw_plan_tensor(p, *next)->width;
	err = gw_proof_sum(p, ranks, &serial, from, *next, prints, &no);
	return err ? err : gw_proof_compare(p, t, from, *next, prints, &no);
}

/* --- what a proof does not cover --- */

static int is_unverified(const struct gw_plan_tensor *t)
{
	return !t || (t->opaque != GW_OPAQUE_NONE && t->opaque != GW_OPAQUE_UNUSED);
}

struct gw_weight_bytes gw_proof_bytes(const struct gw_plan *p, const struct gw_table *t)
{
	struct gw_weight_bytes sum = {0};

	for (uint32_t i = 0; i < gw_table_rows(t); i++) {
		const struct gw_table_row *r = gw_table_row(t, i);
		const struct gw_plan_tensor *pt = gw_plan_find(p, r->name);
		uint64_t bytes = r->elements * gw_dtype_width(r->dtype);

		if (is_unverified(pt)) {
			sum.unverified += bytes;
			sum.unverified_tensors++;
		} else if (pt->opaque == GW_OPAQUE_NONE) {
			*(pt->by_loader ? &sum.by_loader : &sum.in_place) += bytes;
			sum.verified_tensors++;
		} else {
			sum.unused += bytes;
		}
	}
	return sum;
}

/* The first unverified tensor of `a` that `b` lacks or has with other contents. */
static const char *first_unseen(const struct gw_plan *p, const struct gw_table *a, const struct gw_table *b)
{
	for (uint32_t i = 0; i < gw_table_rows(a); i++) {
		const struct gw_table_row *r = gw_table_row(a, i), *other;

		if (!is_unverified(gw_plan_find(p, r->name)))
			continue;
		other = gw_table_find(b, r->name);
		if (!other || !gw_table_row_is(other, r->dtype, r->dims, r->shape) ||
		    memcmp(gw_table_print(a, r), gw_table_print(b, other), 2 * sizeof(uint64_t)) != 0)
			return r->name;
	}
	return NULL;
}

const char *gw_proof_unseen_difference(const struct gw_plan *p, const struct gw_table *a, const struct gw_table *b)
{
	const char *name = first_unseen(p, a, b);

	return name ? name : first_unseen(p, b, a);
}

/* --- the first element that differs --- */

static uint64_t bits_at(const uint8_t *p, unsigned width)
{
	uint64_t v = 0;

	for (unsigned i = width; i > 0; i--)
		v = v << 8 | p[i - 1];
	return v;
}

/* One row's piece, gathered into got, against the checkpoint. */
static void compare_piece(const struct gw_dev_window *w, uint32_t rank, const uint8_t *got, const uint8_t *want,
			  struct gw_refusal *no)
{
	uint64_t first = w->row0 * w->tensor_cols + w->col0;

	want += first * w->width;
	if (memcmp(got, want, w->cols * w->width) == 0)
		return;
	for (uint64_t c = 0; c < w->cols; c++, got += w->width, want += w->width)
		if (memcmp(got, want, w->width) != 0) {
			if (first + c < no->element) {
				no->element = first + c;
				no->rank = rank;
				no->expected = bits_at(want, w->width);
				no->found = bits_at(got, w->width);
			}
			return;
		}
}

static void find_in_part(const struct gw_plan_window *p, const struct gw_rank_mem *m, const uint8_t *want, uint8_t *buf,
			 struct gw_refusal *no)
{
	uint64_t step = GATHER_BYTES / p->w.width;

	for (uint64_t r = 0; r < p->w.rows; r++)
		for (uint64_t c = 0; c < p->w.cols; c += step) {
			struct gw_dev_window w = gw_window_part(&p->w, r, 1, c, gw_min_u64(step, p->w.cols - c));

			if (w.row0 * w.tensor_cols + w.col0 > no->element)
				return; /* an earlier one is known */
			if (m->dev.ops->gather(m->dev.dev, &w, m->mem, m->segments, buf))
				return;
			compare_piece(&w, p->rank, buf, want, no);
		}
}

static void say_where(const struct gw_plan_tensor *t, struct gw_refusal *no)
{
	size_t said = strlen(no->why.text);

	(void)snprintf(no->why.text + said, sizeof no->why.text - said,
		       "; element %llu, on rank %u, is %0*llx instead of %0*llx",
		       (unsigned long long)no->element, no->rank, 2 * (int)t->width, (unsigned long long)no->found,
		       2 * (int)t->width, (unsigned long long)no->expected);
}

void gw_proof_find(const struct gw_plan *p, const struct gw_rank_mem *ranks, const void *bytes, uint64_t n,
		   struct gw_refusal *no)
{
	const struct gw_plan_tensor *t = gw_plan_find(p, no->tensor);
	uint8_t *buf;

	if (!t || t->opaque != GW_OPAQUE_NONE || n != t->elements * t->width)
		return;
	buf = malloc(GATHER_BYTES);
	if (!buf)
		return;
	for (size_t i = 0; i < t->part_n; i++)
		find_in_part(&t->parts[i], &ranks[t->parts[i].rank], bytes, buf, no);
	free(buf);
	if (no->element != GW_VERSION_NONE)
		say_where(t, no);
}
