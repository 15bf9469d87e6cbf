#include "config/keys.h"

#include <stddef.h>
#include <stdlib.h>
#include <string.h>

#define cost_REGION costs
#define ROW(s, k, type, def, choices, min, max, reload, help)                                                          \
	{#s, #k, def, help, choices, GW_TYPE_##type, min, max, offsetof(struct gw_config, s##_##k), reload},

const struct gw_config_key gw_config_keys[GW_CONFIG_KEYS] = {
#define GW_CONFIG(s, k, type, def, min, max, reload, help) ROW(s, k, type, def, NULL, min, max, reload, help)
#define GW_CHOICE(s, k, type, def, choices, reload, help) ROW(s, k, type, def, choices, 0, UINT64_MAX, reload, help)
#include "config/config.def"
};

struct unit {
	const char *name;
	uint64_t scale;
};

/* From small to large; the units of a type end with a NULL name. */
static const struct unit *units_of(enum gw_config_type t)
{
	static const struct unit none[] = {{"", 1}, {NULL, 0}};
	static const struct unit sizes[] = {{"", 1},	       {"K", 1ull << 10}, {"M", 1ull << 20},
					    {"G", 1ull << 30}, {"T", 1ull << 40}, {NULL, 0}};
	static const struct unit times[] = {{"ms", 1000000},	  {"s", 1000000000},	 {"m", 60000000000},
					    {"h", 3600000000000}, {"d", 86400000000000}, {NULL, 0}};

	return t == GW_TYPE_BYTES ? sizes : t == GW_TYPE_DURATION ? times : none;
}

static int parse_value(const struct gw_config_key *k, const char *text, uint64_t *v)
{
	char *end;
	uint64_t n;

	if (k->type == GW_TYPE_FLAG) {
		*v = !strcmp(text, "yes");
		return *v || !strcmp(text, "no") ? 0 : GW_ECONFIG;
	}
	if (text[0] < '0' || text[0] > '9' || strlen(text) > 20)
		return GW_ECONFIG;
	n = strtoull(text, &end, 10);
	for (const struct unit *u = units_of(k->type); u->name; u++)
		if (!strcmp(end, u->name))
			return __builtin_mul_overflow(n, u->scale, v) ? GW_ECONFIG : 0;
	return GW_ECONFIG;
}

/* As it would be written: in the largest unit that divides it. */
static const char *format_value(char *buf, size_t cap, enum gw_config_type t, uint64_t v)
{
	const struct unit *best = units_of(t);

	for (const struct unit *u = best; u->name; u++)
		if (v && v % u->scale == 0)
			best = u;
	(void)snprintf(buf, cap, "%llu%s", (unsigned long long)(v / best->scale), best->name);
	return buf;
}

static const char *type_name(enum gw_config_type t)
{
	static const char *const names[] = {"text",
					    "a path",
					    "yes or no",
					    "an integer",
					    "a size such as 512K, 64M or 2G",
					    "a duration such as 250ms, 20s, 3m or 24h",
					    "an integer"};

	return names[t];
}

int gw_config_is_text(const struct gw_config_key *k)
{
	return k->type == GW_TYPE_TEXT || k->type == GW_TYPE_PATH;
}

static int is_choice(const char *choices, const char *text)
{
	for (size_t n; (n = strcspn(choices, ", ")) != 0; choices += n + strspn(choices + n, ", "))
		if (n == strlen(text) && !memcmp(choices, text, n))
			return strcmp(text, "or") != 0;
	return 0;
}

static int set_text(struct gw_config *c, const struct gw_config_key *k, const char *text, struct gw_diag *why)
{
	size_t n = strlen(text);

	if (n < k->min || n > k->max || n >= GW_CONFIG_TEXT_MAX)
		return gw_diag_set(why, GW_ECONFIG,
				   "%s.%s: the value is %zu bytes long, but must be %llu to %llu bytes long",
				   k->section,
				   k->name, n, (unsigned long long)k->min, (unsigned long long)k->max);
	memcpy((char *)c + k->offset, text, n + 1);
	return 0;
}

static const struct gw_config_cost *cost_of(const struct gw_config *c, const char *region)
{
	for (uint32_t i = 0; i < c->cost_count; i++)
		if (!strcmp(c->costs[i].region, region))
			return &c->costs[i];
	return NULL;
}

static int set_cost(struct gw_config *c, const char *region, uint64_t v, struct gw_diag *why)
{
	if (cost_of(c, region))
		return gw_diag_set(why, GW_ECONFIG, "cost.%s: given twice", region);
	if (!region[0])
		return gw_diag_set(why, GW_ECONFIG, "[cost]: a line has no region name");
	if (c->cost_count == GW_CONFIG_COSTS_MAX || strlen(region) >= sizeof c->costs[0].region)
		return gw_diag_set(why, GW_ECONFIG,
				   "cost.%s: [cost] has too many lines, or this name is too long", region);
	(void)snprintf(c->costs[c->cost_count].region, sizeof c->costs[0].region, "%s", region);
	c->costs[c->cost_count++].cost = (uint32_t)v;
	return 0;
}

int gw_config_set(struct gw_config *c, const struct gw_config_key *k, const char *name, const char *text,
		  struct gw_diag *why)
{
	char low[32], high[32];
	uint64_t v;

	if (k->choices && !is_choice(k->choices, text))
		return gw_diag_set(why, GW_ECONFIG, "%s.%s = %s: expected %s", k->section, name, text, k->choices);
	if (gw_config_is_text(k))
		return set_text(c, k, text, why);
	if (parse_value(k, text, &v))
		return gw_diag_set(why, GW_ECONFIG,
				   "%s.%s = %s: expected %s", k->section, name, text, type_name(k->type));
	if (v < k->min || v > k->max)
		return gw_diag_set(why, GW_ECONFIG,
				   "%s.%s = %s: out of range; the limits are %s to %s", k->section, name, text,
				   format_value(low, sizeof low, k->type, k->min),
				   format_value(high, sizeof high, k->type, k->max));
	if (k->type == GW_TYPE_COSTS)
		return set_cost(c, name, v, why);
	memcpy((char *)c + k->offset, &v, sizeof v);
	return 0;
}

const char *gw_config_get(char buf[32], const struct gw_config *c, const struct gw_config_key *k)
{
	const char *field = (const char *)c + k->offset;
	uint64_t v;

	if (gw_config_is_text(k))
		return field;
	memcpy(&v, field, sizeof v);
	return k->type != GW_TYPE_FLAG ? format_value(buf, 32, k->type, v) : v ? "yes" : "no";
}

const char *gw_config_range(char buf[96], const struct gw_config_key *k)
{
	const char *unit = k->type == GW_TYPE_BYTES	 ? "bytes"
			   : k->type == GW_TYPE_DURATION ? "a duration"
							 : type_name(k->type);
	char low[32], high[32];

	if (k->choices || k->type == GW_TYPE_FLAG)
		return k->choices ? k->choices : unit;
	(void)snprintf(buf, 96, "%s, %s to %s%s", unit, format_value(low, sizeof low, k->type, k->min),
		       format_value(high, sizeof high, k->type, k->max), gw_config_is_text(k) ? " bytes long" : "");
	return buf;
}

/* A region whose cost in `a` is not that in `b`. */
static const char *other_cost(const struct gw_config *a, const struct gw_config *b)
{
	for (uint32_t i = 0; i < a->cost_count; i++) {
		const struct gw_config_cost *in_b = cost_of(b, a->costs[i].region);

		if (!in_b || in_b->cost != a->costs[i].cost)
			return a->costs[i].region;
	}
	return NULL;
}

const char *gw_config_differs(const struct gw_config_key *k, const struct gw_config *a, const struct gw_config *b)
{
	char x[32], y[32];

	if (k->type == GW_TYPE_COSTS)
		return other_cost(a, b) ? other_cost(a, b) : other_cost(b, a);
	return strcmp(gw_config_get(x, a, k), gw_config_get(y, b, k)) ? k->name : NULL;
}
