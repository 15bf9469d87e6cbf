#include "patch/device/list_random.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"

enum { BATCH = 512, WIDTHS = 5, TRIES = 4000, EDGE = 6 };

/* The records of one call of gw_list_add. */
struct batch {
	struct gw_rng *r;
	const struct gw_dev_mem *mem;
	uint8_t *taken[GW_RANDOM_SEGMENTS]; /* a flag for each half byte */
	struct gw_list_build *build;
	struct gw_list_record *next;
	uint32_t segment;
	unsigned width;
	size_t n;
	uint64_t at[BATCH];
	uint8_t old_bits[BATCH * 8], new_bits[BATCH * 8];
};

static void *grow(void *ctx, size_t n)
{
	struct gw_list_heap *heap = ctx;
	uint8_t *p = realloc(heap->p, n);

	if (p)
		heap->p = p;
	return p;
}

struct gw_list_mem gw_list_on_heap(struct gw_list_heap *heap)
{
	return (struct gw_list_mem){heap, grow};
}

void gw_random_bytes(struct gw_rng *r, uint8_t *p, size_t n)
{
	for (size_t i = 0; i < n; i += 8)
		memcpy(p + i, &(uint64_t){gw_rng_u64(r)}, gw_min_u64(8, n - i));
}

/* Adds a record at this place, unless another one covers it. */
static void add_record(struct batch *b, uint64_t at)
{
	const int is_nibble = b->width == GW_LIST_NIBBLE;
	const size_t unit = gw_list_unit(b->width), halves = is_nibble ? 1 : 2;
	const uint8_t *place = gw_host_bytes(b->mem[b->segment]) + gw_list_byte(b->width, at);
	uint8_t *taken = b->taken[b->segment] + at * halves;
	struct gw_list_record *record = b->next;

	if (memchr(taken, 1, unit * halves))
		return;
	memset(taken, 1, unit * halves);
	*record = (struct gw_list_record){.at = at, .segment = b->segment, .width = b->width};
	memcpy(record->old_bits, place, unit);
	gw_random_bytes(b->r, record->new_bits, unit);
	if (is_nibble) {
		record->old_bits[0] = *place >> at % 2 * 4 & 15;
		record->new_bits[0] &= 15;
	}
	if (!gw_rng_below(b->r, 16))
		memcpy(record->new_bits, record->old_bits, unit);
	memcpy(b->old_bits + b->n * unit, record->old_bits, unit);
	memcpy(b->new_bits + b->n * unit, record->new_bits, unit);
	b->at[b->n++] = at;
	b->next++;
}

static int flush(struct batch *b)
{
	const size_t n = b->n;

	b->n = 0;
	return gw_list_add(b->build, b->segment, b->width, b->at, b->old_bits, b->new_bits, n);
}

/* Adds rising places of one segment. Some gaps do not fit 16 bits. */
static int add_run(struct batch *b, unsigned width, size_t wanted)
{
	const unsigned unit = gw_list_unit(width);
	const uint64_t pace = gw_rng_below(b->r, 8) ? gw_rng_below(b->r, 40) + 1 : 70000;
	uint64_t places, at;

	b->width = width;
	b->segment = (uint32_t)gw_rng_below(b->r, GW_RANDOM_SEGMENTS);
	places = b->mem[b->segment].bytes * (width == GW_LIST_NIBBLE ? 2 : 1);
	at = gw_rng_below(b->r, places);
	at = gw_rng_below(b->r, 4) ? at / unit * unit : at;
	for (; b->n < wanted && at + unit <= places; at += unit * (1 + gw_rng_below(b->r, pace)))
		add_record(b, at);
	return flush(b);
}

/* Adds both halves of the first and last bytes of each segment, the lower ones in other runs than the upper ones. */
static int add_edges(struct batch *b)
{
	int err = 0;

	b->width = GW_LIST_NIBBLE;
	for (unsigned half = 0; half < 2; half++)
		for (b->segment = 0; !err && b->segment < GW_RANDOM_SEGMENTS; b->segment++) {
			for (uint64_t i = 0; i < EDGE; i++)
				add_record(b, 2 * i + half);
			for (uint64_t i = 0; i < EDGE; i++)
				add_record(b, 2 * (b->mem[b->segment].bytes - EDGE + i) + half);
			err = flush(b);
		}
	return err;
}

static int add_all(struct batch *b, size_t n)
{
	static const unsigned widths[WIDTHS] = {1, 2, 4, 8, GW_LIST_NIBBLE};
	const struct gw_list_record *end = b->next + n;
	const uint64_t longest = gw_min_u64(BATCH, n / (2 * WIDTHS) + 1), first = gw_rng_below(b->r, WIDTHS);
	int err = n >= 100 ? add_edges(b) : 0;

	for (unsigned i = 0; !err && b->next < end && i < TRIES; i++)
		err = add_run(b, widths[(first + i) % WIDTHS], gw_min_u64(longest, (uint64_t)(end - b->next)));
	return err;
}

int gw_list_random(struct gw_rng *r, const struct gw_dev_mem mem[GW_RANDOM_SEGMENTS], struct gw_list_mem out,
		   struct gw_list_record *records, size_t *n)
{
	struct batch b = {.r = r, .mem = mem, .next = records};
	const struct gw_list_header *h;
	uint8_t run[16];
	int err;

	gw_random_bytes(r, run, sizeof run);
	err = gw_list_build_new(&b.build, out, run, 7, 8, 1u << 28);
	if (err)
		return err;
	for (int s = 0; s < GW_RANDOM_SEGMENTS; s++) {
		b.taken[s] = calloc(2, mem[s].bytes);
		err = b.taken[s] ? err : GW_ENOMEM;
	}
	if (!err)
		err = add_all(&b, *n);
	if (!err)
		err = gw_list_finish(b.build, &h, NULL);
	*n = (size_t)(b.next - records);
	gw_list_build_free(b.build);
	for (int s = 0; s < GW_RANDOM_SEGMENTS; s++)
		free(b.taken[s]);
	return err;
}

struct gw_dev_window gw_window_random(struct gw_rng *r, unsigned width, uint64_t segment_bytes)
{
	struct gw_dev_window w = {.width = width};

	w.rows = gw_rng_below(r, 40);
	w.cols = gw_rng_below(r, 300);
	w.col_pitch = gw_rng_below(r, 2) ? w.width : w.width + gw_rng_below(r, 20);
	w.row_pitch = gw_rng_below(r, 2) ? w.cols * w.col_pitch : gw_rng_below(r, 9000);
	w.base = gw_rng_below(r, segment_bytes / 4);
	w.row0 = gw_rng_below(r, 1000);
	w.col0 = gw_rng_below(r, 1000);
	w.tensor_cols = w.col0 + w.cols + gw_rng_below(r, 10);
	return w;
}
