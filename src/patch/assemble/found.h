/*
 * The changes of a part as a GPU has found them (gpu/find.h), and what that GPU knows of the part's old bits.
 *
 * The GPU cuts a part into units, and compares them in words of 2 bytes, whatever their dtype. Each word that differs
 * gives an entry, which has the word's number in its upper half and its new bits in the lower. A unit's entries rise.
 */
#ifndef GW_PATCH_FOUND_H
#define GW_PATCH_FOUND_H

#include <stddef.h>
#include <stdint.h>

struct gw_box;
struct gw_slab;

enum { GW_FOUND_BLOCK_SIDE = 128 };

struct gw_found_unit {
	uint32_t first, entries;
};

struct gw_found {
	const struct gw_found_unit *units; /* NULL if nothing has been found */
	const uint32_t *entries;
	uint32_t unit_count;
	uint32_t first_word,
		words;	   /* These words of each unit are the part's. Others are those of its scales or values. */
	uint32_t columns;  /* If it is not 0, the part is a matrix of bytes, and its units are square blocks. */
	int has_read_bits; /* The GPU has read the host's copy, so the checksum vouches for that too. */
	uint64_t checksum; /* gw_checksum of the new bits */
	uint64_t print_change[2]; /* what the part's fingerprint gains, if it has a place */
	uint64_t tag;		  /* what gw_previous.tag becomes if the version is published */
};

/* Unit i of a part is unit first + i / run * pitch + i % run of its tensor's fingerprint, and has 1 << shift bytes.
 * `run` is 0 for a box that is no such matrix. */
struct gw_found_place {
	uint64_t first, pitch;
	uint32_t run, shift;
};

/* The old bits of a part. */
struct gw_previous {
	uint8_t *bits;
	uint64_t bytes;
	struct gw_slab *slab;
	struct gw_found_place place;
	uint64_t cache_serial, cache_offset; /* where the GPU keeps them */
	uint64_t tag;			     /* the GPU's hash of `bits`, or 0 if it is not known */
	struct gw_found found;
};

/* Columns with room for gw_found_most changes. */
struct gw_found_changes {
	size_t n;
	uint32_t *at;
	uint8_t *old_bits, *new_bits;
};

struct gw_found_place gw_found_place_of(const struct gw_box *box, unsigned width);
size_t gw_found_most(const struct gw_previous *p, unsigned width);
/* Writes the changes of elements of that width in rising order. GW_EDEVICE if the entries make no sense. */
int gw_found_expand(const struct gw_previous *p, unsigned width, struct gw_found_changes *out);

#endif
