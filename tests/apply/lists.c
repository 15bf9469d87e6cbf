#include "lists.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/num.h"
#include "base/rng.h"
#include "patch/device/list_impl.h"

static void *grow(void *ctx, size_t n)
{
	struct lists_memory *m = ctx;
	uint8_t *p = m->fail ? NULL : realloc(m->p, n);

	if (p) {
		m->p = p;
		m->n = n;
	}
	return p;
}

struct gw_list_mem lists_mem(struct lists_memory *m)
{
	return (struct gw_list_mem){m, grow};
}

static size_t whole_pages(size_t n)
{
	size_t page = (size_t)sysconf(_SC_PAGESIZE);

	return (n + page - 1) / page * page;
}

uint8_t *lists_guarded(size_t n)
{
	size_t page = (size_t)sysconf(_SC_PAGESIZE), all = whole_pages(n);
	uint8_t *p = mmap(NULL, all + page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	assert(p != MAP_FAILED);
	assert(!mprotect(p + all, page, PROT_NONE));
	return p + all - n;
}

void lists_guarded_free(uint8_t *p, size_t n)
{
	size_t page = (size_t)sysconf(_SC_PAGESIZE), all = whole_pages(n);

	munmap(p + n - all, all + page);
}

static void fill(struct gw_rng *r, uint8_t *p, size_t n)
{
	for (size_t i = 0; i < n; i++)
		p[i] = (uint8_t)gw_rng_u64(r);
}

uint8_t *lists_place(const struct lists *l, const struct lists_record *r)
{
	return (uint8_t *)(uintptr_t)l->mem[r->segment].addr + gw_list_byte(r->width, r->at);
}

uint64_t lists_end(const struct lists_record *r)
{
	return gw_list_byte(r->width, r->at) + gw_list_unit(r->width);
}

void lists_put(uint8_t *segment, const struct lists_record *r, const uint8_t *bits)
{
	uint8_t *p = segment + gw_list_byte(r->width, r->at);

	if (r->width != GW_LIST_NIBBLE)
		memcpy(p, bits, r->width);
	else if (r->at % 2)
		*p = (uint8_t)((*p & 0x0f) | *bits << 4);
	else
		*p = (uint8_t)((*p & 0xf0) | *bits);
}

static void take_bits(const struct lists *l, struct lists_record *r)
{
	const uint8_t *p = lists_place(l, r);

	memcpy(r->old_bits, p, gw_list_unit(r->width));
	if (r->width == GW_LIST_NIBBLE)
		r->old_bits[0] = *p >> r->at % 2 * 4 & 15;
}

/* Records of one call of gw_list_add. `taken` has a flag for each half of a byte. */
struct some {
	struct lists *l;
	struct gw_rng *r;
	uint8_t *const *taken;
	uint32_t segment;
	unsigned width;
	size_t n;
	uint64_t at[512];
	uint8_t old_bits[512 * 8], new_bits[512 * 8];
};

/* A record at a place, unless something else is there. */
static void take(struct some *s, uint64_t at)
{
	unsigned unit = gw_list_unit(s->width), halves = s->width == GW_LIST_NIBBLE ? 1 : 2;
	struct lists_record *rec = &s->l->records[s->l->n];
	uint8_t *taken = s->taken[s->segment] + at * halves;

	if (memchr(taken, 1, (size_t)unit * halves))
		return;
	memset(taken, 1, (size_t)unit * halves);
	*rec = (struct lists_record){.at = at, .segment = s->segment, .width = s->width};
	take_bits(s->l, rec);
	fill(s->r, rec->new_bits, unit);
	if (s->width == GW_LIST_NIBBLE)
		rec->new_bits[0] &= 15;
	if (!gw_rng_below(s->r, 16))
		memcpy(rec->new_bits, rec->old_bits, unit);
	memcpy(s->old_bits + s->n * unit, rec->old_bits, unit);
	memcpy(s->new_bits + s->n * unit, rec->new_bits, unit);
	s->at[s->n++] = at;
	s->l->n++;
}

static void add(struct some *s, struct gw_list_build *b)
{
	assert(!gw_list_add(b, s->segment, s->width, s->at, s->old_bits, s->new_bits, s->n));
	s->n = 0;
}

/* Rising free places of one segment, at a pace of its own. */
static void add_some(struct some *s, struct gw_list_build *b, size_t want)
{
	struct gw_rng *r = s->r;
	unsigned unit;
	uint64_t places, pace, at;

	s->segment = (uint32_t)gw_rng_below(r, LISTS_SEGMENTS);
	s->width = gw_rng_below(r, 5) ? 1u << gw_rng_below(r, 4) : GW_LIST_NIBBLE;
	unit = gw_list_unit(s->width);
	places = s->l->bytes[s->segment] * (s->width == GW_LIST_NIBBLE ? 2 : 1);
	pace = gw_rng_below(r, 8) ? gw_rng_below(r, 40) + 1 : 70000;
	at = gw_rng_below(r, places);
	want = want < 512 ? want : 512;
	at = gw_rng_below(r, 4) ? at / unit * unit : at;
	for (; s->n < want && at + unit <= places; at += unit * (1 + gw_rng_below(r, pace)))
		take(s, at);
	add(s, b);
}

/* The halves of the first and last bytes of each segment, the lower ones in other runs than the upper ones. */
static void add_edges(struct some *s, struct gw_list_build *b)
{
	enum { EDGE = 6 };

	s->width = GW_LIST_NIBBLE;
	for (unsigned half = 0; half < 2; half++)
		for (s->segment = 0; s->segment < LISTS_SEGMENTS; s->segment++) {
			uint64_t last = s->l->bytes[s->segment] - EDGE;

			for (uint64_t i = 0; i < EDGE; i++)
				take(s, 2 * i + half);
			for (uint64_t i = 0; i < EDGE; i++)
				take(s, 2 * (last + i) + half);
			add(s, b);
		}
}

void lists_make(struct lists *l, uint64_t seed, size_t n)
{
	static const uint64_t bytes[LISTS_SEGMENTS] = {1500000, 123457, 4096};
	uint8_t *taken[LISTS_SEGMENTS], run[16];
	const struct gw_list_header *h;
	struct gw_list_build *b;
	struct some s;
	struct gw_rng r;

	memset(l, 0, sizeof *l);
	gw_rng_init(&r, seed);
	for (int k = 0; k < LISTS_SEGMENTS; k++) {
		uint8_t *p = lists_guarded(bytes[k]);

		fill(&r, p, bytes[k]);
		l->bytes[k] = bytes[k];
		l->mem[k] = (struct gw_dev_mem){(uintptr_t)p, bytes[k]};
		taken[k] = calloc(2, bytes[k]);
		assert(taken[k]);
	}
	l->records = calloc(n ? n : 1, sizeof *l->records);
	assert(l->records);
	fill(&r, run, sizeof run);
	assert(!gw_list_build_new(&b, lists_mem(&l->memory), run, 7, 8, 1u << 28));
	s = (struct some){.l = l, .r = &r, .taken = taken};
	if (n >= 100)
		add_edges(&s, b);
	for (int tries = 0; l->n < n && tries < 4000; tries++)
		add_some(&s, b, n - l->n);
	assert(!gw_list_finish(b, &h, NULL));
	l->h = (struct gw_list_header *)l->memory.p;
	gw_list_build_free(b);
	for (int k = 0; k < LISTS_SEGMENTS; k++)
		free(taken[k]);
}

void lists_free(struct lists *l)
{
	for (int s = 0; s < LISTS_SEGMENTS; s++)
		lists_guarded_free((uint8_t *)(uintptr_t)l->mem[s].addr, l->bytes[s]);
	free(l->records);
	free(l->memory.p);
}

uint8_t *lists_snapshot(const struct lists *l, size_t *n)
{
	uint8_t *copy;

	*n = 0;
	for (int s = 0; s < LISTS_SEGMENTS; s++)
		*n += l->bytes[s];
	copy = malloc(*n);
	assert(copy);
	for (size_t s = 0, at = 0; s < LISTS_SEGMENTS; at += l->bytes[s++])
		memcpy(copy + at, (void *)(uintptr_t)l->mem[s].addr, l->bytes[s]);
	return copy;
}

void lists_seal(struct gw_list_header *h)
{
	gw_list_sum(h, h->check);
}

struct gw_dev_window lists_window(const struct lists *l, struct gw_rng *r)
{
	struct gw_dev_window w = {.segment = 0, .width = 1u << gw_rng_below(r, 4)};

	w.rows = gw_rng_below(r, 40);
	w.cols = gw_rng_below(r, 300);
	w.col_pitch = gw_rng_below(r, 2) ? w.width : w.width + gw_rng_below(r, 20);
	w.row_pitch = gw_rng_below(r, 2) ? w.cols * w.col_pitch : gw_rng_below(r, 9000);
	w.base = gw_rng_below(r, l->bytes[0] / 4);
	w.row0 = gw_rng_below(r, 1000);
	w.col0 = gw_rng_below(r, 1000);
	w.tensor_cols = w.col0 + w.cols + gw_rng_below(r, 10);
	return w;
}
