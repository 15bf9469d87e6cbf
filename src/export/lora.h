/* A LoRA adapter in the layout of Hugging Face's PEFT, which vLLM and SGLang load. */
#ifndef GW_EXPORT_LORA_H
#define GW_EXPORT_LORA_H

#include "weights/checkpoint.h"

/* Its two files are there and whole, and every factor has its partner. */
int gw_lora_check(const struct gw_checkpoint *c, struct gw_diag *why);

/* Gives the rows and columns of the base model's matrix of that name, or returns 0 if they are not known. */
typedef int gw_lora_find_matrix(const void *ctx, const char *name, uint64_t shape[2]);
/* Returns GW_EBASE if two factors have a product of another shape than the matrix that they adapt. SGLang loads such an
 * adapter, and dies at the first request for it. Whatever cannot be compared is left to the engine. */
int gw_lora_check_shapes(const struct gw_checkpoint *c, gw_lora_find_matrix *find, const void *ctx,
			 struct gw_diag *why);

#endif
