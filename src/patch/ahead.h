/* Memory, asked for ahead of its use. */
#ifndef GW_PATCH_AHEAD_H
#define GW_PATCH_AHEAD_H

#include <stddef.h>
#include <stdint.h>

/*
 * To be called once for each line of 64 bytes that a scan goes through, counted from p, as it does. A line is asked for twice:
 * far ahead from memory into the second-level cache, which can wait for more lines at once, and shortly before its use into the
 * first. Never a fault, also where addresses are nobody's. Always inline: gcc takes away calls of a function that does nothing
 * else.
 */
static inline __attribute__((always_inline)) void gw_ask_ahead(const uint8_t *p, size_t line)
{
	enum { LINE = 64, FAR = 8192, NEAR = 512 };

	__builtin_prefetch((const void *)((uintptr_t)p + line * LINE + FAR), 0, 2);
	__builtin_prefetch((const void *)((uintptr_t)p + line * LINE + NEAR), 0, 3);
}

enum { GW_FAR_AHEAD_BYTES = 8192 };

/* For a loop that reads two streams. They keep a core's queue of misses full, so a second prefetch would only take places in it. */
static inline __attribute__((always_inline)) void gw_ask_far_ahead(const uint8_t *p, ptrdiff_t distance)
{
	__builtin_prefetch((const void *)((uintptr_t)p + (uintptr_t)distance), 0, 2);
}

/*
 * Memory that is asked for while the processor computes something else. Each loop of that work asks for about as many lines in a
 * turn as memory delivers meanwhile, because a core drops the prefetches for which it has no room.
 */
struct gw_prefetch {
	uintptr_t next, end;
};

static inline struct gw_prefetch gw_prefetch_of(const uint8_t *p, size_t bytes)
{
	return (struct gw_prefetch){(uintptr_t)p, (uintptr_t)p + bytes};
}

static inline __attribute__((always_inline)) void gw_prefetch_lines(struct gw_prefetch *f, unsigned lines)
{
	if (f->next >= f->end)
		return;
#pragma GCC unroll 16
	for (size_t i = 0; i < lines; i++)
		__builtin_prefetch((const void *)(f->next + 64 * i), 0, 2);
	f->next += 64 * (size_t)lines;
}

#endif
