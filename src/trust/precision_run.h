/* How the ID of a run shows that its policy is a further precision of another (proto/PUBLISH.md, "Precisions"). */
#ifndef GW_TRUST_PRECISION_RUN_H
#define GW_TRUST_PRECISION_RUN_H

#include <string.h>

#include "trust/manifest.h"

enum { GW_RUN_SHARED_BYTES = 12 }; /* The IDs of one run begin alike in all precisions. */

/* Ends a run's ID with a hash of the policy's name, by which any host can tell a further precision. */
static inline void gw_precision_mark_run(uint8_t run[GW_RUN_BYTES], const char *policy, size_t n)
{
	struct gw_digest hash;

	gw_digest_of(policy, n, &hash);
	memcpy(run + GW_RUN_SHARED_BYTES, hash.b, GW_RUN_BYTES - GW_RUN_SHARED_BYTES);
}

#endif
