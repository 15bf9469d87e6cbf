#include "io/zmq/opening.h"

#include <sodium.h>
#include <string.h>

#include "base/num.h"

enum { AT_KIND = 4, AT_SERVICE, AT_CALLER, AT_CALLEE = AT_CALLER + GW_NET_KEY };

static const uint8_t magic[AT_KIND] = {'G', 'W', 'P', '1'};
static const char domain[] = "godwit-relay-proof-1";

void gw_opening_write(uint8_t out[GW_OPENING_BYTES], const struct gw_opening *o)
{
	memcpy(out, magic, sizeof magic);
	out[AT_KIND] = (uint8_t)o->kind;
	out[AT_SERVICE] = (uint8_t)o->service;
	memcpy(out + AT_CALLER, o->caller, GW_NET_KEY);
	memcpy(out + AT_CALLEE, o->callee, GW_NET_KEY);
}

int gw_opening_read(struct gw_opening *o, const uint8_t *bytes, size_t n)
{
	if (n && memcmp(bytes, magic, gw_min_u64(n, sizeof magic)) != 0)
		return GW_EMALFORMED;
	if (n < GW_OPENING_BYTES)
		return GW_ETRUNC;
	if (bytes[AT_KIND] < GW_OPENING_DIRECT || bytes[AT_KIND] > GW_OPENING_WAIT || bytes[AT_SERVICE] >= GW_SERVICES)
		return GW_EMALFORMED;
	o->kind = (enum gw_opening_kind)bytes[AT_KIND];
	o->service = (enum gw_service)bytes[AT_SERVICE];
	memcpy(o->caller, bytes + AT_CALLER, GW_NET_KEY);
	memcpy(o->callee, bytes + AT_CALLEE, GW_NET_KEY);
	return 0;
}

int gw_opening_prove(uint8_t proof[GW_PROOF_BYTES], const struct gw_opening *o,
		     const uint8_t challenge[GW_CHALLENGE_BYTES], const uint8_t secret_key[GW_NET_KEY],
		     const uint8_t public_key[GW_NET_KEY])
{
	uint8_t shared[crypto_scalarmult_BYTES], text[sizeof domain - 1 + GW_CHALLENGE_BYTES + GW_OPENING_BYTES];

	if (crypto_scalarmult(shared, secret_key, public_key))
		return GW_EUNTRUSTED;
	memcpy(text, domain, sizeof domain - 1);
	memcpy(text + sizeof domain - 1, challenge, GW_CHALLENGE_BYTES);
	gw_opening_write(text + sizeof domain - 1 + GW_CHALLENGE_BYTES, o);
	(void)crypto_generichash(proof, GW_PROOF_BYTES, text, sizeof text, shared, sizeof shared);
	sodium_memzero(shared, sizeof shared);
	return 0;
}
