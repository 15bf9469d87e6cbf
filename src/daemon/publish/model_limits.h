/*
 * Whether a model fits the formats in which it is published: proto/MANIFEST.md, "Limits". The check reads only the
 * checkpoint's headers, so a model that is too large is refused before anything is encoded.
 */
#ifndef GW_DAEMON_MODEL_LIMITS_H
#define GW_DAEMON_MODEL_LIMITS_H

#include "weights/checkpoint.h"

/* Returns 0 if the model's anchor and all patches to it fit, even if nothing can be compressed. Otherwise it returns
 * GW_ELIMIT, and the message names the limit. */
int gw_model_limits_check(const struct gw_checkpoint *c, struct gw_diag *why);

#endif
