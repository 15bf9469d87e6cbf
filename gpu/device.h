/*
 * What every kernel includes first: CUDA, or its emulation on the CPU where GW_EMU is defined (gpu/emu.h). Kernels
 * touch memory, shared memory too, through these and CUDA's atomics alone; on a device gw_ld and gw_st are plain loads
 * and stores, and gw_ld_relaxed may meet atomics (a volatile load is a relaxed one: PTX ISA, ld.volatile).
 */
#ifndef GW_GPU_DEVICE_H
#define GW_GPU_DEVICE_H

#include <stddef.h>
#include <stdint.h>

#ifdef GW_EMU
#include "gpu/emu.h"
#define GW_DEVICE static inline
#define GW_RARE static inline
#define GW_UNROLL(times)
#else
#define GW_DEVICE static __device__ __forceinline__
#define GW_RARE static __device__ __noinline__
#define GW_PRAGMA(text) _Pragma(#text)
#define GW_UNROLL(times) GW_PRAGMA(unroll times) /* Without a number, the loop is unrolled wholly. */
#endif

template <class T> GW_DEVICE T gw_ld(const T *p)
{
#ifdef GW_EMU
	emu::touch(p, sizeof *p, emu::READ);
#endif
	return *p;
}

template <class T> GW_DEVICE T gw_ld_relaxed(const T *p)
{
#ifdef GW_EMU
	emu::touch(p, sizeof *p, emu::RELAXED_READ);
#endif
	return *(const volatile T *)p;
}

template <class T> GW_DEVICE void gw_st(T *p, T v)
{
#ifdef GW_EMU
	emu::touch(p, sizeof *p, emu::WRITE);
#endif
	*p = v;
}

/* The widest access there is. */
struct alignas(16) gw_wide {
	uint64_t v[2];
};

/* A structure of whole words. */
template <class T> GW_DEVICE T load_words(const T *p)
{
	uint64_t words[sizeof(T) / 8];
	T v;

	static_assert(sizeof(T) % 8 == 0, "whole words");
	for (unsigned i = 0; i < sizeof(T) / 8; i++)
		words[i] = gw_ld((const uint64_t *)p + i);
	memcpy(&v, words, sizeof v);
	return v;
}

/* For a structure that would take too many registers. Only the emulator makes the loads here, which checks them. */
template <class T> GW_DEVICE const T &in_memory(const T *p)
{
	(void)gw_ld((const uint8_t *)p);
	(void)gw_ld((const uint8_t *)p + sizeof(T) - 1);
	return *p;
}

template <class T> GW_DEVICE void store_words(T *p, const T &v)
{
	uint64_t words[sizeof(T) / 8];

	static_assert(sizeof(T) % 8 == 0, "whole words");
	memcpy(words, &v, sizeof v);
	for (unsigned i = 0; i < sizeof(T) / 8; i++)
		gw_st((uint64_t *)p + i, words[i]);
}

/* proto/FINGERPRINT.md: S(seed, n). */
GW_DEVICE uint64_t print_key(uint64_t seed, uint64_t n)
{
	uint64_t z = seed + (n + 1) * 0x9e3779b97f4a7c15ull;

	z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9ull;
	z = (z ^ (z >> 27)) * 0x94d049bb133111ebull;
	return (z ^ (z >> 31)) | 1;
}

/* An element at any address: at a multiple of its width in one access, else by bytes. */
template <class T> GW_DEVICE T load_any(uint64_t at)
{
	T v = 0;

	if (at % sizeof(T) == 0)
		return gw_ld((const T *)at);
	for (unsigned i = 0; i < sizeof(T); i++)
		v = (T)(v | (T)((T)gw_ld((const uint8_t *)at + i) << 8 * i));
	return v;
}

template <class T> GW_DEVICE void store_any(uint64_t at, T v)
{
	if (at % sizeof(T) == 0) {
		gw_st((T *)at, v);
		return;
	}
	for (unsigned i = 0; i < sizeof(T); i++)
		gw_st((uint8_t *)at + i, (uint8_t)(v >> 8 * i));
}

#endif
