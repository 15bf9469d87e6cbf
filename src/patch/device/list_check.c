#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/num.h"
#include "base/sort.h"
#include "patch/device/list.h"
#include "patch/device/list_impl.h"
#include "patch/fingerprint.h"

enum {
	CHUNK_BYTES = 256 << 10, /* of a list, which stay in the cache from the checksum to the check of their runs */
	GAPS_AHEAD = 1024,	 /* bytes of each interleaved run that are prefetched */
};

/* A run's stretch of its segment. */
struct span {
	uint64_t first, end;
	uint32_t segment;
	uint32_t interleaved; /* In the first of several sorted spans that interleave, their number. */
};

/* Where a walk over a run stands. */
struct cursor {
	uint64_t half; /* of a byte: whole bytes and halves of them are compared as such */
	struct walk {
		struct gw_list_part part;
		unsigned i;
	} *run; /* apart, since cursors are moved often */
};

/* Which halves of bytes of a stretch are named, and what the last place takes of the next stretch. */
enum { STRETCH = 1 << 19, SPILL = 64, WORDS_NOTED = 2048 };
#define NO_STRETCH (UINT64_MAX - 1) /* None has this number, or follows it. */
struct seen {
	uint64_t number; /* of the stretch */
	/* Few words of a sparse list have bits, and only those are cleared. Beyond WORDS_NOTED places, all are. */
	size_t places;
	uint16_t words[WORDS_NOTED];
	uint64_t bits[(STRETCH + SPILL) / 64];
};

static void sift_up(struct cursor *heap, size_t at)
{
	struct cursor moved = heap[at];

	for (; at && heap[(at - 1) / 2].half > moved.half; at = (at - 1) / 2)
		heap[at] = heap[(at - 1) / 2];
	heap[at] = moved;
}

static void sift_down(struct cursor *heap, size_t n, size_t at)
{
	struct cursor moved = heap[at];

	for (size_t child; (child = 2 * at + 1) < n; at = child) {
		child += (child + 1 < n) & (heap[child + 1].half < heap[child].half); /* no branch: nobody can foretell it */
		if (heap[child].half >= moved.half)
			break;
		heap[at] = heap[child];
	}
	heap[at] = moved;
}

static unsigned halves_of(unsigned width)
{
	return width == GW_LIST_NIBBLE ? 1 : 2 * width;
}

static void step(struct cursor *c)
{
	c->half += (uint64_t)gw_le16(c->run->part.gaps + 2ull * c->run->i) * halves_of(c->run->part.width);
}

static void move_on(struct seen *s, uint64_t number)
{
	uint64_t spilt = number == s->number + 1 ? s->bits[STRETCH / 64] : 0;

	if (s->places > WORDS_NOTED)
		memset(s->bits, 0, sizeof s->bits);
	else
		for (size_t i = 0; i < s->places; i++)
			s->bits[s->words[i]] = s->bits[s->words[i] + 1] = 0; /* A place may reach into the next word. */
	s->places = 0;
	s->bits[0] = spilt;
	s->number = number;
}

/* Notes the places of a run that lie in the stretch at hand. 0 at one that is named already. */
static inline __attribute__((always_inline)) int note(struct seen *s, struct cursor *c, unsigned width)
{
	const struct gw_list_part part = c->run->part;
	const unsigned halves = halves_of(width);
	const uint64_t ones = ((uint64_t)1 << halves) - 1;
	uint64_t at = c->half % STRETCH, twice = 0;
	size_t places = s->places;
	unsigned i = c->run->i;

	for (; at < STRETCH; at += (uint64_t)gw_le16(part.gaps + 2ull * i) * halves) {
		uint64_t *word = &s->bits[at / 64];

		s->words[places++ % WORDS_NOTED] = (uint16_t)(at / 64);
		twice = *word & ones << at % 64;
		*word |= ones << at % 64;
		if (__builtin_expect(at % 64 + halves > 64, 0)) {
			twice |= word[1] & ones >> (64 - at % 64);
			word[1] |= ones >> (64 - at % 64);
		}
		if (twice || ++i == part.count)
			break;
	}
	c->half = s->number * STRETCH + at;
	c->run->i = i;
	s->places = places;
	return !twice;
}

/* n runs that interleave, stretch by stretch: all that lies in one is looked at before any of the next. */
static int compare(const struct gw_list_header *h, const struct gw_sort_item *order, size_t n, struct seen *seen,
		   struct gw_diag *why)
{
	/* Unlike calloc, small calls of malloc take no lock. */
	struct cursor *heap = malloc((n + 1) * sizeof *heap); /* one is read behind the last */
	struct walk *runs = malloc(n * sizeof *runs);
	uint32_t segment = (uint32_t)order->key;
	int err = 0;

	if (!heap || !runs) {
		err = gw_diag_set(why, GW_ENOMEM, "write list: out of memory while comparing %zu runs", n);
		goto out;
	}
	seen->number = NO_STRETCH;
	heap[n].half = 0;
	for (size_t i = 0; i < n; i++) {
		gw_list_part(h, (uint32_t)order[i].value, &runs[i].part);
		for (size_t at = 0; at < gw_min_u64(2ull * runs[i].part.count, GAPS_AHEAD); at += 64)
			__builtin_prefetch(runs[i].part.gaps + at, 0, 2);
		runs[i].i = 0;
		heap[i] = (struct cursor){2 * runs[i].part.base, &runs[i]};
		step(&heap[i]);
		/* Spans are sorted by first byte; of those that begin in one, a nibble may come before another. */
		sift_up(heap, i);
	}
	while (n) {
		struct cursor *c = heap;
		const unsigned width = c->run->part.width;

		if (c->half / STRETCH != seen->number)
			move_on(seen, c->half / STRETCH);
		if (!(width == GW_LIST_NIBBLE ? note(seen, c, GW_LIST_NIBBLE) : width == 1 ? note(seen, c, 1) : note(seen, c, width))) {
			err = gw_diag_set(why, GW_EDUPLICATE, "write list: byte %llu of segment %u is written twice",
					  (unsigned long long)c->half / 2, segment);
			break;
		}
		if (c->run->i == c->run->part.count)
			*c = heap[--n];
		sift_down(heap, n, 0);
	}
out:
	free(runs);
	free(heap);
	return err;
}

static int all_zero(const uint8_t *p, uint64_t n)
{
	while (n && !*p)
		p++, n--;
	return !n;
}

/* The columns follow each other, and their padding is zero. */
static int in_nibbles(const struct gw_list_part *part)
{
	uint64_t all = 0;

	for (size_t i = 0; part->width == GW_LIST_NIBBLE && i < 2 * gw_list_pad(part->count); i += 8)
		all |= gw_le64(part->old_bits + i);
	return !(all & 0xf0f0f0f0f0f0f0f0);
}

/* Padding behind a column of `bytes` bytes. */
static int padded(const uint8_t *column, uint64_t bytes)
{
	return all_zero(column + bytes, gw_list_pad(bytes) - bytes);
}

static int check_header(const struct gw_list_header *h, size_t n, uint32_t segments, struct gw_diag *why)
{
	if (n < sizeof *h)
		return gw_diag_set(why, GW_ETRUNC, "write list: %zu bytes are too few for the header", n);
	if (memcmp(h->magic, gw_list_magic, 7))
		return gw_diag_set(why, GW_EMALFORMED, "write list: wrong magic number");
	if (memcmp(h->magic, gw_list_magic, 8))
		return gw_diag_set(why, GW_EVERSION, "write list: created by a newer release of Godwit");
	if (gw_list_state(h) == GW_LIST_BUILDING)
		return gw_diag_set(why, GW_ESTATE, "write list: building it was never finished");
	if (h->bytes > n)
		return gw_diag_set(why, GW_ETRUNC, "write list: truncated; it declares %llu bytes, but has %zu",
				   (unsigned long long)h->bytes, n);
	if (h->runs_at % 8 || h->runs_at < sizeof *h || h->runs_at > h->bytes ||
	    h->bytes - h->runs_at != (uint64_t)h->run_count * sizeof(struct gw_list_run))
		return gw_diag_set(why, GW_EMALFORMED, "write list: the run table is not at the end of the list");
	if (h->segment_count > segments)
		return gw_diag_set(why, GW_EMALFORMED, "write list: it refers to %u segments, but only %u exist",
				   h->segment_count,
				   segments);
	return 0;
}

/* Where the data of the first n runs end. */
static uint64_t data_end(const struct gw_list_header *h, size_t n)
{
	const struct gw_list_run *last = gw_list_runs(h) + n - 1;

	return n ? last->data_at + gw_list_data_bytes(last->count, last->width) : sizeof *h;
}

/* `segment_bytes` is NULL for a list that this process has built. */
static int check_run(const struct gw_list_header *h, uint32_t i, const uint64_t *segment_bytes, struct span *span,
		     struct gw_diag *why)
{
	struct gw_list_part run, *part = &run;
	uint64_t column, first, end;

	if (gw_list_part(h, i, part) || gw_list_runs(h)[i].data_at != data_end(h, i) || part->segment >= h->segment_count)
		return gw_diag_set(why, GW_EMALFORMED, "write list: run %u has an invalid table entry", i);
	column = (uint64_t)part->count * gw_list_unit(part->width);
	if (!padded(part->gaps, 2ull * part->count) || !padded(part->old_bits, column) ||
	    !padded(part->new_bits, column))
		return gw_diag_set(why, GW_EMALFORMED, "write list: run %u has invalid padding", i);
	if (segment_bytes && !in_nibbles(part))
		return gw_diag_set(why, GW_EMALFORMED, "write list: run %u has 4-bit values above 15", i);
	if (gw_list_part_span(part, &first, &end))
		return gw_diag_set(why, GW_EMALFORMED, "write list: the offsets of run %u are not in increasing order",
				   i);
	*span = (struct span){first, end, part->segment, 0};
	if (segment_bytes && end > segment_bytes[part->segment])
		return gw_diag_set(
			why, GW_EMALFORMED,
			"write list: run %u reaches byte %llu of segment %u, which has only %llu bytes", i,
			(unsigned long long)end, part->segment, (unsigned long long)segment_bytes[part->segment]);
	return 0;
}

/* Lists are examined together. Task i of a round has list i % count, and the share i / count of its work. */
struct scan {
	int is_foreign;		       /* Another process has built the list, for these segments. */
	const uint64_t *segment_bytes;
	struct gw_diag *why;	       /* NULL while several threads work */
	size_t count, shares;
	struct scanned {
		const struct gw_list_header *h;
		struct span *spans;
		struct gw_sort_item *order;
		_Atomic uint64_t sum[2], records;
		_Atomic int is_unsound, names_last_segment;
	} *lists;
};

/* The result never falls as `at` rises, even if the table is out of order. So the chunks always cover each run once. */
static uint32_t runs_before(const struct gw_list_header *h, uint64_t at)
{
	return at < h->bytes ? GW_PARTITION_POINT(i, h->run_count, gw_list_runs(h)[i].data_at < at) : h->run_count;
}

/* Adds a chunk to the checksum, and checks the runs that begin in it. */
static int read_chunk(void *arg, size_t task, unsigned worker)
{
	const struct scan *s = arg;
	struct scanned *l = &s->lists[task % s->count];
	const struct gw_list_header *h = l->h;
	const uint64_t at = task / s->count * CHUNK_BYTES, end = gw_min_u64(at + CHUNK_BYTES, h->bytes);
	const uint64_t from = at ? at : sizeof *h, kept = offsetof(struct gw_list_header, kept) / 4;
	uint64_t sum[2] = {0, 0}, records = 0;

	(void)worker;
	if (at >= end)
		return 0;
	if (!at) {
		gw_print_run(sum, 4, 0, h, offsetof(struct gw_list_header, state) / 4);
		gw_print_run(sum, 4, kept, &h->kept, offsetof(struct gw_list_header, check) / 4 - kept);
	}
	gw_print_run(sum, 4, from / 4, (const uint8_t *)h + from, (end - from) / 4);
	for (uint32_t i = runs_before(h, at), last = runs_before(h, end); i < last; i++) {
		if (check_run(h, i, s->segment_bytes, &l->spans[i], NULL))
			l->is_unsound = 1;
		else if (l->spans[i].segment + 1 == h->segment_count && !l->names_last_segment)
			l->names_last_segment = 1;
		records += gw_list_runs(h)[i].count;
	}
	l->sum[0] += sum[0];
	l->sum[1] += sum[1];
	l->records += records;
	return 0;
}

static int judge_runs(const struct scan *s, const struct scanned *l, struct gw_diag *why)
{
	const struct gw_list_header *h = l->h;

	if (s->is_foreign && (l->sum[0] != h->check[0] || l->sum[1] != h->check[1]))
		return gw_diag_set(why, GW_EDIGEST, "write list: the checksum does not match");
	for (uint32_t i = 0; l->is_unsound && i < h->run_count; i++)
		if (check_run(h, i, s->segment_bytes, l->spans, why))
			return GW_EMALFORMED;
	if (l->is_unsound || l->records != h->records || data_end(h, h->run_count) != h->runs_at ||
	    (h->segment_count && !l->names_last_segment))
		return gw_diag_set(why, GW_EMALFORMED, "write list: the runs do not match the header");
	return 0;
}

/* Sorts the spans by segment and first byte, and finds those that interleave. Only they can name a byte twice. */
static int sort_spans(void *arg, size_t list, unsigned worker)
{
	struct scanned *l = &((struct scan *)arg)->lists[list];
	const size_t n = l->h->run_count;
	struct gw_sort_item *order = l->order;

	(void)worker;
	for (size_t i = 0; i < n; i++)
		order[i] = (struct gw_sort_item){l->spans[i].first, i};
	gw_sort(order, n);
	for (size_t i = 0; i < n; i++)
		order[i].key = l->spans[order[i].value].segment;
	gw_sort(order, n);
	for (size_t i = 0, k; i < n; i = k) {
		uint64_t end = l->spans[order[i].value].end;

		for (k = i + 1; k < n && order[k].key == order[i].key && l->spans[order[k].value].first < end; k++)
			end = gw_max_u64(end, l->spans[order[k].value].end);
		l->spans[order[i].value].interleaved = (uint32_t)(k - i);
	}
	return 0;
}

static int compare_share(void *arg, size_t task, unsigned worker)
{
	const struct scan *s = arg;
	const struct scanned *l = &s->lists[task % s->count];
	const uint64_t n = l->h->run_count, share = task / s->count, end = n * (share + 1) / s->shares;
	struct seen seen;
	int err = 0;

	(void)worker;
	seen.places = SIZE_MAX; /* The first comparison, if there is any, clears all bits. */
	for (uint64_t i = n * share / s->shares; !err && i < end; i++)
		if (l->spans[l->order[i].value].interleaved > 1)
			err = compare(l->h, l->order + i, l->spans[l->order[i].value].interleaved, &seen, s->why);
	return err;
}

static int scan_lists(struct scan *s, struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_pool serial = gw_pool_serial();
	int err = 0;

	for (struct scanned *l = s->lists; l < s->lists + s->count; l++) {
		s->shares = gw_max_u64(s->shares, gw_div_up(l->h->bytes, CHUNK_BYTES));
		l->spans = reallocarray(NULL, l->h->run_count + 1ull, sizeof *l->spans);
		l->order = reallocarray(NULL, l->h->run_count + 1ull, 2 * sizeof *l->order);
		if (!l->spans || !l->order)
			err = gw_diag_set(why, GW_ENOMEM, "write list: out of memory while comparing %u runs", l->h->run_count);
	}
	if (!err)
		err = pool->run(pool, s->count * s->shares, read_chunk, s);
	for (size_t i = 0; !err && i < s->count; i++)
		err = judge_runs(s, &s->lists[i], why);
	if (!err)
		err = pool->run(pool, s->count, sort_spans, s);
	if (!err && pool->run(pool, s->count * s->shares, compare_share, s)) {
		s->why = why; /* One thread finds the first fault again, and describes it. */
		err = serial.run(&serial, s->count * s->shares, compare_share, s);
	}
	for (size_t i = 0; i < s->count; i++) {
		free(s->lists[i].spans);
		free(s->lists[i].order);
	}
	return err;
}

int gw_lists_seal(struct gw_list_header *const *lists, size_t n, struct gw_pool *pool, struct gw_diag *why)
{
	struct scan s = {.count = n, .lists = calloc(n, sizeof *s.lists)};
	int err;

	for (size_t i = 0; s.lists && i < n; i++)
		s.lists[i].h = lists[i];
	err = s.lists ? scan_lists(&s, pool, why) : GW_ENOMEM;
	for (size_t i = 0; !err && i < n; i++) {
		lists[i]->check[0] = s.lists[i].sum[0];
		lists[i]->check[1] = s.lists[i].sum[1];
		__atomic_store_n(&lists[i]->state, (uint32_t)GW_LIST_STAGED, __ATOMIC_RELEASE);
	}
	free(s.lists);
	return err;
}

int gw_list_check(const void *p, size_t n, const uint64_t *segment_bytes, uint32_t segments, struct gw_diag *why)
{
	struct gw_pool serial = gw_pool_serial();

	return gw_list_check_on(p, n, segment_bytes, segments, &serial, why);
}

int gw_list_check_on(const void *p, size_t n, const uint64_t *segment_bytes, uint32_t segments, struct gw_pool *pool,
		     struct gw_diag *why)
{
	struct scan s = {.is_foreign = 1, .segment_bytes = segment_bytes, .count = 1, .lists = &(struct scanned){.h = p}};
	int err;

	if ((uintptr_t)p % 8)
		return gw_diag_set(why, GW_EINVAL, "write list: the address is not aligned to 8 bytes");
	err = check_header(p, n, segments, why);
	return err ? err : scan_lists(&s, pool, why);
}
