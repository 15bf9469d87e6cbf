#include "io/http/sigv4.h"

#include <sodium.h>
#include <stdio.h>
#include <string.h>

#include "base/err.h"
#include "base/hex.h"

#define ALGORITHM "AWS4-HMAC-SHA256"

enum { HASH_BYTES = 32, HEX_BYTES = 2 * HASH_BYTES + 1, TEXT_BYTES = 320 };

static void hash_line(crypto_hash_sha256_state *state, const char *text, size_t n)
{
	(void)crypto_hash_sha256_update(state, (const unsigned char *)text, n);
	(void)crypto_hash_sha256_update(state, (const unsigned char *)"\n", 1);
}

/* Hashes the canonical request, and lists the names of its headers. */
static int hash_request(const struct gw_sigv4_request *r, char names[TEXT_BYTES], char hex[HEX_BYTES])
{
	const size_t path_bytes = strcspn(r->target, "?");
	const char *query = r->target + path_bytes + (r->target[path_bytes] == '?');
	crypto_hash_sha256_state state;
	unsigned char hash[HASH_BYTES];
	size_t n = 0;

	(void)crypto_hash_sha256_init(&state);
	hash_line(&state, r->method, strlen(r->method));
	hash_line(&state, r->target, path_bytes);
	hash_line(&state, query, strlen(query));
	for (const struct gw_sigv4_header *h = r->headers; h < r->headers + r->header_count; h++) {
		if (!h->value[0])
			continue;
		(void)crypto_hash_sha256_update(&state, (const unsigned char *)h->name, strlen(h->name));
		(void)crypto_hash_sha256_update(&state, (const unsigned char *)":", 1);
		hash_line(&state, h->value, strlen(h->value));
		n += (size_t)snprintf(names + n, TEXT_BYTES - n, "%s%s", n ? ";" : "", h->name);
		if (n >= TEXT_BYTES)
			return GW_ELIMIT;
	}
	hash_line(&state, "", 0);
	hash_line(&state, names, n);
	(void)crypto_hash_sha256_update(&state, (const unsigned char *)r->payload_hash, strlen(r->payload_hash));
	(void)crypto_hash_sha256_final(&state, hash);
	(void)gw_hex(hex, hash, sizeof hash);
	return 0;
}

/* The result may overwrite the key. */
static void hmac(unsigned char out[HASH_BYTES], const void *key, size_t key_bytes, const char *text, size_t n)
{
	crypto_auth_hmacsha256_state state;

	(void)crypto_auth_hmacsha256_init(&state, key, key_bytes);
	(void)crypto_auth_hmacsha256_update(&state, (const unsigned char *)text, n);
	(void)crypto_auth_hmacsha256_final(&state, out);
	sodium_memzero(&state, sizeof state);
}

int gw_sigv4_sign(const struct gw_sigv4_request *r, char *out, size_t size)
{
	enum { DATE_BYTES = sizeof "20130524" - 1 };
	char names[TEXT_BYTES] = "", hex[HEX_BYTES], scope[TEXT_BYTES / 2], secret[TEXT_BYTES], text[TEXT_BYTES];
	const char *const parts[] = {r->region, "s3", "aws4_request", text};
	unsigned char key[HASH_BYTES];

	if (hash_request(r, names, hex) || strlen(r->secret) + sizeof "AWS4" > sizeof secret ||
	    (size_t)snprintf(scope, sizeof scope, "%.8s/%s/s3/aws4_request", r->time, r->region) >= sizeof scope)
		return GW_ELIMIT;
	(void)snprintf(text, sizeof text, ALGORITHM "\n%.16s\n%s\n%s", r->time, scope, hex);
	(void)snprintf(secret, sizeof secret, "AWS4%s", r->secret);
	hmac(key, secret, strlen(secret), r->time, DATE_BYTES);
	sodium_memzero(secret, sizeof secret);
	for (size_t i = 0; i < sizeof parts / sizeof *parts; i++) /* The last round gives the signature. */
		hmac(key, key, sizeof key, parts[i], strlen(parts[i]));
	return (size_t)snprintf(out, size, ALGORITHM " Credential=%s/%s, SignedHeaders=%s, Signature=%s", r->id, scope,
				names, gw_hex(hex, key, sizeof key)) < size
		       ? 0
		       : GW_ELIMIT;
}
