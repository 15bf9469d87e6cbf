#define ZSTD_STATIC_LINKING_ONLY /* for the name of one parameter; only stable functions are called */
#include "patch/codec/planes.h"

#include <string.h>

#include "base/num.h"

enum {
	GROUP = 32, /* elements per inner loop; compilers vectorise a fixed count even at -O2 */
	PROBES = 4096,
	PROBE_SLOT_BITS = 13,
	PROBE_REPEATS = 2, /* the number of equal probes from which a search is tried */
	SEARCH_LEVEL = 3,
	SEARCH_STRIDE = 4096, /* bytes between the positions that the entropy-only pass tries to match */
};

static inline __attribute__((always_inline)) void split(const uint8_t *restrict in, size_t count, unsigned width,
							uint8_t *restrict out)
{
	size_t i = 0;

	for (; i + GROUP <= count; i += GROUP) {
		uint8_t group[8][GROUP]; /* the compiler cannot tell that the planes in `out` do not overlap */

		for (size_t j = 0; j < GROUP; j++) {
#pragma GCC unroll 8
			for (unsigned b = 0; b < width; b++)
				group[b][j] = in[(i + j) * width + b];
		}
#pragma GCC unroll 8
		for (unsigned b = 0; b < width; b++)
			memcpy(out + b * count + i, group[b], GROUP);
	}
	for (; i < count; i++)
		for (unsigned b = 0; b < width; b++)
			out[b * count + i] = in[i * width + b];
}

static inline __attribute__((always_inline)) void join(const uint8_t *restrict in, size_t count, unsigned width,
						       uint8_t *restrict out)
{
	size_t i = 0;

	for (; i + GROUP <= count; i += GROUP)
		for (size_t j = 0; j < GROUP; j++)
#pragma GCC unroll 8
			for (unsigned b = 0; b < width; b++)
				out[(i + j) * width + b] = in[b * count + i + j];
	for (; i < count; i++)
		for (unsigned b = 0; b < width; b++)
			out[i * width + b] = in[b * count + i];
}

void gw_planes_split(const uint8_t *elements, size_t n, unsigned width, uint8_t *planes)
{
	if (width == 2)
		split(elements, n / 2, 2, planes);
	else if (width == 4)
		split(elements, n / 4, 4, planes);
	else
		split(elements, n / 8, 8, planes);
}

void gw_planes_join(const uint8_t *planes, size_t n, unsigned width, uint8_t *elements)
{
	if (width == 2)
		join(planes, n / 2, 2, elements);
	else if (width == 4)
		join(planes, n / 4, 4, elements);
	else
		join(planes, n / 8, 8, elements);
}

/*
 * A birthday test on strings of at least four elements, one from each of PROBES equal sections. Four bf16 weights have
 * about 40 bits of entropy, so two such strings are almost never equal. If 1 MiB of them is the same half twice, about
 * 12 equal pairs are found, whatever the distance between the copies.
 */
int gw_planes_may_repeat(const uint8_t *elements, size_t n, unsigned width)
{
	const uint64_t odd = 0x9e3779b97f4a7c15;
	const size_t words = width < 2 ? 1 : width / 2;
	uint32_t seen[1 << PROBE_SLOT_BITS] = {0};
	uint64_t jitter = 0;
	unsigned repeats = 0;
	size_t section;

	if (n / width < (size_t)4 * PROBES)
		return 1;
	section = (n - 8 * words) / width / PROBES;
	for (size_t i = 0; i < PROBES; i++) {
		const uint8_t *p;
		uint64_t hash = 1;
		uint32_t *slot;

		jitter = jitter * 6364136223846793005U + odd;
		p = elements + (i * section + ((jitter >> 32) * section >> 32)) * width;
		for (size_t w = 0; w < words; w++) {
			hash = (hash ^ gw_le64(p + 8 * w)) * odd;
			hash = (hash ^ hash >> 32) * odd;
		}
		slot = &seen[hash >> (64 - PROBE_SLOT_BITS)];
		repeats += *slot == (uint32_t)(hash >> 16);
		*slot = (uint32_t)(hash >> 16);
	}
	return repeats >= PROBE_REPEATS;
}

size_t gw_planes_code_entropy(ZSTD_CCtx *zstd, const uint8_t *planes, size_t n, unsigned width, void *out, size_t room)
{
	ZSTD_outBuffer to = {out, room, 0};

	/* Short matches in the exponents cost more than the literals they replace, so the search is made as weak as
	 * possible. A stride turns Huffman coding off unless the library accepts the request to keep it. */
	(void)ZSTD_CCtx_reset(zstd, ZSTD_reset_session_and_parameters);
	(void)ZSTD_CCtx_setParameter(zstd, ZSTD_c_compressionLevel, 1);
	(void)ZSTD_CCtx_setParameter(zstd, ZSTD_c_hashLog, 6);
	(void)ZSTD_CCtx_setParameter(zstd, ZSTD_c_minMatch, 7);
	if (!ZSTD_isError(ZSTD_CCtx_setParameter(zstd, ZSTD_c_literalCompressionMode, 1)))
		(void)ZSTD_CCtx_setParameter(zstd, ZSTD_c_targetLength, SEARCH_STRIDE);
	(void)ZSTD_CCtx_setPledgedSrcSize(zstd, n);
	/* Flushing ends the block, so that no Huffman table has to serve two planes. */
	for (unsigned b = 0; b < width; b++) {
		ZSTD_inBuffer from = {planes + b * (n / width), n / width, 0};

		if (ZSTD_compressStream2(zstd, &to, &from, b + 1 < width ? ZSTD_e_flush : ZSTD_e_end))
			return 0;
	}
	return to.pos;
}

size_t gw_planes_code_repeats(ZSTD_CCtx *zstd, const uint8_t *planes, size_t n, void *out, size_t room)
{
	size_t size;

	(void)ZSTD_CCtx_reset(zstd, ZSTD_reset_session_and_parameters);
	(void)ZSTD_CCtx_setParameter(zstd, ZSTD_c_compressionLevel, SEARCH_LEVEL);
	size = ZSTD_compress2(zstd, out, room, planes, n);
	return ZSTD_isError(size) ? 0 : size;
}
