/*
 * The CUDA row's kernels: a staged list against memory (check, write), and a window of elements (print, gather; both
 * with a layout or without). Arguments are device addresses; the host makes sure beforehand that windows lie inside
 * their segments. Lists are not trusted, although the host has checked them: a run that is not sound and a place outside
 * its segment are never touched, and count as holding neither the old nor the new bits.
 */
#include "gpu/device.h"
#include "gpu/kernels.h"
#include "gpu/layout.h"
#include "gpu/places.hh"
#include "gpu/warp.h"

/* T is the type of an element in memory, and Column that of its bits in the list. */
template <class T, class Column, class Bits, class Pass>
GW_DEVICE void visit_run(const columns &c, uint64_t run, bool are_halves, const Pass &pass, lane_counts &counts)
{
	const bounds segment = {c.from, c.to};

	if (!has_work(pass, segment, are_halves))
		return;
	each_four<T>(c, [&](uint32_t first, uint32_t n, const uint64_t *places) {
		four_changes<Bits> f = {};

		load_four<Column>(c.old_bits, first, n, f.was);
		load_four<Column>(c.new_bits, first, n, f.now);
		GW_UNROLL()
		for (uint32_t k = 0; k < PER_LANE; k++) {
			f.place[k] = places[k];
			f.meant |= (uint32_t)(k < n && is_inside(c, places[k], T())) << k;
		}
		const sighting s = visit_places<T>(f, segment, pass);
		const uint32_t outside = is_last(pass, are_halves) ? ((1u << n) - 1) & ~f.meant : 0;
		const uint32_t neither = outside | (s.not_old & s.not_new);

		count_sound(counts, s.seen & ~neither, s, pass);
		counts.neither_n += (uint32_t)__popc(neither);
		if (neither)
			note_bad(counts, run << 16 | (first + ((uint32_t)__ffs(neither) - 1) * WARP));
	});
}

/* A warp takes a run at a time. */
template <class Pass> GW_DEVICE void visit_list(const gw_kernel_list &l, const Pass &pass, gw_kernel_found *found)
{
	lane_counts counts;

	for (uint64_t i = warp_id(); i < l.runs; i += warp_count()) {
		const gw_list_run *r = (const gw_list_run *)(l.list + l.runs_at) + l.skipped + i;
		const uint8_t width = gw_ld(&r->width);
		const columns c = columns_of(l, r, width);
		const uint64_t run = l.first + i;

		if (!c.count) {
			counts.neither_n += !lane_id() && !pass.second;
			note_bad(counts, run << 16);
		} else if (width == GW_LIST_NIBBLE) {
			visit_run<nibble, uint8_t, uint32_t>(c, run, true, pass, counts);
		} else if (width == 1) {
			visit_run<uint8_t, uint8_t, uint32_t>(c, run, false, pass, counts);
		} else if (width == 2) {
			visit_run<uint16_t, uint16_t, uint32_t>(c, run, false, pass, counts);
		} else if (width == 4) {
			visit_run<uint32_t, uint32_t, uint32_t>(c, run, false, pass, counts);
		} else {
			visit_run<uint64_t, uint64_t, uint64_t>(c, run, false, pass, counts);
		}
	}
	report(counts, pass, found);
}

extern "C" __global__ void __launch_bounds__(GW_KERNEL_THREADS, 3)
gw_kernel_write(gw_kernel_list l, int flags, int second, gw_kernel_found *found)
{
	visit_list(l, writing{flags, second}, found);
}

extern "C" __global__ void __launch_bounds__(GW_KERNEL_THREADS, 3)
gw_kernel_check(gw_kernel_list l, gw_kernel_found *found)
{
	visit_list(l, checking(), found);
}

/* A warp takes the part of one row that lies in one block of units; then the block's key is one factor for all.
 * at(row, element, half) are a unit's bits. */
template <class At>
GW_DEVICE void print_units(const gw_kernel_window &w, const uint64_t *offset_keys, uint64_t lane[2], At at)
{
	uint64_t units = w.cols * w.units, chunks = units / GW_KERNEL_BLOCK + 2;

	for (uint64_t i = warp_id(); i < w.rows * chunks; i += warp_count()) {
		uint64_t row = i / chunks, first = w.first + row * w.row_units;
		uint64_t block = first / GW_KERNEL_BLOCK + i % chunks, begin = block * GW_KERNEL_BLOCK;
		uint64_t from = begin > first ? begin : first;
		uint64_t to = begin + GW_KERNEL_BLOCK < first + units ? begin + GW_KERNEL_BLOCK : first + units;
		uint64_t sum[2] = {0, 0};

		for (uint64_t u = from + lane_id(); u < to; u += WARP) {
			uint64_t element = (u - first) / w.units, half = (u - first) % w.units;
			uint64_t bits = at(row, element, half);

			sum[0] += gw_ld(&offset_keys[u - begin]) * bits;
			sum[1] += gw_ld(&offset_keys[GW_KERNEL_BLOCK + u - begin]) * bits;
		}
		lane[0] += print_key(w.block_seed[0], block) * sum[0];
		lane[1] += print_key(w.block_seed[1], block) * sum[1];
	}
}

template <class T> GW_DEVICE void print_window(const gw_kernel_window &w, const uint64_t *offset_keys, uint64_t lane[2])
{
	print_units(w, offset_keys, lane, [&](uint64_t row, uint64_t element, uint64_t half) {
		return load_any<T>(w.addr + row * w.row_pitch + element * w.col_pitch + half * sizeof(T));
	});
}

/* The whole warp comes here together. */
GW_DEVICE void add_lanes(const uint64_t lane[2], unsigned long long *out)
{
	for (unsigned l = 0; l < 2; l++) {
		uint64_t all = sum_all(lane[l]);

		if (!lane_id())
			atomicAdd(&out[l], (unsigned long long)all);
	}
}

extern "C" __global__ void gw_kernel_print(gw_kernel_window w, const uint64_t *offset_keys, unsigned long long *out)
{
	uint64_t lane[2] = {0, 0};

	switch (w.unit_width) {
	case 1:
		print_window<uint8_t>(w, offset_keys, lane);
		break;
	case 2:
		print_window<uint16_t>(w, offset_keys, lane);
		break;
	default:
		print_window<uint32_t>(w, offset_keys, lane);
	}
	add_lanes(lane, out);
}

enum { ROWS = 64 }; /* that a warp goes down */

/* Rows without gaps, whose units have the same places in their blocks: so a warp that goes down a column keeps the
 * offset keys in registers, and memory is all that it reads. A column is what its lanes take with one access of 16
 * bytes each. */
template <class T>
GW_DEVICE void print_columns(const gw_kernel_window &w, const uint64_t *offset_keys, uint64_t lane[2])
{
	constexpr uint32_t MANY = 16 / sizeof(T);
	uint64_t columns = w.cols / (WARP * MANY), keys[2][MANY];

	for (uint64_t i = warp_id(); i < columns * ((w.rows + ROWS - 1) / ROWS); i += warp_count()) {
		uint64_t unit = w.first + i % columns * WARP * MANY, row = i / columns * ROWS;
		uint64_t end = row + ROWS < w.rows ? row + ROWS : w.rows;
		uint64_t at = w.addr + (unit - w.first + lane_id() * MANY) * sizeof(T);

		for (uint32_t k = 0; k < MANY; k++)
			for (unsigned l = 0; l < 2; l++)
				keys[l][k] = gw_ld(&offset_keys[l * GW_KERNEL_BLOCK + unit % GW_KERNEL_BLOCK +
								lane_id() * MANY + k]);
		for (; row < end; row += WARP) {
			/* A row's block key from each lane. */
			uint64_t block = (unit + (row + lane_id()) * w.row_units) / GW_KERNEL_BLOCK;
			uint64_t first = print_key(w.block_seed[0], block), second = print_key(w.block_seed[1], block);
			uint32_t many = end - row < WARP ? (uint32_t)(end - row) : WARP;

			for (uint32_t r = 0; r < many; r++) {
				gw_wide bits = gw_ld((const gw_wide *)(at + (row + r) * w.row_pitch));
				uint64_t sum[2] = {0, 0};

				for (uint32_t k = 0; k < MANY; k++) {
					T unit_bits = (T)(bits.v[k * sizeof(T) / 8] >> k * sizeof(T) % 8 * 8);

					sum[0] += keys[0][k] * unit_bits;
					sum[1] += keys[1][k] * unit_bits;
				}
				lane[0] += __shfl_sync(FULL, first, r) * sum[0];
				lane[1] += __shfl_sync(FULL, second, r) * sum[1];
			}
		}
	}
}

extern "C" __global__ void gw_kernel_print_columns(gw_kernel_window w, const uint64_t *offset_keys,
						   unsigned long long *out)
{
	uint64_t lane[2] = {0, 0};

	switch (w.unit_width) {
	case 1:
		print_columns<uint8_t>(w, offset_keys, lane);
		break;
	case 2:
		print_columns<uint16_t>(w, offset_keys, lane);
		break;
	default:
		print_columns<uint32_t>(w, offset_keys, lane);
	}
	add_lanes(lane, out);
}

/* out: two lanes, and how many threads met bits that the layout's codec never writes. */
extern "C" __global__ void gw_kernel_print_layout(gw_kernel_window w, const __grid_constant__ gw_kernel_layout l,
						  const uint64_t *offset_keys, unsigned long long *out)
{
	uint64_t lane[2] = {0, 0};
	uint32_t odd = 0;

	print_units(w, offset_keys, lane, [&](uint64_t row, uint64_t element, uint64_t half) {
		return (uint32_t)(element_by(l, w.addr, row, element, &odd) >> 32 * half);
	});
	add_lanes(lane, out);
	if (odd)
		atomicAdd(&out[2], 1ull);
}

/* Whether each four neighbours in a row are bytes that lie side by side as they are, like Blackwell's block scales. */
GW_DEVICE bool moves_as_words(const gw_kernel_window &w, const gw_kernel_layout &l, const gw_kernel_target &to)
{
	const gw_kernel_axis &a = l.axis[1];

	return l.parts == 1 && l.unit_bits == 8 && l.codec == GW_CODEC_SAME && !a.table && a.digits &&
	       a.digit[0].stride == 1 && (a.first | a.digit[0].radix | w.cols | to.out | to.pitch) % 4 == 0;
}

/* For a whole window whose elements have one part each. Finding what a row or a column adds to a unit's number is costly,
 * so a block does that once for a rectangle, and then only adds. A T holds MANY elements, and a column here is one of Ts. */
template <class T, uint32_t MANY>
GW_DEVICE void gather_rectangles(const gw_kernel_window &w, const gw_kernel_layout &l, const gw_kernel_target &to,
				 uint64_t block, uint64_t blocks, uint32_t *odd)
{
	constexpr uint32_t SIDE = GW_KERNEL_THREADS;
	__shared__ uint64_t of_row[SIDE], of_col[SIDE];
	const uint64_t all_cols = w.cols / MANY, pitch = to.pitch / MANY, across = (all_cols + SIDE - 1) / SIDE;

	for (uint64_t k = block; k / across * SIDE < w.rows; k += blocks) {
		const uint64_t top = k / across * SIDE, left = k % across * SIDE;
		const uint32_t rows = w.rows - top < SIDE ? (uint32_t)(w.rows - top) : SIDE;
		const uint32_t cols = all_cols - left < SIDE ? (uint32_t)(all_cols - left) : SIDE;
		const uint32_t col = threadIdx.x % cols, at_once = SIDE / cols;

		if (threadIdx.x < rows)
			gw_st(&of_row[threadIdx.x], axis_unit(l.axis[0], top + threadIdx.x, 0));
		if (threadIdx.x < cols)
			gw_st(&of_col[threadIdx.x], axis_unit(l.axis[1], (left + threadIdx.x) * MANY, 0));
		__syncthreads();
		const uint64_t unit = gw_ld(&of_col[col]);
		T *const out = (T *)to.out + (top * pitch + left + col);

		for (uint32_t row = threadIdx.x / cols; threadIdx.x < at_once * cols && row < rows; row += at_once) {
			const uint64_t at = unit + gw_ld(&of_row[row]);

			gw_st(out + row * pitch,
			      MANY > 1 ? load_any<T>(w.addr + at) : (T)decode(l, load_unit(w.addr, at, l.unit_bits), odd));
		}
		__syncthreads();
	}
}

/* `blocks` blocks share a gather, and this is number `block` of them. The layout may be null. */
template <class T>
GW_DEVICE void gather_elements(const gw_kernel_window &w, const gw_kernel_layout *l, const gw_kernel_target &to, uint64_t block,
			       uint64_t blocks)
{
	const bool by_rectangles = l && l->parts == 1 && to.n == w.rows * w.cols;
	uint32_t met = 0;

	if (sizeof(T) == 1 && by_rectangles && moves_as_words(w, *l, to))
		gather_rectangles<uint32_t, 4>(w, *l, to, block, blocks, &met);
	else if (by_rectangles)
		gather_rectangles<T, 1>(w, *l, to, block, blocks, &met);
	for (uint64_t i = block * blockDim.x + threadIdx.x; !by_rectangles && i < to.n; i += blocks * blockDim.x) {
		uint64_t row = (to.from + i) / w.cols, col = (to.from + i) % w.cols;

		gw_st((T *)to.out + (row * to.pitch + col - to.from),
		      l ? (T)element_by(*l, w.addr, row, col, &met) : load_any<T>(w.addr + row * w.row_pitch + col * w.col_pitch));
	}
	if (met)
		atomicAdd((unsigned long long *)to.odd, 1ull);
}

GW_DEVICE void gather_window(const gw_kernel_window &w, const gw_kernel_layout *l, const gw_kernel_target &to, uint64_t block,
			     uint64_t blocks)
{
	switch (w.unit_width * w.units) {
	case 1:
		return gather_elements<uint8_t>(w, l, to, block, blocks);
	case 2:
		return gather_elements<uint16_t>(w, l, to, block, blocks);
	case 4:
		return gather_elements<uint32_t>(w, l, to, block, blocks);
	default:
		return gather_elements<uint64_t>(w, l, to, block, blocks);
	}
}

extern "C" __global__ void gw_kernel_gather(gw_kernel_window w, gw_kernel_target to)
{
	gather_window(w, nullptr, to, blockIdx.x, gridDim.x);
}

extern "C" __global__ void gw_kernel_gather_layout(gw_kernel_window w, const __grid_constant__ gw_kernel_layout l,
						   gw_kernel_target to)
{
	gather_window(w, &l, to, blockIdx.x, gridDim.x);
}

/* Each of the n gathers gets `blocks` blocks. */
extern "C" __global__ void gw_kernel_gather_many(const gw_kernel_gathering *all, uint64_t n, uint64_t blocks)
{
	for (uint64_t i = blockIdx.x; i < n * blocks; i += gridDim.x) {
		const gw_kernel_gathering g = load_words(&all[i / blocks]);

		gather_window(g.w, g.layout ? &layout_at(g.layout) : nullptr, g.to, i % blocks, blocks);
	}
}
