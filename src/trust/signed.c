#include "trust/signed.h"

#include <sodium.h>
#include <string.h>

void gw_digest_of(const void *p, size_t n, struct gw_digest *out)
{
	(void)crypto_generichash(out->b, sizeof out->b, p, n, NULL, 0);
}

int gw_digest_equal(const struct gw_digest *a, const struct gw_digest *b)
{
	return !memcmp(a->b, b->b, sizeof a->b);
}

int gw_digest_is_zero(const struct gw_digest *d)
{
	return sodium_is_zero(d->b, sizeof d->b);
}

int gw_magic_check(const void *p, size_t n, const char *magic, const char *what, struct gw_diag *why)
{
	if (n < GW_MAGIC_BYTES)
		return gw_diag_set(why, GW_ETRUNC, "%s refused: it is truncated to %zu bytes", what, n);
	if (memcmp(p, magic, GW_MAGIC_BYTES - 1))
		return gw_diag_set(why, GW_EMALFORMED, "%s refused: it does not begin with the expected magic number",
				   what);
	if (((const char *)p)[GW_MAGIC_BYTES - 1] != magic[GW_MAGIC_BYTES - 1])
		return gw_diag_set(why, GW_EVERSION,
				   "%s refused: unknown format version; it was created by a newer release of Godwit",
				   what);
	return 0;
}

static int sign(const struct gw_signer *s, const void *raw, size_t n, uint8_t signature[64], struct gw_diag *why)
{
	(void)why;
	return crypto_sign_detached(signature, NULL, raw, n, s->ctx) ? GW_EINVAL : 0;
}

struct gw_signer gw_signer_of(const uint8_t sk[64])
{
	struct gw_signer s = {.sign = sign, .ctx = sk};

	memcpy(s.pk, sk + 32, sizeof s.pk);
	return s;
}

int gw_signed_seal_by(struct gw_wr *w, size_t from, const struct gw_signer *s, struct gw_diag *why)
{
	uint8_t signature[GW_SIGNATURE_BYTES];
	int err = w->err ? w->err : s->sign(s, w->p + from, w->n - from, signature, why);

	if (err)
		return err;
	gw_wr_bytes(w, s->pk, sizeof s->pk);
	gw_wr_bytes(w, signature, sizeof signature);
	return w->err;
}

int gw_signed_seal(struct gw_wr *w, size_t from, const uint8_t sk[64])
{
	struct gw_signer s = gw_signer_of(sk);

	return gw_signed_seal_by(w, from, &s, NULL);
}

const uint8_t *gw_signed_signer(const void *p, size_t n)
{
	return n < GW_TRAILER_BYTES ? NULL : (const uint8_t *)p + n - GW_TRAILER_BYTES;
}

int gw_signed_reopen(const void *p, size_t n, size_t max, const char *magic, const char *what, const uint8_t *pk,
		     struct gw_rd *raw, struct gw_diag *why)
{
	const uint8_t *trailer = gw_signed_signer(p, n);
	int err;

	gw_rd_init(raw, NULL, 0);
	if (n > max)
		return gw_diag_set(why, GW_ELIMIT, "%s refused: it has %zu bytes, but the limit is %zu", what, n, max);
	err = gw_magic_check(p, n, magic, what, why);
	if (err)
		return err;
	if (n < GW_MAGIC_BYTES + GW_TRAILER_BYTES)
		return gw_diag_set(why, GW_ETRUNC, "%s refused: it is truncated to %zu bytes", what, n);
	if (pk && memcmp(pk, trailer, GW_SIGNER_BYTES))
		return gw_diag_set(why, GW_ESIGNATURE, "%s refused: it is not signed by the expected key", what);
	gw_rd_init(raw, p, n - GW_TRAILER_BYTES);
	(void)gw_rd_bytes(raw, GW_MAGIC_BYTES);
	return 0;
}

int gw_signed_open(const void *p, size_t n, size_t max, const char *magic, const char *what, const uint8_t *pk,
		   struct gw_rd *raw, struct gw_diag *why)
{
	const uint8_t *trailer = gw_signed_signer(p, n);
	int err = gw_signed_reopen(p, n, max, magic, what, pk, raw, why);

	if (err || !crypto_sign_verify_detached(trailer + GW_SIGNER_BYTES, p, n - GW_TRAILER_BYTES, trailer))
		return err;
	gw_rd_init(raw, NULL, 0);
	return gw_diag_set(why, GW_ESIGNATURE,
			   "%s refused: its signature does not verify; the data was modified or truncated", what);
}
