#include "patch/codec/compact.h"

#include <stdlib.h>
#include <string.h>
#include <zstd.h>

#include "base/err.h"
#include "patch/codec/patch.h"

enum {
	LEVEL = 6,
	GROWTH_MAX = 16, /* A small file must not make its reader allocate much. */
};

static int may_expand(uint64_t frame_bytes, uint64_t n)
{
	return n > frame_bytes && n <= GW_PATCH_TABLES_MAX && n <= frame_bytes * GROWTH_MAX;
}

int gw_compact_pack(uint8_t *tables, size_t *n)
{
	size_t cap = ZSTD_compressBound(*n);
	uint8_t *frame = malloc(cap);
	size_t got = frame ? ZSTD_compress(frame, cap, tables, *n, LEVEL) : 0;
	int packed = !frame || ZSTD_isError(got) ? GW_ENOMEM : may_expand(got, *n);

	if (packed == 1) {
		memcpy(tables, frame, got);
		*n = got;
	}
	free(frame);
	return packed;
}

int gw_compact_unpack(const uint8_t *frame, size_t frame_bytes, uint8_t **tables, size_t *n)
{
	unsigned long long size = ZSTD_getFrameContentSize(frame, frame_bytes);

	if (!may_expand(frame_bytes, size) || ZSTD_findFrameCompressedSize(frame, frame_bytes) != frame_bytes)
		return GW_EMALFORMED;
	*n = (size_t)size;
	*tables = malloc(*n);
	if (!*tables)
		return GW_ENOMEM;
	return ZSTD_decompress(*tables, *n, frame, frame_bytes) == *n ? 0 : GW_EMALFORMED;
}
