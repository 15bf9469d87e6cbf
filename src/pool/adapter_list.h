/*
 * Which versions of an adapter a request may get at the pool (proto/ADAPTERS.md, "At the pool").
 *
 * For each adapter that the head lists, the pool keeps the versions that its plain name may still select. That history
 * begins anew when the pool first sees the name, which includes its own restart, and when the number goes back. It
 * loses its older part when a trainer's wait returns. Versions are told apart by their IDs, since a number may be used
 * twice.
 */
#ifndef GW_POOL_ADAPTER_LIST_H
#define GW_POOL_ADAPTER_LIST_H

#include "gate/adapter_report.h"

enum { GW_ADAPTER_HISTORY_MAX = 64 }; /* An island that is further behind gets no requests for the adapter. */

struct gw_adapter_history {
	char name[GW_ADAPTER_NAME_MAX + 1];
	uint32_t n; /* at least 1; the last one is listed */
	struct gw_adapter_step {
		uint64_t version;
		uint32_t id;
	} v[GW_ADAPTER_HISTORY_MAX];
};

/* Of one precision. A zeroed one is empty. */
struct gw_adapter_list {
	uint8_t run[GW_RUN_BYTES];
	uint32_t n;
	struct gw_adapter_history v[GW_HEAD_ADAPTERS_MAX];
};

void gw_adapter_list_follow(struct gw_adapter_list *l, const uint8_t run[GW_RUN_BYTES],
			    const struct gw_head_adapters *listed);
/* From now on the plain name selects no version below this one, or below the listed one if that is lower. */
void gw_adapter_list_confirm(struct gw_adapter_list *l, const char *name, uint64_t version);
/* Returns NULL if the name is not listed. */
const struct gw_adapter_history *gw_adapter_list_find(const struct gw_adapter_list *l, const char *name);

enum gw_adapter_verdict {
	GW_VERDICT_UNLISTED, /* The name is for the gate and its engine to judge. */
	GW_VERDICT_SERVED,
	GW_VERDICT_LOADING,
	GW_VERDICT_UNPUBLISHED,
	GW_VERDICT_REFUSED,
	GW_VERDICT_NEVER, /* That version has been replaced, or the base has left its range. */
};

/* Judges a request for `wanted` at a gate with that report. A plain name must get at least the version `least`. `why`
 * may be NULL. */
enum gw_adapter_verdict gw_adapter_list_judge(const struct gw_adapter_list *l, const struct gw_adapter_report *report,
					      const struct gw_adapter_name *wanted, uint64_t least,
					      struct gw_diag *why);

#endif
