#include "gate/pick.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "weights/json.h"

static int walk(struct gw_bytes json, const char *name, struct gw_bytes *value)
{
	struct gw_json j;
	char key[64];

	*value = (struct gw_bytes){0};
	if (!json.n)
		return 1;
	gw_json_init(&j, json.p, json.n);
	j.python = 1;
	gw_json_open(&j, '{');
	while (gw_json_more(&j, '}')) {
		const size_t n = gw_json_key(&j, key, sizeof key);
		const int is_null = gw_json_peek(&j) == 'n';
		const size_t from = j.at;

		gw_json_skip(&j);
		if (!j.err && n == strlen(name) && !memcmp(key, name, n))
			*value = (struct gw_bytes){json.p + from, is_null ? 0 : j.at - from};
	}
	return !j.err && gw_json_peek(&j) < 0;
}

int gw_pick_is_object(struct gw_bytes json)
{
	struct gw_bytes value;

	return walk(json, "", &value);
}

struct gw_bytes gw_pick(struct gw_bytes json, const char *name)
{
	struct gw_bytes value;

	return walk(json, name, &value) ? value : (struct gw_bytes){0};
}

int gw_pick_text(struct gw_bytes value, char *out, size_t cap)
{
	struct gw_json j;
	size_t n;
	int is_good;

	gw_json_init(&j, value.n ? (const void *)value.p : "", value.n);
	n = gw_json_string(&j, out, cap);
	is_good = !j.err && !j.control && n < cap;
	out[is_good ? n : 0] = 0;
	return is_good;
}

int gw_pick_number(struct gw_bytes value, uint64_t *out)
{
	const size_t quote = value.n > 2 && value.p[0] == '"';

	*out = 0;
	for (size_t i = quote; i < value.n - quote; i++) {
		if (value.p[i] < '0' || value.p[i] > '9' || *out > (INT64_MAX - 9) / 10)
			return 0;
		*out = *out * 10 + (uint64_t)(value.p[i] - '0');
	}
	return value.n != 0;
}

double gw_pick_real(struct gw_bytes value)
{
	char text[64] = "", *end;
	double real;

	if (value.n && value.p[0] == '"')
		(void)gw_pick_text(value, text, sizeof text);
	else if (value.n && value.n < sizeof text)
		memcpy(text, value.p, value.n);
	if (!strcmp(text, "true") || !strcmp(text, "false"))
		return text[0] == 't';
	while ((end = strchr(text, '_')))
		memmove(end, end + 1, strlen(end));
	real = strtod(text, &end);
	return end > text && !end[strspn(end, " ")] ? real : (double)NAN;
}

int gw_pick_count(struct gw_bytes value, uint64_t *out)
{
	double real;

	if (gw_pick_number(value, out) || !value.n)
		return value.n != 0;
	real = gw_pick_real(value);
	*out = real >= 0 && real < 0x1p63 ? (uint64_t)real : 0;
	return real == (double)*out;
}

int gw_pick_boolean(struct gw_bytes value)
{
	static const char *const words[] = {"0", "1", "f", "t", "false", "true", "n", "y", "no", "yes", "off", "on"};
	char text[8];
	uint64_t n;

	if (!value.n || value.p[0] != '"')
		return gw_pick_count(value, &n) && n <= 1 ? (int)n : -1;
	(void)gw_pick_text(value, text, sizeof text);
	for (size_t i = 0; i < sizeof words / sizeof words[0]; i++)
		if (!strcasecmp(text, words[i]))
			return (int)(i % 2);
	return -1;
}

int gw_pick_is_true(struct gw_bytes value)
{
	return gw_pick_boolean(value) == 1;
}
