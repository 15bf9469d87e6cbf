/*
 * Bytes that are appended, read again and thrown away. The first so many lie in memory, so that the usual case never
 * waits for a disk; the rest in a file that is not synced. Any threads may append, and read what has been appended.
 */
#ifndef GW_PATCH_SCRATCH_H
#define GW_PATCH_SCRATCH_H

#include <stdatomic.h>

#include "base/file.h"

struct gw_scratch {
	struct gw_fs *fs;
	char *path;
	struct gw_file *file;
	uint8_t *memory;
	size_t memory_bytes;
	_Atomic uint64_t end;
};

/* s is zeroed before, and closed also after an error. */
int gw_scratch_open(struct gw_scratch *s, struct gw_fs *fs, const char *dir, const char *name, size_t memory_bytes);
void gw_scratch_close(struct gw_scratch *s);

/* Returns where the next n bytes go. They need not all be written. */
uint64_t gw_scratch_reserve(struct gw_scratch *s, size_t n);
int gw_scratch_write(struct gw_scratch *s, const uint8_t *p, size_t n, uint64_t at);
/* What the caller keeps of bytes that go to `at`, to read them again: what a disk gives back would be signed. */
uint64_t gw_scratch_sum(const struct gw_scratch *s, const uint8_t *p, size_t n, uint64_t at);
/* GW_EIO where they have another sum. */
int gw_scratch_read(const struct gw_scratch *s, uint8_t *p, size_t n, uint64_t at, uint64_t sum);

#endif
