/*
 * Row 0 of the device table: host memory. The reference that other devices are compared with.
 */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "patch/device/apply.h"
#include "patch/device/device_cpu.h"
#include "patch/device/device_layout.h"
#include "patch/codec/tile.h"
#include "patch/fingerprint.h"
#include "patch/device/list_impl.h"

enum { PIECE_BYTES = 4 * 1024 * 1024 }; /* of a window a task */

/* A window is cut into rectangles of about PIECE_BYTES. */
struct window_job {
	const struct gw_dev_window *w;
	const uint8_t *base;
	uint64_t piece_rows, piece_cols, across, pieces;
	uint64_t (*lanes)[2]; /* one a worker */
	uint8_t *out;
};

int gw_dev_window_check(const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments)
{
	uint64_t down, right, end, n;

	if (!gw_list_width_ok(w->width) || w->segment >= segments)
		return GW_EINVAL;
	if (gw_mul_u64(w->rows, w->cols, &n) || gw_mul_u64(n, w->width, &n))
		return GW_EINVAL;
	if (w->layout)
		return gw_dev_layout_bytes(w, &n) || gw_add_u64(w->base, n, &end) || end > mem[w->segment].bytes
			       ? GW_EINVAL
			       : 0;
	if (!n)
		return w->base <= mem[w->segment].bytes ? 0 : GW_EINVAL;
	if (gw_mul_u64(w->rows - 1, w->row_pitch, &down) || gw_mul_u64(w->cols - 1, w->col_pitch, &right) ||
	    gw_add_u64(w->base, down, &end) || gw_add_u64(end, right, &end) || gw_add_u64(end, w->width, &end))
		return GW_EINVAL;
	return end <= mem[w->segment].bytes ? 0 : GW_EINVAL;
}

static int window_job(struct window_job *j, const struct gw_dev_window *w, const struct gw_dev_mem *mem,
		      uint32_t segments)
{
	int err = gw_dev_window_check(w, mem, segments);

	if (err)
		return err;
	j->w = w;
	j->base = (const uint8_t *)(uintptr_t)mem[w->segment].addr + w->base;
	j->pieces = 0;
	if (!w->rows || !w->cols)
		return 0;
	j->piece_cols = gw_min_u64(w->cols, w->layout ? gw_dev_layout_columns(w->layout) : PIECE_BYTES / w->width);
	j->piece_rows = gw_min_u64(w->rows, gw_max_u64(1, PIECE_BYTES / (j->piece_cols * w->width)));
	j->across = gw_div_up(w->cols, j->piece_cols);
	j->pieces = j->across * gw_div_up(w->rows, j->piece_rows);
	return 0;
}

/* Piece i, as rows and columns of the window. */
static struct gw_dev_piece piece(const struct window_job *j, size_t i)
{
	uint64_t row = i / j->across * j->piece_rows, col = i % j->across * j->piece_cols;

	return (struct gw_dev_piece){row, gw_min_u64(j->piece_rows, j->w->rows - row), col,
				     gw_min_u64(j->piece_cols, j->w->cols - col)};
}

static int print_task(void *arg, size_t i, unsigned worker)
{
	const struct window_job *j = arg;
	const struct gw_dev_window *w = j->w;
	struct gw_dev_piece p = piece(j, i);

	if (w->layout)
		return gw_dev_layout_print(w, j->base, &p, j->lanes[worker]);
	gw_print_window(j->lanes[worker],
			&(struct gw_print_window){
				.width = w->width,
				.rows = p.rows,
				.cols = p.cols,
				.row_pitch = w->row_pitch,
				.col_pitch = w->col_pitch,
				.first = (w->row0 + p.row) * w->tensor_cols + w->col0 + p.col,
				.tensor_cols = w->tensor_cols,
			},
			j->base + p.row * w->row_pitch + p.col * w->col_pitch);
	return 0;
}

static int gather_task(void *arg, size_t i, unsigned worker)
{
	const struct window_job *j = arg;
	const struct gw_dev_window *w = j->w;
	struct gw_dev_piece p = piece(j, i);

	(void)worker;
	if (w->layout)
		return gw_dev_layout_gather(w, j->base, &p, j->out);
	for (uint64_t r = p.row; r < p.row + p.rows; r++) {
		const uint8_t *from = j->base + r * w->row_pitch + p.col * w->col_pitch;
		uint8_t *to = j->out + (r * w->cols + p.col) * w->width;

		if (w->col_pitch == w->width)
			memcpy(to, from, p.cols * w->width);
		else
			for (uint64_t c = 0; c < p.cols; c++)
				memcpy(to + c * w->width, from + c * w->col_pitch, w->width);
	}
	return 0;
}

static int cpu_print(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		     uint64_t lane[2])
{
	struct gw_pool serial = gw_pool_serial(), *pool = dev ? dev : &serial;
	struct window_job j;
	int err = window_job(&j, w, mem, segments);

	if (err)
		return err;
	j.lanes = calloc(pool->width, sizeof *j.lanes);
	if (!j.lanes)
		return GW_ENOMEM;
	err = pool->run(pool, j.pieces, print_task, &j);
	for (unsigned i = 0; !err && i < pool->width; i++) {
		lane[0] += j.lanes[i][0];
		lane[1] += j.lanes[i][1];
	}
	free(j.lanes);
	return err;
}

static int cpu_gather(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		      void *out)
{
	struct gw_pool serial = gw_pool_serial(), *pool = dev ? dev : &serial;
	struct window_job j;
	int err = window_job(&j, w, mem, segments);

	if (err)
		return err;
	j.out = out;
	return pool->run(pool, j.pieces, gather_task, &j);
}

static void cpu_close(void *dev)
{
	(void)dev;
}

static const struct gw_device_ops cpu_ops = {.name = "cpu",
					     .check = gw_cpu_list_check,
					     .write = gw_cpu_list_write,
					     .print = cpu_print,
					     .gather = cpu_gather,
					     .close = cpu_close};

struct gw_device gw_device_cpu(void)
{
	return gw_device_cpu_pool(NULL);
}

struct gw_device gw_device_cpu_pool(struct gw_pool *pool)
{
	return (struct gw_device){&cpu_ops, pool};
}
