/*
 * Replays the kernels of gpu/find.cu for driver.cc. The rank puts the same masters for every block, and alternates
 * between two versions of them, so their address says what a band will find. The emulator runs only the first band with
 * each address.
 */
#ifndef GW_BENCH_FINDING_HH
#define GW_BENCH_FINDING_HH

struct found_band {
	gw_kernel_band_sums sums;
	std::vector<gw_found_unit> units;
	std::vector<uint32_t> entries, block_scales;
};

/* The bytes that these kernels have moved: in the GPU's memory, to the host, and from the host. */
static double finding_bytes[3];

static found_band emulate_band(bool finds_peak, gw_kernel_band band, uint32_t units, gw_kernel_keys keys)
{
	found_band found = {
		{}, std::vector<gw_found_unit>(units), std::vector<uint32_t>(units * size_t{GW_KERNEL_UNIT}), {}};
	const std::vector<uint32_t> band_of_unit(units);
	uint64_t used = 0;
	const gw_kernel_finding f = {(uint64_t)&band,
				     (uint64_t)&found.sums,
				     (uint64_t)band_of_unit.data(),
				     (uint64_t)found.units.data(),
				     (uint64_t)found.entries.data(),
				     (uint64_t)&used,
				     found.entries.size(),
				     units,
				     keys};

	band.first_unit = 0;
	emu::launch(1, GW_KERNEL_THREADS, 0, [&] { finds_peak ? gw_kernel_peaks(f) : gw_kernel_find(f); });
	found.entries.resize(used);
	found.entries.shrink_to_fit();
	if (band.block_scales)
		found.block_scales.assign((uint32_t *)band.block_scales, (uint32_t *)band.block_scales + units);
	return found;
}

static void replay_finding(bool finds_peak, const gw_kernel_finding &f)
{
	static std::map<std::pair<bool, uint64_t>, found_band> known;
	const uint32_t *const band_of_unit = (const uint32_t *)f.band_of_unit, *const end = band_of_unit + f.unit_count;
	uint64_t used = 0;

	for (const uint32_t *first = band_of_unit, *next; first < end; first = next) {
		const gw_kernel_band &band = ((const gw_kernel_band *)f.bands)[*first];
		gw_kernel_band_sums &sums = ((gw_kernel_band_sums *)f.sums)[*first];
		const std::pair key = {finds_peak, band.bits};

		next = std::upper_bound(first, end, *first);
		if (!known.contains(key))
			known[key] = emulate_band(finds_peak, band, (uint32_t)(next - first), f.keys);
		const found_band &found = known[key];

		sums = found.sums;
		finding_bytes[0] +=
			(double)band.bytes + 64.0 * (double)found.entries.size(); /* A change rewrites a sector. */
		if (finds_peak)
			continue;
		for (const gw_kernel_band_stream &s : band.streams)
			finding_bytes[s.old == s.cache ? 0 : 2] += (double)s.bytes;
		finding_bytes[1] +=
			(double)(4 * (found.entries.size() + found.block_scales.size()) + 8 * found.units.size());
		if ((sums.lost = used + found.entries.size() > f.room))
			continue;
		std::ranges::copy(found.entries, (uint32_t *)f.entries + used);
		std::ranges::copy(found.block_scales, (uint32_t *)band.block_scales);
		std::ranges::transform(found.units, (gw_found_unit *)f.units + band.first_unit,
				       [=](gw_found_unit unit) {
					       return gw_found_unit{unit.first + (uint32_t)used, unit.entries};
				       });
		used += found.entries.size();
	}
}

#endif
