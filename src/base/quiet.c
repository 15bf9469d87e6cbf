#include "base/quiet.h"

#include <stddef.h>

/* FNV-1a, never 0. */
static uint32_t hash(const char *s)
{
	uint32_t h = 2166136261u;

	for (; *s; s++)
		h = (h ^ (uint8_t)*s) * 16777619u;
	return h | 1;
}

static size_t slot_of(struct gw_quiet *q, uint32_t reason)
{
	for (size_t i = 0; i < GW_QUIET_REASONS - 1; i++) {
		uint32_t found = 0;

		if (atomic_compare_exchange_strong(&q->v[i].reason, &found, reason) || found == reason)
			return i;
	}
	return GW_QUIET_REASONS - 1;
}

int gw_quiet_may_say(struct gw_quiet *q, const char *reason)
{
	if (atomic_fetch_add(&q->v[slot_of(q, hash(reason))].said, 1) < GW_QUIET_LINES)
		return 1;
	q->left_out++;
	return 0;
}

uint64_t gw_quiet_turn(struct gw_quiet *q)
{
	for (size_t i = 0; i < GW_QUIET_REASONS; i++) {
		q->v[i].reason = 0;
		q->v[i].said = 0;
	}
	return atomic_exchange(&q->left_out, 0);
}
