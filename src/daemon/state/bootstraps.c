#include "daemon/state/bootstraps.h"

#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/state/identity.h"

#define SEPARATORS ", \r\n"

enum { LINE_BYTES = GW_ADDRESS_MAX + GW_Z85_CHARS + 1, FILE_BYTES = GW_BOOTSTRAPS_KEPT * LINE_BYTES + 1 };

/* The first mention of an address with a key holds. */
static void add(struct gw_bootstraps *list, const struct gw_bootstrap *b)
{
	size_t i = 0;

	while (i < list->count && strcmp(list->v[i].address, b->address) != 0)
		i++;
	if (i == GW_BOOTSTRAPS_MAX || (i < list->count && !sodium_is_zero(list->v[i].curve, sizeof b->curve)))
		return;
	list->v[i] = *b;
	list->count += i == list->count;
}

static void add_text(struct gw_bootstraps *list, const char *text)
{
	for (const char *at = text + strspn(text, SEPARATORS); *at; at += strspn(at, SEPARATORS)) {
		const size_t n = strcspn(at, SEPARATORS), address = strcspn(at, SEPARATORS "=");
		struct gw_bootstrap b = {"", {0}};
		char key[GW_Z85_CHARS] = "";

		if (n == address + sizeof key)
			memcpy(key, at + address + 1, sizeof key - 1);
		if (!key[0] || gw_z85_decode(b.curve, key))
			memset(b.curve, 0, sizeof b.curve);
		if (address <= GW_ADDRESS_MAX && gw_address_ok(at, address)) {
			memcpy(b.address, at, address);
			add(list, &b);
		}
		at += n;
	}
}

static void read_file(struct gw_fs *fs, const char *path, char text[FILE_BYTES])
{
	uint8_t *p = NULL;
	size_t n = 0;

	if (path && !gw_identity_read_file(fs, path, FILE_BYTES - 1, &p, &n, NULL))
		memcpy(text, p, n);
	text[n] = '\0';
	free(p);
}

void gw_bootstraps_load(struct gw_bootstraps *out, struct gw_fs *fs, const struct gw_config *c)
{
	char *path = gw_path_join(c->host_state, "bootstraps"), text[FILE_BYTES];

	read_file(fs, path, text);
	out->count = 0;
	add_text(out, c->network_bootstrap);
	add_text(out, text);
	free(path);
}

void gw_bootstraps_remember(struct gw_fs *fs, const struct gw_config *c, const char *token, size_t n)
{
	char *path = gw_path_join(c->host_state, "bootstraps"), before[FILE_BYTES], text[FILE_BYTES] = "";
	struct gw_token *t = gw_secret_new(sizeof *t);
	struct gw_bootstraps list = {0};
	struct gw_diag why = {""};
	size_t at = 0;

	if (t && !gw_token_parse(t, token, n, NULL))
		for (uint32_t i = 0; i < t->bootstrap_count; i++)
			add(&list, &t->bootstraps[i]);
	gw_secret_free(t);
	if (path && list.count) {
		read_file(fs, path, before);
		add_text(&list, before);
		for (size_t i = 0; i < list.count && i < GW_BOOTSTRAPS_KEPT; i++) {
			char key[GW_Z85_CHARS];

			at += (size_t)snprintf(text + at, sizeof text - at, "%s=%s\n", list.v[i].address,
					       gw_z85_encode(key, list.v[i].curve));
		}
		if (strcmp(text, before) != 0 && gw_publish_bytes(fs, path, GW_PUBLISH_REPLACE, text, at, &why))
			GW_LOG(bootstraps_not_saved, "error", why.text, NULL);
	}
	free(path);
}
