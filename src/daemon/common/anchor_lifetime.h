/*
 * The size of a model, as the manifest of its anchor gives it (proto/MANIFEST.md). Released hosts refuse a manifest
 * with more fields, so the ratio of the model's size to the anchor's is added to the manifest's lifetime.
 */
#ifndef GW_DAEMON_MODEL_SIZE_H
#define GW_DAEMON_MODEL_SIZE_H

#include "base/num.h"
#include "trust/manifest.h"

/* A manifest is good for as long as anybody may want to start from it. Only heads have to be fresh. */
#define GW_MANIFEST_LIFE_S (10ull * 365 * 24 * 3600)
#define GW_MODEL_RATIO_ONE 1024ull
#define GW_MODEL_RATIO_MAX (1ull << 24)

/* Returns the whole seconds of an anchor's lifetime. */
static inline uint64_t gw_anchor_life_s(uint64_t model_bytes, uint64_t object_bytes)
{
	const uint64_t ratio = model_bytes * GW_MODEL_RATIO_ONE / object_bytes;

	return GW_MANIFEST_LIFE_S + gw_min_u64(ratio, GW_MODEL_RATIO_MAX);
}

/* Rounds down. For the anchor of a released publisher, this is only the size of the anchor itself. */
static inline uint64_t gw_anchor_model_bytes(const struct gw_manifest *anchor)
{
	const uint64_t ratio = (anchor->expires_ns - anchor->created_ns) / 1000000000 - GW_MANIFEST_LIFE_S;

	if (!ratio || ratio > GW_MODEL_RATIO_MAX)
		return anchor->object_bytes;
	return anchor->object_bytes / GW_MODEL_RATIO_ONE * ratio;
}

#endif
