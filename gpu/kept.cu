/*
 * Changes that stay on the device (proto/LIST.md, "Kept changes"). They are the runs that decode.cu has made, whose
 * segments are tiles. Each launch finds their places anew from the tiles' pieces, which takes less memory than
 * addresses would.
 *
 * As with lists, nothing is trusted. A change that has no place inside a segment is never written and is not counted,
 * so the host misses it in the total.
 */
#include "gpu/device.h"
#include "gpu/kernels.h"
#include "gpu/keys.hh"
#include "gpu/layout.h"
#include "gpu/places.hh"
#include "gpu/warp.h"

/* Calls body(columns, run, tile, a value of the element's type) for the sound runs of the tiles that are kept, a warp
 * each. */
template <class Body> GW_DEVICE void each_kept_run(const gw_kernel_kept &k, Body body)
{
	for (uint64_t i = k.list.skipped + warp_id(); i < k.list.skipped + k.list.runs; i += warp_count()) {
		const gw_list_run *r = (const gw_list_run *)(k.list.list + k.list.runs_at) + i;
		const uint32_t tile = gw_ld(&r->segment);
		const uint8_t width = gw_ld(&r->width);
		const columns c = columns_of(k.list, r, width);

		if (c.count && tile < k.list.segments && width == 1)
			body(c, i, tile, uint8_t());
		else if (c.count && tile < k.list.segments && width == 2)
			body(c, i, tile, uint16_t());
		else if (c.count && tile < k.list.segments && width == 4)
			body(c, i, tile, uint32_t());
	}
}

/* Calls each(its number in the run, its position in the tile, old bits, new bits). The whole warp comes here together.
 */
template <class T, class Each> GW_DEVICE void each_change(const columns &c, Each each)
{
	each_four<T>(c, [&](uint32_t first, uint32_t n, const uint64_t *places) {
		T was[PER_LANE], now[PER_LANE];

		load_four<T>(c.old_bits, first, n, was);
		load_four<T>(c.new_bits, first, n, now);
		for (uint32_t k = 0; k < n; k++)
			if (is_inside(c, places[k], T()))
				each(first + k * WARP, (uint32_t)(places[k] / sizeof(T)), (uint32_t)was[k],
				     (uint32_t)now[k]);
	});
}

/* --- What the host checks --- */

/* earlier[i] is the number of changes of run i's tile that come before that run. */
extern "C" __global__ void gw_kernel_sum_kept(gw_kernel_kept k, gw_kernel_keys keys, const uint32_t *earlier,
					      gw_kernel_sums *sums)
{
	each_kept_run(k, [=](const columns &c, uint64_t run, uint32_t tile, auto element) {
		const gw_kernel_kept_tile t = load_words((const gw_kernel_kept_tile *)k.tiles + tile);
		const uint32_t before = gw_ld(&earlier[run]);
		uint64_t lane[2] = {0, 0}, base = 0, changes = 0;

		each_change<decltype(element)>(c, [&](uint32_t number, uint32_t at, uint32_t was, uint32_t now) {
			const uint64_t unit = t.first + at / t.cols * t.tensor_cols + at % t.cols;

			for (unsigned l = 0; l < 2; l++)
				lane[l] += unit_key(keys, l, unit) * ((uint64_t)now - was);
			base += unit_key(keys, 0, before + number) * was + unit_key(keys, 1, before + number) * at;
			changes++;
		});
		add_sum(&sums[tile].lane[0], lane[0]);
		add_sum(&sums[tile].lane[1], lane[1]);
		add_sum(&sums[tile].base, base);
		add_sum(&sums[tile].changes, changes);
	});
}

/* --- Places --- */

/* A lane's changes in one piece. A change that is not `meant` has the row and the column 0. */
struct four_elements {
	uint32_t row[PER_LANE], col[PER_LANE], was[PER_LANE], now[PER_LANE], meant;
};

GW_DEVICE void load_column(const uint8_t *column, uint32_t width, uint32_t first, uint32_t n, uint32_t bits[PER_LANE])
{
	if (width == 1)
		load_four<uint8_t>(column, first, n, bits);
	else if (width == 2)
		load_four<uint16_t>(column, first, n, bits);
	else
		load_four<uint32_t>(column, first, n, bits);
}

/* As axis_unit, but it reads each digit once for all four. */
GW_DEVICE void add_axis(const gw_kernel_axis &a, const uint32_t x[PER_LANE], unsigned part, uint64_t unit[PER_LANE])
{
	uint64_t u[PER_LANE];

	GW_UNROLL()
	for (uint32_t k = 0; k < PER_LANE; k++)
		u[k] = coordinate_of(a, x[k], part);
	GW_UNROLL(1)
	for (uint32_t i = 0; i < a.digits; i++) {
		const gw_kernel_digit digit = a.digit[i];

		GW_UNROLL()
		for (uint32_t k = 0; k < PER_LANE; k++)
			unit[k] += take_digit(digit, u[k]);
	}
}

/* What the changes do to one part of their elements. Without a layout, an element is its only part. */
GW_DEVICE four_changes<uint32_t> part_of(const gw_kernel_piece &p, const four_elements &e, uint32_t part)
{
	four_changes<uint32_t> f = {};
	uint32_t shift = 0, mask = ~0u, flipped = 0;

	if (p.layout) {
		const gw_kernel_layout &l = layout_at(p.layout);
		const bool is_down = l.axis[0].along > 1;

		shift = part * l.part_bits;
		mask >>= 32 - l.part_bits;
		flipped = (uint32_t)l.xor_bits;
		add_axis(l.axis[0], e.row, is_down ? part : 0, f.place);
		add_axis(l.axis[1], e.col, is_down ? 0 : part, f.place);
		GW_UNROLL()
		for (uint32_t k = 0; k < PER_LANE; k++)
			f.place[k] =
				l.unit_bits == 4 ? 2 * p.addr + f.place[k] : p.addr + f.place[k] * (l.unit_bits / 8);
	}
	GW_UNROLL()
	for (uint32_t k = 0; k < PER_LANE; k++) {
		if (!p.layout)
			f.place[k] = p.addr + e.row[k] * p.row_pitch + e.col[k] * p.col_pitch;
		f.was[k] = (e.was[k] >> shift & mask) ^ flipped;
		f.now[k] = (e.now[k] >> shift & mask) ^ flipped;
		f.meant |= f.was[k] != f.now[k] ? e.meant & 1u << k : 0;
	}
	return f;
}

template <class Pass>
GW_DEVICE sighting visit_units(const four_changes<uint32_t> &f, uint32_t unit_bits, const bounds &b, const Pass &pass)
{
	return unit_bits == 4	 ? visit_places<nibble>(f, b, pass)
	       : unit_bits == 8	 ? visit_places<uint8_t>(f, b, pass)
	       : unit_bits == 16 ? visit_places<uint16_t>(f, b, pass)
				 : visit_places<uint32_t>(f, b, pass);
}

/* To a check, an element is bad if its parts are neither all old nor all new. A swap judges each part alone, so that it
 * can be repeated and taken back. */
template <class Pass>
GW_DEVICE void visit_elements(const gw_kernel_piece &p, const four_elements &e, uint32_t parts, uint32_t unit_bits,
			      const Pass &pass, lane_counts &counts)
{
	const uint32_t halving = unit_bits == 4;
	uint32_t placed = e.meant, bad = 0;
	sighting all = {0, 0, 0};

	GW_UNROLL(1)
	for (uint32_t part = 0; part < parts; part++) {
		four_changes<uint32_t> f = part_of(p, e, part);

		GW_UNROLL()
		for (uint32_t k = 0; k < PER_LANE; k++)
			if (f.place[k] >> halving < p.from || f.place[k] >> halving > p.to - (unit_bits + 7) / 8)
				placed &= ~(f.meant & 1u << k);
		f.meant &= placed;
		const sighting s = visit_units(f, unit_bits, {p.from, p.to}, pass);

		all = Pass::writes ? s : sighting{0, all.not_old | s.not_old, all.not_new | s.not_new};
		GW_UNROLL()
		for (uint32_t k = 0; k < PER_LANE; k++)
			if ((all.not_old & all.not_new & ~bad) >> k & 1)
				note_bad(counts, f.place[k] >> halving);
		bad |= all.not_old & all.not_new;
	}
	if (is_last(pass, halving))
		count_sound(counts, placed & ~bad, all, pass);
	counts.neither_n += (uint32_t)__popc(bad);
}

/* The columns count positions in the tile. */
template <class Pass>
GW_DEVICE void visit_piece(const columns &c, uint32_t width, const gw_kernel_piece &p, const Pass &pass,
			   lane_counts &counts)
{
	const uint32_t parts = p.layout ? layout_at(p.layout).parts : 1;
	const uint32_t unit_bits = p.layout ? layout_at(p.layout).unit_bits : 8 * width;

	if (!has_work(pass, {p.from, p.to}, unit_bits == 4))
		return;
	each_four<uint8_t>(c, [&](uint32_t first, uint32_t n, const uint64_t *positions) {
		four_elements e = {};

		GW_UNROLL()
		for (uint32_t k = 0; k < PER_LANE; k++) {
			const uint32_t at = (uint32_t)positions[k] - p.at, row = at / p.pitch, col = at % p.pitch;
			const bool is_meant =
				k < n && positions[k] >= p.at && positions[k] < c.to && row < p.rows && col < p.cols;

			e.row[k] = is_meant ? row : 0;
			e.col[k] = is_meant ? col : 0;
			e.meant |= (uint32_t)is_meant << k;
		}
		if (!e.meant)
			return;
		load_column(c.old_bits, width, first, n, e.was);
		load_column(c.new_bits, width, first, n, e.now);
		visit_elements(p, e, parts, unit_bits, pass, counts);
	});
}

/* Returns the last block that begins at or before that run. */
GW_DEVICE gw_kernel_kept block_of(const gw_kernel_blocks &b, uint64_t run)
{
	const gw_kernel_kept *block = (const gw_kernel_kept *)b.all;

	for (uint32_t count = b.count; count > 1; count -= count / 2)
		if (gw_ld(&block[count / 2].list.first) <= run)
			block += count / 2;
	return load_words(block);
}

/* A warp takes a run at a time. It counts elements, and reports the lowest address of those that are bad. */
template <class Pass> GW_DEVICE void visit_blocks(const gw_kernel_blocks &b, const Pass &pass, gw_kernel_found *found)
{
	lane_counts counts;

	for (uint64_t i = warp_id(); i < b.runs; i += warp_count()) {
		const gw_kernel_kept k = block_of(b, i);
		const gw_list_run *r = (const gw_list_run *)(k.list.list + k.list.runs_at) + (i - k.list.first);
		const uint32_t tile = gw_ld(&r->segment), width = gw_ld(&r->width);
		columns c = columns_of(k.list, r, width);

		if (!c.count || tile >= k.list.segments || !width || width > GW_DEV_KEPT_WIDTH_MAX)
			continue;
		const gw_kernel_kept_tile t = load_words((const gw_kernel_kept_tile *)k.tiles + tile);

		c.base >>= width / 2;
		c.to >>= width / 2;
		for (uint32_t piece = 0; piece < t.piece_count; piece++)
			visit_piece(c, width, in_memory((const gw_kernel_piece *)t.pieces + piece), pass, counts);
	}
	report(counts, pass, found);
}

/* With two blocks on a multiprocessor, up to 2048 places are on their way to it. */
extern "C" __global__ void __launch_bounds__(GW_KERNEL_THREADS, 2)
	gw_kernel_check_kept(gw_kernel_blocks b, gw_kernel_found *found)
{
	visit_blocks(b, checking(), found);
}

extern "C" __global__ void __launch_bounds__(GW_KERNEL_THREADS, 2)
	gw_kernel_write_kept(gw_kernel_blocks b, int flags, int second, gw_kernel_found *found)
{
	visit_blocks(b, writing{flags, second}, found);
}
