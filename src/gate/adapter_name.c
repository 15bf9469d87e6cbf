#include "gate/adapter_name.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "base/map.h"
#include "gate/pick.h"

#define ALPHANUMERIC "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"

enum { ID_DIGITS = 8, HASH_DIGITS = 8 };

uint32_t gw_adapter_id(const struct gw_digest *manifest)
{
	const uint8_t *b = manifest->b;

	return (uint32_t)b[0] << 24 | (uint32_t)b[1] << 16 | (uint32_t)b[2] << 8 | b[3];
}

static int parse_id(const char *text, size_t n, uint32_t *id)
{
	char digits[ID_DIGITS + 1] = "";
	struct gw_digest manifest = {{0}};

	if (n != ID_DIGITS)
		return 0;
	memcpy(digits, text, n);
	if (gw_unhex(manifest.b, ID_DIGITS / 2, digits))
		return 0;
	*id = gw_adapter_id(&manifest);
	return 1;
}

int gw_adapter_name_parse(struct gw_adapter_name *out, const char *text, size_t n)
{
	const char *end = text + n, *at = memchr(text, '@', n), *dot = at ? memchr(at, '.', (size_t)(end - at)) : NULL;
	const size_t name_n = (size_t)((at ? at : end) - text);
	struct gw_adapter_name found = {.has_version = at != NULL, .has_id = dot != NULL};

	*out = (struct gw_adapter_name){0};
	if (!name_n || name_n > GW_ADAPTER_NAME_MAX)
		return 0;
	memcpy(found.name, text, name_n);
	if (strspn(found.name, ALPHANUMERIC "._-") != name_n)
		return 0;
	if (at && !gw_pick_digits(at + 1, (size_t)((dot ? dot : end) - at - 1), INT64_MAX, &found.version))
		return 0;
	if (dot && !parse_id(dot + 1, (size_t)(end - dot - 1), &found.id))
		return 0;
	*out = found;
	return 1;
}

size_t gw_adapter_stem_bytes(const char *name)
{
	const char *dash = strrchr(name, '-');

	if (!dash || dash[1] != 'v' || !dash[2] || dash[2 + strspn(dash + 2, "0123456789")])
		return 0;
	return (size_t)(dash - name);
}

int gw_adapter_name_shorten(struct gw_adapter_name *out, const char *text, size_t n)
{
	char whole[GW_ADAPTER_LONG_NAME_BYTES], step[sizeof "-v123456789"] = "";
	const char *kept;
	size_t length = 0, stem, room;

	*out = (struct gw_adapter_name){0};
	for (size_t i = 0; i < n && length < sizeof whole; i++)
		if (text[i] != '\\' || i + 1 == n || text[i + 1] != '/') /* JSON may escape a slash. */
			whole[length++] = text[i];
	if (length == sizeof whole)
		return 0;
	whole[length] = 0;
	kept = strrchr(whole, '/');
	if (strspn(whole, ALPHANUMERIC "._-/") != length || (!kept && length <= GW_ADAPTER_NAME_MAX))
		return 0;
	stem = gw_adapter_stem_bytes(whole);
	if (stem && length - stem < sizeof step) { /* It stays last, so that the steps still have one stem. */
		memcpy(step, whole + stem, length - stem);
		whole[length = stem] = 0;
	}
	room = GW_ADAPTER_NAME_MAX - HASH_DIGITS - 1 - (step[0] ? sizeof step - 1 : 0);
	kept = kept ? kept + 1 : whole;
	kept += strlen(kept) > room ? strlen(kept) - room : 0;
	kept += strcspn(kept, ALPHANUMERIC); /* A name begins with one of these. */
	length = (size_t)snprintf(out->name, sizeof out->name, "%s%s%08x%s", kept, kept[0] ? "-" : "",
				  (unsigned)(uint32_t)gw_siphash13(0, 0, whole, length), step);
	assert(length <= GW_ADAPTER_NAME_MAX);
	return 1;
}

static int is_string(const uint8_t *body, struct gw_splice_range value)
{
	return value.to >= value.from + 2 && body[value.from] == '"';
}

/* SGLang takes "BASE:NAME" as the model, and otherwise the member lora_path. vLLM takes the model. */
void gw_adapter_name_of_request(struct gw_adapter_name *out, const struct gw_splice *s, const uint8_t *body)
{
	const uint8_t *colon =
		is_string(body, s->model) ? memrchr(body + s->model.from, ':', s->model.to - s->model.from) : NULL;
	const struct gw_splice_range value = !colon && is_string(body, s->lora) ? s->lora : s->model;
	const uint8_t *text;
	size_t n;

	*out = (struct gw_adapter_name){0};
	if (!is_string(body, value))
		return;
	text = (colon ? colon : body + value.from) + 1;
	n = (size_t)(body + value.to - 1 - text);
	if (!gw_adapter_name_parse(out, (const char *)text, n))
		(void)gw_adapter_name_shorten(out, (const char *)text, n);
}
