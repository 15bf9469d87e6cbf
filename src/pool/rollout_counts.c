#include "pool/rollout_counts.h"

#include "gate/pick.h"
#include "pool/json_text.h"

enum { REPLY_TOKENS_MAX = INT32_MAX };

/* A list of numbers is one prompt. */
uint64_t gw_count_prompts(struct gw_bytes name, struct gw_bytes value)
{
	struct gw_bytes element = {0};
	uint64_t prompts = 0;

	if (!gw_bytes_are(name, "prompt") && !gw_bytes_are(name, "text") && !gw_bytes_are(name, "input_ids"))
		return 1;
	while (gw_next_element(value, &element) && (gw_bytes_begin(element, "[") || gw_bytes_begin(element, "\"")))
		prompts++;
	return prompts ? prompts : 1;
}

/*
 * SGLang answers a batch with a list, in which each completion has its own count. Everywhere else the last count is the
 * total: `usage` follows the choices, and a stream's counts are cumulative. Within a string the quotes would be
 * escaped.
 */
bool gw_count_reply_tokens(struct gw_bytes reply, uint64_t *tokens)
{
	static const char name[] = "\"completion_tokens\":";
	const bool is_list = gw_bytes_begin(reply, "[");
	struct gw_skim r;
	uint64_t total = 0, count;
	bool is_told = false;

	gw_walk(&r, reply);
	for (const uint8_t *at; r.at < r.n && (at = memmem(r.p + r.at, r.n - r.at, name, strlen(name)));) {
		r.at = (size_t)(at - r.p) + strlen(name);
		if (!gw_pick_count_up_to(gw_next_value(&r), REPLY_TOKENS_MAX, &count))
			continue;
		total = is_list ? total + count : count;
		is_told = true;
	}
	if (is_told)
		*tokens = total;
	return is_told;
}
