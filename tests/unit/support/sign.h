/* Signs manifests and heads with a secret key in memory. */
#ifndef GW_TESTS_SIGN_H
#define GW_TESTS_SIGN_H

#include "trust/manifest.h"
#include "trust/signed.h"

static inline int gw_manifest_sign(struct gw_manifest *m, const uint8_t sk[64], uint8_t **signed_bytes, size_t *n)
{
	struct gw_signer s = gw_signer_of(sk);

	return gw_manifest_sign_by(m, &s, signed_bytes, n, NULL);
}

static inline int gw_head_sign(struct gw_head *h, const uint8_t sk[64], uint8_t **signed_bytes, size_t *n)
{
	struct gw_signer s = gw_signer_of(sk);

	return gw_head_sign_by(h, &s, signed_bytes, n, NULL);
}

#endif
