/*
 * The policies that a member follows, as a Bloom filter of 64 bits: proto/MESSAGES.md, "Followed policies".
 *
 * The filter is a hint for choosing peers. It can include a policy that the member does not follow, and it is not
 * signed, so nothing that is served may depend on it.
 */
#ifndef GW_WIRE_FOLLOWS_H
#define GW_WIRE_FOLLOWS_H

#include <stdint.h>

/* The member's announcement has not arrived yet. */
#define GW_FOLLOWS_UNKNOWN UINT64_C(0)
#define GW_FOLLOWS_ALL UINT64_MAX
/* Every supported release announces this name too. */
#define GW_FOLLOWS_MARK "replicas/followers"

/* The filter for policy names separated by commas or spaces. An empty or NULL list stands for all policies. */
uint64_t gw_follows_filter(const char *policies);

/* `policy` is the filter of one name. */
static inline int gw_follows_includes(uint64_t follows, uint64_t policy)
{
	return (follows & policy) == policy;
}

#endif
