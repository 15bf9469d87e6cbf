/* The host side of gpu/find.cu. */
#include "gpu/find.h"

#include <assert.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "gpu/inside.h"

enum {
	PAGE = GW_FOUND_PAGE_BYTES,
	VECTOR = 16,
	CACHE_ALIGNMENT = 256,
	CHUNK_MIN = 1 << 20,
	CHUNK_GROWTH_MAX = 64 << 20
};

/* Until a version has shown better, one word in so many is expected to change. */
enum { USUAL_SPARSITY = 64 };

/* Pinned memory into which the GPU writes what it finds. */
struct chunk {
	struct chunk *next;
	struct gw_previous memory;
	uint64_t used;
};

struct gw_finder {
	struct gw_cuda *c;
	struct chunk *chunks;
	uint64_t cache, cache_bytes;
	uint64_t cache_used, cache_wanted; /* by this version so far, and by the last one */
	uint64_t words, entries;	   /* of this version */
	double density;			   /* entries for each word, in the last version */
	struct gw_previous buffers[GW_FINDER_THREADS];
};

/* A band that has yet to be found. */
struct task {
	struct gw_find_band *band;
	struct gw_kernel_band k;
	uint32_t units;
	int reads_cache;
	uint64_t expected_entries;
	uint32_t *block_scales;
};

/* --- pinned memory. The context is current. --- */

/* A fork would copy pinned pages at once, so they are kept from it. But each such range takes two of the 65,530
 * mappings that a process may have. */
enum { RANGES_KEPT_FROM_FORK = 8192 };
static atomic_uint pinned_ranges;

/* The system's pages may be larger than PAGE. A child of fork needs those that `p` shares with the rest of the heap. */
static void advise_own_pages(const struct gw_previous *p, int advice)
{
	const uint64_t page = (uint64_t)sysconf(_SC_PAGESIZE), skipped = -(uintptr_t)p->bits % page;
	const uint64_t bytes = gw_div_up(p->bytes, PAGE) * PAGE;

	if (bytes >= skipped + page)
		(void)madvise(p->bits + skipped, (bytes - skipped) / page * page, advice);
}

/* Drivers refuse with various errors, which all become GW_ENOMEM. A broken device also fails the copy that follows. */
static int pin(struct gw_cuda *c, struct gw_previous *p)
{
	const uint64_t bytes = gw_div_up(p->bytes, PAGE) * PAGE;
	int err;

	assert((uintptr_t)p->bits % PAGE == 0);
	if (p->pinned)
		return 0;
	if (gw_cuda_error(c->driver.host_register(p->bits, bytes, GW_CU_MAP_TO_DEVICE)))
		return GW_ENOMEM;
	err = gw_cuda_error(c->driver.host_address(&p->pinned, p->bits, 0));
	if (err)
		(void)c->driver.host_unregister(p->bits);
	else if (pinned_ranges++ < RANGES_KEPT_FROM_FORK)
		advise_own_pages(p, MADV_DONTFORK);
	return err;
}

static void unpin(struct gw_cuda *c, struct gw_previous *p)
{
	if (!p->pinned)
		return;
	(void)c->driver.host_unregister(p->bits);
	advise_own_pages(p, MADV_DOFORK);
	p->pinned = 0;
	pinned_ranges--;
}

static void free_pinned(struct gw_cuda *c, struct gw_previous *p)
{
	unpin(c, p);
	if (p->bits)
		(void)munmap(p->bits, p->bytes);
	*p = (struct gw_previous){0};
}

/* If only the pinning fails, `p` has the memory nevertheless. */
static int new_pinned(struct gw_cuda *c, struct gw_previous *p, uint64_t bytes)
{
	void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	if (memory == MAP_FAILED)
		return GW_ENOMEM;
	(void)madvise(memory, bytes, MADV_HUGEPAGE);
	*p = (struct gw_previous){.bits = memory, .bytes = bytes};
	return pin(c, p);
}

static int find_chunk(struct gw_finder *f, uint64_t bytes, struct chunk **out)
{
	uint64_t all = 0;
	int err;

	for (*out = f->chunks; *out; all += (*out)->memory.bytes, *out = (*out)->next)
		if ((*out)->memory.bytes - (*out)->used >= bytes)
			return 0;
	*out = calloc(1, sizeof **out);
	if (!*out)
		return GW_ENOMEM;
	err = new_pinned(f->c, &(*out)->memory, bytes + bytes / 2 + CHUNK_MIN + gw_min_u64(all, CHUNK_GROWTH_MAX));
	if (err) {
		free_pinned(f->c, &(*out)->memory);
		free(*out);
		return err;
	}
	(*out)->next = f->chunks;
	f->chunks = *out;
	return 0;
}

static uint64_t whole_vectors(uint64_t bytes)
{
	return gw_div_up(bytes, VECTOR) * VECTOR;
}

static void *take(struct chunk *chunk, uint64_t bytes, uint64_t *address)
{
	void *p = chunk->memory.bits + chunk->used;

	*address = chunk->memory.pinned + chunk->used;
	chunk->used += whole_vectors(bytes);
	assert(chunk->used <= chunk->memory.bytes);
	return p;
}

static void free_unused_chunks(struct gw_finder *f)
{
	for (struct chunk **at = &f->chunks, *chunk; (chunk = *at);) {
		if (chunk->used) {
			chunk->used = 0;
			at = &chunk->next;
		} else {
			*at = chunk->next;
			free_pinned(f->c, &chunk->memory);
			free(chunk);
		}
	}
}

/* --- the finder --- */

int gw_finder_new(struct gw_finder **out, struct gw_device dev)
{
	*out = calloc(1, sizeof **out);
	if (!*out)
		return GW_ENOMEM;
	**out = (struct gw_finder){.c = dev.dev, .density = 1.0 / USUAL_SPARSITY};
	return 0;
}

/* Memory that may still be pinned is not freed. */
void gw_finder_free(struct gw_finder *f)
{
	if (f && !gw_cuda_enter(f->c)) {
		while (f->chunks)
			free_unused_chunks(f);
		for (size_t i = 0; i < GW_FINDER_THREADS; i++)
			free_pinned(f->c, &f->buffers[i]);
		gw_cuda_leave(f->c);
	}
	free(f);
}

void gw_finder_begin(struct gw_finder *f)
{
	f->cache_wanted = f->cache_used ? f->cache_used : f->cache_wanted;
	f->cache_used = 0;
	if (f->words)
		f->density = (double)f->entries / (double)f->words;
	f->words = f->entries = 0;
	if (gw_cuda_enter(f->c))
		return;
	free_unused_chunks(f);
	gw_cuda_leave(f->c);
}

uint64_t gw_finder_wanted_cache(const struct gw_finder *f)
{
	return f->cache_wanted;
}

int gw_finder_prepare(struct gw_finder *f, void *stream, uint64_t cache, uint64_t cache_bytes)
{
	int err = cache % VECTOR ? GW_EINVAL : gw_cuda_enter(f->c);

	if (err)
		return err;
	f->cache = cache;
	f->cache_bytes = cache ? cache_bytes : 0;
	err = gw_cuda_error(f->c->driver.stream_wait(stream));
	gw_cuda_leave(f->c);
	return err;
}

int gw_finder_has(const struct gw_finder *f, uint64_t address)
{
	return gw_cuda_has(f->c, address);
}

void gw_finder_unpin(struct gw_finder *f, struct gw_previous *p)
{
	if (!p->pinned || gw_cuda_enter(f->c))
		return;
	unpin(f->c, p);
	gw_cuda_leave(f->c);
}

int gw_finder_copy(struct gw_finder *f, void *to, uint64_t address, uint64_t bytes)
{
	int err = gw_cuda_enter(f->c);

	if (err)
		return err;
	err = gw_cuda_finish(f->c, gw_cuda_to_host(f->c, to, address, bytes));
	gw_cuda_leave(f->c);
	return err;
}

int gw_finder_fetch(struct gw_finder *f, unsigned thread, uint64_t address, uint64_t bytes, const uint8_t **out)
{
	struct gw_previous *buffer = &f->buffers[thread];
	int err = 0;

	assert(thread < GW_FINDER_THREADS);
	if (bytes > buffer->bytes && !(err = gw_cuda_enter(f->c))) {
		free_pinned(f->c, buffer);
		err = new_pinned(f->c, buffer, bytes + bytes / 4);
		if (err == GW_ENOMEM && buffer->bits) /* A copy to pageable memory is only slower. */
			err = 0;
		gw_cuda_leave(f->c);
	}
	*out = buffer->bits;
	return err ? err : gw_finder_copy(f, buffer->bits, address, bytes);
}

/* --- what the kernel is told about a band --- */

/* Returns 0 if the kernel never takes such masters. Some rules need the bits of the run's first checkpoint for every
 * group. */
static int describe_quantised(const struct gw_matrix *m, struct task *t)
{
	const struct gw_format *f = m->format;
	struct gw_kernel_band *k = &t->k;

	k->scaling = gw_quantise_scaling(m);
	if (k->scaling.flags & GW_RULE_INEXACT || m->rules & GW_RULES_FOREIGN)
		return 0;
	k->width = m->width;
	k->bytes = m->size[0] * m->size[1] * m->width;
	k->has_origin = m->rules && m->origin.p[0];
	k->keeps_scales = m->old != NULL;
	if (f->scheme == GW_SCHEME_FP8 && f->group_rows == GW_FOUND_BLOCK_SIDE && m->size[1] % VECTOR == 0) {
		k->kind = GW_KERNEL_FP8_BLOCKS;
		k->columns = (uint32_t)m->size[1];
		t->units = (uint32_t)(gw_div_up(m->size[0], f->group_rows) * gw_div_up(m->size[1], f->group_cols));
		return 1;
	}
	if (f->scheme != GW_SCHEME_MXFP8 && f->scheme != GW_SCHEME_NVFP4 && f->scheme != GW_SCHEME_NVFP4_INVERSE)
		return 0;
	k->kind = f->scheme == GW_SCHEME_MXFP8 ? GW_KERNEL_MXFP8 : GW_KERNEL_NVFP4;
	k->streams[0].unit_bytes = GW_KERNEL_UNIT / f->packed;
	k->streams[1].unit_bytes = GW_KERNEL_UNIT / f->group_cols;
	k->streams[1].bytes = m->size[0] * m->size[1] / f->group_cols;
	t->units = (uint32_t)gw_div_up(m->size[0] * m->size[1], GW_KERNEL_UNIT);
	return 1;
}

static int describe(struct gw_find_band *b, struct task *t)
{
	*t = (struct task){.band = b,
			   .k = {.kind = b->rounds ? GW_KERNEL_BF16 : GW_KERNEL_COPY,
				 .bits = b->address,
				 .bytes = b->rounds ? 2 * b->bytes : b->bytes,
				 .streams = {{.bytes = b->bytes, .unit_bytes = 2ull * GW_KERNEL_UNIT}}},
			   .units = (uint32_t)gw_div_up(b->bytes, 2ull * GW_KERNEL_UNIT)};
	return b->bytes && (!b->masters || describe_quantised(b->masters, t));
}

static unsigned streams_of(const struct task *t)
{
	return t->k.streams[1].bytes ? 2 : 1;
}

static uint64_t words_of(const struct task *t)
{
	return gw_div_up(t->k.streams[0].bytes + t->k.streams[1].bytes, 2);
}

/* Bands that come in the same order get the same places in every version. */
static void place_in_cache(struct gw_finder *f, struct task *t)
{
	for (unsigned i = 0; i < streams_of(t); i++) {
		const uint64_t offset = f->cache_used;

		f->cache_used += gw_div_up(t->k.streams[i].bytes, CACHE_ALIGNMENT) * CACHE_ALIGNMENT;
		t->k.streams[i].cache = f->cache_used <= f->cache_bytes ? f->cache + offset : 0;
	}
}

static int may_be_cached(const struct task *t)
{
	struct gw_previous *const *previous = t->band->previous;

	for (unsigned i = 0; i < streams_of(t); i++)
		if (!previous[i]->tag || previous[i]->tag != previous[0]->tag || !t->k.streams[i].cache ||
		    previous[i]->cached != t->k.streams[i].cache)
			return 0;
	return 1;
}

/* Old bits of less than a page are copied instead. */
static int pin_old_bits(struct gw_finder *f, const struct task *t)
{
	int err = 0;

	for (unsigned i = 0; !err && !t->reads_cache && i < streams_of(t); i++)
		err = t->band->previous[i]->bytes < PAGE ? 0 : pin(f->c, t->band->previous[i]);
	return err;
}

static uint64_t pinned_input_bytes(const struct task *t)
{
	uint64_t bytes = t->k.kind == GW_KERNEL_FP8_BLOCKS ? whole_vectors(t->units * sizeof *t->block_scales) : 0;

	for (unsigned i = 0; !t->reads_cache && i < streams_of(t); i++)
		bytes += t->k.streams[i].bytes < PAGE ? whole_vectors(t->k.streams[i].bytes) : 0;
	return bytes;
}

static unsigned scale_width(const struct task *t)
{
	return gw_dtype_width((enum gw_dtype)t->k.scaling.dtype);
}

static void lay_inputs(struct task *t, struct chunk *chunk)
{
	for (unsigned i = 0; i < streams_of(t); i++) {
		struct gw_previous *p = t->band->previous[i];
		struct gw_kernel_band_stream *s = &t->k.streams[i];

		assert(p->bytes == s->bytes);
		s->old = t->reads_cache ? s->cache : p->pinned;
		if (!s->old)
			memcpy(take(chunk, p->bytes, &s->old), p->bits, p->bytes);
		p->cached = s->cache;
	}
	if (t->k.kind != GW_KERNEL_FP8_BLOCKS)
		return;
	t->block_scales = take(chunk, t->units * sizeof *t->block_scales, &t->k.block_scales);
	for (uint64_t i = 0; t->k.keeps_scales && i < t->units; i++) {
		t->block_scales[i] = 0;
		memcpy(&t->block_scales[i], t->band->previous[1]->bits + i * scale_width(t), scale_width(t));
	}
}

/* --- launches. The context is current. --- */

/* The work memory has the count of entries, the sums, the bands and each unit's band. Returns the sums in c->host. */
static int launch(struct gw_cuda *c, enum gw_cuda_kernel kernel, struct task *tasks, size_t n,
		  struct gw_kernel_finding k, const struct gw_kernel_band_sums **sums)
{
	const uint64_t sums_at = sizeof(uint64_t), bands_at = sums_at + n * sizeof **sums;
	const uint64_t units_at = bands_at + n * sizeof tasks->k, bytes = units_at + k.unit_count * sizeof(uint32_t);
	int err = gw_cuda_work(c, bytes, bytes + bytes / 4);

	if (!err)
		err = gw_cuda_host_room(c, bytes);
	if (err)
		return err;
	memset(c->host, 0, bands_at);
	for (uint32_t i = 0, unit = 0; i < n; i++) {
		tasks[i].k.first_unit = unit;
		((struct gw_kernel_band *)(c->host + bands_at))[i] = tasks[i].k;
		while (unit < tasks[i].k.first_unit + tasks[i].units)
			((uint32_t *)(c->host + units_at))[unit++] = i;
	}
	k.used = c->work.at;
	k.sums = c->work.at + sums_at;
	k.bands = c->work.at + bands_at;
	k.band_of_unit = c->work.at + units_at;
	err = gw_cuda_to_device(c, c->work.at, c->host, bytes);
	if (!err)
		err = gw_cuda_launch(c, kernel, (uint64_t)k.unit_count * (GW_KERNEL_THREADS / 32), (void *[]){&k});
	if (!err)
		err = gw_cuda_to_host(c, c->host + sums_at, k.sums, n * sizeof **sums);
	*sums = (const struct gw_kernel_band_sums *)(c->host + sums_at);
	return gw_cuda_finish(c, err);
}

static void note_found(struct gw_finder *f, const struct task *t, const struct gw_kernel_band_sums *sums,
		       struct gw_found found)
{
	found.units += t->k.first_unit;
	found.unit_count = t->units;
	found.columns = t->k.columns;
	found.tag = sums->new_tag;
	found.has_read_bits = !t->reads_cache;
	for (unsigned i = 0; i < streams_of(t); i++) {
		found.first_word = i * GW_KERNEL_SCALE_WORD;
		found.words = (uint32_t)t->k.streams[i].unit_bytes / 2;
		found.checksum = sums->checksum[i];
		t->band->previous[i]->found = found;
	}
	for (uint64_t i = 0; t->block_scales && i < t->units; i++)
		memmove((uint8_t *)t->block_scales + i * scale_width(t), &t->block_scales[i], scale_width(t));
	t->band->block_scales = (const uint8_t *)t->block_scales;
	t->band->is_found = 1;
	f->words += words_of(t);
	f->entries += sums->entries;
}

/* Returns whether the band needs another launch. That reads the host's copy, because this one has overwritten the
 * cache. */
static int conclude(struct gw_finder *f, struct task *t, const struct gw_kernel_band_sums *sums, struct gw_found found)
{
	const int has_read_other_bits = t->reads_cache && sums->old_tag != t->band->previous[0]->tag;

	if (sums->doubts)
		return 0;
	if (!has_read_other_bits && !sums->lost) {
		note_found(f, t, sums, found);
		return 0;
	}
	t->reads_cache = 0;
	if (has_read_other_bits)
		return 1;
	t->expected_entries = sums->entries;
	/* So many entries would take as many bytes as the values do, and all of them pinned. */
	return sums->entries <= words_of(t) / 2;
}

/* Leaves the tasks that need another launch at the front, and their number in *n. */
static int find_once(struct gw_finder *f, struct task *tasks, size_t *n)
{
	const struct gw_kernel_band_sums *sums;
	struct gw_kernel_finding k = {0};
	struct gw_found found = {0};
	struct chunk *chunk;
	uint64_t bytes = VECTOR, entries = 0;
	size_t left = 0;
	int err = 0;

	for (size_t i = 0; !err && i < *n; i++) {
		err = pin_old_bits(f, &tasks[i]);
		k.unit_count += tasks[i].units;
		bytes += pinned_input_bytes(&tasks[i]) + tasks[i].expected_entries * sizeof *found.entries;
	}
	if (!err)
		err = find_chunk(f, whole_vectors(bytes) + whole_vectors(k.unit_count * sizeof *found.units), &chunk);
	if (err)
		return err;
	for (size_t i = 0; i < *n; i++)
		lay_inputs(&tasks[i], chunk);
	found.units = take(chunk, k.unit_count * sizeof *found.units, &k.units);
	found.entries = take(chunk, 0, &k.entries);
	k.room = gw_min_u64((chunk->memory.bytes - chunk->used) / VECTOR * VECTOR / sizeof *found.entries, UINT32_MAX);
	err = launch(f->c, GW_CUDA_FIND, tasks, *n, k, &sums);
	for (size_t i = 0; !err && i < *n; i++) {
		entries += sums[i].entries;
		if (conclude(f, &tasks[i], &sums[i], found))
			tasks[left++] = tasks[i];
	}
	if (left < *n)
		chunk->used += whole_vectors(gw_min_u64(entries, k.room) * sizeof *found.entries);
	*n = left;
	return err;
}

static int has_old_bits(const struct gw_find_band *b)
{
	return b->previous[0] && (!b->masters || (b->previous[1] && !(b->masters->rules & GW_RULES_UNSETTLED)));
}

int gw_finder_run(struct gw_finder *f, struct gw_find_band *bands, size_t n)
{
	enum { LAUNCHES_MAX = 3 }; /* The cache may have other bits, and then the entries may find no room. */
	struct task *tasks = malloc((n + 1) * sizeof *tasks);
	size_t count = 0;
	int err = tasks ? gw_cuda_enter(f->c) : GW_ENOMEM;

	for (struct gw_find_band *b = bands; !err && b < bands + n; b++) {
		struct task *t = &tasks[count];

		b->is_found = 0;
		if (!describe(b, t))
			continue;
		place_in_cache(f, t);
		if (!has_old_bits(b))
			continue;
		t->reads_cache = may_be_cached(t);
		t->expected_entries = (uint64_t)(1.25 * f->density * (double)words_of(t));
		count++;
	}
	if (!err) {
		for (int i = 0; !err && count && i < LAUNCHES_MAX; i++)
			err = find_once(f, tasks, &count);
		gw_cuda_work_done(f->c);
		gw_cuda_leave(f->c);
		err = err == GW_ENOMEM ? 0 : err; /* The host needs none of that memory. */
	}
	free(tasks);
	return err;
}

static int find_peaks_on_host(struct gw_finder *f, const struct gw_matrix *matrices, size_t n, float *peaks)
{
	int err = 0;

	for (size_t i = 0; !err && i < n; i++) {
		const struct gw_matrix *m = &matrices[i];
		const uint8_t *masters;

		err = gw_finder_fetch(f, 0, (uintptr_t)m->p, m->size[0] * m->size[1] * m->width, &masters);
		peaks[i] = err ? 0 : gw_quantise_peak(masters, m->width, m->size[0] * m->size[1], 0);
	}
	return err;
}

int gw_finder_peaks(struct gw_finder *f, const struct gw_matrix *matrices, size_t n, float *peaks)
{
	struct task *tasks = calloc(n + 1, sizeof *tasks);
	const struct gw_kernel_band_sums *sums;
	struct gw_kernel_finding k = {0};
	int err = tasks ? gw_cuda_enter(f->c) : GW_ENOMEM;

	if (!err) {
		for (size_t i = 0; i < n; i++) {
			const struct gw_matrix *m = &matrices[i];

			tasks[i].k = (struct gw_kernel_band){.bits = (uintptr_t)m->p,
							     .bytes = m->size[0] * m->size[1] * m->width,
							     .width = m->width};
			tasks[i].units = (uint32_t)gw_div_up(m->size[0] * m->size[1], GW_KERNEL_UNIT);
			k.unit_count += tasks[i].units;
		}
		err = launch(f->c, GW_CUDA_PEAKS, tasks, n, k, &sums);
		for (size_t i = 0; !err && i < n; i++)
			peaks[i] = gw_f32_of((uint32_t)sums[i].peak);
		gw_cuda_work_done(f->c);
		gw_cuda_leave(f->c);
	}
	free(tasks);
	return err == GW_ENOMEM ? find_peaks_on_host(f, matrices, n, peaks) : err;
}
