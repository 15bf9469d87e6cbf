/* Any text gives settings, and wrapping a configuration in vision_config hides all of its keys. */
#include "fuzz.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "export/model_config.h"
#include "weights/json.h"

const char fuzz_name[] = "model_config";

static int is_one_value(const uint8_t *p, size_t n)
{
	struct gw_json j;

	gw_json_init(&j, p, n);
	gw_json_skip(&j);
	return gw_json_peek(&j) < 0 && !j.err;
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	static const char before[] = "{\"vision_config\":";
	struct gw_model_config c = gw_model_config_read(p, n);
	char *wrapped = malloc(sizeof before + n);

	assert(wrapped);
	assert(gw_model_config_part(&c, "model.layers.0.mlp.up_proj.weight") == GW_PART_MAIN);
	memcpy(wrapped, before, sizeof before - 1);
	memcpy(wrapped + sizeof before - 1, p, n);
	wrapped[sizeof before - 1 + n] = '}';
	c = gw_model_config_read(wrapped, sizeof before + n);
	assert(!is_one_value(p, n) || (!c.untied && !c.layers && !c.prediction_layers));
	free(wrapped);
	return 0;
}
