/* Why an engine has refused to load an adapter, read from its answer, and what cures that. */
#ifndef GW_GATE_ADAPTER_REFUSAL_H
#define GW_GATE_ADAPTER_REFUSAL_H

#include "gate/route.h"
#include "wire/msg.h"

struct gw_adapter_refusal {
	char reason[320]; /* in the engine's words */
	char cure[128];	  /* or empty */
	int is_final;	  /* The same engine process would refuse the adapter again. */
};

/* The status is 0 if there was no answer. The body may be anything. */
void gw_adapter_refusal_read(struct gw_adapter_refusal *out, enum gw_engine_kind kind, unsigned status,
			     struct gw_bytes body);
/* Writes a sentence about the adapter with that label. If it is too long, the reason is cut rather than the cure. */
void gw_adapter_refusal_describe(const struct gw_adapter_refusal *r, const char *label, char *out, size_t cap);

#endif
