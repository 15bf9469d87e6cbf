#include "daemon/tunnel/base64_numbers.h"

#include <assert.h>
#include <sodium.h>
#include <string.h>

#include "base/err.h"
#include "base/num.h"

#define ZEROS 0x4141414141414141u /* "AAAAAAAA" */

enum { NUMBERS = 3, NUMBER_LIMIT = 1024, HIGH_BITS = 2, HIGH_MASK = 3, LAYOUT_SHARE = 8 };

/* How each number changes its half of a row of zeros. The first two numbers lie in the first half. No character depends
 * on two numbers, because their upper bytes are 0. */
static uint64_t differences[NUMBERS][NUMBER_LIMIT];
static uint8_t sextets[256];

void gw_base64_numbers_init(void)
{
	static const char alphabet[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

	for (uint8_t i = 0; alphabet[i]; i++)
		sextets[(uint8_t)alphabet[i]] = i;
	for (size_t i = 0; i < NUMBERS; i++) {
		for (unsigned number = 0; number < NUMBER_LIMIT; number++) {
			uint8_t bytes[NUMBERS][sizeof(uint32_t)] = {0};
			char row[GW_ROW_CHARACTERS + 1];

			bytes[i][0] = (uint8_t)number;
			bytes[i][1] = (uint8_t)(number >> 8);
			(void)sodium_bin2base64(row, sizeof row, (const uint8_t *)bytes, sizeof bytes,
						sodium_base64_VARIANT_ORIGINAL);
			differences[i][number] = gw_le64(row + i / 2 * sizeof(uint64_t)) ^ ZEROS;
		}
	}
}

static inline void write_row(uint8_t *row, const uint8_t *low, unsigned high)
{
	const uint64_t first = differences[0][low[0] | (high & HIGH_MASK) << 8];
	const uint64_t second = differences[1][low[1] | (high >> HIGH_BITS & HIGH_MASK) << 8];
	const uint64_t third = differences[2][low[2] | (high >> 2 * HIGH_BITS & HIGH_MASK) << 8];

	gw_put_le64(row, ZEROS ^ first ^ second);
	gw_put_le64(row + sizeof(uint64_t), ZEROS ^ third);
}

/* Reads only the bits that small numbers have. The characters are a row if writing those numbers gives them back. */
static inline int read_row(const uint8_t *row, uint8_t *to_low, uint8_t *to_high)
{
	const uint8_t low[NUMBERS] = {(uint8_t)(sextets[row[0]] << 2 | sextets[row[1]] >> 4),
				      (uint8_t)(sextets[row[5]] << 4 | sextets[row[6]] >> 2),
				      (uint8_t)(sextets[row[10]] << 6 | sextets[row[11]])};
	const unsigned high = ((unsigned)sextets[row[2]] >> 2 & HIGH_MASK) |
			      ((unsigned)sextets[row[7]] & HIGH_MASK) << HIGH_BITS |
			      (unsigned)(sextets[row[13]] >> 4) << 2 * HIGH_BITS;
	uint8_t written[GW_ROW_CHARACTERS];

	write_row(written, low, high);
	if (memcmp(written, row, sizeof written) != 0)
		return 0;
	to_low[0] = low[0];
	to_low[1] = low[1];
	to_low[2] = low[2];
	*to_high = (uint8_t)high;
	return 1;
}

/* Returns how many rows the text begins with. */
static size_t read_rows(const uint8_t *text, size_t n, uint8_t *low, uint8_t *high)
{
	size_t rows = 0;

	while (rows < n / GW_ROW_CHARACTERS &&
	       read_row(text + rows * GW_ROW_CHARACTERS, low + rows * GW_ROW_LOW_BYTES, high + rows))
		rows++;
	return rows;
}

static void write_segment(struct gw_wr *layout, const uint8_t *other, size_t other_bytes, size_t rows)
{
	gw_wr_varint(layout, other_bytes);
	gw_wr_bytes(layout, other, other_bytes);
	gw_wr_varint(layout, rows);
}

size_t gw_base64_numbers_pack(struct gw_bytes text, struct gw_wr *layout, uint8_t *packed)
{
	const size_t start = layout->n, limit = start + text.n / LAYOUT_SHARE;
	uint8_t *const high = packed + text.n / GW_ROW_CHARACTERS * GW_ROW_LOW_BYTES;
	size_t rows = 0, at = 0, other_bytes = 0;

	while (at < text.n && layout->n + other_bytes <= limit) {
		const size_t run = read_rows(text.p + at, text.n - at, packed + rows * GW_ROW_LOW_BYTES, high + rows);

		if (!run) {
			other_bytes++;
			at++;
			continue;
		}
		write_segment(layout, text.p + at - other_bytes, other_bytes, run);
		other_bytes = 0;
		rows += run;
		at += run * GW_ROW_CHARACTERS;
	}
	write_segment(layout, text.p + at - other_bytes, other_bytes, 0);
	if (!rows || layout->n > limit || layout->err) {
		layout->n = start;
		return 0;
	}
	assert(at == text.n);
	memmove(packed + rows * GW_ROW_LOW_BYTES, high, rows);
	return rows;
}

/* Returns the number of rows that follow the other bytes. It is 0 in the last segment, and after an error. */
static uint64_t read_segment(struct gw_rd *layout, struct gw_bytes *other)
{
	other->n = gw_rd_varint(layout);
	other->p = gw_rd_bytes(layout, other->n);
	return gw_rd_varint(layout);
}

void gw_base64_numbers_skip_layout(struct gw_rd *layout)
{
	struct gw_bytes other;

	while (read_segment(layout, &other))
		continue;
}

int gw_base64_numbers_unpack(struct gw_rd *layout, struct gw_bytes packed, uint8_t *text, size_t room, size_t *n)
{
	const size_t rows = packed.n / GW_ROW_PACKED_BYTES;
	const uint8_t *const high = packed.p + rows * GW_ROW_LOW_BYTES;
	size_t at = 0, row = 0;
	uint64_t run;

	do {
		struct gw_bytes other;

		run = read_segment(layout, &other);
		if (layout->err || other.n > room - at)
			return GW_EMALFORMED;
		memcpy(text + at, other.p, other.n);
		at += other.n;
		if (run > gw_min_u64(rows - row, (room - at) / GW_ROW_CHARACTERS))
			return GW_EMALFORMED;
		for (const size_t end = row + run; row < end; row++, at += GW_ROW_CHARACTERS)
			write_row(text + at, packed.p + row * GW_ROW_LOW_BYTES, high[row]);
	} while (run);
	if (row * GW_ROW_PACKED_BYTES != packed.n)
		return GW_EMALFORMED;
	*n = at;
	return 0;
}
