/*
 * Staged lists against host memory. Places lie pages apart, and a core that meets them one by one waits for memory at
 * each. So records go through in batches: while one is written or compared, the places of the next are asked for, and
 * no time is spent in which nothing is on its way.
 */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "patch/device/device_cpu.h"
#include "patch/device/list_impl.h"

enum {
	RUNS_A_TASK = 64,
	BATCH = 64, /* records: with twice as many, lines leave the nearest cache before their turn */
	PARTS = 4, /* of a batch, asked for by turns: a core looks up distant pages side by side, neighbours in order */
	AHEAD = 4 * BATCH, /* records whose columns are asked for */
	LINE = 64,
};

#define INLINE inline __attribute__((always_inline))

enum pass { CHECKS, WRITES, SWAPS };

struct list_job {
	const struct gw_list_header *list;
	const struct gw_dev_mem *mem;
	uint32_t segments;
	enum pass pass;
	int to_new;
	struct gw_list_found *found; /* one a task */
};

static uint64_t tasks_of(const struct gw_list_header *h)
{
	return gw_div_up(h->run_count, RUNS_A_TASK);
}

/* --- elements --- */

static INLINE void *byte_of(unsigned width, uint64_t at)
{
	return (void *)(uintptr_t)gw_list_byte(width, at);
}

/* An element at a multiple of its width is read and written at once. */
static INLINE uint64_t load(uint64_t at, unsigned width)
{
	void *p = byte_of(width, at);
	uint64_t bits = 0;

	if (width == GW_LIST_NIBBLE)
		bits = __atomic_load_n((uint8_t *)p, __ATOMIC_RELAXED) >> at % 2 * 4 & 15;
	else if (at % width)
		memcpy(&bits, p, width);
	else if (width == 1)
		bits = __atomic_load_n((uint8_t *)p, __ATOMIC_RELAXED);
	else if (width == 2)
		bits = __atomic_load_n((uint16_t *)p, __ATOMIC_RELAXED);
	else if (width == 4)
		bits = __atomic_load_n((uint32_t *)p, __ATOMIC_RELAXED);
	else
		bits = __atomic_load_n((uint64_t *)p, __ATOMIC_RELAXED);
	return bits;
}

static INLINE void store(uint64_t at, unsigned width, uint64_t bits)
{
	void *p = byte_of(width, at);

	/* One operation that turns over what differs: another worker may be at the other half, and a reader sees the
	 * old or the new one. */
	if (width == GW_LIST_NIBBLE)
		__atomic_fetch_xor((uint8_t *)p, (uint8_t)(((load(at, width) ^ bits) & 15) << at % 2 * 4),
				   __ATOMIC_RELAXED);
	else if (at % width)
		memcpy(p, &bits, width);
	else if (width == 1)
		__atomic_store_n((uint8_t *)p, (uint8_t)bits, __ATOMIC_RELAXED);
	else if (width == 2)
		__atomic_store_n((uint16_t *)p, (uint16_t)bits, __ATOMIC_RELAXED);
	else if (width == 4)
		__atomic_store_n((uint32_t *)p, (uint32_t)bits, __ATOMIC_RELAXED);
	else
		__atomic_store_n((uint64_t *)p, bits, __ATOMIC_RELAXED);
}

static INLINE uint64_t column(const uint8_t *p, unsigned i, unsigned width)
{
	uint64_t bits = 0;

	memcpy(&bits, p + (size_t)i * gw_list_unit(width), gw_list_unit(width));
	return bits;
}

/* --- batches --- */

/* Records of a run, and their places as addresses; of nibbles, as twice an address and which half. */
struct batch {
	const uint8_t *old_bits, *new_bits;
	uint32_t segment;
	unsigned n;
	uint64_t at[BATCH];
};

/* Where a task stands in its runs. */
struct walk {
	const struct list_job *j;
	uint32_t run, end;
	struct gw_list_part part;
	unsigned i;	      /* records of it that were taken */
	uint64_t place, last; /* of the record before, and the highest address that an element may have */
};

static int open_run(struct walk *w)
{
	const struct gw_dev_mem *m;
	int err = gw_list_part(w->j->list, w->run, &w->part);

	if (err)
		return err;
	if (w->part.segment >= w->j->segments || w->part.base > GW_LIST_REACH)
		return GW_EINVAL;
	m = &w->j->mem[w->part.segment];
	if (m->bytes < gw_list_unit(w->part.width))
		return GW_EINVAL;
	w->i = 0;
	w->place = gw_list_base(&w->part) + (w->part.width == GW_LIST_NIBBLE ? 2 * m->addr : m->addr);
	w->last = m->addr + m->bytes - gw_list_unit(w->part.width);
	return 0;
}

/* The columns are three streams among places all over memory: a core does not see by itself that they go on. */
static INLINE void ask_columns(const struct walk *w, unsigned width)
{
	unsigned unit = gw_list_unit(width), from = w->i + AHEAD;

	for (unsigned k = 0; k < 2 * BATCH; k += LINE)
		__builtin_prefetch(w->part.gaps + 2 * (size_t)from + k);
	for (unsigned k = 0; k < BATCH * unit; k += LINE) {
		__builtin_prefetch(w->part.old_bits + (size_t)from * unit + k);
		__builtin_prefetch(w->part.new_bits + (size_t)from * unit + k);
	}
}

/* Places that rise and of which the last one lies in the segment: then all do, whatever becomes of the list meanwhile.
 */
static INLINE int places(struct walk *w, unsigned width, struct batch *b)
{
	const uint8_t *gaps = w->part.gaps + 2 * (size_t)w->i;
	uint64_t unit = gw_list_unit(width), place = w->place;
	unsigned stays = 0, may_stay = w->i == 0 && !gw_le16(gaps); /* a run's first gap may be 0 */

	for (unsigned i = 0; i < b->n; i++) {
		uint16_t gap = gw_le16(gaps + 2 * (size_t)i);

		stays += !gap;
		b->at[i] = place += gap * unit;
	}
	w->place = place;
	if (stays > may_stay)
		return GW_EMALFORMED;
	return gw_list_byte(width, place) <= w->last ? 0 : GW_EINVAL;
}

/* The next records; none at the end, and before a run of another width. */
static INLINE int take(struct walk *w, unsigned width, struct batch *b)
{
	int err = 0;

	b->n = 0;
	if (w->i == w->part.count && w->run + 1 < w->end) {
		w->run++;
		err = open_run(w);
	}
	if (err || w->i == w->part.count || w->part.width != width)
		return err;
	b->n = w->part.count - w->i < BATCH ? w->part.count - w->i : BATCH;
	b->old_bits = w->part.old_bits + (size_t)w->i * gw_list_unit(width);
	b->new_bits = w->part.new_bits + (size_t)w->i * gw_list_unit(width);
	b->segment = w->part.segment;
	err = places(w, width, b);
	ask_columns(w, width);
	w->i += b->n;
	return err;
}

/* --- going over them --- */

struct count {
	unsigned old_n, new_n, neither_n, bad; /* bad: the first of neither */
};

static INLINE void ask(const struct batch *b, unsigned width, unsigned i, int to_write)
{
	const void *p = byte_of(width, b->at[i]);

	if (to_write)
		__builtin_prefetch(p, 1);
	else
		__builtin_prefetch(p);
}

static INLINE void compare(const struct batch *b, unsigned width, unsigned i, struct count *c)
{
	uint64_t bits = load(b->at[i], width);
	unsigned is_old = bits == column(b->old_bits, i, width), is_new = bits == column(b->new_bits, i, width);

	c->old_n += is_old;
	c->new_n += is_new;
	if (__builtin_expect(!(is_old | is_new), 0))
		c->bad = c->neither_n++ ? c->bad : i;
}

static INLINE void swap(const struct batch *b, unsigned width, int to_new, unsigned i, struct count *c)
{
	const uint64_t bits = load(b->at[i], width);
	const uint64_t was = column(b->old_bits, i, width), now = column(b->new_bits, i, width);

	if (__builtin_expect(bits != was && bits != now, 0)) {
		c->bad = c->neither_n++ ? c->bad : i;
		return;
	}
	store(b->at[i], width, to_new ? now : was);
	c->old_n += !to_new;
	c->new_n += to_new != 0;
}

static INLINE void visit(const struct batch *b, unsigned width, enum pass pass, int to_new, unsigned i, struct count *c)
{
	if (pass == SWAPS)
		swap(b, width, to_new, i, c);
	else
		compare(b, width, i, c);
}

static void add_up(const struct list_job *j, const struct batch *b, unsigned width, const struct count *c,
		   struct gw_list_found *f)
{
	if (c->neither_n && !f->neither_n) {
		f->bad_segment = b->segment;
		f->bad_at = gw_list_byte(width, b->at[c->bad]) - j->mem[b->segment].addr;
	}
	f->old_n += c->old_n;
	f->new_n += c->new_n;
	f->neither_n += c->neither_n;
}

/* Asks for one batch, writes another, reads back a third: record by record, so that memory is never waited for alone.
 */
static INLINE void turn(const struct list_job *j, unsigned width, enum pass pass, const struct batch *next,
			const struct batch *now, const struct batch *back, struct gw_list_found *f)
{
	const int writes = pass == WRITES, to_new = j->to_new;
	const uint8_t *bits = to_new ? now->new_bits : now->old_bits;
	struct count c = {0};

	if (next->n == BATCH && now->n == BATCH && back->n == BATCH) {
		for (unsigned i = 0; i < BATCH; i++) {
			ask(next, width, i % PARTS * (BATCH / PARTS) + i / PARTS, pass != CHECKS);
			if (writes)
				store(now->at[i], width, column(bits, i, width));
			visit(back, width, pass, to_new, i, &c);
		}
	} else {
		for (unsigned i = 0; i < next->n; i++)
			ask(next, width, i, pass != CHECKS);
		for (unsigned i = 0; writes && i < now->n; i++)
			store(now->at[i], width, column(bits, i, width));
		for (unsigned i = 0; i < back->n; i++)
			visit(back, width, pass, to_new, i, &c);
	}
	if (back->n)
		add_up(j, back, width, &c, f);
}

/* Runs of one width. A write is read back a batch later, while it is in the nearest cache and its page table. No later
 * batch can touch these places, since a list names no byte twice. */
static INLINE int go_over(struct walk *w, unsigned width, enum pass pass, struct gw_list_found *f)
{
	const int writes = pass == WRITES;
	struct batch room[3], *next = room, *now = room + 1, *back = writes ? room + 2 : now, *done;
	int err;

	now->n = back->n = 0;
	do {
		err = take(w, width, next);
		if (err)
			return err;
		turn(w->j, width, pass, next, now, back, f);
		done = back;
		back = writes ? now : next;
		now = next;
		next = done;
	} while (now->n || back->n);
	return 0;
}

/* A loop of its own for each width and each pass. */
#define GO_OVER(width)                                                                                                 \
	(w->j->pass == SWAPS	? go_over(w, width, SWAPS, f)                                                          \
	 : w->j->pass == WRITES ? go_over(w, width, WRITES, f)                                                         \
				: go_over(w, width, CHECKS, f))

static int go_over_some(struct walk *w, struct gw_list_found *f)
{
	switch (w->part.width) {
	case GW_LIST_NIBBLE:
		return GO_OVER(GW_LIST_NIBBLE);
	case 1:
		return GO_OVER(1);
	case 2:
		return GO_OVER(2);
	case 4:
		return GO_OVER(4);
	default:
		return GO_OVER(8);
	}
}

static int list_task(void *arg, size_t task, unsigned worker)
{
	const struct list_job *j = arg;
	struct walk w = {.j = j, .run = (uint32_t)(task * RUNS_A_TASK)};
	int err = 0;

	(void)worker;
	w.end = (uint32_t)gw_min_u64((uint64_t)w.run + RUNS_A_TASK, j->list->run_count);
	err = open_run(&w);
	while (!err && w.i < w.part.count)
		err = go_over_some(&w, &j->found[task]);
	return err;
}

static int bounds_task(void *arg, size_t task, unsigned worker)
{
	const struct list_job *j = arg;
	uint64_t run = (uint64_t)task * RUNS_A_TASK, end = gw_min_u64(run + RUNS_A_TASK, j->list->run_count);
	int err = 0;

	(void)worker;
	for (; !err && run < end; run++) {
		uint64_t first, behind;
		struct gw_list_part part;

		err = gw_list_part(j->list, (uint32_t)run, &part);
		if (!err)
			err = gw_list_part_span(&part, &first, &behind);
		if (!err && (part.segment >= j->segments || behind > j->mem[part.segment].bytes))
			err = GW_EINVAL;
	}
	return err;
}

static int run_tasks(void *dev, struct list_job *j, int (*task)(void *arg, size_t task, unsigned worker))
{
	struct gw_pool serial = gw_pool_serial(), *pool = dev ? dev : &serial;

	return pool->run(pool, tasks_of(j->list), task, j);
}

int gw_list_bounds(const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments)
{
	struct list_job j = {.list = list, .mem = mem, .segments = segments};

	return run_tasks(NULL, &j, bounds_task);
}

/* Goes over all runs; what each task found is added up in list order. */
static int all_found(void *dev, struct list_job *j, struct gw_list_found *found)
{
	uint64_t n = tasks_of(j->list);
	int err;

	*found = (struct gw_list_found){0};
	j->found = calloc(n ? n : 1, sizeof *j->found);
	if (!j->found)
		return GW_ENOMEM;
	err = run_tasks(dev, j, list_task);
	for (uint64_t i = 0; !err && i < n; i++) {
		if (!found->neither_n) {
			found->bad_segment = j->found[i].bad_segment;
			found->bad_at = j->found[i].bad_at;
		}
		found->old_n += j->found[i].old_n;
		found->new_n += j->found[i].new_n;
		found->neither_n += j->found[i].neither_n;
	}
	free(j->found);
	return err;
}

int gw_cpu_list_check(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		      struct gw_list_found *found)
{
	struct list_job j = {.list = list, .mem = mem, .segments = segments};

	return list->kept ? GW_ESTATE : all_found(dev, &j, found);
}

int gw_cpu_list_write(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		      int flags, struct gw_list_found *found)
{
	struct list_job j = {.list = list, .mem = mem, .segments = segments, .to_new = flags & GW_WRITE_NEW};
	int err = list->kept ? GW_ESTATE : 0;

	j.pass = flags & GW_WRITE_SWAPS ? SWAPS : WRITES;
	if (!err && j.pass == WRITES) /* Nothing is written unless all of it can be. */
		err = run_tasks(dev, &j, bounds_task);
	if (!err)
		err = all_found(dev, &j, found);
	__atomic_thread_fence(__ATOMIC_SEQ_CST);
	return err;
}
