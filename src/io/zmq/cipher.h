/*
 * A frame as it travels by a direct lane: a head, then its bytes under AES-256-GCM (proto/LANES.md, "Records").
 * No I/O, no memory of its own.
 */
#ifndef GW_IO_ZMQ_CIPHER_H
#define GW_IO_ZMQ_CIPHER_H

#include <stddef.h>
#include <stdint.h>

enum { GW_CIPHER_SECRET = 32, GW_CIPHER_HEAD = 4 + 16 };

/* One direction of one connection. Both ends begin with the same, and wipe it when they are done. */
struct gw_cipher {
	uint8_t secret[GW_CIPHER_SECRET];
	int forth;	 /* from who dialled */
	uint64_t number; /* of the next record */
};

/* Whether libsodium has AES-GCM on this processor. Without it nothing below may be called. */
int gw_cipher_possible(void);

/* In place; n < 2^32. */
void gw_cipher_encrypt(struct gw_cipher *c, uint8_t head[GW_CIPHER_HEAD], uint8_t *p, size_t n);
/* Bytes that follow a head: anybody's word until they are decrypted. */
size_t gw_cipher_bytes(const uint8_t head[GW_CIPHER_HEAD]);
/* In place. GW_ESIGNATURE where it is not the next record of that direction; p holds nothing of use then. */
int gw_cipher_decrypt(struct gw_cipher *c, const uint8_t head[GW_CIPHER_HEAD], uint8_t *p);

#endif
