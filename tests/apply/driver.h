/*
 * A CUDA driver without CUDA, for tests: device memory is host memory that ends at a page that faults, and kernels run
 * through gpu/emu.h, as late as possible (streams.hh). Memory can be given to other processes of the same user, as the real driver gives it. Included
 * once a program: by emulated.cc, and by libcuda.cc, which makes a libcuda.so.1 of it that real processes load.
 */
#ifndef GW_TESTS_DRIVER_H
#define GW_TESTS_DRIVER_H

#include "gpu/kernels.cu"

#include <algorithm>
#include <atomic>
#include <cstring>
#include <map>
#include <mutex>
#include <string>

#include <fcntl.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

extern "C" {
#include "gpu/driver.h"
}

enum { TEST_DEVICES = 2, MULTIPROCESSORS = 132 /* as an H100 or H200 has */ };

/* What the driver holds, and how it is made to fail. */
static struct {
	int contexts = 0, modules = 0;
	uint64_t seed = 0;
	std::map<void *, size_t> pinned;
	size_t used = 0, most_used = 0; /* bytes of cuMemAlloc */
	uint64_t overlaps = 0;		/* waits for an event after which the stream still had work */
	uint64_t device_waits = 0;	/* calls that may wait for other streams too */
	int sticky = 0;			/* All calls return this until the last context is released. */
	const char *misuse = nullptr;	/* the last one */

	bool is_eager = false, bears_misuse = false;
	bool hides_memory = false;	 /* The host faults at memory of cuMemAlloc, as it does with a real GPU. */
	bool has_pools = true;
	bool is_capturing = false;	 /* Another thread captures a graph in the global mode. */
	int no_binary = 0;		 /* What loading the image returns. */
	int version = 99000;		 /* of CUDA */
	void (*after_kernel)(const char *name) = nullptr;
	int fail_launch = 0;		 /* Launches are refused. */
	int faulting_kernel = 0;	 /* The nth kernel from now faults while it runs. */
	int failing_allocation = 0;	 /* The nth allocation from now fails, whatever it allocates. */
	size_t no_room_for = SIZE_MAX;	 /* allocations from that size on */
	size_t memory_bytes = 80ull << 30; /* of a device */
} fake;

enum { INVALID = 1, NOT_FOUND = 500, INVALID_CONTEXT = 201, OPERATING_SYSTEM = 304, LAUNCH_FAILED = 719, PAGE = 4096 };
enum { ILLEGAL_ADDRESS = 700, CAPTURE_UNSUPPORTED = 900 };

/* The processes of a test share these, in the file that FAKE_CUDA_COUNTS names. */
struct counts {
	std::atomic<uint64_t> waits, launches, to_host, to_device, used, most_used;
};

static counts *counted()
{
	static counts own, *all = [] {
		const char *path = getenv("FAKE_CUDA_COUNTS");
		int fd = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
		void *p = path ? mmap(nullptr, sizeof own, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0) : &own;

		if (p == MAP_FAILED || (path && close(fd)))
			abort();
		return (counts *)p;
	}();

	return all;
}

static uint64_t count(std::atomic<uint64_t> counts::*what, uint64_t n)
{
	return (counted()->*what) += n;
}

/* Memory of cuMemCreate. Its device is the descriptor's offset, which all copies of a descriptor share. */
struct memory {
	int fd;
	size_t bytes;
	int device, exported; /* exported: there may be descriptors for others */
	int held;
};

/* Addresses in use: what cuMemAlloc, cuIpcOpenMemHandle and cuMemMap made. */
struct mapping {
	size_t bytes;
	int device;
	int fd;		 /* of cuMemAlloc: what /proc/PID/fd gives to other processes; else -1 */
	gw_cu_memory of; /* of cuMemMap, else 0 */
	int opened;	 /* of cuIpcOpenMemHandle: how often … */
	uint64_t handle; /* … and whose */
};

struct handle {
	uint64_t owner; /* pid << 32 | descriptor */
	int64_t device;
	uint64_t bytes, rest[5];
};
static_assert(sizeof(handle) == sizeof(gw_cu_ipc_handle), "as large as a handle");

static std::recursive_mutex lock;
static std::map<uint64_t, mapping> mappings; /* by first address */
static std::map<uint64_t, size_t> reserved;
static std::map<gw_cu_memory, memory> memories;
static thread_local int depth, current; /* contexts pushed; the device of the last */
static thread_local int capture_mode;

#define TURN std::lock_guard<std::recursive_mutex> turn(lock)

static size_t whole_pages(size_t n)
{
	return (n + PAGE - 1) / PAGE * PAGE;
}

/* Maps the descriptor's pages with one behind them that faults; returns where its last `bytes` begin. */
static uint64_t map_guarded(int fd, size_t bytes)
{
	size_t pages = whole_pages(bytes);
	uint8_t *p = (uint8_t *)mmap(nullptr, pages + PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	if (p == MAP_FAILED || mmap(p, pages, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, fd, 0) == MAP_FAILED)
		abort();
	return (uint64_t)p + pages - bytes;
}

static void unmap_guarded(uint64_t at, size_t bytes)
{
	size_t pages = whole_pages(bytes);

	munmap((void *)(at + bytes - pages), pages + PAGE);
}

static int new_memfd(size_t bytes)
{
	int fd = memfd_create("device", MFD_CLOEXEC);

	if (fd < 0 || ftruncate(fd, (off_t)whole_pages(bytes)))
		abort();
	return fd;
}

static std::map<uint64_t, mapping>::iterator find(uint64_t p)
{
	auto it = mappings.upper_bound(p);

	if (it == mappings.begin())
		return mappings.end();
	--it;
	return p - it->first < it->second.bytes ? it : mappings.end();
}

/* Lets the host touch the memory of cuMemAlloc, for a copy or a kernel, or hides it again. */
static void reveal_memory(bool reveals)
{
	if (!fake.hides_memory)
		return;
	for (const auto &[at, m] : mappings)
		if (m.fd >= 0 && mprotect((void *)(at / PAGE * PAGE), whole_pages(m.bytes), reveals ? PROT_READ | PROT_WRITE : PROT_NONE))
			abort();
}

/* What a call that allocates anything returns, unless it is wrong in itself. */
static int allocation()
{
	if (fake.sticky)
		return fake.sticky;
	return fake.failing_allocation && !--fake.failing_allocation ? GW_CU_OUT_OF_MEMORY : 0;
}

#include "streams.hh"
#include "wrong.hh"

#include "finding.hh"

/* Allocations, mappings, streams and events that are left. */
static inline size_t fake_memory()
{
	return mappings.size() + reserved.size() + memories.size() + streams.size() + events.size();
}

extern "C" {

/* Like the real one it makes its device files, whether they are there or not, asks a program to do so, and names its threads
 * in /proc, without which it gives up. */
static int fake_init(unsigned)
{
	std::string name = "/proc/self/task/" + std::to_string(gettid()) + "/comm";
	int fd = open(name.c_str(), O_WRONLY | O_CLOEXEC);
	pid_t child = fork();

	if (!child) {
		execl("/nowhere/nvidia-modprobe", "nvidia-modprobe", nullptr);
		_exit(1);
	}
	(void)waitpid(child, nullptr, 0);
	(void)mknod("/nowhere/nvidiactl", S_IFCHR | 0666, 0);
	(void)!chown("/nowhere/nvidiactl", 0, 0);
	(void)kill(getpid(), 0);
	return fd < 0 || close(fd) ? OPERATING_SYSTEM : 0;
}

static int fake_driver_version(int *version)
{
	*version = fake.version;
	return 0;
}

static int fake_error_text(int error, const char **text)
{
	*text = error == GW_CU_OUT_OF_MEMORY ? "out of memory"
		: error == INVALID_CONTEXT   ? "invalid device context"
					     : "made to fail";
	return 0;
}

static int fake_device_count(int *n)
{
	const char *fewer = getenv("FAKE_CUDA_GPUS");

	*n = fewer ? atoi(fewer) : TEST_DEVICES;
	return 0;
}

static int fake_device_name(char *name, int bytes, int device)
{
	return snprintf(name, (size_t)bytes, "Emulated GPU %d", device - 10) >= bytes;
}

static int fake_device_memory(size_t *bytes, int)
{
	*bytes = fake.memory_bytes;
	return 0;
}

static int fake_device_attribute(int *out, int attribute, int)
{
	const char *given = getenv("FAKE_CUDA_CAPABILITY");
	const int capability = given ? (int)strtol(given, nullptr, 10) : 90;

	*out = attribute == GW_CU_MULTIPROCESSORS    ? MULTIPROCESSORS
	       : attribute == GW_CU_HAS_POOLS	     ? fake.has_pools
	       : attribute == GW_CU_CAPABILITY_MAJOR ? capability / 10
						     : capability % 10;
	return 0;
}

static int fake_device_get(int *device, int ordinal)
{
	*device = ordinal + 10;
	return ordinal < 0 || ordinal >= TEST_DEVICES;
}

static int fake_device_uuid(struct gw_cu_uuid *uuid, int device)
{
	memset(uuid->b, device, sizeof uuid->b);
	return device < 10;
}

static int fake_context_retain(gw_cu_context *context, int device)
{
	TURN;
	fake.contexts++;
	*context = (gw_cu_context)(uintptr_t)device;
	return device < 10;
}

static int fake_context_release(int)
{
	TURN;
	if (!--fake.contexts)
		fake.sticky = 0;
	return 0;
}

static int fake_context_push(gw_cu_context context)
{
	depth++;
	current = (int)(uintptr_t)context - 10;
	return !context;
}

static int fake_context_pop(gw_cu_context *)
{
	depth--;
	return depth < 0;
}

/* Without nvcc the image is empty, which is as good here. */
static int fake_module_load(gw_cu_module *module, const void *)
{
	TURN;
	if (fake.no_binary)
		return fake.no_binary;
	if (is_wrong("module"))
		return GW_CU_NO_BINARY;
	if (int err = allocation())
		return err;
	fake.modules++;
	*module = (gw_cu_module)&fake;
	return !depth;
}

static int fake_module_unload(gw_cu_module)
{
	TURN;
	fake.modules--;
	return 0;
}

static int fake_module_function(gw_cu_function *f, gw_cu_module, const char *name)
{
	*f = (gw_cu_function)name;
	return strncmp(name, "gw_kernel_", 10) != 0;
}

static int fake_alloc(gw_cu_ptr *p, size_t bytes)
{
	/* What the driver aligns to 256 bytes is here aligned to 8, so that it ends at the page that faults. */
	size_t n = (bytes + 7) / 8 * 8;
	int fd;

	TURN;
	if (!depth || !bytes)
		return INVALID;
	if (fake.is_capturing && capture_mode != GW_CU_CAPTURE_RELAXED)
		return CAPTURE_UNSUPPORTED;
	if (int err = allocation())
		return err;
	if (bytes >= fake.no_room_for || fake.used + n > fake.memory_bytes)
		return GW_CU_OUT_OF_MEMORY;
	fake.most_used = std::max(fake.most_used, fake.used += n);
	counted()->most_used = std::max(counted()->most_used.load(), count(&counts::used, n));
	fd = new_memfd(n);
	*p = map_guarded(fd, n);
	memset((void *)*p, 0xcd, n);
	mappings[*p] = {n, current, fd, 0, 0, 0};
	reveal_memory(false);
	return 0;
}

static int fake_alloc_in_order(gw_cu_ptr *p, size_t bytes, gw_cu_stream on)
{
	TURN;
	return fake.has_pools && streams.count(on) ? fake_alloc(p, bytes) : INVALID;
}

/* Work that is pending on the memory faults. */
static int unmap_allocation(gw_cu_ptr p)
{
	auto it = mappings.find(p);

	if (!depth || it == mappings.end() || it->second.fd < 0) {
		misuse("memory was freed without a context, or had not been allocated");
		return INVALID;
	}
	count(&counts::used, -it->second.bytes);
	fake.used -= it->second.bytes;
	unmap_guarded(p, it->second.bytes);
	close(it->second.fd);
	mappings.erase(it);
	return fake.sticky;
}

/* It may wait for the device, so it counts as a wait, although it does not wait here. */
static int fake_release(gw_cu_ptr p)
{
	TURN;
	count(&counts::waits, 1);
	fake.device_waits++;
	return unmap_allocation(p);
}

/* After a fault the stream runs nothing, and the memory goes at once, as it would with the context. */
static int fake_release_in_order(gw_cu_ptr p, gw_cu_stream on)
{
	TURN;
	if (!fake.has_pools || !mappings.count(p))
		return INVALID;
	return fake.sticky ? unmap_allocation(p) : enqueue(on, {[=] { unmap_allocation(p); }, nullptr, 0});
}

static int fake_memory_left(size_t *left, size_t *all)
{
	TURN;
	*all = fake.memory_bytes;
	*left = fake.memory_bytes - std::min(fake.used, fake.memory_bytes);
	return depth ? fake.sticky : INVALID_CONTEXT;
}

static int fake_capture_mode_swap(int *mode)
{
	std::swap(*mode, capture_mode);
	return 0;
}

/* --- memory of other processes --- */

static int fake_pointer_attribute(void *out, int attribute, gw_cu_ptr p)
{
	TURN;
	auto it = find(p);

	if (it == mappings.end())
		return INVALID;
	*(int *)out = attribute == GW_CU_ORDINAL_OF ? it->second.device : it->second.fd >= 0;
	return 0;
}

static int fake_address_range(gw_cu_ptr *base, size_t *bytes, gw_cu_ptr p)
{
	TURN;
	auto it = find(p);

	if (it == mappings.end())
		return NOT_FOUND;
	*base = it->first;
	*bytes = it->second.bytes;
	return 0;
}

static int fake_ipc_get(struct gw_cu_ipc_handle *out, gw_cu_ptr p)
{
	TURN;
	auto it = mappings.find(p);
	handle h = {};

	if (it == mappings.end() || it->second.fd < 0)
		return INVALID;
	h.owner = (uint64_t)getpid() << 32 | (unsigned)it->second.fd;
	h.device = it->second.device;
	h.bytes = it->second.bytes;
	memcpy(out, &h, sizeof h);
	return 0;
}

static int fake_ipc_open(gw_cu_ptr *p, struct gw_cu_ipc_handle handle_bytes, unsigned flags)
{
	std::string path;
	struct stat s;
	handle h;
	int fd;

	TURN;
	memcpy(&h, &handle_bytes, sizeof h);
	if (h.owner >> 32 == (uint64_t)getpid() || !depth || flags != GW_CU_LAZY_PEERS)
		return INVALID_CONTEXT;
	for (auto &m : mappings)
		if (m.second.opened && m.second.handle == h.owner) {
			m.second.opened++;
			*p = m.first;
			return 0;
		}
	path = "/proc/" + std::to_string(h.owner >> 32) + "/fd/" + std::to_string((uint32_t)h.owner);
	fd = open(path.c_str(), O_RDWR | O_CLOEXEC);
	if (fd < 0 || fstat(fd, &s) || (size_t)s.st_size != whole_pages(h.bytes)) {
		if (fd >= 0)
			close(fd);
		return INVALID_CONTEXT;
	}
	*p = map_guarded(fd, h.bytes);
	close(fd);
	mappings[*p] = {h.bytes, (int)h.device, -1, 0, 1, h.owner};
	return 0;
}

static int fake_ipc_close(gw_cu_ptr p)
{
	TURN;
	auto it = mappings.find(p);

	if (it == mappings.end() || !it->second.opened)
		return INVALID;
	if (--it->second.opened)
		return 0;
	unmap_guarded(p, it->second.bytes);
	mappings.erase(it);
	return 0;
}

/* For engines; the row makes no such memory. */
static int fake_memory_create(gw_cu_memory *m, size_t bytes, const struct gw_cu_properties *p, unsigned long long)
{
	static gw_cu_memory next = 1;

	TURN;
	if (!bytes || bytes % PAGE || p->location.type != GW_CU_IS_DEVICE || p->location.id >= TEST_DEVICES)
		return INVALID;
	*m = next++;
	memories[*m] = {new_memfd(bytes), bytes, p->location.id, p->handle_types == GW_CU_BY_DESCRIPTOR, 1};
	return lseek(memories[*m].fd, p->location.id, SEEK_SET) < 0;
}

static int fake_memory_of(gw_cu_memory *m, void *address)
{
	TURN;
	auto it = find((uint64_t)address);

	if (it == mappings.end() || !it->second.of)
		return INVALID;
	*m = it->second.of;
	memories[*m].held++;
	return 0;
}

static int fake_memory_release(gw_cu_memory m)
{
	TURN;
	auto it = memories.find(m);

	if (it == memories.end())
		return INVALID;
	if (--it->second.held)
		return 0;
	close(it->second.fd);
	memories.erase(it);
	return 0;
}

static int fake_memory_export(void *out, gw_cu_memory m, int type, unsigned long long)
{
	TURN;
	auto it = memories.find(m);

	if (it == memories.end() || type != GW_CU_BY_DESCRIPTOR || !it->second.exported)
		return INVALID;
	*(int *)out = fcntl(it->second.fd, F_DUPFD_CLOEXEC, 0);
	return 0;
}

static int fake_memory_import(gw_cu_memory *m, void *fd, int type)
{
	struct gw_cu_properties p = {};
	int copy = fcntl((int)(intptr_t)fd, F_DUPFD_CLOEXEC, 0);
	struct stat s;

	TURN;
	if (copy < 0 || fstat(copy, &s) || !s.st_size || type != GW_CU_BY_DESCRIPTOR)
		return INVALID;
	p.location = {GW_CU_IS_DEVICE, (int)lseek(copy, 0, SEEK_CUR)};
	if (fake_memory_create(m, (size_t)s.st_size, &p, 0))
		return INVALID;
	close(memories[*m].fd);
	memories[*m].fd = copy;
	return 0;
}

static int fake_memory_properties(struct gw_cu_properties *out, gw_cu_memory m)
{
	TURN;
	auto it = memories.find(m);

	if (it == memories.end())
		return INVALID;
	*out = {};
	out->location = {GW_CU_IS_DEVICE, it->second.device};
	return 0;
}

static int fake_range_reserve(gw_cu_ptr *p, size_t bytes, size_t, gw_cu_ptr, unsigned long long)
{
	void *at = mmap(nullptr, bytes + PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	TURN;
	if (at == MAP_FAILED || bytes % PAGE)
		return INVALID;
	*p = (gw_cu_ptr)at;
	reserved[*p] = bytes;
	return 0;
}

static int fake_range_free(gw_cu_ptr p, size_t bytes)
{
	TURN;
	if (!reserved.count(p) || reserved[p] != bytes)
		return INVALID;
	munmap((void *)p, bytes + PAGE);
	reserved.erase(p);
	return 0;
}

static int fake_range_map(gw_cu_ptr p, size_t bytes, size_t offset, gw_cu_memory m, unsigned long long)
{
	TURN;
	auto it = memories.find(m);

	if (it == memories.end() || offset || bytes > it->second.bytes || bytes % PAGE || find(p) != mappings.end() ||
	    mmap((void *)p, bytes, PROT_NONE, MAP_SHARED | MAP_FIXED, it->second.fd, 0) == MAP_FAILED)
		return INVALID;
	it->second.held++;
	mappings[p] = {bytes, it->second.device, -1, m, 0, 0};
	return 0;
}

static int fake_range_unmap(gw_cu_ptr p, size_t bytes)
{
	TURN;
	for (gw_cu_ptr at = p; at < p + bytes;) {
		auto it = mappings.find(at);

		if (it == mappings.end() || !it->second.of)
			return INVALID;
		at += it->second.bytes;
		fake_memory_release(it->second.of);
		mappings.erase(it);
	}
	return mmap((void *)p, bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == MAP_FAILED;
}

static int fake_range_access(gw_cu_ptr p, size_t bytes, const struct gw_cu_access *a, size_t n)
{
	return n != 1 || a->how != GW_CU_READ_WRITE || mprotect((void *)p, bytes, PROT_READ | PROT_WRITE);
}

} // extern "C"

/* --- kernels --- */

/* The driver copies a kernel's arguments at the launch. */
template <class... T, size_t... I>
static std::function<void()> bound(void (*kernel)(T...), void **arguments, std::index_sequence<I...>)
{
	return std::bind(kernel, argument<T>(arguments, I)...);
}

template <class... T> static std::function<void()> bound(void (*kernel)(T...), void **arguments)
{
	return bound(kernel, arguments, std::index_sequence_for<T...>());
}

static std::function<void()> bound_by_name(const std::string &name, void **arguments)
{
#define KERNEL(k)                                                                                                      \
	if (name == #k)                                                                                                \
		return bound(k, arguments);
	KERNEL(gw_kernel_write)
	KERNEL(gw_kernel_check)
	KERNEL(gw_kernel_print)
	KERNEL(gw_kernel_print_columns)
	KERNEL(gw_kernel_print_layout)
	KERNEL(gw_kernel_gather)
	KERNEL(gw_kernel_gather_layout)
	KERNEL(gw_kernel_gather_many)
	KERNEL(gw_kernel_survey)
	KERNEL(gw_kernel_decode)
	KERNEL(gw_kernel_sum_kept)
	KERNEL(gw_kernel_check_kept)
	KERNEL(gw_kernel_write_kept)
	KERNEL(gw_kernel_find)
	KERNEL(gw_kernel_peaks)
	KERNEL(gw_kernel_prefetch)
#undef KERNEL
	abort();
}

extern "C" {

static int fake_launch(gw_cu_function f, unsigned gx, unsigned gy, unsigned gz, unsigned bx, unsigned by, unsigned bz,
		       unsigned shared, gw_cu_stream on, void **arguments, void **extra)
{
	std::function<void()> kernel = bound_by_name((const char *)f, arguments);
	auto run = [=] {
		if (fake.faulting_kernel && !--fake.faulting_kernel)
			fake.sticky = ILLEGAL_ADDRESS;
		else /* Kernels stride over what the grid does not cover. */
			emu::launch(gx < 3 ? gx : 3, bx, ++fake.seed, kernel);
		if (fake.after_kernel)
			fake.after_kernel((const char *)f);
	};

	TURN;
	if (!gx || gy != 1 || gz != 1 || by != 1 || bz != 1 || shared || extra)
		return INVALID;
	count(&counts::launches, 1);
	return fake.fail_launch ? LAUNCH_FAILED
				: enqueue(on, with_host_memory((const char *)f, spoilt((const char *)f, run, arguments), arguments));
}

} // extern "C"

/* As the row wants it. */
static inline struct gw_cu_driver fake_driver()
{
	struct gw_cu_driver d = {};

#define X(name, symbol, arguments) d.name = fake_##name;
	GW_CU_FUNCTIONS(X)
#undef X
	return d;
}

#endif
