/* The bytes of a tunnel: encrypted records that hold frames (proto/POOL.md, "Tunnels"). No I/O, and no memory of its
 * own. */
#ifndef GW_DAEMON_TUNNEL_RECORD_H
#define GW_DAEMON_TUNNEL_RECORD_H

#include <stddef.h>
#include <stdint.h>

#include "wire/msg.h"

enum {
	GW_RECORD_HEAD = 4 + 16,
	GW_RECORD_MAX = 64 * 1024, /* bytes of frames in one record */
	GW_TUNNEL_FRAME_HEAD = 1 + 4 + 2,
	GW_TUNNEL_FRAME_MAX = 16 * 1024,
	GW_TUNNEL_COMPRESSED_FRAME_MAX = 60 * 1024, /* of the kinds GW_FRAME_CHUNKS and GW_FRAME_EVENT */
	GW_TUNNEL_EXPANDED_FRAME_MAX = 56 * 1024,   /* bytes that one such frame may stand for, */
	GW_TUNNEL_EXPANDED_RECORD_MAX = 1 << 20,    /* and all those of one record */
	GW_TUNNEL_WINDOW = 512 * 1024,		    /* bytes of one stream that may be on their way at first */
	GW_TUNNEL_LIMITS_BYTES = 24,
	GW_TUNNEL_LIMIT_AT = 16, /* the offset of the third number in that frame */
	GW_TUNNEL_GATHER_MS_MAX = 1000,
};

enum gw_tunnel_frame_kind {
	GW_FRAME_MESSAGE = 1, /* one of proto/messages.def */
	GW_FRAME_OPEN,	      /* the first bytes of a request */
	GW_FRAME_DATA,
	GW_FRAME_WINDOW, /* four bytes: so many more may be sent */
	GW_FRAME_CLOSE,
	GW_FRAME_REFUSAL, /* the whole reply to a request that the gate's rules kept from the engine */
	GW_FRAME_FAILURE, /* the same for any other reason that another gate may not have */
	GW_FRAME_LIMITS,  /* the sizes of the chunk caches; only a side that has sent this gets the next two */
	GW_FRAME_CHUNKS,  /* data, as tunnel_codec.h encodes them */
	GW_FRAME_EVENT,
	GW_FRAME_GATHER,   /* four bytes: for how many milliseconds a gate may hold small writes */
	GW_FRAME_JOINED,   /* four bytes: how many frames that has saved */
	GW_FRAME_SHORTAGE, /* four bytes: a gw_tunnel_shortage */
	GW_FRAME_FEATURES, /* four bytes: the gw_tunnel_features that this side can decode, which release 0.5.0 needs */
};

enum gw_tunnel_features { GW_FEATURE_NUMBERS = 1 };

/* Which side lacks the memory for the chunks of one direction. */
enum gw_tunnel_shortage { GW_SHORT_NOWHERE, GW_SHORT_AT_SENDER, GW_SHORT_AT_RECEIVER };

struct gw_tunnel_frame {
	uint8_t kind;
	uint32_t stream;
	uint8_t *p;
	size_t n;
};

/* One direction of a tunnel. */
struct gw_record_key {
	uint8_t key[32];
	uint64_t number; /* of the next record */
};

void gw_record_key_init(struct gw_record_key *k, const uint8_t secret[32], int from_dialler);
/* Encrypts in place the n bytes that follow the head, and writes the head. */
void gw_record_seal(struct gw_record_key *k, uint8_t *record, size_t n);
/* Decrypts in place the record at the start of p. Returns GW_EAGAIN if it is not whole yet, GW_ELIMIT if it is too
 * long, and GW_ESIGNATURE if it is not the next record of that direction. Its frames are the *n bytes after the head.
 */
int gw_record_open(struct gw_record_key *k, uint8_t *p, size_t have, size_t *n);

void gw_tunnel_frame_head(uint8_t head[GW_TUNNEL_FRAME_HEAD], enum gw_tunnel_frame_kind kind, uint32_t stream,
			  size_t n);
/* Reads the frame at the start of p, or returns GW_EMALFORMED. */
int gw_tunnel_frame_read(struct gw_tunnel_frame *f, uint8_t *p, size_t n);

#endif
