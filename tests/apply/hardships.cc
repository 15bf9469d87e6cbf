/*
 * The CUDA backend under what a real device may do to it: little memory, failing allocations, a sticky fault, a graph
 * that is being captured, and a list that changes after it was checked.
 */
#define GW_EMU_UNCHECKED
#include "driver.h"
#include "sectors.hh"

extern "C" {
#include "gpu/cuda.h"
#include "gpu/inside.h"
#include "gpu/verify/compare.h"
#include "lists.h"
}

#define CHECK(truth)                                                                                                   \
	do {                                                                                                           \
		if (!(truth)) {                                                                                        \
			(void)fprintf(stderr, "line %d: %s\n", __LINE__, #truth);                                      \
			abort();                                                                                       \
		}                                                                                                      \
	} while (0)

enum { RECORDS = 60000, SMALL_LIMIT = 140000, OWN_BYTES = 20000 /* keys and results */ };

static const struct gw_cu_driver driver = fake_driver();

static int open_gpu(struct gw_device *dev, uint64_t limit)
{
	int err = gw_device_cuda_with(dev, &driver, "image", 0, nullptr);

	if (!err)
		gw_cuda_limit(*dev, limit);
	return err;
}

static void close_gpu(struct gw_device dev)
{
	dev.ops->close(dev.dev);
	CHECK(!fake_memory() && fake.pinned.empty() && !fake.contexts && !fake.modules && !depth && !capture_mode);
}

static bool holds(const struct lists *l, int new_bits)
{
	struct gw_list_found found;

	CHECK(!gw_device_cpu().ops->check(nullptr, l->h, l->mem, LISTS_SEGMENTS, &found));
	return (new_bits ? found.new_n : found.old_n) == l->n;
}

static int write_list(struct gw_device dev, const struct lists *l, int to_new)
{
	struct gw_list_found found;
	int err = dev.ops->write(dev.dev, l->h, l->mem, LISTS_SEGMENTS, to_new, &found);

	CHECK(err || (holds(l, to_new) && (to_new ? found.new_n : found.old_n) == l->n));
	return err;
}

static int read_segment(struct gw_device dev, const struct lists *l)
{
	std::vector<uint8_t> bits(std::min<uint64_t>(l->mem[0].bytes, 200000));
	struct gw_dev_window w = {};

	w.width = 1;
	w.rows = w.col_pitch = 1;
	w.cols = w.tensor_cols = w.row_pitch = bits.size();
	int err = dev.ops->gather(dev.dev, &w, l->mem, LISTS_SEGMENTS, bits.data());

	CHECK(err || !memcmp(bits.data(), (const void *)l->mem[0].addr, bits.size()));
	return err;
}

static void the_driver_sees_a_refilled_buffer()
{
	static uint8_t buffer[64];
	gw_cu_stream on;
	gw_cu_ptr to;

	CHECK(!driver.context_push((gw_cu_context)10) && !driver.alloc(&to, sizeof buffer));
	CHECK(!driver.stream_new(&on, 1) && !driver.host_register(buffer, sizeof buffer, 0));
	fake.bears_misuse = true;
	CHECK(!driver.to_device(to, buffer, sizeof buffer, on));
	buffer[63] = 1;
	CHECK(!driver.stream_wait(on) && fake.misuse && strstr(fake.misuse, "pending"));
	fake.bears_misuse = false;
	CHECK(!driver.host_unregister(buffer) && !driver.stream_free(on) && !driver.release(to));
	CHECK(!driver.context_pop(nullptr));
}

static void a_long_list_is_streamed(const struct lists *l)
{
	struct gw_device dev;

	CHECK(l->h->bytes > 3ull * SMALL_LIMIT);
	for (int round = 0; round < 4; round++) {
		const bool by_limit = round % 2;

		fake.is_eager = round >= 2;
		fake.memory_bytes = by_limit ? 1 << 30 : OWN_BYTES + 2 * SMALL_LIMIT;
		fake.most_used = fake.overlaps = 0;
		CHECK(!open_gpu(&dev, by_limit ? SMALL_LIMIT : 0));
		const size_t own = fake.used;

		CHECK(!write_list(dev, l, 1) && fake.pinned.size() == 2 && !write_list(dev, l, 0));
		CHECK(fake.is_eager || fake.overlaps);
		CHECK(!read_segment(dev, l) && !write_list(dev, l, 1) && !write_list(dev, l, 0));
		CHECK(fake.most_used - own <= (by_limit ? (size_t)SMALL_LIMIT : (fake.memory_bytes - own) / 2));
		dev.ops->rest(dev.dev);
		CHECK(fake.used == own && fake.pinned.size() == 1); /* The page of results stays pinned. */
		close_gpu(dev);
	}
	fake.is_eager = false;
}

static void a_list_that_was_shown_costs_no_copy(const struct lists *l)
{
	struct gw_list_found found;
	struct gw_device dev;

	CHECK(!open_gpu(&dev, 0) && !dev.ops->check(dev.dev, l->h, l->mem, LISTS_SEGMENTS, &found));
	CHECK(!read_segment(dev, l));
	const uint64_t before = counted()->to_device;

	fake.failing_allocation = 1;
	CHECK(!write_list(dev, l, 1) && !write_list(dev, l, 0));
	CHECK(fake.failing_allocation == 1 && counted()->to_device - before < 1000);
	fake.failing_allocation = 0;
	close_gpu(dev);
}

/* The list has half bytes, which take a second launch. */
static void a_swap_waits_once(const struct lists *l)
{
	struct gw_list_found found;
	struct gw_device dev;

	CHECK(!open_gpu(&dev, 0) && !dev.ops->check(dev.dev, l->h, l->mem, LISTS_SEGMENTS, &found));
	const uint64_t waits = counted()->waits, launches = counted()->launches, bytes = counted()->to_device;

	CHECK(!dev.ops->write(dev.dev, l->h, l->mem, LISTS_SEGMENTS, GW_WRITE_SWAPS | GW_WRITE_NEW, &found));
	CHECK(counted()->waits == waits + 1 && counted()->launches == launches + 2 && counted()->to_device == bytes);
	CHECK(found.new_n == l->n && holds(l, 1) && !write_list(dev, l, 0));
	close_gpu(dev);
}

/* Every run has one record, so that the check takes two launches. The damage is in the second. */
static void a_long_check_takes_short_launches()
{
	constexpr uint64_t RUNS = GW_CUDA_CHECKED_RUNS + 5;
	static uint8_t memory[2][RUNS], run[16];
	const struct gw_dev_mem mem[] = {{(uintptr_t)memory[0], RUNS}, {(uintptr_t)memory[1], RUNS}};
	const uint8_t was = 0, now = 1;
	const struct gw_list_header *list;
	struct gw_list_heap heap = {};
	struct gw_list_build *build;
	struct gw_list_found found;
	struct gw_device dev;

	CHECK(!gw_list_build_new(&build, gw_list_on_heap(&heap), run, 0, 1, 1 << 20));
	for (uint64_t at = 0; at < RUNS; at++)
		CHECK(!gw_list_add(build, at % 2, 1, &at, &was, &now, 1));
	CHECK(!gw_list_finish(build, &list, nullptr) && list->run_count == RUNS && !open_gpu(&dev, 0));
	CHECK(!dev.ops->check(dev.dev, list, mem, 2, nullptr));
	const uint64_t launches = counted()->launches, waits = counted()->waits;

	memory[1][RUNS - 2] = 7;
	CHECK(!dev.ops->check(dev.dev, list, mem, 2, &found) && counted()->launches == launches + 2);
	CHECK(counted()->waits == waits + 2);
	CHECK(found.old_n == RUNS - 1 && found.neither_n == 1 && found.bad_segment == 1 && found.bad_at == RUNS - 2);
	close_gpu(dev);
	gw_list_build_free(build);
	free(heap.p);
}

/* Every eighth byte changes. With four neighbouring records in each lane, each change would cost an access of its own.
 */
static void changes_in_a_sector_share_an_access()
{
	constexpr uint64_t SECTORS = 1000, CHANGES = 4 * SECTORS;
	alignas(32) static uint8_t memory[32 * SECTORS], run[16];
	const struct gw_dev_mem mem = {(uintptr_t)memory, sizeof memory};
	const uint8_t was = 0, now = 1;
	const struct gw_list_header *list;
	struct gw_list_heap heap = {};
	struct gw_list_build *build;
	struct gw_list_found found;
	struct gw_device dev;

	CHECK(!gw_list_build_new(&build, gw_list_on_heap(&heap), run, 0, 1, 1 << 20));
	for (uint64_t at = 0; at < sizeof memory; at += 8)
		CHECK(!gw_list_add(build, 0, 1, &at, &was, &now, 1));
	CHECK(!gw_list_finish(build, &list, nullptr) && !open_gpu(&dev, 0));
	sector_counter counter([&](uintptr_t address) { return address - mem.addr < mem.bytes; });

	CHECK(!dev.ops->write(dev.dev, list, &mem, 1, GW_WRITE_SWAPS | GW_WRITE_NEW, &found));
	CHECK(found.new_n == CHANGES && counter.sectors == SECTORS);
	memory[8 * 3333] = 7;
	CHECK(!dev.ops->check(dev.dev, list, &mem, 1, &found) && found.neither_n == 1 && found.bad_at == 8 * 3333);
	close_gpu(dev);
	gw_list_build_free(build);
	free(heap.p);
}

static void any_allocation_may_fail(const struct lists *l, uint64_t limit)
{
	int failures = 0;

	for (int nth = 1; !fake.failing_allocation; nth++) {
		struct gw_device dev;

		fake.failing_allocation = nth;
		int err = open_gpu(&dev, limit);

		failures += err != 0;
		CHECK(!err || (err == GW_ENOMEM && !fake_memory() && !open_gpu(&dev, limit)));
		err = write_list(dev, l, 1);
		failures += err != 0;
		CHECK(!err || (err == GW_ENOMEM && holds(l, 0) && !write_list(dev, l, 1)));
		CHECK(!write_list(dev, l, 0));
		err = read_segment(dev, l);
		CHECK(!err || (err == GW_ENOMEM && !read_segment(dev, l)));
		close_gpu(dev);
	}
	fake.failing_allocation = 0;
	CHECK(failures >= 5);
}

static void a_fault_is_sticky(const struct lists *l)
{
	for (int nth = 1; nth <= 7; nth += 2) {
		struct gw_device dev;

		CHECK(!open_gpu(&dev, SMALL_LIMIT));
		fake.faulting_kernel = nth;
		CHECK(write_list(dev, l, 1) == GW_EDEVICE);
		CHECK(write_list(dev, l, 0) == GW_EDEVICE && read_segment(dev, l) == GW_EDEVICE);
		close_gpu(dev);
		CHECK(!open_gpu(&dev, SMALL_LIMIT) && !write_list(dev, l, 0));
		close_gpu(dev);
	}
}

/* The engine has grown since the changes were kept, and has left less than they take. */
static void kept_changes_leave_room_to_read(const struct lists *l)
{
	enum { KEPT_BYTES = 4 << 20 };
	struct gw_device dev;

	CHECK(!open_gpu(&dev, 0));
	struct gw_cuda *c = (struct gw_cuda *)dev.dev;

	c->kept.blocks = (struct gw_cuda_block *)calloc(1, sizeof *c->kept.blocks);
	CHECK(!gw_cuda_enter(c) && !gw_cuda_room(c, &c->kept.blocks->room, KEPT_BYTES, 0));
	gw_cuda_leave(c);
	fake.memory_bytes = fake.used + KEPT_BYTES / 4;
	CHECK(!read_segment(dev, l) && !write_list(dev, l, 1) && !write_list(dev, l, 0));
	fake.memory_bytes = 1 << 30;
	close_gpu(dev);
}

static void freeing_does_not_wait_for_the_engine(const struct lists *l)
{
	for (const bool has_pools : {false, true}) {
		struct gw_device dev;

		fake.has_pools = has_pools;
		CHECK(!open_gpu(&dev, 0));
		const size_t own = fake.used;

		fake.device_waits = 0;
		CHECK(!read_segment(dev, l) && !write_list(dev, l, 1) && !write_list(dev, l, 0));
		dev.ops->rest(dev.dev);
		CHECK(fake.used == own && !fake.device_waits == has_pools);
		close_gpu(dev);
	}
}

/* Returns the work of the tiles that are in the slots, and 0 for the others. */
static std::vector<uint32_t> work_in_slots(const gw_kernel_decoding &d)
{
	std::vector<uint32_t> work(d.slot_count);

	for (uint32_t i = 0; i < d.slot_count; i++)
		work[i] = slot_at(d, i)->turn.is_begun ? slot_at(d, i)->walk.work : 0;
	return work;
}

static uint32_t most_work, paused_tiles;

static int launch_watched(gw_cu_function f, unsigned gx, unsigned gy, unsigned gz, unsigned bx, unsigned by,
			  unsigned bz, unsigned shared, gw_cu_stream on, void **arguments, void **extra)
{
	if (strcmp((const char *)f, "gw_kernel_decode") != 0)
		return fake_launch(f, gx, gy, gz, bx, by, bz, shared, on, arguments, extra);
	const auto d = argument<gw_kernel_decoding>(arguments, 0);

	CHECK(!fake_stream_wait(on));
	const std::vector<uint32_t> before = work_in_slots(d);

	CHECK(!fake_launch(f, gx, gy, gz, bx, by, bz, shared, on, arguments, extra) && !fake_stream_wait(on));
	const std::vector<uint32_t> after = work_in_slots(d);

	for (size_t i = 0; i < after.size(); i++) {
		paused_tiles += after[i] != 0;
		most_work = std::max(most_work, after[i] ? after[i] - before[i] : 0);
	}
	return 0;
}

/* These tiles also have a gap between two changes that no run can span. */
static void large_tiles_take_short_rounds(uint64_t seed)
{
	static const struct gw_scratch memory = {
		nullptr,
		[](void *, const void *p, size_t n, uint64_t *at) {
			*at = (uintptr_t)memcpy(lists_guarded(n), p, n);
			return 0;
		},
		nullptr, [](void *, uint64_t at, size_t n) { lists_guarded_free((uint8_t *)at, n); }};
	struct gw_compare_plan plan = {};
	struct gw_device dev;

	CHECK(!open_gpu(&dev, 0));
	struct gw_cuda *c = (struct gw_cuda *)dev.dev;

	c->driver.launch = launch_watched;
	plan.seed = seed;
	plan.tile_elements = 80000;
	plan.is_brief = 1;
	CHECK(!gw_compare(dev, &memory, &plan, nullptr));
	CHECK(paused_tiles && most_work < c->round_work + GW_KERNEL_FINDING_WORK);
	close_gpu(dev);
}

static void a_capture_is_not_disturbed(const struct lists *l)
{
	struct gw_device dev;

	fake.is_capturing = true;
	CHECK(!open_gpu(&dev, 0) && !read_segment(dev, l));
	close_gpu(dev);
	fake.is_capturing = false;
}

/* The segments are parts of one buffer, so that a store outside them changes a byte that is compared. */
static void a_changed_list_stays_inside(uint64_t seed, uint64_t limit)
{
	enum { MARGIN = 1 << 20, FILLER = 0x5a };
	std::vector<uint8_t> memory[LISTS_SEGMENTS];
	struct gw_dev_mem mem[LISTS_SEGMENTS];
	std::mt19937_64 random(seed);
	struct gw_list_found found;
	struct gw_device dev;
	uint64_t refused = 0;
	struct lists l;

	lists_make(&l, seed, RECORDS);
	for (int i = 0; i < LISTS_SEGMENTS; i++) {
		memory[i].assign(l.mem[i].bytes + 2ull * MARGIN, FILLER);
		mem[i] = {(uintptr_t)memory[i].data() + MARGIN, l.mem[i].bytes};
	}
	CHECK(!open_gpu(&dev, limit) && !dev.ops->check(dev.dev, l.h, mem, LISTS_SEGMENTS, &found));
	const struct gw_cuda_lists *placed = &((struct gw_cuda *)dev.dev)->lists;
	uint8_t *list = placed->pinned ? (uint8_t *)l.h : (uint8_t *)placed->on_device.at;
	const std::vector<uint8_t> sound(list, list + l.h->bytes);

	for (int round = 0; round < 24; round++) {
		const uint64_t from = round % 2 ? l.h->runs_at : sizeof *l.h;

		std::copy(sound.begin(), sound.end(), list);
		for (uint64_t k = round % 2 ? 1u + (unsigned)round : 5000; k; k--)
			list[from + random() % ((round % 2 ? l.h->bytes : l.h->runs_at) - from)] = (uint8_t)random();
		int err = dev.ops->write(dev.dev, l.h, mem, LISTS_SEGMENTS,
					 GW_WRITE_NEW | (round % 4 < 2 ? 0 : GW_WRITE_SWAPS), &found);

		CHECK(!err || err == GW_EMALFORMED || (err == GW_EDEVICE && round % 4 >= 2));
		refused += err || found.neither_n;
	}
	for (const std::vector<uint8_t> &m : memory)
		CHECK(std::count(m.begin(), m.begin() + MARGIN, FILLER) +
			      std::count(m.end() - MARGIN, m.end(), FILLER) ==
		      2L * MARGIN);
	CHECK(refused > 12);
	close_gpu(dev);
	lists_free(&l);
}

int main()
{
	const char *s = getenv("SEED");
	uint64_t seed = s ? strtoull(s, nullptr, 0) : 20261226;
	struct lists l;

	printf("SEED=%llu\n", (unsigned long long)seed);
	lists_make(&l, seed, RECORDS);
	the_driver_sees_a_refilled_buffer();
	a_long_list_is_streamed(&l);
	a_list_that_was_shown_costs_no_copy(&l);
	a_swap_waits_once(&l);
	a_long_check_takes_short_launches();
	changes_in_a_sector_share_an_access();
	a_fault_is_sticky(&l);
	a_capture_is_not_disturbed(&l);
	kept_changes_leave_room_to_read(&l);
	freeing_does_not_wait_for_the_engine(&l);
	large_tiles_take_short_rounds(seed);
	for (uint64_t limit : {0, (int)SMALL_LIMIT}) {
		any_allocation_may_fail(&l, limit);
		a_changed_list_stays_inside(seed, limit);
	}
	lists_free(&l);
	return 0;
}
