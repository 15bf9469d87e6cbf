/* Describes bands to the kernels of gpu/find.cu, launches those, and takes their results. */
#include <assert.h>
#include <stdlib.h>

#include "gpu/find_inside.h"
#include "patch/fingerprint.h"

enum { VECTOR = GW_FIND_VECTOR, CACHE_ALIGNMENT = 256 };

/* A band that has yet to be found. */
struct task {
	struct gw_find_band *band;
	struct gw_kernel_band k;
	uint32_t units;
	int reads_cache;
	uint64_t expected_entries;
	uint64_t offsets[2]; /* in the cache */
	uint32_t *block_scales;
};

static void *take(struct gw_slab *chunk, uint64_t bytes, uint64_t *address)
{
	void *p = chunk->bits + chunk->used;

	*address = chunk->pinned + chunk->used;
	chunk->used += gw_find_whole_vectors(bytes);
	assert(chunk->used <= chunk->bytes);
	return p;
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
		t->offsets[i] = f->cache_used;
		f->cache_used += gw_div_up(t->k.streams[i].bytes, CACHE_ALIGNMENT) * CACHE_ALIGNMENT;
		t->k.streams[i].cache = f->cache_used <= f->cache_bytes ? f->cache + t->offsets[i] : 0;
	}
}

static int may_be_cached(const struct gw_finder *f, const struct task *t)
{
	struct gw_previous *const *previous = t->band->previous;

	for (unsigned i = 0; i < streams_of(t); i++) {
		if (!previous[i]->tag || previous[i]->tag != previous[0]->tag || !t->k.streams[i].cache)
			return 0;
		if (previous[i]->cache_serial != f->cache_serial || previous[i]->cache_offset != t->offsets[i])
			return 0;
	}
	return 1;
}

/* The bits are pinned even if this launch reads the cache, so that a prefetch can restore it. */
static int prepare_old_bits(struct gw_finder *f, struct task *t)
{
	int err = 0;

	t->reads_cache = may_be_cached(f, t);
	for (unsigned i = 0; !err && i < streams_of(t); i++) {
		struct gw_previous *p = t->band->previous[i];

		assert(p->bytes == t->k.streams[i].bytes);
		err = gw_finder_pin(f, p->slab);
		if (!err)
			err = gw_finder_note_copy(f, p, t->offsets[i]);
		p->cache_serial = f->cache_serial;
		p->cache_offset = t->offsets[i];
		t->k.streams[i].place = p->place;
	}
	return err;
}

static uint64_t pinned_input_bytes(const struct task *t)
{
	return t->k.kind == GW_KERNEL_FP8_BLOCKS ? gw_find_whole_vectors(t->units * sizeof *t->block_scales) : 0;
}

static unsigned scale_width(const struct task *t)
{
	return gw_dtype_width((enum gw_dtype)t->k.scaling.dtype);
}

static void lay_inputs(struct task *t, struct gw_slab *chunk)
{
	for (unsigned i = 0; i < streams_of(t); i++)
		t->k.streams[i].old =
			t->reads_cache ? t->k.streams[i].cache : gw_find_pinned_address(t->band->previous[i]);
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
	k.keys = (struct gw_kernel_keys){c->keys, {gw_print_block_seed(0), gw_print_block_seed(1)}};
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
		for (unsigned lane = 0; lane < 2; lane++)
			found.print_change[lane] =
				sums->prints[i][lane] + (streams_of(t) == 1 ? sums->prints[1][lane] : 0);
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
	struct gw_slab *chunk;
	uint64_t bytes = VECTOR, entries = 0;
	size_t left = 0;
	int err;

	for (size_t i = 0; i < *n; i++) {
		k.unit_count += tasks[i].units;
		bytes += pinned_input_bytes(&tasks[i]) + tasks[i].expected_entries * sizeof *found.entries;
	}
	err = gw_finder_chunk(
		f, gw_find_whole_vectors(bytes) + gw_find_whole_vectors(k.unit_count * sizeof *found.units), &chunk);
	if (err)
		return err;
	for (size_t i = 0; i < *n; i++)
		lay_inputs(&tasks[i], chunk);
	found.units = take(chunk, k.unit_count * sizeof *found.units, &k.units);
	found.entries = take(chunk, 0, &k.entries);
	k.room = gw_min_u64((chunk->bytes - chunk->used) / VECTOR * VECTOR / sizeof *found.entries, UINT32_MAX);
	err = launch(f->c, GW_CUDA_FIND, tasks, *n, k, &sums);
	for (size_t i = 0; !err && i < *n; i++) {
		entries += sums[i].entries;
		if (conclude(f, &tasks[i], &sums[i], found))
			tasks[left++] = tasks[i];
	}
	if (left < *n)
		chunk->used += gw_find_whole_vectors(gw_min_u64(entries, k.room) * sizeof *found.entries);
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
		if (!has_old_bits(b) || prepare_old_bits(f, t)) /* The host needs no pinned memory. */
			continue;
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
