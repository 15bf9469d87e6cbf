#ifndef GW_TOOLS_HOST_BACKOFF_H
#define GW_TOOLS_HOST_BACKOFF_H

#include "base/num.h"

#define SECOND_NS 1000000000ull

/* How long to wait before a start after that many failures in a row: 0, 1, 2, 4 and so on seconds, up to 30. */
static inline uint64_t backoff_ns(unsigned failures)
{
	enum { BACKOFF_MAX_S = 30 };

	return gw_min_u64((1ull << gw_min_u64(failures, 32)) / 2, BACKOFF_MAX_S) * SECOND_NS;
}

#endif
