#include "trust/key.h"

#include <sodium.h>
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "base/utf8.h"

static const char *const kinds[] = {NULL, "root", "release", "admission", "host"};

int gw_trust_init(void)
{
	return sodium_init() < 0 ? GW_EUNSUP : 0;
}

void gw_wipe(void *p, size_t n)
{
	sodium_memzero(p, n);
}

void *gw_secret_new(size_t n)
{
	void *p = sodium_malloc(n);

	if (p)
		memset(p, 0, n);
	return p;
}

void gw_secret_free(void *p)
{
	sodium_free(p);
}

void gw_key_wipe(struct gw_key *k)
{
	gw_wipe(k, sizeof *k);
}

const char *gw_key_kind_name(enum gw_key_kind kind)
{
	return kind >= GW_KEY_ROOT && kind <= GW_KEY_HOST ? kinds[kind] : "unknown";
}

enum gw_key_kind gw_key_kind_parse(const char *name)
{
	for (int i = GW_KEY_ROOT; i <= GW_KEY_HOST; i++)
		if (!strcmp(name, kinds[i]))
			return (enum gw_key_kind)i;
	return (enum gw_key_kind)0;
}

char *gw_key_id(char out[GW_KEY_ID_CHARS], const uint8_t pk[32])
{
	uint8_t d[32];

	(void)crypto_generichash(d, sizeof d, pk, 32, NULL, 0);
	return gw_hex(out, d, (GW_KEY_ID_CHARS - 1) / 2);
}

void gw_key_from_seed(struct gw_key *k, enum gw_key_kind kind, const uint8_t seed[32])
{
	memset(k, 0, sizeof *k);
	k->kind = kind;
	k->secret = 1;
	(void)crypto_sign_seed_keypair(k->pk, k->sk, seed);
}

int gw_key_make(struct gw_key *k, enum gw_key_kind kind, const char *comment, struct gw_diag *why)
{
	uint8_t seed[32];

	if (comment && (strlen(comment) > GW_KEY_COMMENT_MAX || !gw_utf8_printable(comment, strlen(comment))))
		return gw_diag_set(why, GW_EINVAL, "a key's comment must be one printable line of at most %d bytes",
				   GW_KEY_COMMENT_MAX);
	randombytes_buf(seed, sizeof seed);
	gw_key_from_seed(k, kind, seed);
	gw_wipe(seed, sizeof seed);
	if (kind == GW_KEY_HOST)
		(void)crypto_box_keypair(k->curve_pk, k->curve_sk);
	(void)snprintf(k->comment, sizeof k->comment, "%s", comment ? comment : "");
	return 0;
}

/* --- Z85 (ZeroMQ RFC 32): five characters for four bytes, most significant first --- */

static const char z85[] = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";

char *gw_z85_encode(char out[GW_Z85_CHARS], const uint8_t key[32])
{
	for (size_t i = 0; i < 8; i++) {
		const uint8_t *b = key + 4 * i;
		uint32_t v = (uint32_t)b[0] << 24 | (uint32_t)b[1] << 16 | (uint32_t)b[2] << 8 | b[3];

		for (size_t c = 5; c-- > 0; v /= 85)
			out[5 * i + c] = z85[v % 85];
	}
	out[GW_Z85_CHARS - 1] = 0;
	return out;
}

int gw_z85_decode(uint8_t key[32], const char *text)
{
	if (strlen(text) != GW_Z85_CHARS - 1)
		return GW_EMALFORMED;
	for (size_t i = 0; i < 8; i++) {
		uint64_t v = 0;

		for (size_t c = 0; c < 5; c++) {
			const char *at = strchr(z85, text[5 * i + c]);

			if (!at)
				return GW_EMALFORMED;
			v = v * 85 + (uint64_t)(at - z85);
		}
		if (v > UINT32_MAX)
			return GW_EMALFORMED;
		for (size_t b = 4; b-- > 0; v >>= 8)
			key[4 * i + b] = (uint8_t)v;
	}
	return 0;
}

int gw_base64_decode(uint8_t *out, size_t max, const char *text, size_t n, int variant, size_t *bytes)
{
	/* libsodium takes any byte above 127 for a '/'. */
	for (size_t i = 0; i < n; i++)
		if ((unsigned char)text[i] > 127)
			return GW_EMALFORMED;
	return sodium_base642bin(out, max, text, n, NULL, bytes, NULL, variant) ? GW_EMALFORMED : 0;
}

/* --- key files --- */

enum { B64_CHARS = sodium_base64_ENCODED_LEN(32, sodium_base64_VARIANT_ORIGINAL) };

static char *base64(char out[B64_CHARS], const uint8_t key[32])
{
	return sodium_bin2base64(out, B64_CHARS, key, 32, sodium_base64_VARIANT_ORIGINAL);
}

int gw_key_format(const struct gw_key *k, int secret, char text[GW_KEY_FILE_MAX])
{
	char ed[B64_CHARS], curve[64] = "", id[GW_KEY_ID_CHARS];
	int n;

	if (secret && !k->secret)
		return GW_EINVAL;
	(void)base64(ed, secret ? k->sk : k->pk);
	if (k->kind == GW_KEY_HOST && secret)
		(void)base64(curve, k->curve_sk);
	if (k->kind == GW_KEY_HOST && !secret)
		(void)gw_z85_encode(curve, k->curve_pk);
	n = snprintf(text, GW_KEY_FILE_MAX, "godwit-key-1\nkind: %s %s\nid: %s\ncomment: %s\ned25519: %s\n%s%s%s",
		     secret ? "secret" : "public", gw_key_kind_name(k->kind), gw_key_id(id, k->pk), k->comment, ed,
		     curve[0] ? "curve: " : "", curve, curve[0] ? "\n" : "");
	gw_wipe(ed, sizeof ed);
	gw_wipe(curve, sizeof curve);
	return n < GW_KEY_FILE_MAX ? 0 : GW_ELIMIT;
}

/*
 * Takes the field `name` at *at, whose value ends at `stop`, or GW_EMALFORMED if that is NULL. White space is dropped, so
 * it does not matter how the lines were indented, wrapped or joined.
 */
static int take_field(const char **at, const char *stop, const char *name, char *value, size_t max)
{
	size_t n = 0;

	for (size_t blank; stop && *at < stop; *at += blank ? blank : 1) {
		blank = gw_utf8_blank(*at, (size_t)(stop - *at));
		if (blank)
			continue;
		if (*name ? **at != *name : !**at || n + 1 == max)
			return GW_EMALFORMED;
		if (*name)
			name++;
		else
			value[n++] = **at;
	}
	value[n] = 0;
	return *name ? GW_EMALFORMED : 0;
}

static const char *find(const char *at, const char *end, const char *name)
{
	return memmem(at, (size_t)(end - at), name, strlen(name));
}

/* The comment is free text, so it ends only at the last "ed25519:". Each run of white space in it becomes one space. */
static int take_comment(const char **at, const char *end, char comment[GW_KEY_COMMENT_MAX + 1])
{
	const char *text = *at + strlen("comment:"), *stop = NULL;
	size_t n, len = 0;

	for (const char *p = text; (p = find(p, end, "ed25519:")) != NULL; p++)
		stop = p;
	if (!stop)
		return GW_EMALFORMED;
	n = (size_t)(stop - text);
	gw_utf8_trim(&text, &n);
	for (size_t i = 0, blank; i < n && len <= GW_KEY_COMMENT_MAX; i += blank ? blank : 1) {
		blank = gw_utf8_blank(text + i, n - i);
		if (!blank || comment[len - 1] != ' ')
			comment[len++] = blank ? ' ' : text[i];
	}
	*at = stop;
	return len <= GW_KEY_COMMENT_MAX && gw_utf8_printable(comment, len) ? 0 : GW_EMALFORMED;
}

static int unbase64(uint8_t key[32], const char *text)
{
	size_t n = 0;

	int err = gw_base64_decode(key, 32, text, strlen(text), sodium_base64_VARIANT_ORIGINAL, &n);

	return err || n == 32 ? err : GW_EMALFORMED;
}

static int parse_kind(struct gw_key *k, const char *text)
{
	k->secret = !strncmp(text, "secret", 6);
	if (!k->secret && strncmp(text, "public", 6))
		return GW_EMALFORMED;
	k->kind = gw_key_kind_parse(text + 6);
	return k->kind ? 0 : GW_EMALFORMED;
}

static int parse_ed25519(struct gw_key *k, const char *text)
{
	uint8_t bytes[32];
	int err = unbase64(bytes, text);

	if (!err && k->secret)
		(void)crypto_sign_seed_keypair(k->pk, k->sk, bytes);
	else if (!err)
		memcpy(k->pk, bytes, sizeof bytes);
	gw_wipe(bytes, sizeof bytes);
	return err;
}

static int parse_curve(struct gw_key *k, const char *text)
{
	if (!k->secret)
		return gw_z85_decode(k->curve_pk, text);
	if (unbase64(k->curve_sk, text))
		return GW_EMALFORMED;
	return crypto_scalarmult_base(k->curve_pk, k->curve_sk) ? GW_EMALFORMED : 0;
}

static int parse_lines(struct gw_key *k, const char *at, const char *end)
{
	char value[GW_KEY_COMMENT_MAX + 1], id[GW_KEY_ID_CHARS], said[GW_KEY_ID_CHARS];
	int err = take_field(&at, find(at, end, "id:"), "kind:", value, sizeof value);

	if (!err)
		err = parse_kind(k, value);
	if (!err)
		err = take_field(&at, find(at, end, "comment:"), "id:", said, sizeof said);
	if (!err)
		err = take_comment(&at, end, k->comment);
	if (!err)
		err = take_field(&at, k->kind == GW_KEY_HOST ? find(at, end, "curve:") : end, "ed25519:", value, sizeof value);
	if (!err)
		err = parse_ed25519(k, value);
	if (!err && k->kind == GW_KEY_HOST)
		err = take_field(&at, end, "curve:", value, sizeof value);
	if (!err && k->kind == GW_KEY_HOST)
		err = parse_curve(k, value);
	gw_wipe(value, sizeof value);
	/* The id is a check of the key itself: a damaged one would sign what nobody believes. */
	if (!err && strcmp(said, gw_key_id(id, k->pk)))
		err = GW_EMALFORMED;
	return err;
}

int gw_key_parse(struct gw_key *k, const char *text, size_t n, struct gw_diag *why)
{
	static const char first[] = "godwit-key-";
	int err;

	memset(k, 0, sizeof *k);
	if (n > GW_KEY_FILE_MAX)
		return gw_diag_set(why, GW_ELIMIT, "not a key file: it has %zu bytes, and a key file has at most %d",
				   n, GW_KEY_FILE_MAX);
	gw_utf8_trim(&text, &n);
	if (n && memchr(text, 0, n))
		return gw_diag_set(why, GW_EMALFORMED, "not a key file: it contains NUL bytes; if it is UTF-16, save it as UTF-8");
	if (n < sizeof first + 1 || memcmp(text, first, sizeof first - 1))
		return gw_diag_set(why, GW_EMALFORMED, "not a key file: it does not begin with \"godwit-key-1\"");
	if (text[sizeof first - 1] != '1' || !gw_utf8_blank(text + sizeof first, n - sizeof first))
		return gw_diag_set(why, GW_EVERSION,
				   "the key file has an unknown format version; it was created by a newer release of "
				   "Godwit");
	err = parse_lines(k, text + sizeof first, text + n);
	if (!err)
		return 0;
	gw_key_wipe(k);
	return gw_diag_set(why, err,
			   "the key file is damaged or was edited; restore it, or create a new key with `godwit "
			   "keygen`");
}
