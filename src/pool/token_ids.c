#include "pool/token_ids.h"

static int is_digit(uint8_t c)
{
	return c >= '0' && c <= '9';
}

uint64_t gw_count_ids(struct gw_bytes list)
{
	uint64_t n;
	size_t at = 0;

	while (at < list.n && !is_digit(list.p[at]))
		at++;
	/* Compilers turn the inner loop into vector instructions. */
	for (n = at < list.n; list.n - at >= 16; at += 16) {
		uint8_t commas = 0;

		for (size_t i = 0; i < 16; i++)
			commas = (uint8_t)(commas + (list.p[at + i] == ','));
		n += commas;
	}
	for (; at < list.n; at++)
		n += list.p[at] == ',';
	return n;
}

struct gw_bytes gw_last_ids(struct gw_bytes list, uint64_t n)
{
	size_t at = list.n;

	while (n && at)
		n -= list.p[--at] == ',';
	return at ? (struct gw_bytes){list.p + at, list.n - at} : list;
}

void gw_pack_ids(struct gw_wr *packed, struct gw_bytes list)
{
	for (size_t at = 0; at < list.n; at++) {
		const size_t from = at;
		uint64_t id = 0;

		for (; at < list.n && is_digit(list.p[at]); at++)
			id = id * 10 + (uint64_t)(list.p[at] - '0');
		if (at > from)
			gw_wr_varint(packed, id);
	}
}

void gw_unpack_ids(struct gw_wr *out, struct gw_rd *packed, uint64_t n)
{
	for (uint64_t i = 0; i < n && gw_rd_left(packed); i++) {
		if (i)
			gw_wr_u8(out, ',');
		gw_append_number(out, gw_rd_varint(packed));
	}
}
