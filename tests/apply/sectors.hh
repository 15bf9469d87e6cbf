/*
 * Counts the sectors of 32 bytes that the emulated kernels load from weights. A GPU merges the accesses that the lanes
 * of a warp make in one instruction, so a sector counts once for all of them. The emulator runs the lanes one after the
 * other. It takes their first loads since they last met for one instruction, their second loads for the next, and so
 * on.
 */
#ifndef GW_TESTS_SECTORS_HH
#define GW_TESTS_SECTORS_HH

#include <set>

class sector_counter
{
      public:
	uint64_t sectors = 0;

	/* It counts for as long as it exists. */
	explicit sector_counter(std::function<bool(uintptr_t)> is_weight)
	{
		emu::observer = [this, is_weight](uintptr_t address, emu::access how) {
			if ((how == emu::READ || how == emu::RELAXED_READ) && is_weight(address))
				note(address / SECTOR_BYTES);
		};
	}

	sector_counter(const sector_counter &) = delete;

	~sector_counter()
	{
		emu::observer = nullptr;
	}

      private:
	enum { SECTOR_BYTES = 32 };

	/* What a warp has done since its lanes last met. */
	struct interval {
		std::pair<unsigned, uint64_t> block_and_phase;
		unsigned loads[emu::WARP];
		std::set<std::pair<unsigned, uintptr_t>> loads_and_sectors;
	};
	std::map<unsigned, interval> warps;

	void note(uintptr_t sector)
	{
		const std::pair now(blockIdx.x, emu::my_warp().phase);
		interval &w = warps[threadIdx.x / emu::WARP];

		if (w.block_and_phase != now)
			w = {now, {}, {}};
		sectors += w.loads_and_sectors.emplace(w.loads[emu::lane()]++, sector).second;
	}
};

#endif
