/* The rows of config.def, and their values as text. */
#ifndef GW_CONFIG_KEYS_H
#define GW_CONFIG_KEYS_H

#include "config/config.h"

enum gw_config_type {
	GW_TYPE_TEXT,
	GW_TYPE_PATH,
	GW_TYPE_FLAG,
	GW_TYPE_U64,
	GW_TYPE_BYTES,
	GW_TYPE_DURATION,
	GW_TYPE_COSTS
};

struct gw_config_key {
	const char *section, *name, *def, *help;
	const char *choices; /* "a, b or c", or NULL */
	enum gw_config_type type;
	uint64_t min, max;
	size_t offset;
	int reload;
};

enum {
#define GW_CONFIG(s, k, ...) GW_CONFIG_KEY_##s##_##k,
#define GW_CHOICE GW_CONFIG
#include "config/config.def"
#undef GW_CONFIG
#undef GW_CHOICE
	GW_CONFIG_KEYS
};

extern const struct gw_config_key gw_config_keys[GW_CONFIG_KEYS];

enum { GW_CONFIG_PUBLISHED_MAX = 8 }; /* policies in publish.policy; the daemon has room for GW_PUBLISHERS_MAX */

int gw_config_is_text(const struct gw_config_key *k);
/* Whether a listener's address stands for all of this host. */
int gw_config_is_wildcard(const char *address);
/* How many of the n bytes a message may quote: not too many, and never the login of a URL. */
int gw_config_shown(const char *text, size_t n);

/* pool.policy, or what stands for it; empty if nothing does. */
const char *gw_config_pool_policy(const struct gw_config *c);

struct gw_config_listener {
	const char *key, *address;
};
enum { GW_CONFIG_LISTENERS_MAX = 6 + GW_CONFIG_GATES_MAX };
/* Lists the addresses at which the daemon must listen in order to start, and returns their number. */
size_t gw_config_listeners(struct gw_config_listener out[GW_CONFIG_LISTENERS_MAX], const struct gw_config *c,
			   const struct gw_config_gates *gates);

/* Refuses listeners that overlap, and a malformed network.source. Loading a file does not, because `godwit doctor` reports
 * these as faults of the ports, and a standalone daemon opens none of them. */
int gw_config_check_sockets(const struct gw_config *c, struct gw_diag *why);

/* Reads a size or a duration as the configuration spells it. */
int gw_config_number(enum gw_config_type type, const char *text, uint64_t *v);
/* `name` is the key's, or the region of a cost. */
int gw_config_set(struct gw_config *c, const struct gw_config_key *k, const char *name, const char *text,
		  struct gw_diag *why);
/* As a file has it; not of costs. */
const char *gw_config_get(char buf[32], const struct gw_config *c, const struct gw_config_key *k);
/* Unit and range, or the choices: "bytes, 16M to 1T". */
const char *gw_config_range(char buf[96], const struct gw_config_key *k);
/* The name of the key, or of a region, where the two differ in it; else NULL. */
const char *gw_config_differs(const struct gw_config_key *k, const struct gw_config *a, const struct gw_config *b);

#endif
