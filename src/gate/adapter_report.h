/*
 * What a gate tells its pools about its engine's adapters, in the field `adapters` of pool_state.
 *
 * Each entry is one byte for its standing (0 awaited, 1 served, 2 declined, 3 left behind), its label, and a reason
 * that may be empty. Each of the two texts follows its length in two little-endian bytes. An unknown standing counts as
 * awaited.
 */
#ifndef GW_GATE_ADAPTER_REPORT_H
#define GW_GATE_ADAPTER_REPORT_H

#include "gate/adapter_name.h"
#include "gate/adapters.h"

enum { GW_ADAPTER_REPORT_MAX = 12288 };

struct gw_adapter_entry {
	struct gw_adapter_name is;
	enum gw_adapter_standing standing;
	char *reason; /* or NULL */
};

/* A zeroed one is empty. */
struct gw_adapter_report {
	struct gw_adapter_entry *v;
	uint32_t n;
};

void gw_adapter_report_pack(const struct gw_adapter_table *t, struct gw_wr *w);
/* Replaces the report, and reads as much as is well-formed. */
void gw_adapter_report_unpack(struct gw_adapter_report *report, struct gw_bytes packed);
void gw_adapter_report_free(struct gw_adapter_report *report);

#endif
