/* Join tokens and key files: refused, or written again they are the same. The first byte says what the rest is:
 *   0  a token's body up to its secret, its delegation's raw bytes behind their length (u16): signed, checked and
 * spelled here 1  a key file, whose id is put right here 2  a token as it is   3  a key file as it is */
#include "fuzz.h"

#include <assert.h>
#include <string.h>

#include "seal.h"
#include "trust/token.h"

const char fuzz_name[] = "token";

enum { KEY_AT = GW_MAGIC_BYTES };

static struct gw_wr body;
static char text[2 * GW_TOKEN_TEXT_MAX];

static void check_token(const char *p, size_t n)
{
	char again[GW_TOKEN_TEXT_MAX];
	struct gw_token t;

	if (gw_token_parse(&t, p, n, NULL))
		return;
	assert(!gw_token_format(&t, again, NULL));
	/* It is spelled as it was given, apart from what a clipboard adds. */
	for (const char *c = again, *end = p + n; *c; c++, p++) {
		p = memchr(p, *c, (size_t)(end - p));
		assert(p);
	}
}

static void check_key(const char *p, size_t n)
{
	char again[GW_KEY_FILE_MAX];
	struct gw_key k, back;

	if (gw_key_parse(&k, p, n, NULL))
		return;
	assert(!gw_key_format(&k, k.secret, again) && !gw_key_parse(&back, again, strlen(again), NULL));
	assert(!memcmp(&k, &back, sizeof k));
}

/* The delegation of a secret is of its own key, unless it is for one host (trust/member.h, `own`). */
static void put_delegation(const uint8_t *secret, const uint8_t *p, size_t n)
{
	uint8_t raw[GW_DELEGATION_MAX];

	n = gw_min_u64(n, sizeof raw);
	memcpy(raw, p, n);
	if (n >= KEY_AT + 32 && !sodium_is_zero(secret, 32))
		seal_public(raw + KEY_AT, secret);
	gw_wr_u16(&body, (uint16_t)(n + GW_TRAILER_BYTES));
	seal_put(&body, raw, n, (const uint8_t *)GW_MAGIC_DELEGATION GW_MAGIC_DELEGATION);
}

static void token(const uint8_t *p, size_t n)
{
	static const char prefix[] = "godwit-join-1:";
	struct gw_digest check;
	struct gw_rd r;
	size_t head;

	gw_rd_init(&r, p, n);
	head = gw_rd_u16(&r);
	head = gw_min_u64(head, gw_rd_left(&r));
	body.n = 0;
	gw_wr_bytes(&body, p + r.at, head);
	p += r.at + head;
	n -= r.at + head;
	if (head >= 32)
		put_delegation(p - 32, p, n);
	gw_digest_of(body.p, body.n, &check);
	gw_wr_bytes(&body, check.b, 4);
	memcpy(text, prefix, sizeof prefix);
	if (sodium_base64_encoded_len(body.n, sodium_base64_VARIANT_URLSAFE_NO_PADDING) + sizeof prefix > sizeof text)
		return;
	(void)sodium_bin2base64(text + strlen(text), sizeof text - strlen(text), body.p, body.n,
				sodium_base64_VARIANT_URLSAFE_NO_PADDING);
	check_token(text, strlen(text));
}

/* The public key that a key file spells, as well as it can be read. */
static void spelled(const char *p, size_t n, uint8_t pk[32])
{
	static const char name[] = "\ned25519: ";
	const char *at = memmem(p, n, name, sizeof name - 1);
	size_t bytes;

	memset(pk, 0, 32);
	if (at)
		(void)sodium_base642bin(pk, 32, at + sizeof name - 1, strcspn(at + sizeof name - 1, "\n"), NULL, &bytes,
					NULL, sodium_base64_VARIANT_ORIGINAL);
	if (memmem(p, n, "kind: secret", 12))
		seal_public(pk, pk);
}

static void key_file(const uint8_t *p, size_t n)
{
	static const char name[] = "\nid: ";
	char id[GW_KEY_ID_CHARS], *at;
	uint8_t pk[32];

	n = gw_min_u64(n, GW_KEY_FILE_MAX);
	memcpy(text, p, n);
	text[n] = 0;
	spelled(text, n, pk);
	at = memmem(text, n, name, sizeof name - 1);
	if (at && (size_t)(text + n - at) >= sizeof name - 1 + sizeof id)
		memcpy(at + sizeof name - 1, gw_key_id(id, pk), sizeof id - 1);
	check_key(text, n);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	if (!n)
		return 0;
	if (!body.max)
		gw_wr_init(&body, 1 << 16);
	switch (p[0] % 4) {
	case 0:
		token(p + 1, n - 1);
		break;
	case 1:
		key_file(p + 1, n - 1);
		break;
	case 2:
		check_token((const char *)p + 1, n - 1);
		break;
	default:
		check_key((const char *)p + 1, n - 1);
		break;
	}
	return 0;
}
