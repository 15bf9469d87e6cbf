/* A LoRA adapter in the layout of Hugging Face's PEFT, which vLLM and SGLang load. */
#ifndef GW_EXPORT_LORA_H
#define GW_EXPORT_LORA_H

#include "weights/checkpoint.h"

/* Its two files are there and whole, and every factor has its partner. Whether it suits a model is the engine's to say.
 */
int gw_lora_check(const struct gw_checkpoint *c, struct gw_diag *why);

#endif
