/* A LoRA adapter in the layout of Hugging Face's PEFT, which vLLM and SGLang load. */
#ifndef GW_EXPORT_LORA_H
#define GW_EXPORT_LORA_H

#include "export/model_config.h"
#include "weights/checkpoint.h"

/* Its two files are there and whole, and every factor has its partner. */
int gw_lora_check(const struct gw_checkpoint *c, struct gw_diag *why);

/* Returns GW_EMALFORMED if a module's factors have another rank than the configuration gives it. The adapter must have
 * passed gw_lora_check(). `experts` is the number in a layer of the base, or 0 if that is not known. */
int gw_lora_check_ranks(const struct gw_checkpoint *c, uint64_t experts, struct gw_diag *why);

/* Returns GW_EBASE if the adapter has a module that the base lacks, or that has another shape there. vLLM leaves out the
 * first kind without a word, and SGLang dies at the first request for the second. */
int gw_lora_check_fit(const struct gw_checkpoint *c, const struct gw_checkpoint *base, const struct gw_model_config *config,
		      struct gw_diag *why);

#endif
