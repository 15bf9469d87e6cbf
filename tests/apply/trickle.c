#include "trickle.h"

#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/num.h"
#include "patch/disk/unpack.h"

enum { PIECE_BYTES = 32, SHARE_PER_WAIT = 3 };

static int is_verified(void *ctx, uint64_t at, uint64_t n)
{
	const struct trickle *t = ctx;

	for (uint64_t i = at / PIECE_BYTES; i * PIECE_BYTES < at + n; i++)
		if (!t->has[i])
			return 0;
	return 1;
}

static int deliver_more(void *ctx)
{
	struct trickle *t = ctx;
	const size_t left = t->missing - gw_div_up(t->missing, SHARE_PER_WAIT);

	if (!t->missing)
		return GW_EINTR;
	t->waits++;
	while (t->missing > left) {
		const size_t i = gw_rng_below(&t->rng, gw_div_up(t->n, PIECE_BYTES)), at = i * PIECE_BYTES;

		t->missing -= !t->has[i];
		t->has[i] = 1;
		memcpy(t->bytes + at, t->source + at, gw_min_u64(PIECE_BYTES, t->n - at));
	}
	return 0;
}

void trickle_init(struct trickle *t, const uint8_t *patch, size_t n, uint64_t seed)
{
	const uint64_t tables_at = gw_unpack_tables_at(patch);

	*t = (struct trickle){.arriving = {.ctx = t, .is_verified = is_verified, .wait = deliver_more},
			      .source = patch,
			      .bytes = malloc(n),
			      .has = malloc(gw_div_up(n, PIECE_BYTES)),
			      .n = n};
	if (!t->bytes || !t->has)
		abort();
	gw_rng_init(&t->rng, seed);
	memcpy(t->bytes, patch, n);
	memset(t->has, 1, gw_div_up(n, PIECE_BYTES));
	for (size_t i = GW_UNPACK_HEADER_BYTES / PIECE_BYTES; i < tables_at / PIECE_BYTES; i++, t->missing++) {
		t->has[i] = 0;
		for (size_t k = i * PIECE_BYTES; k < (i + 1) * PIECE_BYTES; k++)
			t->bytes[k] ^= 0xff;
	}
}

void trickle_free(struct trickle *t)
{
	free(t->bytes);
	free(t->has);
}
