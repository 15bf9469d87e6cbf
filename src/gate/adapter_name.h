/* How requests, engines and gates name an adapter: NAME, NAME@VERSION, or the label NAME@VERSION.ID
 * (proto/ADAPTERS.md). */
#ifndef GW_GATE_ADAPTER_NAME_H
#define GW_GATE_ADAPTER_NAME_H

#include "gate/splice.h"
#include "trust/manifest.h"

enum { GW_ADAPTER_LONG_NAME_BYTES = 512 };

struct gw_adapter_name {
	char name[GW_ADAPTER_NAME_MAX + 1];
	uint8_t has_version, has_id;
	uint32_t id; /* the first four bytes of the manifest's ID */
	uint64_t version;
};

/* Returns 0, and zeroes *out, if the text has none of the three forms. */
int gw_adapter_name_parse(struct gw_adapter_name *out, const char *text, size_t n);
/* AReaL names each step STEM-vN. Returns the length of STEM, or 0 for any other name. */
size_t gw_adapter_stem_bytes(const char *name);
/* A trainer may name its adapter like a model, as prime-rl does, but a head has room for neither a slash nor a long
 * name. Such a text stands for its last characters and a hash of all of them. Returns 0, and zeroes *out, for any
 * other. */
int gw_adapter_name_shorten(struct gw_adapter_name *out, const char *text, size_t n);
/* Finds what a scanned request would select in either kind of engine. That may also be the name of the base model. */
void gw_adapter_name_of_request(struct gw_adapter_name *out, const struct gw_splice *s, const uint8_t *body);
uint32_t gw_adapter_id(const struct gw_digest *manifest);

#endif
