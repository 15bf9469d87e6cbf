/*
 * What host code (C) and kernels (C++) agree on. Kernels are found by name in the module.
 */
#ifndef GW_GPU_KERNELS_H
#define GW_GPU_KERNELS_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif
#include "patch/assemble/found.h"
#include "patch/device/apply.h"
#include "weights/arithmetic.h"
#ifdef __cplusplus
}
#endif

enum {
	GW_KERNEL_THREADS = 256, /* a block; a multiple of 32 */
	GW_KERNEL_DECODE_BLOCKS = 4, /* that share a multiprocessor, which leaves each thread 64 registers */
	GW_KERNEL_BLOCK = 1024,	 /* GW_PRINT_BLOCK: units a block of the fingerprint */
};

/* Checks and swaps add to this, which starts as zeros. */
struct gw_kernel_found {
	unsigned long long old_n, new_n, neither_n;
	unsigned long long inverted_bad; /* of the lowest run << 16 | record, or for kept changes of the lowest address */
};

/* A list, or a part of one. Its rows and their data lie at `list` plus their offsets; the data within [data_at, runs_at). */
struct gw_kernel_list {
	uint64_t list, data_at, runs_at;
	uint64_t mem; /* address of `segments` times struct gw_dev_mem */
	uint32_t first, runs, segments; /* first: the number of its first run in the whole list */
	uint32_t skipped;		/* rows at runs_at that come before that run */
};

/* Where a gather puts the elements [from, from + n) of a window: (r, c) is element r * pitch + c - from at `out`. */
struct gw_kernel_target {
	uint64_t out, from, n, pitch;
	uint64_t odd; /* address of a count that goes up where a unit holds what the layout's codec never writes */
};

/* A window as kernels see it: in units of at most 4 bytes, `units` an element. */
struct gw_kernel_window {
	uint64_t addr; /* of element (0, 0) */
	uint64_t rows, cols, row_pitch, col_pitch;
	uint64_t first,
		row_units;	/* number of the first unit in its tensor; units from one row's start to the next's */
	uint64_t block_seed[2]; /* of the block keys */
	uint32_t unit_width, units;
};

/*
 * A window's layout (patch/device/layout.h). Each batch brings it to the device again, with the part of its tables that the
 * window's coordinates see, so nothing of it is kept.
 */
struct gw_kernel_digit {
	uint64_t radix, stride;
	uint32_t shift, by_shift; /* radix is 1 << shift */
};

struct gw_kernel_axis {
	uint64_t first; /* the window's first coordinate, parts counted */
	uint64_t table; /* device address of that coordinate's entry, or 0 */
	uint32_t along; /* parts of an element that follow each other along this axis */
	uint32_t digits;
	struct gw_kernel_digit digit[GW_LAYOUT_DIGITS_MAX];
};

struct gw_kernel_layout {
	uint32_t parts, part_bits, unit_bits, codec;
	uint64_t xor_bits;
	struct gw_kernel_axis axis[2];
	uint8_t back[256]; /* GW_CODEC_VALUES: unit to part */
};

/* One of the gathers of gw_kernel_gather_many. */
struct gw_kernel_gathering {
	struct gw_kernel_window w;
	struct gw_kernel_target to;
	uint64_t layout; /* address of a struct gw_kernel_layout, or 0 */
};

/* --- tiles (gpu/survey.cu and gpu/decode.cu); numbers as in proto/PATCH.md --- */

enum {
	GW_KERNEL_SLOTS = 2048, /* of a table */
	GW_KERNEL_ESCAPE = 255,
	GW_KERNEL_GAP_SYMBOLS = 224,
	GW_KERNEL_FAR = 17,  /* the first step that has extra bits */
	GW_KERNEL_XOR = 254, /* the step of nibbles that has */
	GW_KERNEL_GAPS = 0,  /* tables */
	GW_KERNEL_STEPS = 1,
	GW_KERNEL_LISTED = 2, /* … and 15 more */
	GW_KERNEL_TABLES = 18,
	GW_KERNEL_ELEMENTS = 262144, /* of a tile */
	GW_KERNEL_GROUPS = GW_KERNEL_ELEMENTS / 32,
	GW_KERNEL_ROW_SHIFT = 36,
	GW_KERNEL_EXPONENTS = 2048,
	GW_KERNEL_TICK = 64,	    /* a unit of time in gw_kernel_model.lasts; a group's listed elements add up to less */
	GW_KERNEL_FINDING_WORK = 2, /* of a step that finds timed changes; any other step counts 1 */
};

struct gw_kernel_plan {
	uint8_t is_float, shift, nibbles;
	uint8_t first_long; /* Steps with lower symbols have no extra bits. */
	uint32_t edge;
};

struct gw_kernel_model {
	struct gw_kernel_plan plan;
	uint32_t slot[GW_KERNEL_TABLES][GW_KERNEL_SLOTS]; /* symbol | which of its slots << 8 | their number << 20 */
	uint32_t has_slots[GW_KERNEL_TABLES][8];	  /* a bit a symbol */
	uint32_t lasts[GW_KERNEL_EXPONENTS];		  /* by exponent: the time of a timed float; 1 for a listed one */
	int8_t extra_bits[256];				  /* of steps; -1: no such symbol */
};

/* Elements that lie by pitches, or if they are integers, by a layout. */
struct gw_kernel_elements {
	uint64_t addr, row_pitch, col_pitch; /* of element 0; bytes */
	uint64_t layout;		     /* an address, or 0 */
	uint64_t row_of;		     /* element i is in row i * row_of >> GW_KERNEL_ROW_SHIFT */
	uint32_t cols, n;		     /* of a row; elements */
};

/* A coded tile. */
struct gw_kernel_tile {
	struct gw_kernel_elements elements;
	uint64_t x;
	uint32_t word, words_end; /* of the stack, among those of all tiles */
	uint32_t least_word;	  /* From here on, there is room for what a batch puts back. */
	uint32_t timed, flips, zero;
	uint32_t is_copy; /* It was gathered into work memory, without gaps. */
	uint32_t hot_count;
	uint64_t hot_at, hot;	     /* addresses, as in gw_dev_tile */
	uint64_t model;		     /* an address */
	uint64_t flip_at, flip_bits; /* addresses of the positions and the bits that are xored into the copy */
};

/* A slot works through the tiles of a chain. */
struct gw_kernel_turn {
	uint32_t tile, chain_end, is_begun, zero;
};

/* How far a tile has been decoded. */
struct gw_kernel_walk {
	uint64_t x;
	uint32_t word, work;			 /* the top of the stack; what the tile has taken so far */
	uint32_t time, end_time;		 /* The next timed change falls between these. */
	uint32_t found, merged;			 /* timed changes */
	uint32_t entry, entries;		 /* An entry stands for the listed ones among a few elements. */
	uint32_t next_timed, next;		 /* the positions behind the last that was found, and the last that was merged */
	uint32_t run_count, run_first, run_last; /* the open run's records, and the positions of its first and last one */
	uint32_t earlier;			 /* records in the tile's earlier runs */
};

struct gw_kernel_slot {
	struct gw_kernel_turn turn;
	struct gw_kernel_walk walk;
};

/* These arrays follow each slot. */
enum gw_kernel_column {
	GW_KERNEL_RUN_GAPS,
	GW_KERNEL_RUN_OLD,
	GW_KERNEL_RUN_NEW,
	GW_KERNEL_KEYS, /* of the timed changes */
	GW_KERNEL_EXTRAS,
	GW_KERNEL_BEFORE, /* the time before each group of 32 floats */
	GW_KERNEL_MASKS,  /* the listed floats of the groups that have any */
	GW_KERNEL_MASKED, /* the numbers of those groups */
	GW_KERNEL_COLUMNS
};

struct gw_kernel_made {
	unsigned long long bytes, runs; /* wanted; more than there is room for where a tile failed for that */
	unsigned long long chains;	/* that slots have asked for */
	unsigned long long ended;	/* tiles, whether or not they were decoded */
};

struct gw_kernel_out {
	uint8_t *list;		   /* data, behind a header that the host makes */
	struct gw_list_run *table; /* in no order, but for those of one tile */
	uint32_t *earlier;	   /* for each row of the table, the changes of its tile that come before it */
	struct gw_kernel_made *made;
	uint64_t bytes, runs; /* room */
};

/* Chain k has the tiles from chains[k] up to chains[k + 1]. */
struct gw_kernel_decoding {
	const struct gw_kernel_tile *tiles;
	const uint32_t *chains;
	uint32_t *words;
	uint32_t *decoded; /* for each tile, the work that it took; it stays 0 if the tile is left to the host */
	uint8_t *slots;
	struct gw_kernel_out out;
	uint32_t column_at[GW_KERNEL_COLUMNS + 1]; /* bytes from a slot to its arrays, and to the next slot */
	uint32_t chain_count, slot_count, width;
	uint32_t round_work; /* after which a warp stops */
	uint32_t is_first;   /* of the rounds, so the slots hold nothing yet */
};

/* --- changes that stay on the device (gpu/kept.cu) --- */

/* A window whose element (r, c) has the position at + r * pitch + c in a tile. */
struct gw_kernel_piece {
	uint64_t addr, row_pitch, col_pitch, layout; /* as in gw_kernel_tile */
	uint64_t from, to;			     /* the addresses of its segment */
	uint32_t at, pitch, rows, cols;
};

struct gw_kernel_kept_tile {
	uint64_t first, tensor_cols; /* as in gw_dev_kept_tile */
	uint64_t pieces;	     /* an address */
	uint32_t cols, piece_count;
};

struct gw_kernel_kept {
	struct gw_kernel_list list; /* Its segments are the tiles, which all begin at address 0. */
	uint64_t tiles;		    /* an address */
};

/* The runs of all blocks are numbered through by their list.first. No block is empty. */
struct gw_kernel_blocks {
	uint64_t all; /* the address of `count` times struct gw_kernel_kept */
	uint32_t count, runs;
};

/* The fingerprint's keys. */
struct gw_kernel_keys {
	uint64_t offsets; /* an address */
	uint64_t block_seed[2];
};

/* The upper half of `base` is gw_body_base of a tile's changes. */
struct gw_kernel_sums {
	unsigned long long lane[2], base, changes;
};

/* --- a trainer's changes (gpu/find.cu) --- */

enum { GW_KERNEL_UNIT = 16384, GW_KERNEL_SCALE_WORD = 8192 }; /* A unit's masters, and the word at which its scales begin. */
enum gw_kernel_band_kind { GW_KERNEL_COPY, GW_KERNEL_BF16, GW_KERNEL_FP8_BLOCKS, GW_KERNEL_MXFP8, GW_KERNEL_NVFP4 };

/* The values or the scales of a band. Both addresses are multiples of 16, and so much is read or written at once. */
struct gw_kernel_band_stream {
	uint64_t old, cache; /* The second gets the new bits. It may be 0, or the same as the first. */
	uint64_t bytes, unit_bytes;
	struct gw_found_place place;
};

struct gw_kernel_band {
	uint64_t bits, bytes; /* of the masters */
	struct gw_kernel_band_stream streams[2];
	uint64_t block_scales; /* the address of 32 bits for each block, which hold its old scale and get its new one */
	uint32_t kind, width, columns, first_unit;
	uint32_t has_origin, keeps_scales;
	struct gw_scaling scaling;
};

/* A tag is a hash of both streams. A block adds up all but the last two sums. */
struct gw_kernel_band_sums {
	unsigned long long old_tag, new_tag, checksum[2], entries;
	unsigned long long doubts; /* The band is left to the host. */
	unsigned long long prints[2][2]; /* what the fingerprint gains by each half of the units, in each lane */
	unsigned long long lost;   /* units whose entries have found no room */
	unsigned long long peak;
};
enum { GW_KERNEL_ENTRIES = 4, GW_KERNEL_DOUBTS = 5, GW_KERNEL_PRINTS = 6, GW_KERNEL_BAND_SUMS = 10 };

/* The first six are addresses. The units and the entries are in the host's memory. */
struct gw_kernel_finding {
	uint64_t bands, sums, band_of_unit, units, entries, used;
	uint64_t room; /* for so many entries */
	uint32_t unit_count;
	struct gw_kernel_keys keys;
};

/* From an address on the host to an offset in the cache. All are multiples of 16. */
struct gw_kernel_copy {
	uint64_t from, offset, bytes;
};

#endif
