/*
 * driver.h as a libcuda.so.1: real processes find it by LD_LIBRARY_PATH, and take it for a machine with two GPUs.
 */
#define GW_EMU_UNCHECKED
#include "driver.h"

#include <utility>

#define EXPORTED(symbol, function)                                                                                     \
	__asm__(symbol) __attribute__((alias(#function), visibility("default")))

/* FAKE_CUDA_MEMORY sets the bytes of a device. */
static const char *const memory_bytes = getenv("FAKE_CUDA_MEMORY");
static const size_t set_memory = fake.memory_bytes = memory_bytes ? strtoull(memory_bytes, nullptr, 0) : 1 << 28;

/* With FAKE_CUDA_HIDDEN, the host can reach memory of cuMemAlloc only through the driver. */
static const bool set_hidden = fake.hides_memory = getenv("FAKE_CUDA_HIDDEN");

/*
 * FAKE_CUDA_FAULTS names a directory. A file there that is called PID.KERNEL makes that process fault at the end of
 * its next run of that kernel, and is removed. PID.any matches all kernels. The error is sticky for the rest of the
 * process's life.
 */
static const char *const faults = getenv("FAKE_CUDA_FAULTS");

static void fault_if_asked(const char *kernel)
{
	const std::string prefix = std::string(faults) + "/" + std::to_string(getpid()) + ".";

	if (unlink((prefix + kernel).c_str()) && unlink((prefix + "any").c_str()))
		return;
	fake.sticky = ILLEGAL_ADDRESS;
	fake.contexts++;
}

static const auto set_faults = fake.after_kernel = faults ? fault_if_asked : nullptr;

extern "C" {

#define X(name, symbol, arguments) int exported_##name arguments EXPORTED(symbol, fake_##name);
GW_CU_FUNCTIONS(X)
#undef X

int exported_memory_create(gw_cu_memory *m, size_t bytes, const struct gw_cu_properties *p, unsigned long long flags)
	EXPORTED("cuMemCreate", fake_memory_create);

__attribute__((visibility("default"))) int cuMemcpyHtoD_v2(gw_cu_ptr to, const void *from, size_t bytes)
{
	TURN;
	reveal_memory(true);
	memcpy((void *)to, from, bytes);
	reveal_memory(false);
	return fake.sticky;
}

__attribute__((visibility("default"))) int cuMemcpyDtoH_v2(void *to, gw_cu_ptr from, size_t bytes)
{
	TURN;
	reveal_memory(true);
	memcpy(to, (const void *)from, bytes);
	reveal_memory(false);
	return fake.sticky;
}

/* --- for tests that load this library themselves --- */

__attribute__((visibility("default"))) const counts *fake_cuda_counts()
{
	return counted();
}

__attribute__((visibility("default"))) size_t fake_cuda_pinned_ranges()
{
	TURN;
	return fake.pinned.size();
}

/* The nth allocation from now fails, whatever it allocates. Returns what was left of the previous n. */
__attribute__((visibility("default"))) int fake_cuda_fail_allocation(int nth)
{
	TURN;
	return std::exchange(fake.failing_allocation, nth);
}

__attribute__((visibility("default"))) void fake_cuda_leave_free(size_t bytes)
{
	TURN;
	fake.memory_bytes = fake.used + bytes;
}

} // extern "C"
