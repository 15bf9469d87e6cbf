/* The opening of a connection to a shared port, and the second line of a relay's token. What is accepted is written
 * back unchanged. */
#include "fuzz.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "io/zmq/opening.h"
#include "trust/relay_kit.h"

const char fuzz_name[] = "ports";

static void check_opening(const uint8_t *data, size_t size)
{
	uint8_t again[GW_OPENING_BYTES];
	struct gw_opening o;

	if (gw_opening_read(&o, data, size))
		return;
	gw_opening_write(again, &o);
	assert(size >= sizeof again && !memcmp(again, data, sizeof again));
	assert(gw_opening_read(&o, data, sizeof again - 1) == GW_ETRUNC);
}

static void check_kit(const uint8_t *data, size_t size)
{
	char *line = strndup((const char *)data, size);
	struct gw_relay_kit kit, again;
	struct gw_wr text;

	gw_wr_init(&text, GW_RELAY_TOKEN_MAX);
	if (line && !gw_relay_kit_parse(&kit, line) && !gw_relay_kit_format(&kit, &text)) {
		text.p[text.n - 1] = '\0';
		assert(!gw_relay_kit_parse(&again, (char *)text.p));
		for (int i = 0; i < GW_RELAY_KIT_PARTS; i++)
			assert(kit.parts[i].n == again.parts[i].n &&
			       !memcmp(kit.parts[i].p, again.parts[i].p, kit.parts[i].n));
	}
	gw_wr_free(&text);
	free(line);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	if (size) {
		check_opening(data, size);
		check_kit(data, size);
	}
	return 0;
}
