/*
 * The streams of the test driver (driver.h). Copies and launches are queued, and run as late as CUDA allows: when the
 * host waits for them. With fake.is_eager, any stream may also advance at any call. The rules are those of "API
 * synchronization behavior" in the CUDA Driver API reference, and where it says that a call may wait, it does not here.
 */
#ifndef GW_TESTS_STREAMS_H
#define GW_TESTS_STREAMS_H

#include <deque>
#include <functional>
#include <memory>
#include <random>

struct work {
	std::function<void()> run;
	const uint8_t *host; /* that it reads or writes, or NULL */
	size_t bytes;
};

struct stream {
	std::deque<work> queue;
	uint64_t queued = 0, done = 0;
};

struct event {
	std::shared_ptr<stream> on;
	uint64_t after = 0; /* so much of the stream's work */
};

static std::map<gw_cu_stream, std::shared_ptr<stream>> streams;
static std::map<gw_cu_event, std::unique_ptr<event>> events;

static void misuse(const char *what)
{
	fake.misuse = what;
	if (fake.bears_misuse)
		return;
	(void)fprintf(stderr, "the CUDA driver was misused: %s\n", what);
	abort();
}

/* After a fault, what is queued is dropped. */
static void advance(stream &s, uint64_t until)
{
	while (s.done < until) {
		work w = std::move(s.queue.front());

		s.queue.pop_front();
		s.done++;
		reveal_memory(true);
		if (!fake.sticky)
			w.run();
		reveal_memory(false);
	}
}

static int enqueue(gw_cu_stream handle, work w)
{
	static std::mt19937_64 random(fake.seed);

	if (fake.sticky)
		return fake.sticky;
	if (!depth || !streams.count(handle))
		return INVALID;
	streams[handle]->queue.push_back(std::move(w));
	streams[handle]->queued++;
	for (auto &s : streams)
		if (fake.is_eager && !(random() % 3))
			advance(*s.second, s.second->done + random() % (s.second->queue.size() + 1));
	return 0;
}

static bool is_pinned(const void *p, size_t bytes)
{
	for (auto &range : fake.pinned)
		if (p >= range.first && (const uint8_t *)p + bytes <= (const uint8_t *)range.first + range.second)
			return true;
	return false;
}

static bool is_in_use(const void *p, size_t bytes)
{
	for (auto &s : streams)
		for (const work &w : s.second->queue)
			if (w.host && w.host < (const uint8_t *)p + bytes && p < w.host + w.bytes)
				return true;
	return false;
}

/* Tests also give the driver memory that it did not allocate, and guard that themselves. */
static bool overruns(gw_cu_ptr p, size_t bytes)
{
	auto it = find(p);

	return it != mappings.end() && !it->second.of && p - it->first + bytes > it->second.bytes;
}

extern "C" {

static int fake_stream_new(gw_cu_stream *handle, unsigned)
{
	TURN;
	if (int err = allocation())
		return err;
	auto s = std::make_shared<stream>();

	streams[ *handle = s.get()] = s;
	return 0;
}

static int fake_stream_free(gw_cu_stream handle)
{
	TURN;
	if (!streams.count(handle))
		return INVALID;
	if (!streams[handle]->queue.empty() && !fake.sticky)
		misuse("a stream was destroyed while the host had not waited for its work");
	streams.erase(handle);
	return fake.sticky;
}

static int fake_stream_wait(gw_cu_stream handle)
{
	TURN;
	if (!handle) /* Nothing uses the default stream here. */
		return fake.sticky;
	if (!streams.count(handle))
		return INVALID;
	count(&counts::waits, 1);
	advance(*streams[handle], streams[handle]->queued);
	return fake.sticky;
}

static int fake_event_new(gw_cu_event *handle, unsigned)
{
	TURN;
	if (int err = allocation())
		return err;
	auto e = std::make_unique<event>();

	*handle = e.get();
	events[*handle] = std::move(e);
	return 0;
}

static int fake_event_free(gw_cu_event handle)
{
	TURN;
	return events.erase(handle) ? fake.sticky : INVALID;
}

static int fake_event_record(gw_cu_event handle, gw_cu_stream on)
{
	TURN;
	if (!events.count(handle) || !streams.count(on))
		return INVALID;
	*events[handle] = {streams[on], streams[on]->queued};
	return fake.sticky;
}

static int fake_event_wait(gw_cu_event handle)
{
	TURN;
	if (!events.count(handle))
		return INVALID;
	const event &e = *events[handle];

	count(&counts::waits, 1);
	if (e.on) {
		advance(*e.on, e.after);
		fake.overlaps += !e.on->queue.empty();
	}
	return fake.sticky;
}

/* A copy of pageable memory may wait for the stream, so it counts as a wait. */
static int fake_to_device(gw_cu_ptr to, const void *from, size_t bytes, gw_cu_stream on)
{
	const uint8_t *p = (const uint8_t *)from;
	auto was = std::make_shared<std::vector<uint8_t>>(p, p + bytes);
	auto copy = [=] {
		if (memcmp(was->data(), p, bytes) != 0)
			misuse("host memory was changed while its copy to the device was pending");
		memcpy((void *)to, p, bytes);
	};

	TURN;
	if (!bytes || overruns(to, bytes))
		return INVALID;
	count(&counts::waits, !is_pinned(from, bytes));
	count(&counts::to_device, bytes);
	return enqueue(on, {copy, p, bytes});
}

static int fake_to_host(void *to, gw_cu_ptr from, size_t bytes, gw_cu_stream on)
{
	TURN;
	if (!bytes || overruns(from, bytes))
		return INVALID;
	count(&counts::waits, !is_pinned(to, bytes));
	count(&counts::to_host, bytes);
	return enqueue(on, {[=] { memcpy(to, (const void *)from, bytes); }, (const uint8_t *)to, bytes});
}

static int fake_copy(gw_cu_ptr to, gw_cu_ptr from, size_t bytes, gw_cu_stream on)
{
	TURN;
	return enqueue(on, {[=] { memmove((void *)to, (const void *)from, bytes); }, nullptr, 0});
}

static int fake_fill(gw_cu_ptr at, unsigned value, size_t words, gw_cu_stream on)
{
	TURN;
	return enqueue(on, {[=] { std::fill_n((unsigned *)at, words, value); }, nullptr, 0});
}

static int fake_host_register(void *p, size_t bytes, unsigned flags)
{
	TURN;
	for (auto &[first, size] : fake.pinned)
		if (first < (uint8_t *)p + bytes && p < (uint8_t *)first + size)
			misuse("host memory was pinned twice, or was freed while it was pinned");
	if (int err = flags & ~GW_CU_MAP_TO_DEVICE || !depth ? INVALID : allocation())
		return flags & GW_CU_MAP_TO_DEVICE ? INVALID : err; /* Real drivers refuse with either error. */
	fake.pinned[p] = bytes;
	return 0;
}

static int fake_host_address(gw_cu_ptr *address, void *p, unsigned flags)
{
	TURN;
	if (flags || !depth || !is_pinned(p, 1))
		return INVALID;
	*address = (gw_cu_ptr)p;
	return 0;
}

static int fake_host_unregister(void *p)
{
	TURN;
	if (!depth || !fake.pinned.count(p)) {
		misuse("host memory was unpinned without a context, or had not been pinned");
		return INVALID;
	}
	if (msync((void *)((uintptr_t)p / PAGE * PAGE), fake.pinned[p], MS_ASYNC))
		misuse("host memory was unmapped while it was pinned");
	if (is_in_use(p, fake.pinned[p]) && !fake.sticky)
		misuse("host memory was unpinned while a copy was pending");
	fake.pinned.erase(p);
	return fake.sticky;
}

} // extern "C"

#endif
