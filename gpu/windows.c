/* Windows of elements: their part of a fingerprint, their bits; in memory as it lies, or through a layout. */
#include <string.h>

#include "base/num.h"
#include "gpu/inside.h"
#include "gpu/kernels.h"
#include "patch/fingerprint.h"

_Static_assert((int)GW_KERNEL_BLOCK == (int)GW_PRINT_BLOCK, "kernels know the fingerprint's block");

enum { COLUMN_BYTES = 32 * 16 }; /* that a warp reads at once */
enum { BLOCK_ELEMENTS = 8192 };	 /* that a block gathers of a window of average size */
/* A launch begins no window after it has so many. That many take about a millisecond through the slowest layout. */
enum { LAUNCH_ELEMENTS = 1 << 27 };

/* The number of a row's first unit and so on, as kernels want them. */
struct gw_kernel_window gw_cuda_window(const struct gw_dev_window *w, const struct gw_dev_mem *mem)
{
	uint32_t units = w->width == 8 ? 2 : 1;

	return (struct gw_kernel_window){
		.addr = mem[w->segment].addr + w->base,
		.rows = w->rows,
		.cols = w->cols,
		.row_pitch = w->row_pitch,
		.col_pitch = w->col_pitch,
		.first = (w->row0 * w->tensor_cols + w->col0) * units,
		.row_units = w->tensor_cols * units,
		.block_seed = {gw_print_block_seed(0), gw_print_block_seed(1)},
		.unit_width = w->width / units,
		.units = units,
	};
}

static unsigned parts_along(const struct gw_layout *l, unsigned axis)
{
	return l->parts_axis == axis ? l->parts : 1;
}

/* Of the part of an axis's table that the window's coordinates see. */
static uint64_t axis_table_bytes(const struct gw_dev_window *w, unsigned axis)
{
	if (!w->layout || !w->layout->table[axis])
		return 0;
	return (axis ? w->cols : w->rows) * parts_along(w->layout, axis) * sizeof(uint32_t);
}

uint64_t gw_cuda_layout_bytes(const struct gw_dev_window *w)
{
	return w->layout ? sizeof(struct gw_kernel_layout) + gw_cuda_aligned(axis_table_bytes(w, 0) + axis_table_bytes(w, 1)) : 0;
}

/* The tables follow *k, and will be at `tables` on the device. */
static void kernel_layout(const struct gw_dev_window *w, gw_cu_ptr tables, struct gw_kernel_layout *k)
{
	const struct gw_layout *l = w->layout;
	uint8_t *entries = (uint8_t *)(k + 1);

	*k = (struct gw_kernel_layout){
		.parts = l->parts,
		.part_bits = gw_layout_part_bits(l),
		.unit_bits = l->unit_bits,
		.codec = (uint32_t)l->codec,
		.xor_bits = l->xor_bits,
	};
	memcpy(k->back, l->back, sizeof k->back);
	for (unsigned a = 0; a < 2; a++) {
		struct gw_kernel_axis *axis = &k->axis[a];

		axis->along = parts_along(l, a);
		axis->first = w->from[a] * axis->along;
		axis->digits = l->digits[a];
		for (unsigned i = 0; i < l->digits[a]; i++) {
			uint64_t radix = l->digit[a][i].radix;

			axis->digit[i] = (struct gw_kernel_digit){.radix = radix, .stride = l->digit[a][i].stride};
			axis->digit[i].by_shift = radix && !(radix & (radix - 1));
			axis->digit[i].shift = radix ? (uint32_t)__builtin_ctzll(radix) : 0;
		}
		axis->table = l->table[a] ? tables : 0;
		if (l->table[a])
			memcpy(entries, l->table[a] + axis->first, axis_table_bytes(w, a));
		entries += axis_table_bytes(w, a);
		tables += axis_table_bytes(w, a);
	}
}

gw_cu_ptr gw_cuda_put_layout(struct gw_cuda *c, gw_cu_ptr to, struct gw_dev_shapes *batch, const struct gw_dev_window *w,
			     uint64_t *offset)
{
	uint64_t *at = w->layout ? gw_dev_shapes_find(batch, w) : NULL;

	if (at && !*at) {
		*at = to + *offset;
		kernel_layout(w, *at + sizeof(struct gw_kernel_layout), (void *)(c->host + *offset));
		*offset += gw_cuda_layout_bytes(w);
	}
	return at ? *at : 0;
}

static void *on_host(const struct gw_cuda *c, gw_cu_ptr at)
{
	return at ? c->host + (at - c->work.at) : NULL;
}

static int print_rectangle(struct gw_cuda *c, gw_cu_ptr sum, enum gw_cuda_kernel kernel, struct gw_kernel_window *k, uint64_t warps)
{
	void *arguments[] = {k, &c->keys, &sum};

	return k->rows && k->cols ? gw_cuda_launch(c, kernel, gw_min_u64(warps, UINT32_MAX), arguments) : 0;
}

/* Columns [from, from + n) of a window whose rows have no gaps, by either kernel. */
static int print_part(struct gw_cuda *c, gw_cu_ptr sum, const struct gw_kernel_window *w, uint64_t from, uint64_t n, int by_columns)
{
	struct gw_kernel_window k = *w;

	k.addr += from * k.unit_width;
	k.first += from;
	k.cols = n;
	if (by_columns)
		return print_rectangle(c, sum, GW_CUDA_PRINT_COLUMNS, &k,
				       gw_div_up(k.rows, 64) * (n * k.unit_width / COLUMN_BYTES));
	return print_rectangle(c, sum, GW_CUDA_PRINT, &k, k.rows * (n / GW_KERNEL_BLOCK + 2));
}

/* Rows without gaps: what of them the fast kernel takes, and the edges. It wants rows whose units lie in their blocks
 * as those of the first row do, and columns at multiples of 16 bytes. */
static int print_rows(struct gw_cuda *c, gw_cu_ptr sum, const struct gw_kernel_window *w)
{
	uint64_t column = COLUMN_BYTES / w->unit_width, edge = (column - w->first % column) % column, fast;
	int err;

	edge = gw_min_u64(edge, w->cols);
	fast = (w->cols - edge) / column * column;
	if ((w->rows > 1 && (w->row_units % GW_KERNEL_BLOCK || w->row_pitch % 16)) ||
	    (w->addr + edge * w->unit_width) % 16)
		return print_part(c, sum, w, 0, w->cols, 0);
	err = print_part(c, sum, w, 0, edge, 0);
	if (!err)
		err = print_part(c, sum, w, edge, fast, 1);
	return err ? err : print_part(c, sum, w, edge + fast, w->cols - edge - fast, 0);
}

static int print_plain(struct gw_cuda *c, gw_cu_ptr sum, struct gw_kernel_window k)
{
	uint64_t edge, blocks;
	int err;

	if (k.cols > 1 && k.col_pitch != (uint64_t)k.unit_width * k.units)
		return print_rectangle(c, sum, GW_CUDA_PRINT, &k, k.rows * (k.units * k.cols / GW_KERNEL_BLOCK + 2));
	k.cols *= k.units; /* units from here on */
	k.units = 1;
	k.col_pitch = k.unit_width;
	if (k.rows > 1 && (k.row_units != k.cols || k.row_pitch != k.cols * k.unit_width))
		return print_rows(c, sum, &k);
	/* One stretch of the tensor: as rows of a block each, what is left over apart. */
	k.cols *= k.rows;
	k.rows = 1;
	edge = gw_min_u64((GW_KERNEL_BLOCK - k.first % GW_KERNEL_BLOCK) % GW_KERNEL_BLOCK, k.cols);
	blocks = (k.cols - edge) / GW_KERNEL_BLOCK;
	err = print_part(c, sum, &k, 0, edge, 0);
	if (!err)
		err = print_part(c, sum, &k, edge + blocks * GW_KERNEL_BLOCK, k.cols - edge - blocks * GW_KERNEL_BLOCK, 0);
	k.addr += edge * k.unit_width;
	k.first += edge;
	k.rows = blocks;
	k.cols = k.row_units = GW_KERNEL_BLOCK;
	k.row_pitch = (uint64_t)GW_KERNEL_BLOCK * k.unit_width;
	return err || !blocks ? err : print_rows(c, sum, &k);
}

int gw_cuda_print_window(struct gw_cuda *c, const struct gw_dev_window *w, const struct gw_dev_mem *mem,
			 gw_cu_ptr layout, gw_cu_ptr sum)
{
	struct gw_kernel_window k = gw_cuda_window(w, mem);
	void *arguments[] = {&k, on_host(c, layout), &c->keys, &sum};
	uint64_t warps = gw_min_u64(w->rows * (k.units * w->cols / GW_KERNEL_BLOCK + 2), UINT32_MAX);

	return layout ? gw_cuda_launch(c, GW_CUDA_PRINT_LAYOUT, warps, arguments) : print_plain(c, sum, k);
}

static int gather_singly(struct gw_cuda *c, struct gw_kernel_gathering *g)
{
	void *plain[] = {&g->w, &g->to}, *by_layout[] = {&g->w, on_host(c, g->layout), &g->to};

	return gw_cuda_launch(c, g->layout ? GW_CUDA_GATHER_LAYOUT : GW_CUDA_GATHER, gw_div_up(g->to.n, 32),
			      g->layout ? by_layout : plain);
}

int gw_cuda_gather_all(struct gw_cuda *c, uint64_t offset, uint64_t n)
{
	struct gw_kernel_gathering *all = (void *)(c->host + offset);
	int err = 0;

	for (uint64_t i = 0; c->gathers_singly && !err && i < n; i++)
		err = gather_singly(c, &all[i]);
	for (uint64_t done = 0, count; !c->gathers_singly && !err && done < n; done += count) {
		gw_cu_ptr at = c->work.at + offset + done * sizeof *all;
		uint64_t elements = all[done].to.n, blocks;

		for (count = 1; done + count < n && elements < LAUNCH_ELEMENTS; count++)
			elements += all[done + count].to.n;
		blocks = elements / count / BLOCK_ELEMENTS + 1;
		err = gw_cuda_launch(c, GW_CUDA_GATHER_MANY, count * blocks * GW_KERNEL_THREADS / 32,
				     (void *[]){&at, &count, &blocks});
	}
	return err;
}
