/* Adapters that an engine loads without complaint, and with which it then computes something other than PEFT does. The
 * gate refuses them in the engine's place. Godwit's plugin refuses those that depend on the engine's modules. */
#ifndef GW_GATE_ADAPTER_MISREADING_H
#define GW_GATE_ADAPTER_MISREADING_H

#include "gate/adapter_refusal.h"
#include "weights/checkpoint.h"

/* The texts are constant, or NULL. */
struct gw_adapter_misreading {
	const char *unread_setting; /* of adapter_config.json, or a kind of tensor, for SGLang */
	const char *wrapper;	    /* of PyTorch, in a tensor's name, for vLLM; SGLang matches only parts of names */
	bool has_stacked_experts;   /* as PEFT saves them for `target_parameters`, which vLLM must be told */
	bool has_ungated_experts;   /* They are stacked, and their first projection is not a gate_up_proj. */
};

struct gw_adapter_misreading gw_adapter_find_misreading(const struct gw_checkpoint *c);
int gw_adapter_is_misread(const struct gw_adapter_misreading *m, enum gw_engine_kind kind);
/* The adapter must be misread by that kind of engine. */
struct gw_adapter_refusal gw_adapter_refuse_misread(const struct gw_adapter_misreading *m, enum gw_engine_kind kind);

#endif
