/*
 * Finds a step's changes on the trainer's GPU, in one pass over the masters and the old bits (gpu/find.h).
 *
 * A block takes a unit of 16,384 masters at a time. It converts them into shared memory, compares that with the old
 * bits, updates the fingerprint, and writes the words that differ to the host (patch/assemble/found.h). A thread
 * converts a run of 16 masters, and compares a vector of 16 bytes.
 */
#include "gpu/convert.hh"
#include "gpu/keys.hh"

struct unit_memory {
	unit_bits now;
	uint64_t masks[GW_KERNEL_THREADS]; /* a bit for each word that differs */
	uint32_t before[GW_KERNEL_THREADS];
	uint64_t sums[WARPS][GW_KERNEL_BAND_SUMS];
	uint64_t first;
};

/* What a thread adds to the sums of its unit, as in gw_kernel_band_sums. */
struct own_sums {
	uint64_t old_tag, new_tag, checksum[2];
};

/* --- comparing --- */

GW_DEVICE uint64_t low_bytes(uint64_t v, int64_t bytes)
{
	return bytes >= 8 ? v : bytes <= 0 ? 0 : v & ((1ull << 8 * bytes) - 1);
}

GW_DEVICE uint64_t tag_of(const gw_wide &bits, uint64_t position)
{
	return print_key(print_key(bits.v[0], position) ^ bits.v[1], bits.v[0] & 1);
}

GW_DEVICE uint32_t differing_words(const gw_wide &a, const gw_wide &b)
{
	uint32_t mask = 0;

	GW_UNROLL()
	for (uint32_t i = 0; i < 8; i++)
		mask |= (uint32_t)((uint16_t)((a.v[i / 4] ^ b.v[i / 4]) >> i % 4 * 16) != 0) << i;
	return mask;
}

/* Where a vector of the unit lies in the values (0) or the scales (1) of the band. */
GW_DEVICE uint64_t vector_offset(const gw_kernel_band &b, const unit_place &u, uint32_t stream, uint32_t vector)
{
	if (b.kind == GW_KERNEL_FP8_BLOCKS)
		return stream ? NOWHERE : element_in_block(b, u, vector * sizeof(gw_wide));
	if (vector * sizeof(gw_wide) >= b.streams[stream].unit_bytes)
		return NOWHERE;
	return (uint64_t)u.number * b.streams[stream].unit_bytes + vector * sizeof(gw_wide);
}

/* Adds what the fingerprint gains when the word at that offset of a stream changes. The last word may have one byte. */
GW_DEVICE void print_word(const gw_kernel_keys &keys, const gw_kernel_band_stream &s, uint64_t offset, uint32_t was,
			  uint32_t is, uint64_t print[2])
{
	const uint32_t shift = s.place.shift, run = s.place.run, step = shift ? 2 : 1, bits = shift ? 0xffff : 0xff;

	GW_UNROLL(1)
	for (uint64_t at = offset; at < offset + 2 && at < s.bytes; at += step, was >>= 8, is >>= 8) {
		const uint64_t change = ((uint64_t)(is & bits) - (was & bits)) << (at & ((1u << shift) - 1)) * 8;
		const uint32_t i = (uint32_t)(at >> shift), row = i < run ? 0 : i / run;

		GW_UNROLL()
		for (unsigned lane = 0; lane < 2; lane++)
			if (change)
				print[lane] +=
					unit_key(keys, lane, s.place.first + row * s.place.pitch + (i - row * run)) *
					change;
	}
}

/* `masks` has a bit for each word of the thread's four vectors that differs. */
GW_DEVICE void print_vectors(const gw_kernel_keys &keys, const gw_kernel_band &b, const unit_place &u, uint32_t first,
			     const gw_wide (&old)[4], uint32_t masks, unit_memory &m)
{
	const uint32_t stream = first && b.kind > GW_KERNEL_BF16;
	uint64_t print[2] = {0, 0};

	for (masks = b.streams[stream].place.run ? masks : 0; masks; masks &= masks - 1) {
		const uint32_t bit = (uint32_t)__ffs(masks) - 1, vector = bit / 8 * GW_KERNEL_THREADS + threadIdx.x;
		uint64_t was = 0;

		GW_UNROLL() /* An index would put the array into memory. */
		for (uint32_t i = 0; i < 8; i++)
			was |= old[i / 2].v[i % 2] & -(uint64_t)(bit / 4 == i);
		print_word(keys, b.streams[stream],
			   vector_offset(b, u, stream, (stream ? 0 : first) + vector) + bit % 8 * 2,
			   (uint16_t)(was >> bit % 4 * 16),
			   gw_ld((const uint16_t *)&m.now.vectors[first + vector] + bit % 8), print);
	}
	GW_UNROLL()
	for (unsigned lane = 0; lane < 2; lane++) {
		const uint64_t sum = sum_all(print[lane]);

		if (!lane_id())
			gw_st(&m.sums[threadIdx.x / WARP][GW_KERNEL_PRINTS + (first ? 2 : 0) + lane], sum);
	}
}

/* Compares the vectors from `first` on, four for each thread, and brings the cache up to date. */
GW_DEVICE void compare_vectors(const gw_kernel_keys &keys, const gw_kernel_band &b, const unit_place &u, uint32_t first,
			       unit_memory &m, own_sums &own)
{
	const uint32_t stream = first && b.kind > GW_KERNEL_BF16;
	const gw_kernel_band_stream s = b.streams[stream];
	uint64_t offsets[4], checksum = 0;
	uint32_t masks = 0;
	gw_wide old[4];

	GW_UNROLL()
	for (uint32_t i = 0; i < 4; i++) {
		offsets[i] = vector_offset(b, u, stream, (stream ? 0 : first) + i * GW_KERNEL_THREADS + threadIdx.x);
		old[i] = offsets[i] < s.bytes ? gw_ld((const gw_wide *)(s.old + offsets[i])) : gw_wide{};
	}
	GW_UNROLL()
	for (uint32_t i = 0; i < 4; i++) {
		const uint32_t vector = first + i * GW_KERNEL_THREADS + threadIdx.x;
		uint32_t mask = 0;

		if (offsets[i] < s.bytes) {
			const int64_t left = (int64_t)(s.bytes - offsets[i]);
			gw_wide now = gw_ld(&m.now.vectors[vector]);

			if (left < (int64_t)sizeof now) {
				old[i] = {{low_bytes(old[i].v[0], left), low_bytes(old[i].v[1], left - 8)}};
				now = {{low_bytes(now.v[0], left), low_bytes(now.v[1], left - 8)}};
			}
			const uint64_t tag = tag_of(old[i], offsets[i] + stream);

			mask = differing_words(old[i], now);
			own.old_tag += tag;
			own.new_tag += mask ? tag_of(now, offsets[i] + stream) : tag;
			checksum += now.v[0] + now.v[1];
			masks |= mask << 8 * i;
			if (s.cache && (mask || s.cache != s.old))
				gw_st((gw_wide *)(s.cache + offsets[i]), now);
		}
		gw_st((uint8_t *)m.masks + vector, (uint8_t)mask);
	}
	own.checksum[0] += stream ? 0 : checksum;
	own.checksum[1] += stream ? checksum : 0;
	print_vectors(keys, b, u, first, old, masks, m);
}

/* --- writing the entries --- */

GW_DEVICE uint32_t bits_in(uint64_t mask)
{
	return (uint32_t)(__popc((uint32_t)mask) + __popc((uint32_t)(mask >> 32)));
}

/* The position of the bit that has n others below it. */
GW_DEVICE uint32_t nth_bit(uint64_t mask, uint32_t n)
{
	uint32_t at = 0;

	GW_UNROLL()
	for (uint32_t by = 32; by; by /= 2)
		at += bits_in(mask & ((1ull << (at + by)) - 1)) <= n ? by : 0;
	return at;
}

GW_DEVICE uint64_t sum_of_warps(const unit_memory &m, uint32_t sum, uint32_t warps)
{
	uint64_t all = 0;

	for (uint32_t warp = 0; warp < warps; warp++)
		all += gw_ld(&m.sums[warp][sum]);
	return all;
}

/* Adds to the band's sums, fills m.before and m.first, and returns the number of entries. */
GW_DEVICE uint32_t count_entries(const gw_kernel_finding &f, uint32_t band, unit_memory &m, const own_sums &own,
				 uint32_t doubts)
{
	const uint32_t count = bits_in(gw_ld(&m.masks[threadIdx.x])), below = sum_below(count),
		       warp = threadIdx.x / WARP;
	const uint64_t sums[] = {sum_all(own.old_tag),		 sum_all(own.new_tag),
				 sum_all(own.checksum[0]),	 sum_all(own.checksum[1]),
				 __reduce_add_sync(FULL, count), __reduce_add_sync(FULL, doubts)};
	unsigned long long *const out = (unsigned long long *)((gw_kernel_band_sums *)f.sums + band);

	GW_UNROLL()
	for (uint32_t i = 0; i < GW_KERNEL_PRINTS; i++)
		if (!lane_id())
			gw_st(&m.sums[warp][i], sums[i]);
	__syncthreads();
	const uint32_t entries = (uint32_t)sum_of_warps(m, GW_KERNEL_ENTRIES, WARPS);

	gw_st(&m.before[threadIdx.x], (uint32_t)sum_of_warps(m, GW_KERNEL_ENTRIES, warp) + below);
	if (threadIdx.x < GW_KERNEL_BAND_SUMS) {
		const uint64_t all = sum_of_warps(m, threadIdx.x, WARPS);

		atomicAdd(out + threadIdx.x,
			  (unsigned long long)(threadIdx.x == GW_KERNEL_DOUBTS ? all / LEAVE_TO_HOST : all));
	}
	if (threadIdx.x == WARP)
		gw_st(&m.first, (uint64_t)atomicAdd((unsigned long long *)f.used, (unsigned long long)entries));
	__syncthreads();
	return entries;
}

/* Neighbouring threads write neighbouring entries, because each transaction on the bus is slow. */
GW_DEVICE void write_entries(const gw_kernel_finding &f, uint32_t band, uint32_t unit, const unit_memory &m,
			     uint32_t entries)
{
	const uint64_t first = gw_ld(&m.first);

	if (entries && first + entries > f.room) {
		if (!threadIdx.x)
			atomicAdd(&((gw_kernel_band_sums *)f.sums + band)->lost, 1ull);
		return;
	}
	if (!threadIdx.x)
		gw_st((uint64_t *)f.units + unit, (entries ? first : 0) | (uint64_t)entries << 32);
	for (uint32_t i = threadIdx.x; i < entries; i += GW_KERNEL_THREADS) {
		uint32_t owner = 0;

		GW_UNROLL()
		for (uint32_t by = GW_KERNEL_THREADS / 2; by; by /= 2)
			owner += gw_ld(&m.before[owner + by]) <= i ? by : 0;
		const uint32_t word = 64 * owner + nth_bit(gw_ld(&m.masks[owner]), i - gw_ld(&m.before[owner]));

		gw_st((uint32_t *)f.entries + first + i, word << 16 | gw_ld((const uint16_t *)m.now.vectors + word));
	}
}

/* --- the kernels --- */

extern "C" __global__ void __launch_bounds__(GW_KERNEL_THREADS, 4) gw_kernel_find(gw_kernel_finding f)
{
	__shared__ unit_memory m;

	for (uint32_t unit = blockIdx.x; unit < f.unit_count; unit += gridDim.x) {
		const uint32_t band = gw_ld((const uint32_t *)f.band_of_unit + unit);
		const gw_kernel_band &b = ((const gw_kernel_band *)f.bands)[band];
		const unit_place u = place_of(b, unit);
		const uint32_t doubts = convert(b, u, m.now);
		own_sums own = {};

		__syncthreads();
		compare_vectors(f.keys, b, u, 0, m, own);
		compare_vectors(f.keys, b, u, SCALE_VECTOR, m, own);
		__syncthreads();
		write_entries(f, band, unit, m, count_entries(f, band, m, own, doubts));
		__syncthreads();
	}
}

/* Leaves the bits of each band's largest magnitude in its `peak`. */
extern "C" __global__ void gw_kernel_peaks(gw_kernel_finding f)
{
	for (uint32_t unit = blockIdx.x; unit < f.unit_count; unit += gridDim.x) {
		const uint32_t band = gw_ld((const uint32_t *)f.band_of_unit + unit);
		const gw_kernel_band &b = ((const gw_kernel_band *)f.bands)[band];
		unsigned long long *const out = &((gw_kernel_band_sums *)f.sums + band)->peak;
		const uint32_t peak = warp_peak(b, place_of(b, unit));

		if (!lane_id() && peak > gw_ld_relaxed(out))
			atomicMax(out, (unsigned long long)peak);
	}
}

/* Fills the cache from the host's memory. Each thread keeps four loads under way, because the bus answers slowly. */
extern "C" __global__ void gw_kernel_prefetch(const gw_kernel_copy *copies, uint32_t count, uint64_t cache)
{
	for (uint32_t i = blockIdx.x; i < count; i += gridDim.x) {
		const uint64_t vectors = gw_ld(&copies[i].bytes) / sizeof(gw_wide);
		const gw_wide *const from = (const gw_wide *)gw_ld(&copies[i].from);
		gw_wide *const to = (gw_wide *)(cache + gw_ld(&copies[i].offset));

		for (uint64_t first = threadIdx.x; first < vectors; first += 4 * GW_KERNEL_THREADS) {
			gw_wide bits[4];

			GW_UNROLL()
			for (uint64_t k = 0; k < 4; k++)
				if (first + k * GW_KERNEL_THREADS < vectors)
					bits[k] = gw_ld(from + first + k * GW_KERNEL_THREADS);
			GW_UNROLL()
			for (uint64_t k = 0; k < 4; k++)
				if (first + k * GW_KERNEL_THREADS < vectors)
					gw_st(to + first + k * GW_KERNEL_THREADS, bits[k]);
		}
	}
}
