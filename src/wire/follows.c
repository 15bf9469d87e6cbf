#include "wire/follows.h"

#include <string.h>

#include "base/map.h"

enum { BITS_PER_POLICY = 4 };

uint64_t gw_follows_filter(const char *policies)
{
	uint64_t filter = 0;

	while (policies && *(policies += strspn(policies, ", "))) {
		const size_t n = strcspn(policies, ", ");
		const uint64_t hash = gw_siphash13(0, 0, policies, n);

		for (int k = 0; k < BITS_PER_POLICY; k++)
			filter |= UINT64_C(1) << (hash >> 6 * k & 63);
		policies += n;
	}
	return filter ? filter : GW_FOLLOWS_ALL;
}
