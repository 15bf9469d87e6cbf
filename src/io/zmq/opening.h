/* The first bytes of a connection to a shared port, and the proof that a relay asks for (proto/PORTS.md). */
#ifndef GW_IO_ZMQ_OPENING_H
#define GW_IO_ZMQ_OPENING_H

#include "io/zmq/net.h"

enum { GW_OPENING_BYTES = 6 + 2 * GW_NET_KEY, GW_CHALLENGE_BYTES = 32, GW_PROOF_BYTES = 32 };

/* These are sent on the wire. */
enum gw_service { GW_SERVICE_CONTROL, GW_SERVICE_BULK, GW_SERVICE_JOIN, GW_SERVICES };
enum gw_opening_kind {
	GW_OPENING_DIRECT = 1, /* for a service of the host that listens */
	GW_OPENING_CALL,       /* for a service of a host that waits at this relay */
	GW_OPENING_WAIT,       /* The caller waits for a call. */
};

struct gw_opening {
	enum gw_opening_kind kind;
	enum gw_service service;
	uint8_t caller[GW_NET_KEY], callee[GW_NET_KEY]; /* zero if the kind does not use them */
};

void gw_opening_write(uint8_t out[GW_OPENING_BYTES], const struct gw_opening *o);
/* GW_ETRUNC if these bytes may become an opening, and GW_EMALFORMED if they cannot. */
int gw_opening_read(struct gw_opening *o, const uint8_t *bytes, size_t n);

/* The caller gives its secret key and the relay's public key, and the relay the reverse. Both get the same proof.
 * GW_EUNTRUSTED if the public key is weak. */
int gw_opening_prove(uint8_t proof[GW_PROOF_BYTES], const struct gw_opening *o,
		     const uint8_t challenge[GW_CHALLENGE_BYTES], const uint8_t secret_key[GW_NET_KEY],
		     const uint8_t public_key[GW_NET_KEY]);

#endif
