/*
 * Joins the routed experts of two parts of a generation. Both are base64: of raw int32 from SGLang, and of a file in
 * NumPy's format 1.0 from vLLM. Both have a row for each token from the same position on, and the later one has more
 * rows. Its first rows come from a prefill, so they are replaced by those that computed the earlier tokens.
 */
#ifndef GW_POOL_ROUTED_EXPERTS_H
#define GW_POOL_ROUTED_EXPERTS_H

#include "pool/json_text.h"

/* The arguments are what stands between the quotes. Experts fit only experts, and nothing fits only nothing. */
int gw_experts_fit(struct gw_bytes earlier, struct gw_bytes later);
/* They must fit. Nothing is decoded, because they may have hundreds of megabytes. */
void gw_experts_join(struct gw_bytes earlier, struct gw_bytes later, struct gw_wr *out);

#endif
