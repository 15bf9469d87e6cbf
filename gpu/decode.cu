/*
 * Decodes tiles of a patch against resident weights (proto/PATCH.md, "Coded tiles"). src/patch/codec/uncode_*.c are the
 * reference.
 *
 * An engine's kernels may be unable to start while any of these run, so decoding goes in short rounds. Each tile that
 * is under way has a slot in device memory. In a round, gpu/survey.cu fills the free slots, and then one warp for each
 * slot walks the tile's stack for a limited amount of work, and leaves its state in the slot. The versions of a tile
 * follow each other in the same slot, and write their changes into a copy of the tile.
 *
 * A step of the walk takes up to 32 symbols, one for each lane, so that all work besides the stack is parallel. The
 * first steps find the timed changes. The others merge these with the listed elements, and make the new bits of both.
 *
 * Changes leave in the form of a staged list (proto/LIST.md) whose segments are the tiles: their elements, without gaps
 * between them. A tile that is malformed, or that wants more room than there is, is not marked as decoded, and what was
 * made of it means nothing. The host decodes it again, and says what is wrong.
 */
#include "gpu/stack.hh"
#include "gpu/tile.hh"

/* Changes are sorted by keys, which have the position above the step's symbol. */
static constexpr uint32_t NO_KEY = ~0u, KEY_SHIFT = 8;

/* All lanes have the same. */
struct walker {
	const gw_kernel_decoding &d;
	gw_kernel_slot *slot;
	const gw_kernel_tile *tile;
	const gw_kernel_model *m;
	gw_kernel_plan p;
	gw_kernel_walk w;
	stack s;
};

GW_DEVICE uint32_t lanes_below()
{
	return (1u << lane_id()) - 1;
}

/* Returns whether the positions of the first `count` lanes rise from *next on, and moves *next behind them. */
GW_DEVICE bool are_rising(uint32_t at, uint32_t count, uint32_t *next)
{
	const uint32_t before = __shfl_up_sync(FULL, at, 1), least = lane_id() ? before + 1 : *next;

	*next = __shfl_sync(FULL, at, count - 1) + 1;
	return !__ballot_sync(FULL, lane_id() < count && at < least);
}

/* --- timed changes --- */

template <class T> struct change {
	uint32_t time, symbol;
	T extra;
	bool is_sound;
};

/* Lane i gets change i of the batch. The loop does no more than the stack needs, because it is serial. */
template <class T> GW_DEVICE change<T> take_batch(walker &k, uint32_t size)
{
	uint32_t own = 0, bits = 0;
	T extra = 0;

	for (uint32_t i = 0; i < size; i++) {
		uint32_t symbols = unescaped(k.s, k.m, GW_KERNEL_GAPS, take_slot(k.s, k.m, GW_KERNEL_GAPS));
		const uint32_t taken = take_unmasked(k.s, symbols / 8 + !(symbols & 1));

		if (symbols & 1)
			symbols |= take_step(k.s, k.m, k.p, GW_KERNEL_STEPS, lane_id() == i, &extra) << 8;
		if (lane_id() == i) {
			own = symbols;
			bits = taken;
		}
	}
	const uint32_t gap_symbol = own & 255, log = gap_symbol / 8, has_step = own & 1;
	const uint32_t symbol = has_step ? own >> 8 : 1 + (bits & 1);
	const uint32_t gap = lowest(bits >> !has_step, log) + ((4 | (gap_symbol / 2 & 3)) << log) - 4;
	/* Times end below 2^28 and sound gaps below 2^30, so the first sum that passes the end has not overflowed. */
	const uint32_t time = k.w.time + sum_below(gap + 1) + gap;

	return {time, symbol, extra,
		gap_symbol < GW_KERNEL_GAP_SYMBOLS && time < k.w.end_time &&
			(has_step ? symbol > (k.p.nibbles ? 0u : 2u) : !k.p.nibbles)};
}

/* An element, and the span of time for which it lasts. */
struct lifetime {
	uint32_t at, begin, end;
};

/* Finds the float that lasts at that time. If memory has changed since the survey, `end` may be NO_KEY. */
template <class T> GW_DEVICE lifetime place(const walker &k, uint32_t time)
{
	const gw_kernel_elements e = load_words(&k.tile->elements);
	const uint32_t *const before = column<uint32_t>(k.d, k.slot, GW_KERNEL_BEFORE);
	uint32_t group = 0;

	for (uint32_t count = groups_of(e); count > 1; count -= count / 2)
		group += gw_ld(&before[group + count / 2]) <= time ? count / 2 : 0;
	uint32_t now = gw_ld(&before[group]);
	lifetime found = {group * WARP, now, NO_KEY};

	each_in_group<T>(e, k.m, k.p, group, [&](uint32_t lasts) {
		now += lasts / GW_KERNEL_TICK;
		if (now <= time)
			found = {found.at + 1, now, NO_KEY};
		else if (now < found.end)
			found.end = now;
	});
	return found;
}

/* Adds a batch to the slot's timed changes. */
template <class T> GW_DEVICE bool find_timed(walker &k, uint32_t left)
{
	const uint32_t size = left >= 2 * WARP ? WARP : (left + 1) / 2;
	const bool is_active = lane_id() < size;
	const change<T> c = take_batch<T>(k, size);
	lifetime found = {c.time, c.time, c.time + 1};

	if (k.p.is_float && is_active)
		found = place<T>(k, c.time);
	if (__ballot_sync(FULL, is_active && (!c.is_sound || found.end == NO_KEY)) ||
	    !are_rising(found.at, size, &k.w.next_timed) || k.s.word < gw_ld(&k.tile->least_word))
		return false;
	if (is_active) {
		gw_st(column<uint32_t>(k.d, k.slot, GW_KERNEL_KEYS) + k.w.found + lane_id(),
		      found.at << KEY_SHIFT | c.symbol);
		gw_st(column<T>(k.d, k.slot, GW_KERNEL_EXTRAS) + k.w.found + lane_id(), c.extra);
	}
	const uint32_t moment = (c.time - found.begin) << 4 | (uint32_t)(__ffs(found.end - found.begin) - 1) % 16;

	for (uint32_t i = 0; k.p.is_float && i < size; i++) {
		const uint32_t back = __shfl_sync(FULL, moment, i);

		put_back(k.s, back >> 4, back & 15);
	}
	k.w.time = __shfl_sync(FULL, found.end, size - 1);
	k.w.found += size;
	return true;
}

/* --- out --- */

/* Copies a column of n, filled up with zeros to 8 bytes. */
template <class T> GW_DEVICE void copy_column(uint8_t *to, T *from, uint32_t n)
{
	constexpr uint32_t MANY = 8 / sizeof(T); /* in 8 bytes */

	if (lane_id() + 1 < MANY)
		gw_st(from + n + lane_id(), (T)0);
	__syncwarp();
	for (uint32_t i = lane_id(); i * MANY < n; i += WARP)
		gw_st((uint64_t *)to + i, gw_ld((const uint64_t *)from + i));
}

/* Moves the run from the slot to where the host gets it. */
template <class T> GW_DEVICE bool end_run(walker &k)
{
	const gw_kernel_out &out = k.d.out;
	const uint32_t n = k.w.run_count, gaps = (2 * n + 7) / 8 * 8, bits = (uint32_t)(sizeof(T) * n + 7) / 8 * 8;
	unsigned long long at = 0, row = 0;

	if (!lane_id()) {
		at = atomicAdd(&out.made->bytes, (unsigned long long)(gaps + 2 * bits));
		row = atomicAdd(&out.made->runs, 1ull);
	}
	at = __shfl_sync(FULL, at, 0);
	row = __shfl_sync(FULL, row, 0);
	const bool fits = row < out.runs && at + gaps + 2 * bits <= out.bytes;

	if (fits) {
		copy_column(out.list + at, column<uint16_t>(k.d, k.slot, GW_KERNEL_RUN_GAPS), n);
		copy_column(out.list + at + gaps, column<T>(k.d, k.slot, GW_KERNEL_RUN_OLD), n);
		copy_column(out.list + at + gaps + bits, column<T>(k.d, k.slot, GW_KERNEL_RUN_NEW), n);
	}
	/* The row is written even if the run does not fit, because nothing else says that it means nothing. */
	if (!lane_id() && row < out.runs) {
		gw_list_run *to = out.table + row;

		gw_st(&to->base, (uint64_t)k.w.run_first * sizeof(T));
		gw_st(&to->data_at, (uint64_t)(sizeof(gw_list_header) + at));
		gw_st(&to->segment, (uint32_t)(k.tile - k.d.tiles));
		gw_st(&to->count, (uint16_t)(fits ? n : 0));
		gw_st(&to->width, (uint8_t)sizeof(T));
		gw_st(&to->pad, (uint8_t)0);
		gw_st(out.earlier + row, k.w.earlier);
	}
	__syncwarp();
	k.w.earlier += n;
	k.w.run_count = 0;
	return fits;
}

/* Appends the lanes' changes in order. A new run begins when one is full, and after a gap that is too long for it. */
template <class T> GW_DEVICE bool add_changes(walker &k, uint32_t at, T was, T now)
{
	uint32_t left = __ballot_sync(FULL, was != now);
	const uint32_t below = left & lanes_below(),
		       neighbour = __shfl_sync(FULL, at, (uint32_t)(31 - __clz(below | 1)));
	const uint32_t gap = at - (below ? neighbour : k.w.run_last), far = __ballot_sync(FULL, gap > 0xffff);

	while (left) {
		const uint32_t first = (uint32_t)__ffs(left) - 1, stops = far & left & (left - 1);
		const uint32_t some = left & ~stops & (stops - 1), n = (uint32_t)__popc(some);

		if (k.w.run_count && (far >> first & 1 || k.w.run_count + n > GW_LIST_RUN_MAX) && !end_run<T>(k))
			return false;
		if (!k.w.run_count)
			k.w.run_first = __shfl_sync(FULL, at, first);
		if (some >> lane_id() & 1) {
			const uint32_t i = k.w.run_count + (uint32_t)__popc(some & lanes_below());

			gw_st(column<uint16_t>(k.d, k.slot, GW_KERNEL_RUN_GAPS) + i, (uint16_t)(i ? gap : 0));
			gw_st(column<T>(k.d, k.slot, GW_KERNEL_RUN_OLD) + i, was);
			gw_st(column<T>(k.d, k.slot, GW_KERNEL_RUN_NEW) + i, now);
		}
		k.w.run_count += n;
		k.w.run_last = __shfl_sync(FULL, at, (uint32_t)(31 - __clz(some)));
		left &= ~some;
	}
	return true;
}

/* --- listed elements, and all changes in order --- */

/* Bit i of the mask says that element first + i is listed. */
struct entry {
	uint32_t first, mask;
};

GW_DEVICE entry entry_at(const walker &k, uint32_t i)
{
	if (i >= k.w.entries)
		return {};
	if (k.p.is_float)
		return {gw_ld(column<uint16_t>(k.d, k.slot, GW_KERNEL_MASKED) + i) * WARP,
			gw_ld(column<uint32_t>(k.d, k.slot, GW_KERNEL_MASKS) + i)};
	if (!k.p.edge)
		return {gw_ld((const uint16_t *)gw_ld(&k.tile->hot_at) + i) * 8u,
			gw_ld((const uint8_t *)gw_ld(&k.tile->hot) + i)};
	const uint32_t left = gw_ld(&k.tile->elements.n) - i * WARP;

	return {i * WARP, lowest(FULL, left < WARP ? left : WARP)};
}

/* Returns the position of set bit number n, counted from 0. */
GW_DEVICE uint32_t nth_bit(uint32_t mask, uint32_t n)
{
	uint32_t at = 0;

	for (uint32_t by = WARP / 2; by; by /= 2)
		at += (uint32_t)__popc(lowest(mask, at + by)) <= n ? by : 0;
	return at;
}

/* Lane i gets the key of the i-th listed element that is left. *through counts those in the entries up to the lane's.
 */
GW_DEVICE uint32_t next_listed(const walker &k, uint32_t *through)
{
	entry e = entry_at(k, k.w.entry + lane_id());
	uint32_t holder = 0;

	if (!lane_id() && k.w.next > e.first) /* The last step has taken a part of this entry. */
		e.mask -= lowest(e.mask, k.w.next - e.first < WARP ? k.w.next - e.first : WARP);
	const uint32_t below = sum_below((uint32_t)__popc(e.mask));

	*through = below + (uint32_t)__popc(e.mask);
	for (uint32_t by = WARP / 2; by; by /= 2)
		holder += __shfl_sync(FULL, below, holder + by) <= lane_id() ? by : 0;
	const uint32_t n = lane_id() - __shfl_sync(FULL, below, holder), mask = __shfl_sync(FULL, e.mask, holder);
	const uint32_t first = __shfl_sync(FULL, e.first, holder);

	return n < (uint32_t)__popc(mask) ? (first + nth_bit(mask, n)) << KEY_SHIFT : NO_KEY;
}

/* Both kinds of keys rise from lane to lane. Lane i gets the i-th smallest of all. */
GW_DEVICE uint32_t merge(uint32_t listed, uint32_t timed)
{
	uint32_t least = 0, most = lane_id(); /* So many of the smaller keys are listed. */

	for (uint32_t by = WARP / 2; by; by /= 2) {
		const uint32_t middle = (least + most) / 2;
		const uint32_t a = __shfl_sync(FULL, listed, middle),
			       b = __shfl_sync(FULL, timed, lane_id() - 1 - middle);

		if (least < most && a <= b)
			least = middle + 1;
		else
			most = middle;
	}
	listed = __shfl_sync(FULL, listed, least);
	timed = __shfl_sync(FULL, timed, lane_id() - least);
	return listed < timed ? listed : timed;
}

GW_DEVICE bool is_hot(const gw_kernel_tile *t, uint32_t at)
{
	const uint16_t *const hot_at = (const uint16_t *)gw_ld(&t->hot_at);
	uint32_t i = 0, count = gw_ld(&t->hot_count);

	for (; count > 1; count -= count / 2)
		i += gw_ld(&hot_at[i + count / 2]) <= at / 8 ? count / 2 : 0;
	return count && gw_ld(&hot_at[i]) == at / 8 && gw_ld((const uint8_t *)gw_ld(&t->hot) + i) >> at % 8 & 1;
}

/* Of a listed element. */
template <class T> GW_DEVICE uint32_t class_of(const walker &k, uint32_t at, T was)
{
	if (!k.p.is_float)
		return !k.p.edge || is_hot(k.tile, at) ? 15 : 0;
	const uint32_t below = k.p.edge - 1 - exponent(k.p, was);

	return below < 15 ? below : 15;
}

/* Lane i gets the key of the i-th element that is listed or timed, and the walk moves on behind them. */
GW_DEVICE uint32_t next_keys(walker &k)
{
	const uint32_t number = k.w.merged + lane_id();
	uint32_t key = number < k.w.found ? gw_ld(column<uint32_t>(k.d, k.slot, GW_KERNEL_KEYS) + number) : NO_KEY;
	uint32_t through = 0;

	if (k.w.entry >= k.w.entries)
		return key;
	const uint32_t listed = next_listed(k, &through);

	key = k.w.merged < k.w.found ? merge(listed, key) : listed;
	const uint32_t taken = (uint32_t)__popc(__ballot_sync(FULL, !lowest(key, KEY_SHIFT)));

	k.w.entry += (uint32_t)__popc(__ballot_sync(FULL, through <= taken));
	return key;
}

template <class T> GW_DEVICE bool make_changes(walker &k)
{
	const uint32_t key = next_keys(k), at = key >> KEY_SHIFT, present = __ballot_sync(FULL, key != NO_KEY);
	const gw_kernel_elements e = load_words(&k.tile->elements);
	uint32_t symbol = key == NO_KEY ? 0 : lowest(key, KEY_SHIFT);
	const uint32_t timed = __ballot_sync(FULL, symbol != 0);

	/* An element that is both timed and hot comes twice. */
	if (!present || !are_rising(at, (uint32_t)__popc(present), &k.w.next) || k.w.next > e.n)
		return false;
	const T was = key == NO_KEY ? 0 : element_at<T>(e, at);
	const uint32_t table = key == NO_KEY || symbol ? 0 : GW_KERNEL_LISTED + class_of(k, at, was);
	T extra =
		!symbol ? 0
			: gw_ld(column<T>(k.d, k.slot, GW_KERNEL_EXTRAS) + k.w.merged + __popc(timed & lanes_below()));

	k.w.merged += (uint32_t)__popc(timed);
	const uint32_t listed = present & ~timed, count = (uint32_t)__popc(listed);
	const uint32_t own = listed >> lane_id() & 1 ? (uint32_t)__popc(listed & lanes_below()) : WARP;
	const uint32_t tables = __shfl_sync(FULL, table, nth_bit(listed, lane_id()));

	for (uint32_t i = 0; i < count; i++) {
		const uint32_t taken = take_step(k.s, k.m, k.p, __shfl_sync(FULL, tables, i), own == i, &extra);

		symbol = own == i ? taken : symbol;
	}
	const T now = step(k.m, k.p, was, symbol, extra);

	if (was != now && gw_ld(&k.tile->is_copy))
		gw_st((T *)e.addr + at, now);
	return !__ballot_sync(FULL, symbol && now == was) && add_changes(k, at, was, now);
}

/* --- a round --- */

enum outcome { PAUSED, DECODED, REFUSED };

template <class T> GW_DEVICE outcome walk(walker &k)
{
	const uint32_t timed = gw_ld(&k.tile->timed), limit = k.w.work + k.d.round_work;

	while (k.w.merged < timed || k.w.entry < k.w.entries) {
		const bool is_finding = k.w.found < timed;

		if (k.w.work >= limit)
			return PAUSED;
		k.w.work += is_finding ? GW_KERNEL_FINDING_WORK : 1;
		if (!(is_finding ? find_timed<T>(k, timed - k.w.found) : make_changes<T>(k)) || k.s.bad)
			return REFUSED;
		__syncwarp();
	}
	return k.w.run_count && !k.s.x && k.s.word == k.s.end && end_run<T>(k) ? DECODED : REFUSED;
}

/* The later versions of a refused tile are skipped. */
GW_DEVICE void free_slot(const walker &k, outcome result)
{
	gw_kernel_turn turn = load_words(&k.slot->turn);
	const uint32_t ended = result == DECODED ? 1 : turn.chain_end - turn.tile;

	gw_st(&k.d.decoded[turn.tile], result == DECODED ? k.w.work : 0);
	atomicAdd(&k.d.out.made->ended, (unsigned long long)ended);
	turn.tile += ended;
	turn.is_begun = 0;
	store_words(&k.slot->turn, turn);
}

GW_DEVICE void continue_tile(const gw_kernel_decoding &d, gw_kernel_slot *slot)
{
	const gw_kernel_tile *tile = &d.tiles[gw_ld(&slot->turn.tile)];
	const gw_kernel_model *m = (const gw_kernel_model *)gw_ld(&tile->model);
	walker k = {d, slot, tile, m, load_words(&m->plan), load_words(&slot->walk), {}};
	outcome result = REFUSED;

	k.s = {k.w.x, d.words, k.w.word, gw_ld(&tile->words_end), gw_ld(d.words + k.w.word), false};
	by_width(d.width, [&](auto element) { result = walk<decltype(element)>(k); });
	k.w.x = k.s.x;
	k.w.word = k.s.word;
	__syncwarp();
	if (!lane_id() && result == PAUSED)
		store_words(&slot->walk, k.w);
	else if (!lane_id())
		free_slot(k, result);
}

extern "C" __global__ void __launch_bounds__(GW_KERNEL_THREADS, GW_KERNEL_DECODE_BLOCKS)
	gw_kernel_decode(const __grid_constant__ gw_kernel_decoding d)
{
	for (uint64_t k = warp_id(); k < d.slot_count; k += warp_count())
		if (gw_ld(&slot_at(d, k)->turn.is_begun))
			continue_tile(d, slot_at(d, k));
}
