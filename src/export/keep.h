/*
 * Decides which of the base's tensors keep their bits when a trainer does not supply them (proto/FOLDERS.md).
 */
#ifndef GW_EXPORT_KEEP_H
#define GW_EXPORT_KEEP_H

#include "export/model_config.h"

struct gw_keep {
	struct gw_model_config config; /* the base's */
	const char *patterns;	       /* the user's, separated by commas, or NULL */
	_Atomic int supplied[GW_PART_COUNT];
	/* gw_keep_tensor sets the rest. */
	_Atomic int dropped[GW_PART_COUNT];
	_Atomic uint32_t count;
	const char *_Atomic first; /* in the order of names */
};

/* Call this for each tensor that the trainer supplied, before the functions below. Any thread may call them. */
void gw_keep_supplied(struct gw_keep *k, const char *tensor);
/* Returns whether a missing tensor keeps its bits, and counts it if so. */
int gw_keep_tensor(struct gw_keep *k, const char *missing);
/* Writes a remark about what was kept, or an empty string. */
void gw_keep_remark(const struct gw_keep *k, char *out, size_t size);

#endif
