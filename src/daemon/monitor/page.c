#include "daemon/monitor/page.h"

#include <sodium.h>
#include <stdio.h>
#include <string.h>

enum { DIGEST_CHARS = 45 };

static const char *digest_between(char out[DIGEST_CHARS], const char *open, const char *close)
{
	const char *from = strstr((const char *)gw_page_text, open) + strlen(open);
	unsigned char digest[crypto_hash_sha256_BYTES];

	crypto_hash_sha256(digest, (const unsigned char *)from, (size_t)(strstr(from, close) - from));
	return sodium_bin2base64(out, DIGEST_CHARS, digest, sizeof digest, sodium_base64_VARIANT_ORIGINAL);
}

void gw_page_policy(char out[GW_PAGE_POLICY_BYTES])
{
	char style[DIGEST_CHARS], script[DIGEST_CHARS];

	(void)snprintf(out, GW_PAGE_POLICY_BYTES,
		       "default-src 'none'; style-src 'sha256-%s'; script-src 'sha256-%s'; connect-src 'self'; "
		       "img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
		       "require-trusted-types-for 'script'",
		       digest_between(style, "<style>", "</style>"), digest_between(script, "<script>", "</script>"));
}
