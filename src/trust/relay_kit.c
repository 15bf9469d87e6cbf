#include "trust/relay_kit.h"

#include <sodium.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"

enum { VARIANT = sodium_base64_VARIANT_URLSAFE_NO_PADDING };

int gw_relay_kit_format(const struct gw_relay_kit *kit, struct gw_wr *text)
{
	struct gw_wr w;
	char *line;

	gw_wr_init(&w, GW_RELAY_TOKEN_MAX);
	for (int i = 0; i < GW_RELAY_KIT_PARTS; i++) {
		gw_wr_u16(&w, (uint16_t)kit->parts[i].n);
		gw_wr_bytes(&w, kit->parts[i].p, kit->parts[i].n);
	}
	line = w.err ? NULL : malloc(2 * w.n);
	if (line) {
		gw_wr_bytes(text, GW_RELAY_KIT_PREFIX, strlen(GW_RELAY_KIT_PREFIX));
		(void)sodium_bin2base64(line, 2 * w.n, w.p, w.n, VARIANT);
		gw_wr_bytes(text, line, strlen(line));
		gw_wr_u8(text, '\n');
		sodium_memzero(line, 2 * w.n);
		sodium_memzero(w.p, w.n);
	}
	gw_wr_free(&w);
	if (!line)
		return GW_ENOMEM;
	free(line);
	return text->err;
}

int gw_relay_kit_parse(struct gw_relay_kit *kit, char *line)
{
	const size_t prefix = strlen(GW_RELAY_KIT_PREFIX), length = strlen(line);
	struct gw_rd r;
	size_t n;

	if (strncmp(line, GW_RELAY_KIT_PREFIX, prefix) != 0 ||
	    sodium_base642bin((uint8_t *)line, length, line + prefix, length - prefix, " \t\r\n", &n, NULL, VARIANT))
		return GW_EMALFORMED;
	gw_rd_init(&r, line, n);
	for (int i = 0; i < GW_RELAY_KIT_PARTS; i++) {
		kit->parts[i].n = gw_rd_u16(&r);
		kit->parts[i].p = gw_rd_bytes(&r, kit->parts[i].n);
		if (!kit->parts[i].n)
			return GW_EMALFORMED;
	}
	return gw_rd_end(&r);
}
