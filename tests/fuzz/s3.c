/* Accepted credentials cannot break a header, XML is read or refused, and percent-encoding is reversible. */
#include "fuzz.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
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

static int keep_last(void *last, const char *text)
{
	assert(strlen(text) < GW_S3_TEXT_MAX);
	memcpy(last, text, strlen(text) + 1);
	return 0;
}

static void check_elements(const char *text)
{
	static const char path[] = "/ListBucketResult/Contents/Key";
	char last[GW_S3_TEXT_MAX] = "", value[GW_S3_TEXT_MAX];
	const int err = gw_s3_each(text, path, keep_last, last);

	assert(!err || err == GW_EMALFORMED || err == GW_ELIMIT);
	assert(gw_s3_text(text, path, value) == err && !strcmp(value, last));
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
