/* How the ID of a run shows that a rollback has begun it (proto/PUBLISH.md, "Rolling back"). */
#ifndef GW_TRUST_ROLLBACK_RUN_H
#define GW_TRUST_ROLLBACK_RUN_H

#include "trust/precision_run.h"

/* An ID begins with a number that orders the runs. The rest of its shared bytes is drawn anew for every run, unless a
 * rollback begins it. */
enum { GW_RUN_ORDER_BYTES = 4, GW_RUN_RANDOM_BYTES = GW_RUN_SHARED_BYTES - GW_RUN_ORDER_BYTES };

/* Whether one or more rollbacks, and nothing else, have led from the run `earlier` to `run`. Both may be of any
 * precision. An ID whose random bytes are all zero stands for no run. */
static inline int gw_run_is_rollback_of(const uint8_t run[GW_RUN_BYTES], const uint8_t earlier[GW_RUN_BYTES])
{
	static const uint8_t none[GW_RUN_RANDOM_BYTES];

	return memcmp(run, earlier, GW_RUN_ORDER_BYTES) > 0 &&
	       !memcmp(run + GW_RUN_ORDER_BYTES, earlier + GW_RUN_ORDER_BYTES, sizeof none) &&
	       memcmp(run + GW_RUN_ORDER_BYTES, none, sizeof none) != 0;
}

#endif
