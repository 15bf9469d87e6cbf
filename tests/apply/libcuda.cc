/*
 * driver.h as a libcuda.so.1: real processes find it by LD_LIBRARY_PATH, and take it for a machine with two GPUs.
 */
#define GW_EMU_UNCHECKED
#include "driver.h"

#define EXPORTED(symbol, function)                                                                                     \
	__asm__(symbol) __attribute__((alias(#function), visibility("default")))

/* FAKE_CUDA_MEMORY sets the bytes of a device. */
static const char *const memory_bytes = getenv("FAKE_CUDA_MEMORY");
static const size_t set_memory = fake.memory_bytes = memory_bytes ? strtoull(memory_bytes, nullptr, 0) : 1 << 28;

extern "C" {

#define X(name, symbol, arguments) int exported_##name arguments EXPORTED(symbol, fake_##name);
GW_CU_FUNCTIONS(X)
#undef X

int exported_memory_create(gw_cu_memory *m, size_t bytes, const struct gw_cu_properties *p, unsigned long long flags)
	EXPORTED("cuMemCreate", fake_memory_create);

__attribute__((visibility("default"))) int cuMemcpyHtoD_v2(gw_cu_ptr to, const void *from, size_t bytes)
{
	memcpy((void *)to, from, bytes);
	return fake.sticky;
}

__attribute__((visibility("default"))) int cuMemcpyDtoH_v2(void *to, gw_cu_ptr from, size_t bytes)
{
	memcpy(to, (const void *)from, bytes);
	return fake.sticky;
}

/* What tests/bench/gpu.c asks for. */
__attribute__((visibility("default"))) int cuMemsetD32Async(gw_cu_ptr at, unsigned value, size_t words, gw_cu_stream on)
{
	TURN;
	return enqueue(on, {[=] { std::fill_n((unsigned *)at, words, value); }, nullptr, 0});
}

__attribute__((visibility("default"))) int cuMemcpyDtoDAsync_v2(gw_cu_ptr to, gw_cu_ptr from, size_t bytes, gw_cu_stream on)
{
	TURN;
	return enqueue(on, {[=] { memmove((void *)to, (const void *)from, bytes); }, nullptr, 0});
}

} // extern "C"
