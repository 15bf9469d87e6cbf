/* The kernel gw_kernel_find reads and writes pinned memory of the host. The test driver (driver.h) counts those bytes
 * as copies. */
#ifndef GW_TESTS_FINDING_H
#define GW_TESTS_FINDING_H

/* A GPU faults at host memory that is not pinned. Only a test that hides the device's memory gets all of it from the
 * driver. */
static void count_if_on_host(std::atomic<uint64_t> counts::*direction, uint64_t address, uint64_t bytes)
{
	if (!address || !bytes)
		return;
	if (is_pinned((const void *)address, bytes))
		count(direction, bytes);
	else if (fake.hides_memory && (find(address) == mappings.end() || overruns(address, bytes)))
		misuse("a kernel was given memory that is neither the device's nor pinned");
}

static void count_finding(const gw_kernel_finding &f)
{
	const uint32_t bands = ((const uint32_t *)f.band_of_unit)[f.unit_count - 1] + 1;

	for (uint32_t i = 0; i < bands; i++) {
		const gw_kernel_band *b = (const gw_kernel_band *)f.bands + i;
		const uint64_t units = (i + 1 < bands ? b[1].first_unit : f.unit_count) - b->first_unit;

		count_if_on_host(&counts::to_device, b->bits, b->bytes);
		for (const gw_kernel_band_stream &s : b->streams) {
			count_if_on_host(&counts::to_device, s.old, s.bytes);
			count_if_on_host(&counts::to_host, s.cache, s.bytes);
		}
		count_if_on_host(&counts::to_host, b->block_scales, units * sizeof(uint32_t));
	}
	count_if_on_host(&counts::to_host, f.units, f.unit_count * sizeof(gw_found_unit));
	count_if_on_host(&counts::to_host, f.entries, std::min(*(const uint64_t *)f.used, f.room) * sizeof(uint32_t));
}

static work prefetching(const kernel_run &kernel, void **arguments)
{
	const auto *copies = argument<const gw_kernel_copy *>(arguments, 0);
	const auto n = argument<uint32_t>(arguments, 1);
	const auto cache = argument<uint64_t>(arguments, 2);
	auto run = [=] {
		for (const gw_kernel_copy *copy = copies; copy < copies + n; copy++) {
			count_if_on_host(&counts::to_device, copy->from, copy->bytes);
			count_if_on_host(&counts::to_host, cache + copy->offset, copy->bytes);
		}
		kernel();
	};

	return {run, (const uint8_t *)copies->from, copies->bytes};
}

/* Returns the work of any launch. */
static work with_host_memory(const char *symbol, const kernel_run &kernel, void **arguments)
{
	if (strcmp(symbol, "gw_kernel_prefetch") == 0)
		return prefetching(kernel, arguments);
	if (strcmp(symbol, "gw_kernel_find") != 0)
		return {kernel, nullptr, 0};
	const auto f = argument<gw_kernel_finding>(arguments, 0);
	auto run = [=] {
		kernel();
		count_finding(f);
	};

	return {run, (const uint8_t *)f.units, f.unit_count * sizeof(gw_found_unit)};
}

#endif
