/*
 * The few settings in a model's config.json that decide how its tensors are matched with a trainer's.
 */
#ifndef GW_EXPORT_MODEL_CONFIG_H
#define GW_EXPORT_MODEL_CONFIG_H

#include <stddef.h>
#include <stdint.h>

#include "weights/checkpoint.h"

struct gw_model_config {
	int untied;		    /* tie_word_embeddings is false */
	uint64_t layers;	    /* num_hidden_layers, or 0 */
	uint64_t prediction_layers; /* for multi-token prediction (MTP), or 0 */
	uint64_t experts;	    /* that a layer routes to, or 0 */
	int vision, audio;	    /* there is a vision_config, or an audio_config */
	int sparse_moe;		    /* released checkpoints of this model_type call the MLP block_sparse_moe */
	int numbered_experts;	    /* they call an expert's weights w1, w2 and w3 */
};

/* The parts of a model that a trainer may not load, and the rest. */
enum gw_model_part {
	GW_PART_MAIN,
	GW_PART_MTP,
	GW_PART_DRAFT,
	GW_PART_VISION,
	GW_PART_PROJECTOR,
	GW_PART_AUDIO,
	GW_PART_BUFFERS,
	GW_PART_CALIBRATION,
	GW_PART_COUNT
};

/* A key counts at the top level or, if it is absent there, in text_config. Keys of other parts of the model, such as
 * vision_config, do not count. Text that is not a JSON object gives the defaults, which are all zero. */
struct gw_model_config gw_model_config_read(const void *text, size_t n);
/* Whether Python could read the text as a JSON object. */
int gw_model_config_is_json(const void *text, size_t n);
struct gw_model_config gw_model_config_of(const struct gw_checkpoint *c);

enum gw_model_part gw_model_config_part(const struct gw_model_config *c, const char *tensor);

#endif
