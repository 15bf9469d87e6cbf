/* What is wrong with a policy, in words for people. */
#include <stdio.h>
#include <string.h>

#include "node/inner.h"

size_t gw_node_policy_words(const struct gw_board_policy *p, char *out, size_t cap)
{
	out[0] = 0;
	if (p->contradicted != GW_VERSION_NONE)
		(void)snprintf(out, cap, "version %llu is refused: the publisher signed two different manifests for it",
			       (unsigned long long)p->contradicted);
	return strlen(out);
}
