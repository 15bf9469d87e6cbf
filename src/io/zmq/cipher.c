#include "io/zmq/cipher.h"

#include <sodium.h>

#include "base/err.h"
#include "base/num.h"

enum { KEY = crypto_aead_aes256gcm_KEYBYTES, TAG_AT = GW_CIPHER_HEAD - crypto_aead_aes256gcm_ABYTES };

static const uint8_t nonce[crypto_aead_aes256gcm_NPUBBYTES]; /* no key is used twice */

int gw_cipher_possible(void)
{
	return sodium_init() >= 0 && crypto_aead_aes256gcm_is_available();
}

static void next_key(struct gw_cipher *c, uint8_t key[KEY])
{
	(void)crypto_kdf_derive_from_key(key, KEY, c->number++, c->forth ? "gw-forth" : "gw-back.", c->secret);
}

void gw_cipher_encrypt(struct gw_cipher *c, uint8_t head[GW_CIPHER_HEAD], uint8_t *p, size_t n)
{
	uint8_t key[KEY];

	next_key(c, key);
	gw_put_le32(head, (uint32_t)n);
	(void)crypto_aead_aes256gcm_encrypt_detached(p, head + TAG_AT, NULL, p, n, NULL, 0, NULL, nonce, key);
	sodium_memzero(key, sizeof key);
}

size_t gw_cipher_bytes(const uint8_t head[GW_CIPHER_HEAD])
{
	return gw_le32(head);
}

int gw_cipher_decrypt(struct gw_cipher *c, const uint8_t head[GW_CIPHER_HEAD], uint8_t *p)
{
	uint8_t key[KEY];
	int bad;

	next_key(c, key);
	bad = crypto_aead_aes256gcm_decrypt_detached(p, NULL, p, gw_cipher_bytes(head), head + TAG_AT, NULL, 0, nonce, key);
	sodium_memzero(key, sizeof key);
	return bad ? GW_ESIGNATURE : 0;
}
