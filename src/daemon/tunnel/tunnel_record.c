#include "daemon/tunnel/tunnel_record.h"

#include <sodium.h>

#include "base/err.h"

static uint64_t load(const uint8_t *p, unsigned bytes)
{
	uint64_t v = 0;

	while (bytes--)
		v = v << 8 | p[bytes];
	return v;
}

static void store(uint8_t *p, unsigned bytes, uint64_t v)
{
	for (unsigned i = 0; i < bytes; i++)
		p[i] = (uint8_t)(v >> 8 * i);
}

void gw_record_key_init(struct gw_record_key *k, const uint8_t secret[32], int from_dialler)
{
	(void)crypto_kdf_derive_from_key(k->key, sizeof k->key, from_dialler ? 1 : 2, "gwtunnel", secret);
	k->number = 0;
}

void gw_record_seal(struct gw_record_key *k, uint8_t *record, size_t n)
{
	uint8_t nonce[crypto_aead_chacha20poly1305_ietf_NPUBBYTES] = {0}, *p = record + GW_RECORD_HEAD;

	store(nonce, 8, k->number++);
	store(record, 4, n);
	(void)crypto_aead_chacha20poly1305_ietf_encrypt_detached(p, record + 4, NULL, p, n, NULL, 0, NULL, nonce,
								 k->key);
}

int gw_record_open(struct gw_record_key *k, uint8_t *p, size_t have, size_t *n)
{
	uint8_t nonce[crypto_aead_chacha20poly1305_ietf_NPUBBYTES] = {0}, *text = p + GW_RECORD_HEAD;

	if (have < GW_RECORD_HEAD)
		return GW_EAGAIN;
	*n = load(p, 4);
	if (*n > GW_RECORD_MAX)
		return GW_ELIMIT;
	if (have - GW_RECORD_HEAD < *n)
		return GW_EAGAIN;
	store(nonce, 8, k->number++);
	return crypto_aead_chacha20poly1305_ietf_decrypt_detached(text, NULL, text, *n, p + 4, NULL, 0, nonce, k->key)
		       ? GW_ESIGNATURE
		       : 0;
}

void gw_tunnel_frame_head(uint8_t head[GW_TUNNEL_FRAME_HEAD], enum gw_tunnel_frame_kind kind, uint32_t stream, size_t n)
{
	head[0] = (uint8_t)kind;
	store(head + 1, 4, stream);
	store(head + 5, 2, n);
}

int gw_tunnel_frame_read(struct gw_tunnel_frame *f, uint8_t *p, size_t n)
{
	size_t max;

	if (n < GW_TUNNEL_FRAME_HEAD)
		return GW_EMALFORMED;
	*f = (struct gw_tunnel_frame){p[0], (uint32_t)load(p + 1, 4), p + GW_TUNNEL_FRAME_HEAD, load(p + 5, 2)};
	max = f->kind == GW_FRAME_CHUNKS || f->kind == GW_FRAME_EVENT ? GW_TUNNEL_COMPRESSED_FRAME_MAX
								      : GW_TUNNEL_FRAME_MAX;
	return f->n > max || f->n > n - GW_TUNNEL_FRAME_HEAD ? GW_EMALFORMED : 0;
}
