/* Reads from a request how many completions it asks for, and from its reply how many tokens they have. */
#ifndef GW_POOL_ROLLOUT_COUNTS_H
#define GW_POOL_ROLLOUT_COUNTS_H

#include "wire/msg.h"

/* Takes a member of a request. Returns the number of its prompts if it is a batch of them, and otherwise 1. */
uint64_t gw_count_prompts(struct gw_bytes name, struct gw_bytes value);
/* Takes a JSON reply or whole events of a stream. Returns false, and leaves *tokens alone, if they do not tell. */
bool gw_count_reply_tokens(struct gw_bytes reply, uint64_t *tokens);

#endif
