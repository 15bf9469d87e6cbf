#include "export/keep.h"

#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "weights/format.h"

void gw_keep_supplied(struct gw_keep *k, const char *tensor)
{
	const enum gw_model_part part = gw_model_config_part(&k->config, tensor);

	if (!k->supplied[part]) /* Writing every time would make the threads queue. */
		k->supplied[part] = 1;
}

/* A trainer that supplies some tensors of a part has loaded it, so the others were lost. */
static int was_not_loaded(const struct gw_keep *k, enum gw_model_part part)
{
	return part != GW_PART_MAIN && !k->supplied[part] &&
	       (part != GW_PART_PROJECTOR || !k->supplied[GW_PART_VISION]);
}

int gw_keep_tensor(struct gw_keep *k, const char *missing)
{
	enum gw_model_part part = gw_model_config_part(&k->config, missing);

	if (was_not_loaded(k, part))
		k->dropped[part] = 1;
	else if (!gw_format_matches(missing, k->patterns))
		return 0;
	k->count++;
	for (const char *first = k->first; !first || strcmp(missing, first) < 0;)
		(void)atomic_compare_exchange_weak(&k->first, &first, missing);
	return 1;
}

void gw_keep_remark(const struct gw_keep *k, char *out, size_t size)
{
	static const char *const names[GW_PART_COUNT] = {
		[GW_PART_MTP] = "multi-token prediction", [GW_PART_VISION] = "vision tower",
		[GW_PART_PROJECTOR] = "projector",	  [GW_PART_AUDIO] = "audio tower",
		[GW_PART_BUFFERS] = "constant buffers",	  [GW_PART_CALIBRATION] = "scales of activations",
		[GW_PART_DRAFT] = "draft model",
	};
	char parts[128] = "", more[32] = "";

	for (int i = 0, n = 0; i < GW_PART_COUNT; i++)
		if (k->dropped[i])
			n += snprintf(parts + n, sizeof parts - (size_t)n, "%s%s", n ? ", " : " (", names[i]);
	if (k->count > 1)
		(void)snprintf(more, sizeof more, " and %u more", k->count - 1);
	out[0] = 0;
	if (k->count)
		(void)snprintf(out, size, "kept the previous weights of the missing tensor %.80s%s%s%s", k->first, more,
			       parts, parts[0] ? ")" : "");
}
