#include "config/keys.h"

#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/utf8.h"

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

/* Returns the word of a list with commas or spaces that equals the n bytes of text, ignoring case; or NULL. */
static const char *find_word(const char *words, const char *text, size_t n)
{
	for (size_t len; (len = strcspn(words, ", ")) != 0; words += len + strspn(words + len, ", "))
		if (len == n && !strncasecmp(words, text, n))
			return words;
	return NULL;
}

/* Returns 0 if the n bytes are no unit of that type. */
static uint64_t scale_of(enum gw_config_type t, const char *unit, size_t n)
{
	static const struct unit sizes[] = {
		{"B byte bytes", 1},	   {"K Ki KiB", 1ull << 10}, {"M Mi MiB", 1ull << 20}, {"G Gi GiB", 1ull << 30},
		{"T Ti TiB", 1ull << 40},  {"P Pi PiB", 1ull << 50}, {"KB", 1000},	       {"MB", 1000000},
		{"GB", 1000000000},	   {"TB", 1000000000000},    {"PB", 1000000000000000}, {NULL, 0}};
	static const struct unit times[] = {{"ms msec millisecond milliseconds", 1000000},
					    {"s sec secs second seconds", 1000000000},
					    {"m min mins minute minutes", 60000000000},
					    {"h hr hrs hour hours", 3600000000000},
					    {"d day days", 86400000000000},
					    {"w week weeks", 604800000000000},
					    {NULL, 0}};

	/* Gb is often gigabits, and M is months to systemd. */
	if (t == GW_TYPE_BYTES ? n > 1 && unit[0] < 'a' && unit[n - 1] == 'b' : n == 1 && unit[0] == 'M')
		return 0;
	for (const struct unit *u = t == GW_TYPE_BYTES ? sizes : times; u->name; u++)
		if (find_word(u->name, unit, n))
			return u->scale;
	return 0;
}

static const char *skip_blanks(const char *text)
{
	for (size_t n; (n = gw_utf8_blank(text, strnlen(text, 4))) != 0;)
		text += n;
	return text;
}

/* Reads a decimal number and its unit, such as "1.5 GiB", and moves *text past them. The result is rounded down. */
static int read_term(const char **text, enum gw_config_type t, uint64_t *v, uint64_t *scale)
{
	static const char digits[] = "0123456789";
	const char *whole = *text, *point = whole + strspn(whole, digits), *unit;
	size_t places = *point == '.' ? strspn(point + 1, digits) : 0, n;
	uint64_t part = 0;

	unit = skip_blanks(places ? point + 1 + places : point);
	n = strspn(unit, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ");
	*text = skip_blanks(unit + n);
	*scale = !n ? 1 : t == GW_TYPE_BYTES || t == GW_TYPE_DURATION ? scale_of(t, unit, n) : 0;
	/* Without a unit, 1.000 may mean a thousand. */
	if (!*scale || (point == whole && !places) || (places && *scale == 1))
		return GW_ECONFIG;
	for (size_t i = places; i; i--)
		part = (part + (uint64_t)(point[i] - '0') * *scale) / 10;
	for (*v = 0; whole < point; whole++)
		if (__builtin_mul_overflow(*v, 10, v) || __builtin_add_overflow(*v, *whole - '0', v))
			return GW_ECONFIG;
	if (__builtin_mul_overflow(*v, *scale, v) || __builtin_add_overflow(*v, part, v))
		return GW_ECONFIG;
	/* 0 often means no limit, so nothing is rounded to it. */
	return !*v && places && strspn(point + 1, "0") < places ? GW_ECONFIG : 0;
}

/* A sum of terms with falling units, such as "1m30s", in whole milliseconds. Only a lone 0 needs no unit. */
static int parse_duration(const char *text, uint64_t *v)
{
	uint64_t term, scale, before = UINT64_MAX;

	*v = 0;
	do {
		if (read_term(&text, GW_TYPE_DURATION, &term, &scale) || scale >= before ||
		    (scale == 1 && (term || *v)) || __builtin_add_overflow(*v, term, v))
			return GW_ECONFIG;
		before = scale;
	} while (*text);
	return *v % 1000000 ? GW_ECONFIG : 0;
}

static int parse_value(const struct gw_config_key *k, const char *text, uint64_t *v)
{
	uint64_t scale;

	if (k->type == GW_TYPE_FLAG) {
		*v = find_word("yes true on 1", text, strlen(text)) != NULL;
		return *v || find_word("no false off 0", text, strlen(text)) ? 0 : GW_ECONFIG;
	}
	if (k->type == GW_TYPE_DURATION)
		return parse_duration(text, v);
	if (read_term(&text, k->type, v, &scale))
		return GW_ECONFIG;
	return !*text || (strstr(k->name, "rate") && !strcmp(text, "/s")) ? 0 : GW_ECONFIG;
}

int gw_config_number(enum gw_config_type type, const char *text, uint64_t *v)
{
	return parse_value(&(struct gw_config_key){.name = "", .type = type}, text, v);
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
					    "a size in bytes (not bits) such as 512K, 64MB or 1.5GiB",
					    "a duration with a unit, in whole milliseconds, such as 250ms, 1.5s, 1m30s or 24h",
					    "an integer"};

	return names[t];
}

int gw_config_is_text(const struct gw_config_key *k)
{
	return k->type == GW_TYPE_TEXT || k->type == GW_TYPE_PATH;
}

int gw_config_shown(const char *text, size_t n)
{
	const char *url = memmem(text, n, "://", 3);

	if (url && memchr(text, '@', n))
		n = (size_t)(url - text) + 3;
	return n < 80 ? (int)n : 80;
}

static int set_text(struct gw_config *c, const struct gw_config_key *k, const char *text, struct gw_diag *why)
{
	size_t n = strlen(text);

	if (n < k->min || n > k->max || n >= GW_CONFIG_TEXT_MAX)
		return gw_diag_set(why, GW_ECONFIG,
				   "%s.%s = %.*s%s: the value is %zu bytes long, but must be %llu to %llu bytes long",
				   k->section, k->name, gw_config_shown(text, n), text,
				   (size_t)gw_config_shown(text, n) < n ? "..." : "", n, (unsigned long long)k->min,
				   (unsigned long long)k->max);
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
		return gw_diag_set(why, GW_ECONFIG, "cost.%s: given twice; remove one of the lines", region);
	if (!region[0])
		return gw_diag_set(why, GW_ECONFIG, "[cost]: a line has no region name; write it as eu-west = 10");
	if (c->cost_count == GW_CONFIG_COSTS_MAX || strlen(region) >= sizeof c->costs[0].region)
		return gw_diag_set(why, GW_ECONFIG,
				   "cost.%s: [cost] takes at most %d lines, with at most %zu bytes before the =", region,
				   GW_CONFIG_COSTS_MAX, sizeof c->costs[0].region - 1);
	(void)snprintf(c->costs[c->cost_count].region, sizeof c->costs[0].region, "%s", region);
	c->costs[c->cost_count++].cost = (uint32_t)v;
	return 0;
}

int gw_config_set(struct gw_config *c, const struct gw_config_key *k, const char *name, const char *text,
		  struct gw_diag *why)
{
	char low[32], high[32], choice[32];
	uint64_t v;

	if (k->choices) {
		const char *word = find_word(k->choices, text, strlen(text));

		if (!word || !strcasecmp(text, "or"))
			return gw_diag_set(why, GW_ECONFIG, "%s.%s = %.80s: expected %s", k->section, name, text, k->choices);
		(void)snprintf(choice, sizeof choice, "%.*s", (int)strlen(text), word);
		text = choice;
	}
	if (gw_config_is_text(k))
		return set_text(c, k, text, why);
	if (parse_value(k, text, &v))
		return gw_diag_set(why, GW_ECONFIG,
				   "%s.%s = %.80s: expected %s", k->section, name, text, type_name(k->type));
	if ((v < k->min && (v || strcmp(k->def, "0"))) || v > k->max)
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

const char *gw_config_pool_policy(const struct gw_config *c)
{
	if (c->pool_policy[0])
		return c->pool_policy;
	return !c->publish_policy[0] ? c->serve_policy : strpbrk(c->publish_policy, ", ") ? "" : c->publish_policy;
}
