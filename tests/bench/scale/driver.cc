/*
 * The test driver as a libcuda.so.1 for the budget. It counts its own processor time, so that the host's can be told
 * from it.
 *
 * The emulator is far too slow for a large model. While this driver replays, it therefore runs no kernel: it answers
 * for each tile what the real kernel made of the same payload earlier, and finds every list correct. The host's code
 * runs unchanged. A pass over the places takes as many accesses for each change as the latest real swap did.
 */
#define GW_EMU_UNCHECKED
#include "tests/apply/driver.h"
#include "tests/apply/sectors.hh"

#include <string_view>

#include "finding.hh"

#define PUBLIC extern "C" __attribute__((visibility("default")))

/* Work in engine.py has these fields. */
struct tally {
	double emulation_s, launches, waits, to_host, to_device, decoder_work, surveyed, accesses;
};

/* The decoder counts its work in units (gpu/cuda.c), of which tests/bench/README gives the time. A warp takes as long
 * for one as a full multiprocessor does for WARP_SLOWNESS. */
enum { WARP_SLOWNESS = 16, MOVES_IN_A_UNIT = 768, MOVES_FOR_A_ROW = 3, SUMMED_IN_A_UNIT = 192 };

struct decoded_tile {
	std::vector<gw_list_run> runs; /* Their data_at is an offset in `data`. */
	std::string data;
	uint64_t changes;
	uint32_t work; /* 0 if it was not decoded */
};

static tally tallies[2]; /* of the process's first thread, and of all others */
static std::unordered_map<uint64_t, decoded_tile> known_tiles;
static std::vector<uint64_t> decoded_keys; /* of the latest batch's tiles */
static gw_cu_ptr decoded_data;
static bool is_replaying, has_gathered;
static void (*on_decoding)(const tally *, double thread_s);
static size_t free_bytes = SIZE_MAX / 2;
static std::map<uint64_t, uint64_t> weight_begins; /* by their ends */
static struct {
	double sectors = 1, changes = 1;
} swapped[2]; /* from the list, and from kept blocks */

static tally &own_tally()
{
	static thread_local tally &own = tallies[gettid() != getpid()];

	return own;
}

static double thread_seconds()
{
	timespec now;

	clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
	return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* Work that a real driver also does on the calling thread counts as the host's. */
template <class F> static void as_host(F work)
{
	const double start = thread_seconds();

	work();
	own_tally().emulation_s -= thread_seconds() - start;
}

static void finish_streams()
{
	for (auto &s : streams)
		advance(*s.second, s.second->queued);
}

/* This comes before the first round, because the kernel writes into the stacks. */
static void note_keys(const gw_kernel_decoding &d)
{
	decoded_keys.resize(d.chains[d.chain_count]);
	for (size_t i = 0; i < decoded_keys.size(); i++) {
		const gw_kernel_tile &t = d.tiles[i];

		decoded_keys[i] = t.x ^ std::hash<std::string_view>()(
						{(const char *)(d.words + t.word), 4ul * (t.words_end - t.word)});
	}
	decoded_data = (gw_cu_ptr)d.out.list;
}

static void record_tiles(const gw_kernel_decoding &d)
{
	std::vector<decoded_tile> made(decoded_keys.size());

	if (d.out.made->ended < made.size())
		return;
	for (uint64_t i = 0; i < std::min<uint64_t>(d.out.made->runs, d.out.runs); i++) {
		gw_list_run run = d.out.table[i];
		decoded_tile &t = made.at(run.segment);
		const char *data = (const char *)d.out.list + run.data_at - sizeof(gw_list_header);

		run.data_at = t.data.size();
		t.data.append(data, (2ul * run.count + 7) / 8 * 8 + ((size_t)run.width * run.count + 7) / 8 * 16);
		t.runs.push_back(run);
		t.changes += run.count;
	}
	for (size_t i = 0; i < made.size(); i++) {
		made[i].work = d.decoded[i];
		known_tiles[decoded_keys[i]] = made[i];
	}
}

/* A replay ends in its first round. This counts the rounds that the kernels would have taken, and their work. */
static void count_rounds(const gw_kernel_decoding &d)
{
	std::vector<uint32_t> left(d.slot_count);
	tally &own = own_tally();

	for (size_t next = 0, ended = 0; ended < decoded_keys.size();) {
		double all = 0, most = 0;

		for (uint32_t &work : left) {
			if (!work && next < decoded_keys.size())
				work = std::max(d.decoded[next++], 1u);
			const uint32_t done = std::min(work, d.round_work);

			work -= done;
			ended += done && !work;
			all += done;
			most = std::max<double>(most, done);
		}
		own.decoder_work += std::max(all / MULTIPROCESSORS, most * WARP_SLOWNESS);
		own.launches += ended < decoded_keys.size() ? 2 : 0;
		own.waits += ended < decoded_keys.size();
	}
}

static void replay_tiles(const gw_kernel_decoding &d)
{
	tally &own = own_tally();

	note_keys(d);
	for (uint32_t i = 0; i < decoded_keys.size(); i++) {
		const decoded_tile &t = known_tiles.at(decoded_keys[i]);
		const double elements = d.tiles[i].elements.n;

		if (d.out.made->bytes + t.data.size() > d.out.bytes || d.out.made->runs + t.runs.size() > d.out.runs)
			misuse("a launch has no room for its changes");
		for (gw_list_run run : t.runs) {
			run.segment = i;
			run.data_at += sizeof(gw_list_header) + d.out.made->bytes;
			d.out.table[d.out.made->runs++] = run;
		}
		d.out.made->bytes += t.data.copy((char *)d.out.list + d.out.made->bytes, t.data.size());
		d.decoded[i] = t.work;
		own.surveyed += ((const gw_kernel_model *)d.tiles[i].model)->plan.is_float ? elements * d.width : 0;
	}
	d.out.made->ended = decoded_keys.size();
	count_rounds(d);
}

static void count_gathers(const gw_kernel_gathering *all, uint64_t n)
{
	for (const gw_kernel_gathering *g = all; g < all + n; g++) {
		const bool has_words = g->layout && moves_as_words(g->w, layout_at(g->layout), g->to);
		const uint64_t moves = g->to.n / (has_words ? 4 : 1) + MOVES_FOR_A_ROW * g->w.rows;

		own_tally().decoder_work += (double)moves / MOVES_IN_A_UNIT / MULTIPROCESSORS;
	}
}

static uint64_t records_of(const gw_kernel_list &list)
{
	uint64_t records = 0;
	const gw_list_run *rows = (const gw_list_run *)(list.list + list.runs_at) + list.skipped;

	for (uint32_t i = 0; i < list.runs; i++)
		records += rows[i].count;
	return records;
}

/* Takes the arguments of a kernel that checks or writes. */
static uint64_t changes_of(bool is_kept, void **arguments)
{
	if (!is_kept)
		return records_of(argument<gw_kernel_list>(arguments, 0));
	const auto blocks = argument<gw_kernel_blocks>(arguments, 0);
	uint64_t records = 0;

	for (uint32_t i = 0; i < blocks.count; i++)
		records += records_of(((const gw_kernel_kept *)blocks.all)[i].list);
	return records;
}

/* Every check comes before the pause, and every write is a swap. The benchmark's segments have no edges inside a word,
 * so each unit is visited by only one of the two launches for half bytes. Here that is always the first. */
static void replay_pass(bool is_kept, bool is_swap, void **arguments)
{
	gw_kernel_found *found = *(gw_kernel_found **)arguments[is_swap ? 3 : 1];
	const uint64_t changes = is_swap && argument<int>(arguments, 2) ? 0 : changes_of(is_kept, arguments);

	(is_swap ? found->new_n : found->old_n) += changes;
	own_tally().accesses += (double)changes * swapped[is_kept].sectors / swapped[is_kept].changes;
}

static void record_swap(bool is_kept, void **arguments)
{
	sector_counter counter([](uintptr_t address) {
		const auto next = weight_begins.upper_bound(address);

		return next != weight_begins.end() && next->second <= address;
	});

	finish_streams();
	if (!argument<int>(arguments, 2))
		swapped[is_kept] = {0, (double)changes_of(is_kept, arguments)};
	swapped[is_kept].sectors += (double)counter.sectors;
}

static std::unordered_map<uint64_t, gw_kernel_sums> known_sums;

/* The tiles are those of the latest launch that decoded. In a replay, the first launch stands for all of a batch. */
static void record_or_replay_sums(void **arguments)
{
	gw_kernel_sums *sums = argument<gw_kernel_sums *>(arguments, 3);

	for (size_t i = 0; i < decoded_keys.size(); i++) {
		if (is_replaying)
			sums[i] = known_sums.at(decoded_keys[i]);
		else
			known_sums[decoded_keys[i]] = sums[i];
		own_tally().decoder_work += (double)sums[i].changes / SUMMED_IN_A_UNIT / MULTIPROCESSORS;
	}
}

static void replay(std::string_view kernel, void **arguments)
{
	has_gathered = kernel.starts_with("gw_kernel_gather");
	if (kernel == "gw_kernel_decode") {
		if (on_decoding)
			on_decoding(&own_tally(), thread_seconds());
		replay_tiles(argument<gw_kernel_decoding>(arguments, 0));
	} else if (kernel == "gw_kernel_survey") {
		return; /* The launch that follows stands for it. */
	} else if (kernel == "gw_kernel_sum_kept") {
		if (!argument<gw_kernel_kept>(arguments, 0).list.skipped)
			record_or_replay_sums(arguments);
	} else if (kernel == "gw_kernel_gather_many") {
		count_gathers(argument<gw_kernel_gathering *>(arguments, 0), argument<uint64_t>(arguments, 1));
	} else if (kernel == "gw_kernel_find" || kernel == "gw_kernel_peaks") {
		replay_finding(kernel == "gw_kernel_peaks", argument<gw_kernel_finding>(arguments, 0));
	} else if (kernel.starts_with("gw_kernel_check") || kernel.starts_with("gw_kernel_write")) {
		replay_pass(kernel.ends_with("_kept"), kernel.starts_with("gw_kernel_write"), arguments);
	} else if (!kernel.starts_with("gw_kernel_print") && !has_gathered) {
		misuse("the benchmark cannot replay this kernel");
	}
}

static int launch(gw_cu_function f, unsigned gx, unsigned gy, unsigned gz, unsigned bx, unsigned by, unsigned bz,
		  unsigned shared, gw_cu_stream on, void **arguments, void **extra)
{
	own_tally().launches++;
	if (is_replaying) {
		replay((const char *)f, arguments);
		return 0;
	}
	if (!strcmp((const char *)f, "gw_kernel_survey") && argument<gw_kernel_decoding>(arguments, 0).is_first)
		note_keys(argument<gw_kernel_decoding>(arguments, 0));
	const int err = fake_launch(f, gx, gy, gz, bx, by, bz, shared, on, arguments, extra);
	const std::string_view kernel = (const char *)f;

	if (!err && kernel.starts_with("gw_kernel_write"))
		record_swap(kernel.ends_with("_kept"), arguments);
	finish_streams();
	if (!err && kernel == "gw_kernel_decode")
		record_tiles(argument<gw_kernel_decoding>(arguments, 0));
	if (!err && kernel == "gw_kernel_sum_kept")
		record_or_replay_sums(arguments);
	return err;
}

/* A real driver copies pageable memory through a pinned buffer of its own, and waits. */
static int transfer(void *to, const void *from, size_t bytes, const void *host)
{
	static char buffer[1 << 20];
	/* A replay reads only the run table of a list, so the device needs no memory for the rest. */
	const bool is_list = is_replaying && host == from && bytes > sizeof buffer && !memcmp(from, "GWLIST1", 8);
	const size_t unread = is_list ? ((const gw_list_header *)from)->runs_at : 0;

	(host == to ? own_tally().to_host : own_tally().to_device) += (double)bytes;
	if (is_pinned(host, bytes)) {
		memcpy(to, from, bytes);
		return 0;
	}
	own_tally().waits++;
	for (size_t at = 0; at < bytes; at += sizeof buffer) {
		const size_t n = std::min(sizeof buffer, bytes - at);
		const auto fill = [=] { memcpy(buffer, (const char *)from + at, n); };
		const auto drain = [=] { memcpy((char *)to + at, buffer, n); };

		host == from ? as_host(fill) : fill();
		if (at + n > unread)
			host == to ? as_host(drain) : drain();
	}
	return 0;
}

static int to_device(gw_cu_ptr to, const void *from, size_t bytes, gw_cu_stream)
{
	return transfer((void *)to, from, bytes, from);
}

static int to_host(void *to, gw_cu_ptr from, size_t bytes, gw_cu_stream)
{
	if (is_replaying && has_gathered) /* That is right as long as no step has been replayed. */
		memset((void *)from, 0, bytes);
	return transfer(to, (const void *)from, bytes, to);
}

/* A replay reads only the run table of kept changes. Copying takes about a hundredth of the time of the launch that
 * sums them. */
static int copy(gw_cu_ptr to, gw_cu_ptr from, size_t bytes, gw_cu_stream on)
{
	return is_replaying && from == decoded_data ? 0 : fake_copy(to, from, bytes, on);
}

/* Pinning makes all pages resident. */
static int pin(void *p, size_t bytes, unsigned flags)
{
	as_host([=] { return madvise(p, bytes, MADV_POPULATE_WRITE) && madvise(p, bytes, MADV_POPULATE_READ); });
	return fake_host_register(p, bytes, flags);
}

/* The test driver would fill all of the memory, most of which is never used. */
static int allocate(gw_cu_ptr *at, size_t wanted)
{
	const size_t bytes = (wanted + 7) / 8 * 8;
	const int fd = new_memfd(bytes);

	*at = map_guarded(fd, bytes);
	mappings[*at] = {bytes, 0, fd, 0, 0, 0};
	fake.used += bytes;
	return 0;
}

static int allocate_in_order(gw_cu_ptr *at, size_t wanted, gw_cu_stream)
{
	return allocate(at, wanted);
}

static int memory_left(size_t *left, size_t *all)
{
	*left = free_bytes - std::min(free_bytes, fake.used);
	*all = fake.memory_bytes;
	return 0;
}

template <auto function> constexpr auto replacement = function;
template <> constexpr auto replacement<fake_launch> = launch;
template <> constexpr auto replacement<fake_to_device> = to_device;
template <> constexpr auto replacement<fake_to_host> = to_host;
template <> constexpr auto replacement<fake_copy> = copy;
template <> constexpr auto replacement<fake_host_register> = pin;
template <> constexpr auto replacement<fake_alloc> = allocate;
template <> constexpr auto replacement<fake_alloc_in_order> = allocate_in_order;
template <> constexpr auto replacement<fake_memory_left> = memory_left;

template <auto function, class... Arguments> static int measured(Arguments... arguments)
{
	const double start = thread_seconds();
	TURN;
	const uint64_t waits = counted()->waits;
	const int result = replacement<function>(arguments...);
	tally &own = own_tally();

	finish_streams();
	own.waits += (double)(counted()->waits - waits);
	own.emulation_s += thread_seconds() - start;
	return result;
}

#define X(name, symbol, arguments)                                                                                     \
	extern "C" decltype(&fake_##name) resolve_##name()                                                             \
	{                                                                                                              \
		return measured<fake_##name>;                                                                          \
	}                                                                                                              \
	PUBLIC int exported_##name arguments __asm__(symbol) __attribute__((ifunc("resolve_" #name)));
GW_CU_FUNCTIONS(X)

/* Returns zeros on the device, which take no memory until they are touched. */
PUBLIC uint64_t bench_weights(size_t bytes)
{
	gw_cu_ptr at;

	allocate(&at, bytes);
	fake.used -= mappings[at].bytes;
	weight_begins[at + bytes] = at;
	return at;
}

PUBLIC void bench_configure(bool replays, size_t device_bytes, size_t left_by_engine)
{
	TURN;
	is_replaying = replays;
	fake.memory_bytes = device_bytes;
	free_bytes = left_by_engine;
}

/* The function is called before each replayed batch of tiles. Its time counts as emulation. */
PUBLIC void bench_on_decoding(decltype(on_decoding) function)
{
	on_decoding = function;
}

PUBLIC void bench_finding_bytes(double out[3])
{
	TURN;
	std::ranges::copy(finding_bytes, out);
}

PUBLIC void bench_tallies(tally out[2])
{
	TURN;
	std::copy_n(tallies, 2, out);
}
