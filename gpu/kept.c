/*
 * The host side of gpu/kept.cu. Each batch of decoded tiles becomes a block of device memory, which has these areas in
 * this order: the tiles' sizes, the tiles, their sums, their pieces, the pieces' layouts, the data of the runs, and the
 * run table.
 */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "gpu/inside.h"
#include "patch/fingerprint.h"

/* So much of the limit is left for the list of the other changes, and for reading while the version waits. */
enum { RESERVE_SHARE = 8 };

enum area { SIZES, TILES, SUMS, PIECES, LAYOUTS, DATA, TABLE, AREAS };

struct building {
	struct gw_cuda *c;
	const struct gw_cuda_decoded *batch;
	struct gw_cuda_block *block;
	uint64_t at[AREAS + 1];
	struct gw_dev_shapes layouts;
};

static struct gw_dev_tile *tile_of(const struct building *b, uint32_t i)
{
	return &b->batch->tiles[b->batch->numbers[i]];
}

static uint32_t piece_count(const struct gw_dev_tile *t)
{
	return t->failed ? 0 : gw_dev_tile_window_count(t);
}

/* Laying out the layouts later meets the same windows in the same order, and therefore shares the same ones. */
static void plan_block(struct building *b)
{
	const uint32_t n = b->batch->count;
	uint64_t size[AREAS] = {[SIZES] = n * sizeof(struct gw_dev_mem),
				[TILES] = n * sizeof(struct gw_kernel_kept_tile),
				[SUMS] = n * sizeof(struct gw_kernel_sums),
				[DATA] = b->batch->data_bytes,
				[TABLE] = b->batch->runs * sizeof(struct gw_list_run)};

	for (uint32_t i = 0; i < n; i++)
		for (uint32_t k = 0; k < piece_count(tile_of(b, i)); k++) {
			const struct gw_dev_window *w = gw_dev_tile_window(tile_of(b, i), k);
			uint64_t *is_known = w->layout ? gw_dev_shapes_find(&b->layouts, w) : NULL;

			size[PIECES] += sizeof(struct gw_kernel_piece);
			if (is_known && !(*is_known)++)
				size[LAYOUTS] += gw_cuda_layout_bytes(w);
		}
	memset(&b->layouts, 0, sizeof b->layouts);
	for (int a = 0; a < AREAS; a++)
		b->at[a + 1] = b->at[a] + size[a];
}

static int allocate_block(struct building *b)
{
	struct gw_cuda *c = b->c;
	uint64_t most;
	const int err = gw_cuda_allowance(c, &most);

	if (err || c->held + b->at[AREAS] > most - most / RESERVE_SHARE)
		return err ? err : GW_ENOMEM;
	b->block = calloc(1, sizeof *b->block);
	if (!b->block)
		return GW_ENOMEM;
	b->block->next = c->kept.blocks;
	c->kept.blocks = b->block;
	return gw_cuda_room(c, &b->block->room, b->at[AREAS], 0);
}

static struct gw_kernel_piece piece_of(struct building *b, const struct gw_dev_tile *t, uint32_t k,
				       uint64_t *next_layout)
{
	const struct gw_dev_window *w = gw_dev_tile_window(t, k);
	const struct gw_dev_mem *segment = &b->batch->mem[w->segment];

	b->block->has_nibbles |= w->layout && w->layout->unit_bits == 4;
	return (struct gw_kernel_piece){
		.addr = segment->addr + w->base,
		.row_pitch = w->row_pitch,
		.col_pitch = w->col_pitch,
		.layout = gw_cuda_put_layout(b->c, b->block->room.at, &b->layouts, w, next_layout),
		.from = segment->addr,
		.to = segment->addr + segment->bytes,
		.at = t->part_count ? t->parts[k].at : 0,
		.pitch = t->part_count ? t->parts[k].pitch : (uint32_t)w->cols,
		.rows = (uint32_t)w->rows,
		.cols = (uint32_t)w->cols};
}

/* Writes the areas before DATA into c->host. A tile that has failed has the size 0, so that none of its runs is sound.
 */
static void lay_block(struct building *b)
{
	uint8_t *host = b->c->host;
	struct gw_dev_mem *sizes = (void *)(host + b->at[SIZES]);
	struct gw_kernel_kept_tile *tiles = (void *)(host + b->at[TILES]);
	struct gw_kernel_piece *piece = (void *)(host + b->at[PIECES]);
	const gw_cu_ptr base = b->block->room.at;
	uint64_t next_layout = b->at[LAYOUTS];

	memset(host + b->at[SUMS], 0, b->at[PIECES] - b->at[SUMS]);
	for (uint32_t i = 0; i < b->batch->count; i++) {
		const struct gw_dev_tile *t = tile_of(b, i);
		const struct gw_dev_kept_tile *given = &b->batch->kept[b->batch->numbers[i]];

		sizes[i] = (struct gw_dev_mem){0, t->failed ? 0 : t->w.rows * t->w.cols * t->w.width};
		tiles[i] = (struct gw_kernel_kept_tile){.first = given->first,
							.tensor_cols = given->tensor_cols,
							.cols = given->cols,
							.pieces = base + (uint64_t)((uint8_t *)piece - host),
							.piece_count = piece_count(t)};
		for (uint32_t k = 0; k < tiles[i].piece_count; k++)
			*piece++ = piece_of(b, t, k, &next_layout);
	}
	assert(next_layout == b->at[DATA]);
	b->block->kernel =
		(struct gw_kernel_kept){.list = {.list = base + b->at[DATA] - sizeof(struct gw_list_header),
						 .data_at = sizeof(struct gw_list_header),
						 .runs_at = sizeof(struct gw_list_header) + b->batch->data_bytes,
						 .mem = base + b->at[SIZES],
						 .runs = (uint32_t)b->batch->runs,
						 .segments = b->batch->count},
					.tiles = base + b->at[TILES]};
}

/* The sums are taken of the block itself, so they vouch for what a commit will write. A launch does no more work than a
 * round of decoding, and a wait lets the engine in before the next. */
static int launch_sums(struct building *b)
{
	struct gw_cuda *c = b->c;
	const uint64_t most = c->decoders * gw_max_u64(c->round_work * GW_CUDA_SUMMED_IN_A_UNIT / GW_LIST_RUN_MAX, 1);
	gw_cu_ptr earlier = b->batch->earlier, sums = b->block->room.at + b->at[SUMS];
	struct gw_kernel_keys keys = {c->keys, {gw_print_block_seed(0), gw_print_block_seed(1)}};
	int err = 0;

	for (struct gw_kernel_kept k = b->block->kernel; !err && k.list.skipped < b->batch->runs;
	     k.list.skipped += k.list.runs) {
		k.list.runs = (uint32_t)gw_min_u64(b->batch->runs - k.list.skipped, most);
		err = k.list.skipped ? gw_cuda_finish(c, 0) : 0;
		if (!err)
			err = gw_cuda_launch(c, GW_CUDA_SUM_KEPT, k.list.runs, (void *[]){&k, &keys, &earlier, &sums});
	}
	return err;
}

static int fill_and_sum(struct building *b)
{
	struct gw_cuda *c = b->c;
	const gw_cu_ptr base = b->block->room.at;
	int err = gw_cuda_to_device(c, base, c->host, b->at[DATA]);

	if (!err)
		err = gw_cuda_copy(c, base + b->at[DATA], b->batch->data, b->at[TABLE] - b->at[DATA]);
	if (!err)
		err = gw_cuda_copy(c, base + b->at[TABLE], b->batch->table, b->at[AREAS] - b->at[TABLE]);
	if (!err)
		err = launch_sums(b);
	if (!err)
		err = gw_cuda_to_host(c, c->host + b->at[SUMS], base + b->at[SUMS], b->at[PIECES] - b->at[SUMS]);
	return gw_cuda_finish(c, err);
}

/* A tile that was decoded against other bits than the patch was made from is taken out of the block again. */
static int take_sums(struct building *b)
{
	struct gw_cuda *c = b->c;
	const struct gw_kernel_sums *sums = (void *)(c->host + b->at[SUMS]);
	struct gw_dev_mem *sizes = (void *)(c->host + b->at[SIZES]);
	int has_revoked = 0;

	for (uint32_t i = 0; i < b->batch->count; i++) {
		struct gw_dev_kept_tile *kept = &b->batch->kept[b->batch->numbers[i]];

		if (tile_of(b, i)->failed)
			continue;
		if (!sums[i].changes || sums[i].changes > GW_KERNEL_ELEMENTS || sums[i].base >> 32 != kept->base) {
			has_revoked = tile_of(b, i)->failed = 1;
			sizes[i].bytes = 0;
			continue;
		}
		kept->changes = (uint32_t)sums[i].changes;
		memcpy(kept->lane, sums[i].lane, sizeof kept->lane);
		b->block->changes += kept->changes;
	}
	return has_revoked ? gw_cuda_finish(c, gw_cuda_to_device(c, b->block->room.at, c->host, b->at[TILES])) : 0;
}

int gw_cuda_keep_batch(struct gw_cuda *c, const struct gw_cuda_decoded *batch)
{
	struct building b = {.c = c, .batch = batch};
	int err;

	if (!batch->count)
		return 0;
	plan_block(&b);
	err = allocate_block(&b);
	if (!err)
		err = gw_cuda_host_room(c, b.at[DATA]);
	if (err)
		return err;
	lay_block(&b);
	err = fill_and_sum(&b);
	return err ? err : take_sums(&b);
}

/* --- In a commit --- */

void gw_cuda_list_blocks(struct gw_cuda *c, struct gw_kernel_kept *table)
{
	struct gw_cuda_lists *l = &c->lists;

	l->blocks = (struct gw_kernel_blocks){.all = l->mem_at.at + l->segments * sizeof *l->mem};
	l->kept_changes = 0;
	for (const struct gw_cuda_block *block = l->header.kept ? c->kept.blocks : NULL; block; block = block->next) {
		if (!block->kernel.list.runs)
			continue;
		if (table) {
			table[l->blocks.count] = block->kernel;
			table[l->blocks.count].list.first = l->blocks.runs;
		}
		l->blocks.count++;
		l->blocks.runs += block->kernel.list.runs;
		l->kept_changes += block->changes;
		l->kept_nibbles |= block->has_nibbles;
	}
}

int gw_cuda_launch_kept(struct gw_cuda *c, int pass)
{
	struct gw_kernel_blocks blocks = c->lists.blocks;
	gw_cu_ptr found = c->results + offsetof(struct gw_cuda_results, kept);
	int err = 0;

	for (int second = 0; !err && pass != GW_CUDA_PASS_CHECK && second <= c->lists.kept_nibbles; second++)
		err = gw_cuda_launch(c, GW_CUDA_WRITE_KEPT, blocks.runs, (void *[]){&blocks, &pass, &second, &found});
	if (!err && !(pass & GW_WRITE_SWAPS))
		err = gw_cuda_launch(c, GW_CUDA_CHECK_KEPT, blocks.runs, (void *[]){&blocks, &found});
	return err;
}

static void name_bad_address(const struct gw_cuda_lists *l, uint64_t address, struct gw_list_found *found)
{
	for (uint32_t i = 0; i < l->segments; i++)
		if (address - l->mem[i].addr < l->mem[i].bytes) {
			found->bad_segment = i;
			found->bad_at = address - l->mem[i].addr;
		}
}

int gw_cuda_add_kept(const struct gw_cuda *c, struct gw_list_found *found)
{
	const struct gw_cuda_lists *l = &c->lists;
	const struct gw_kernel_found *k = &c->host_results->kept;

	/* No checksum covers the blocks, but one that is damaged loses changes or finds wrong bits. */
	if (!k->neither_n && k->old_n + k->new_n != l->kept_changes)
		return GW_EDEVICE;
	if (k->neither_n && !found->neither_n)
		name_bad_address(l, ~k->inverted_bad, found);
	found->old_n += k->old_n;
	found->new_n += k->new_n;
	found->neither_n += k->neither_n;
	return 0;
}
