#include "pool/routed_experts.h"

#include <assert.h>
#include <string.h>

[[gnu::nonstring]] static const char alphabet[64] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

static unsigned digit_at(struct gw_bytes base64, size_t at)
{
	const char *digit = at < base64.n ? memchr(alphabet, base64.p[at], sizeof alphabet) : NULL;

	return digit ? (unsigned)(digit - alphabet) : 0;
}

static unsigned byte_at(struct gw_bytes base64, size_t at)
{
	const size_t digit = at * 8 / 6;

	return (digit_at(base64, digit) << 6 | digit_at(base64, digit + 1)) >> (4 - at * 8 % 6) & 0xff;
}

static size_t decoded_bytes(struct gw_bytes base64)
{
	while (base64.n && base64.p[base64.n - 1] == '=')
		base64.n--;
	return base64.n * 6 / 8;
}

/* NumPy leaves room in its header for the first dimension to grow, so the rows of both parts begin at the same byte. */
static size_t header_bytes(struct gw_bytes base64)
{
	return gw_bytes_begin(base64, "k05VTVBZ") ? 10 + (byte_at(base64, 8) | byte_at(base64, 9) << 8) : 0;
}

int gw_experts_fit(struct gw_bytes earlier, struct gw_bytes later)
{
	if (!earlier.n || !later.n)
		return earlier.n == later.n;
	return header_bytes(earlier) == header_bytes(later) && header_bytes(earlier) <= decoded_bytes(earlier) &&
	       decoded_bytes(earlier) < decoded_bytes(later) && !memchr(earlier.p, '\\', earlier.n) &&
	       !memchr(later.p, '\\', later.n);
}

/* Writes the digit that holds this byte's first bit. The bits before that one are from `left`. */
static void join_digit(uint8_t *joined, size_t byte, struct gw_bytes left, struct gw_bytes right)
{
	const size_t at = byte * 8 / 6;
	const unsigned from_right = 0x3fu >> byte * 8 % 6;

	joined[at] = (uint8_t)alphabet[(digit_at(left, at) & ~from_right) | (digit_at(right, at) & from_right)];
}

void gw_experts_join(struct gw_bytes earlier, struct gw_bytes later, struct gw_wr *out)
{
	const size_t from = header_bytes(earlier), to = decoded_bytes(earlier), at = out->n;

	assert(gw_experts_fit(earlier, later));
	gw_append(out, later);
	if (out->err || from == to)
		return;
	memcpy(out->p + at + from * 8 / 6, earlier.p + from * 8 / 6, to * 8 / 6 - from * 8 / 6);
	join_digit(out->p + at, from, later, earlier);
	join_digit(out->p + at, to, earlier, later);
}
