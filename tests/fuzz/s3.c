/* Accepted credentials cannot break a header, an XML element is always consumed, and percent-encoding is reversible. */
#include "fuzz.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "config/s3.h"
#include "io/http/s3_text.h"

const char fuzz_name[] = "s3";

static void assert_visible(const char *text)
{
	for (; *text; text++)
		assert(*text > ' ' && *text <= '~');
}

static void check_credentials(const char *p, size_t n)
{
	static struct gw_s3_credentials c;

	if (gw_s3_parse_credentials(&c, p, n, "default", NULL))
		return;
	assert(c.id[0] && c.secret[0]);
	assert_visible(c.id);
	assert_visible(c.secret);
	assert_visible(c.token);
}

static void check_elements(const char *text)
{
	const char *at = text, *before = text;
	char value[16];
	int err;

	while ((err = gw_s3_element(&at, "Key", value, sizeof value)) != GW_ENOENT) {
		assert(at > before && *at == '<' && strlen(value) < sizeof value && (!err || !value[0]));
		before = at;
	}
}

static void check_encoding(const char *text)
{
	char encoded[96] = "";

	if (gw_s3_encode(encoded, sizeof encoded, text, 0))
		return;
	assert_visible(encoded);
	assert(!strpbrk(encoded, "/?&=#+"));
	for (const char *p = encoded; *p; p += *p == '%' ? 3 : 1, text++) {
		char digits[3] = {0};

		if (*p == '%')
			memcpy(digits, p + 1, 2);
		assert(*text == (*p == '%' ? (char)strtoul(digits, NULL, 16) : *p));
	}
	assert(!*text);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	char *text = calloc(1, n + 1);

	assert(text);
	if (n)
		memcpy(text, p, n);
	check_credentials((const char *)p, n);
	check_elements(text);
	check_encoding(text);
	free(text);
	return 0;
}
