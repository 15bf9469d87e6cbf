/*
 * The few settings in a model's config.json that decide how its tensors are matched with a trainer's.
 */
#ifndef GW_EXPORT_MODEL_CONFIG_H
#define GW_EXPORT_MODEL_CONFIG_H

#include <stddef.h>
#include <stdint.h>

struct gw_model_config {
	int untied;		    /* tie_word_embeddings is false */
	uint64_t layers;	    /* num_hidden_layers, or 0 */
	uint64_t prediction_layers; /* for multi-token prediction (MTP), or 0 */
};

/* A key counts at the top level or, if it is absent there, in text_config. Keys of other parts of the model, such as
 * vision_config, do not count. Text that is not a JSON object gives the defaults, which are all zero. */
struct gw_model_config gw_model_config_read(const void *text, size_t n);

/* Whether the tensor belongs to a multi-token prediction layer, which trainers drop when they load the model. */
int gw_model_config_is_mtp(const struct gw_model_config *c, const char *tensor);

#endif
