#include "base/arena.h"

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

/* An arena that has handed out as much as a large chunk goes on with those. Only they are recycled. */
enum { CHUNK_BYTES = 64 * 1024, LARGE_CHUNK_BYTES = 1024 * 1024 };

struct gw_arena_chunk {
	struct gw_arena_chunk *next;
	size_t at, cap;
	_Alignas(max_align_t) unsigned char bytes[];
};

void gw_arena_init(struct gw_arena *a, size_t max)
{
	a->chunks = a->spare = NULL;
	a->used = 0;
	a->max = max;
}

static struct gw_arena_chunk *chunk_new(struct gw_arena *a, size_t need)
{
	const size_t usual = a->spare || a->used >= LARGE_CHUNK_BYTES ? LARGE_CHUNK_BYTES : CHUNK_BYTES;
	size_t cap = need > usual ? need : usual;
	struct gw_arena_chunk *c;

	if (cap > SIZE_MAX - sizeof *c)
		return NULL;
	c = cap == LARGE_CHUNK_BYTES ? a->spare : NULL;
	if (c)
		a->spare = c->next;
	else
		c = malloc(sizeof *c + cap);
	if (c) {
		c->at = 0;
		c->cap = cap;
	}
	return c;
}

void *gw_arena_take(struct gw_arena *a, size_t n)
{
	const size_t align = _Alignof(max_align_t);
	struct gw_arena_chunk *c = a->chunks;
	void *p;

	if (n > a->max || n > SIZE_MAX - align)
		return NULL;
	n = n ? (n + align - 1) / align * align : align;
	if (a->used > a->max || n > a->max - a->used)
		return NULL;
	if (!c || n > c->cap - c->at) {
		c = chunk_new(a, n);
		if (!c)
			return NULL;
		c->next = a->chunks;
		a->chunks = c;
	}
	p = c->bytes + c->at;
	c->at += n;
	a->used += n;
	return p;
}

void *gw_arena_alloc(struct gw_arena *a, size_t n)
{
	void *p = gw_arena_take(a, n);

	return p ? memset(p, 0, n) : NULL;
}

void *gw_arena_array(struct gw_arena *a, size_t count, size_t size)
{
	size_t n;

	return __builtin_mul_overflow(count, size, &n) ? NULL : gw_arena_alloc(a, n);
}

void *gw_arena_copy(struct gw_arena *a, const void *p, size_t n)
{
	char *q = n < SIZE_MAX ? gw_arena_alloc(a, n + 1) : NULL;

	if (q && n)
		memcpy(q, p, n);
	return q;
}

void gw_arena_recycle(struct gw_arena *a)
{
	for (struct gw_arena_chunk *c; (c = a->chunks);) {
		a->chunks = c->next;
		c->next = a->spare;
		if (c->cap == LARGE_CHUNK_BYTES)
			a->spare = c;
		else
			free(c);
	}
	a->used = 0;
}

void gw_arena_reset(struct gw_arena *a)
{
	gw_arena_recycle(a);
	for (struct gw_arena_chunk *c; (c = a->spare); free(c))
		a->spare = c->next;
}

void gw_arena_rewind(struct gw_arena *a)
{
	struct gw_arena_chunk *kept = a->chunks;

	if (!kept || kept->cap != CHUNK_BYTES) {
		gw_arena_reset(a);
		return;
	}
	a->chunks = kept->next;
	gw_arena_reset(a);
	kept->next = NULL;
	kept->at = 0;
	a->chunks = kept;
}
