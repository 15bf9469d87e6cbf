#include "patch/assemble/scratch.h"

#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "base/publish.h"

int gw_scratch_open(struct gw_scratch *s, struct gw_fs *fs, const char *dir, const char *name, size_t memory_bytes)
{
	s->fs = fs;
	s->path = gw_path_join(dir, name);
	s->memory = malloc(memory_bytes + 1);
	s->memory_bytes = memory_bytes;
	if (!s->path || !s->memory)
		return GW_ENOMEM;
	return gw_fs_open(fs, s->path, GW_OPEN_READ | GW_OPEN_WRITE | GW_OPEN_CREATE | GW_OPEN_PRIVATE, &s->file);
}

void gw_scratch_close(struct gw_scratch *s)
{
	if (s->file) {
		gw_fs_close(s->fs, s->file);
		(void)gw_fs_unlink(s->fs, s->path);
	}
	free(s->path);
	free(s->memory);
}

static size_t in_memory(const struct gw_scratch *s, size_t n, uint64_t at)
{
	return at < s->memory_bytes ? gw_min_u64(n, s->memory_bytes - at) : 0;
}

uint64_t gw_scratch_reserve(struct gw_scratch *s, size_t n)
{
	return atomic_fetch_add(&s->end, n);
}

int gw_scratch_write(struct gw_scratch *s, const uint8_t *p, size_t n, uint64_t at)
{
	size_t front = in_memory(s, n, at);

	if (front)
		memcpy(s->memory + at, p, front);
	return front < n ? gw_fs_pwrite(s->fs, s->file, p + front, n - front, at + front - s->memory_bytes) : 0;
}

uint64_t gw_scratch_sum(const struct gw_scratch *s, const uint8_t *p, size_t n, uint64_t at)
{
	return in_memory(s, n, at) == n ? 0 : gw_siphash13(at, 0, p, n);
}

int gw_scratch_read(const struct gw_scratch *s, uint8_t *p, size_t n, uint64_t at, uint64_t sum)
{
	size_t front = in_memory(s, n, at);
	int err = front < n ? gw_fs_pread(s->fs, s->file, p + front, n - front, at + front - s->memory_bytes) : 0;

	if (front)
		memcpy(p, s->memory + at, front);
	return err || gw_scratch_sum(s, p, n, at) == sum ? err : GW_EIO;
}
