/*
 * Configuration: an INI file against one table, config.def. Unknown sections and keys, values out of
 * their limits, keys given twice, and lines that the INI reader would cut are errors that name the line.
 */
#ifndef GW_CONFIG_CONFIG_H
#define GW_CONFIG_CONFIG_H

#include <stdint.h>
#include <stdio.h>

#include "base/buf.h"
#include "base/file.h"

#define GW_CONFIG_FILE "/etc/godwit/godwit.conf"
#define GW_COMMON /* a mark in config.def that only the manual reads */

enum { GW_CONFIG_COSTS_MAX = 256, GW_CONFIG_GATES_MAX = 16, GW_CONFIG_FILE_MAX = 256 * 1024, GW_CONFIG_TEXT_MAX = 176 };

struct gw_config_cost {
	char region[64]; /* one, or two with a slash between them */
	uint32_t cost;
};

/* Field names are section_key; TEXT and PATH are char arrays, the others uint64_t. */
struct gw_config {
#define GW_CONFIG_TEXT(s, k) char s##_##k[GW_CONFIG_TEXT_MAX];
#define GW_CONFIG_PATH(s, k) char s##_##k[GW_CONFIG_TEXT_MAX];
#define GW_CONFIG_FLAG(s, k) uint64_t s##_##k;
#define GW_CONFIG_U64(s, k) uint64_t s##_##k;
#define GW_CONFIG_BYTES(s, k) uint64_t s##_##k;
#define GW_CONFIG_DURATION(s, k) uint64_t s##_##k;
#define GW_CONFIG_COSTS(s, k) struct gw_config_cost costs[GW_CONFIG_COSTS_MAX];
#define GW_CHOICE(s, k, type, def, choices, reload, help) GW_CONFIG_##type(s, k)
#define GW_CONFIG(s, k, type, def, min, max, reload, help) GW_CONFIG_##type(s, k)
#include "config/config.def"
#undef GW_CONFIG
#undef GW_CHOICE
	uint32_t cost_count;
};

struct gw_config_gates {
	uint32_t n;
	char listen[GW_CONFIG_GATES_MAX][64], engine[GW_CONFIG_GATES_MAX][64];
};

/* Every key at its default. */
void gw_config_defaults(struct gw_config *c);
/* Defaults, then the text. `name` stands in messages. On error *c is undefined. */
int gw_config_parse(struct gw_config *c, const char *text, size_t n, const char *name, struct gw_diag *why);
/* What the limits of single keys cannot say; parse and load do it too. */
int gw_config_check(const struct gw_config *c, struct gw_diag *why);
/* gate.listen and gate.engine as lists; GW_ECONFIG where they are none, or of different length. */
int gw_config_gates(struct gw_config_gates *out, const struct gw_config *c, struct gw_diag *why);
/* Splits network.shared, and returns the number of addresses. */
unsigned gw_config_shared(const struct gw_config *c, char out[2][GW_CONFIG_TEXT_MAX]);
/* Whether that listen address is the shared port's. */
int gw_config_is_shared(const struct gw_config *c, const char *address);
/* Whether the control and bulk sockets have no ports of their own. */
int gw_config_has_one_port(const struct gw_config *c);
/* The file to read: the one named, else the usual one, else NULL where that is not there. */
const char *gw_config_file(struct gw_fs *fs, const char *named);
/* A NULL path gives the defaults. */
int gw_config_load(struct gw_config *c, struct gw_fs *fs, const char *path, struct gw_diag *why);
/* Copies into *now the keys that may change in a running daemon. Refuses, naming the key and changing
 * nothing, where another key differs. */
int gw_config_reload(struct gw_config *now, const struct gw_config *next, struct gw_diag *why);
/* The table as a commented INI file. */
int gw_config_print(FILE *to);
/* Every key with its value, as a file that reads back equal. */
int gw_config_write(const struct gw_config *c, struct gw_wr *w);

#endif
