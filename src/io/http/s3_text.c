#include "io/http/s3_text.h"

#include <stdio.h>
#include <string.h>

#include "base/err.h"

#define UNRESERVED "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~"

int gw_s3_encode(char *out, size_t size, const char *text, int is_path)
{
	size_t n = strlen(out);

	for (; *text; text++) {
		if (size - n < sizeof "%00")
			return GW_ELIMIT;
		if (strchr(UNRESERVED, *text) || (is_path && *text == '/'))
			n += (size_t)snprintf(out + n, size - n, "%c", *text);
		else
			n += (size_t)snprintf(out + n, size - n, "%%%02X", (unsigned char)*text);
	}
	return 0;
}

/* Returns the next character, and moves *p past it or past the entity that stands for it. */
static char unescape(const char **p)
{
	static const char *const entities[] = {"&amp;", "&lt;", "&gt;", "&quot;", "&#34;", "&apos;", "&#39;"};
	static const char meanings[] = "&<>\"\"''";

	for (size_t i = 0; **p == '&' && i < sizeof entities / sizeof *entities; i++)
		if (!strncmp(*p, entities[i], strlen(entities[i]))) {
			*p += strlen(entities[i]);
			return meanings[i];
		}
	return *(*p)++;
}

int gw_s3_element(const char **at, const char *name, char *out, size_t size)
{
	char tag[64];
	const char *p, *end;
	size_t n = 0;

	(void)snprintf(tag, sizeof tag, "<%s>", name);
	out[0] = 0;
	p = strstr(*at, tag);
	end = p ? strchr(p + 1, '<') : NULL;
	if (!end)
		return GW_ENOENT;
	*at = end;
	for (p += strlen(tag); p < end && n + 1 < size;)
		out[n++] = unescape(&p);
	out[p < end ? 0 : n] = 0;
	return p < end ? GW_ELIMIT : 0;
}
