/*
 * Staged lists on the device. A list is copied there when it is first used, and stays until it is freed or another comes:
 * who stages it places it then, so that the pause copies and allocates nothing. Where it does not fit, each operation
 * streams it once, in lots of whole runs. The host fills one pinned buffer while the other is being copied.
 *
 * A swap has one launch for the list and one for all kept blocks, and one wait. The two cannot be the same launch, since a
 * place may be in both.
 */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "gpu/cuda.h"
#include "gpu/inside.h"
#include "gpu/kernels.h"

enum { LOT_MAX = 32 << 20, LOT_MIN = 128 << 10 /* any run fits */, PAGE = 4096 };

enum scope { LISTED, LISTED_AND_KEPT };

static int is_known(const struct gw_cuda_lists *l, const struct gw_list_header *list, const struct gw_dev_mem *mem,
		    uint32_t segments)
{
	return l->list == list && l->header.bytes == list->bytes && l->header.kept == list->kept &&
	       !memcmp(l->header.check, list->check, sizeof list->check) && l->segments == segments &&
	       !memcmp(l->mem, mem, segments * sizeof *mem);
}

static int has_nibbles(const struct gw_list_header *list)
{
	const struct gw_list_run *r = gw_list_runs(list);

	for (uint32_t i = 0; i < list->run_count; i++)
		if (r[i].width == GW_LIST_NIBBLE)
			return 1;
	return 0;
}

static uint64_t lot_bytes(const struct gw_cuda_lists *l)
{
	return l->on_device.bytes / PAGE * PAGE;
}

static int make_lots(struct gw_cuda *c)
{
	struct gw_cuda_lists *l = &c->lists;
	uint8_t *buffers;
	int err = gw_cuda_room(c, &l->on_device, LOT_MIN, gw_min_u64(LOT_MAX, l->header.bytes));

	for (int i = 0; !err && i < 2; i++)
		err = gw_cuda_error(c->driver.event_new(&l->copied[i], GW_CU_NO_TIMING));
	if (err)
		return err;
	buffers = aligned_alloc(PAGE, 2 * lot_bytes(l));
	err = buffers ? gw_cuda_error(c->driver.host_register(buffers, 2 * lot_bytes(l), 0)) : GW_ENOMEM;
	if (err)
		free(buffers);
	else
		l->pinned = buffers;
	return err;
}

static uint64_t table_bytes(const struct gw_cuda_lists *l)
{
	return l->segments * sizeof *l->mem + l->blocks.count * sizeof(struct gw_kernel_kept);
}

static int make_room(struct gw_cuda *c)
{
	struct gw_cuda_lists *l = &c->lists;
	uint64_t spare;
	int err = gw_cuda_room(c, &l->mem_at, table_bytes(l), 0);

	if (!err)
		err = gw_cuda_spare(c, &spare);
	if (err)
		return err;
	/* An eighth is left for a verification that comes while the list waits. */
	err = l->header.bytes <= spare - spare / 8 ? gw_cuda_room(c, &l->on_device, l->header.bytes, 0) : GW_ENOMEM;
	return err == GW_ENOMEM ? make_lots(c) : err;
}

/* Ready for the kernels. Nothing to do for the list that was used last. */
static int place(struct gw_cuda *c, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		 int is_checked)
{
	struct gw_cuda_lists *l = &c->lists;
	int err;

	if (l->list && is_known(l, list, mem, segments))
		return 0;
	gw_cuda_lists_free(c);
	gw_cuda_work_free(c);
	err = is_checked ? 0 : gw_list_bounds(list, mem, segments);
	if (err)
		return err;
	*l = (struct gw_cuda_lists){.list = list,
				    .header = {.kept = list->kept,
					       .bytes = list->bytes,
					       .records = list->records,
					       .run_count = list->run_count,
					       .runs_at = list->runs_at,
					       .check = {list->check[0], list->check[1]}},
				    .segments = segments,
				    .nibbles = has_nibbles(list)};
	gw_cuda_list_blocks(c, NULL);
	l->mem = malloc(table_bytes(l) + 1);
	err = l->mem && !gw_cuda_host_results(c) ? make_room(c) : GW_ENOMEM;
	if (!err) {
		memcpy(l->mem, mem, segments * sizeof *mem);
		gw_cuda_list_blocks(c, (struct gw_kernel_kept *)(l->mem + segments));
		err = gw_cuda_to_device(c, l->mem_at.at, l->mem, table_bytes(l));
	}
	if (!err && !l->pinned)
		err = gw_cuda_to_device(c, l->on_device.at, list, l->header.bytes);
	err = gw_cuda_finish(c, err);
	if (err)
		gw_cuda_lists_free(c);
	return err;
}

/* --- one lot after the other --- */

static int run_lot(struct gw_cuda *c, struct gw_kernel_list lot, int pass)
{
	const uint32_t end = lot.first + lot.runs;
	int err = 0;

	lot.mem = c->lists.mem_at.at;
	lot.segments = c->lists.segments;
	for (int second = 0; !err && pass != GW_CUDA_PASS_CHECK && second <= c->lists.nibbles; second++)
		err = gw_cuda_launch(c, GW_CUDA_WRITE, lot.runs, (void *[]){&lot, &pass, &second, &c->results});
	for (; !err && !(pass & GW_WRITE_SWAPS) && lot.first < end; lot.first += lot.runs, lot.skipped += lot.runs) {
		lot.runs = (uint32_t)gw_min_u64(end - lot.first, GW_CUDA_CHECKED_RUNS);
		/* The engine's kernels might otherwise stay behind a queue of launches. */
		err = lot.skipped && pass == GW_CUDA_PASS_CHECK ? gw_cuda_finish(c, 0) : 0;
		if (!err)
			err = gw_cuda_launch(c, GW_CUDA_CHECK, lot.runs, (void *[]){&lot, &c->results});
	}
	return err;
}

/* As many runs from `first` on as a buffer takes, data and rows; the data of runs follow each other. */
static int fill_lot(const struct gw_cuda_lists *l, uint32_t first, uint8_t *to, struct gw_kernel_list *lot,
		    uint64_t *bytes)
{
	const struct gw_list_header *h = &l->header;
	const uint8_t *list = (const uint8_t *)l->list;
	const struct gw_list_run *r = (const struct gw_list_run *)(list + h->runs_at);
	uint64_t from = r[first].data_at, end = from, rows;
	uint32_t n = 0;

	for (; first + n < h->run_count; n++) {
		uint64_t next = first + n + 1 < h->run_count ? r[first + n + 1].data_at : h->runs_at;

		if (next < end || next > h->runs_at || (next | end) % 8)
			return GW_EMALFORMED;
		if (next - from + (n + 1) * sizeof *r > lot_bytes(l))
			break;
		end = next;
	}
	if (!n)
		return GW_EMALFORMED; /* no run is as long as that */
	rows = n * sizeof *r;
	memcpy(to, list + from, end - from);
	memcpy(to + (end - from), r + first, rows);
	*bytes = end - from + rows;
	*lot = (struct gw_kernel_list){
		.list = l->on_device.at - from, .data_at = from, .runs_at = end, .first = first, .runs = n};
	return 0;
}

/* Every operation ends with a wait, so both buffers are free at the start. */
static int stream(struct gw_cuda *c, int pass)
{
	struct gw_cuda_lists *l = &c->lists;
	struct gw_kernel_list lot = {.runs = 0};
	int err = 0;

	for (uint32_t i = 0, turn = 0; !err && i < l->header.run_count; i += lot.runs, turn++) {
		uint8_t *buffer = l->pinned + turn % 2 * lot_bytes(l);
		uint64_t bytes;

		if (turn > 1)
			err = gw_cuda_error(c->driver.event_wait(l->copied[turn % 2]));
		if (!err)
			err = fill_lot(l, i, buffer, &lot, &bytes);
		if (!err)
			err = gw_cuda_to_device(c, l->on_device.at, buffer, bytes);
		if (!err)
			err = gw_cuda_error(c->driver.event_record(l->copied[turn % 2], c->stream));
		if (!err)
			err = run_lot(c, lot, pass);
	}
	return err;
}

/* Where the record is that the kernel found: run << 16 | index. */
static void name_bad(const struct gw_list_header *list, uint64_t bad, struct gw_list_found *found)
{
	struct gw_list_part part;
	uint64_t place;

	if (gw_list_part(list, (uint32_t)(bad >> 16), &part) || (bad & 0xffff) >= part.count)
		return;
	found->bad_segment = part.segment;
	place = gw_list_base(&part);
	for (uint64_t i = 0; i <= (bad & 0xffff); i++)
		place += (uint64_t)gw_le16(part.gaps + 2 * i) * gw_list_unit(part.width);
	found->bad_at = gw_list_byte(part.width, place);
}

static int run_placed(struct gw_cuda *c, int pass, enum scope scope, struct gw_list_found *found)
{
	const struct gw_cuda_lists *l = &c->lists;
	const struct gw_kernel_found *k = &c->host_results->list;
	const struct gw_kernel_list all = {.list = l->on_device.at,
					   .data_at = sizeof l->header,
					   .runs_at = l->header.runs_at,
					   .runs = l->header.run_count};
	int err = gw_cuda_error(c->driver.fill(c->results, 0, sizeof *c->host_results / 4, c->stream));

	if (!err)
		err = l->pinned ? stream(c, pass) : run_lot(c, all, pass);
	if (!err && scope == LISTED_AND_KEPT)
		err = gw_cuda_launch_kept(c, pass);
	if (!err)
		err = gw_cuda_to_host(c, c->host_results, c->results, sizeof *c->host_results);
	err = gw_cuda_finish(c, err);
	if (err)
		return err;
	/* Nothing is read back, so the count has to show that the swap has reached every place. */
	if (pass & GW_WRITE_SWAPS && !k->neither_n && k->old_n + k->new_n != l->header.records)
		return GW_EDEVICE;
	*found = (struct gw_list_found){.old_n = k->old_n, .new_n = k->new_n, .neither_n = k->neither_n};
	if (k->neither_n)
		name_bad(l->list, ~k->inverted_bad, found);
	return scope == LISTED_AND_KEPT ? gw_cuda_add_kept(c, found) : 0;
}

static int run(struct gw_cuda *c, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
	       int pass, enum scope scope, struct gw_list_found *found)
{
	const uint32_t kept = list->kept;
	int err = gw_cuda_enter(c);

	if (err)
		return err;
	err = kept && kept != c->kept.name ? GW_ESTATE : place(c, list, mem, segments, !found);
	if (!err && found)
		err = run_placed(c, pass, scope, found);
	gw_cuda_leave(c);
	return err;
}

int gw_cuda_check(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		  struct gw_list_found *found)
{
	return run(dev, list, mem, segments, GW_CUDA_PASS_CHECK, LISTED_AND_KEPT, found);
}

int gw_cuda_check_listed(struct gw_device dev, const struct gw_list_header *list, const struct gw_dev_mem *mem,
			 uint32_t segments, struct gw_list_found *found)
{
	return run(dev.dev, list, mem, segments, GW_CUDA_PASS_CHECK, LISTED, found);
}

int gw_cuda_write(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		  int flags, struct gw_list_found *found)
{
	return run(dev, list, mem, segments, flags, LISTED_AND_KEPT, found);
}
