/*
 * Compression of bytes that have no base: whole tensors, files, and tiles in which most elements changed. The result is
 * one zstd frame of the byte planes (proto/PATCH.md, "Bodies"). It depends only on the input and the version of
 * libzstd.
 */
#ifndef GW_PATCH_PLANES_H
#define GW_PATCH_PLANES_H

#include <stddef.h>
#include <stdint.h>
#include <zstd.h>

/* Reorders n bytes, which are elements of 2, 4 or 8 bytes, so that the lowest byte of every element comes first. */
void gw_planes_split(const uint8_t *elements, size_t n, unsigned width, uint8_t *planes);
void gw_planes_join(const uint8_t *planes, size_t n, unsigned width, uint8_t *elements);

/* Estimates from a sample whether a search for repeated strings can pay. It cannot in trained weights. */
int gw_planes_may_repeat(const uint8_t *elements, size_t n, unsigned width);

/* Both return the size of the frame, or 0 if it needs more than `room` bytes. The first only entropy-codes each plane.
 * The second also searches for repeated strings, which takes about six times as long. */
size_t gw_planes_code_entropy(ZSTD_CCtx *zstd, const uint8_t *planes, size_t n, unsigned width, void *out, size_t room);
size_t gw_planes_code_repeats(ZSTD_CCtx *zstd, const uint8_t *planes, size_t n, void *out, size_t room);

#endif
