/*
 * Compresses the bodies that cross tunnels (proto/POOL.md, "Compression"). It knows nothing of routes, JSON or
 * sessions.
 *
 * A large body is cut into chunks at places that depend only on the bytes just before them (Xia et al., "FastCDC",
 * 2016), so a part that an earlier body had too is cut in the same way wherever it stands. A chunk that the other side
 * still has travels as its number, and the others are compressed with zstd. A small event is compressed against the one
 * before it.
 *
 * One codec serves all tunnels of a thread, since it keeps nothing between calls. What an encoding function returns is
 * valid until the next encoding. After any error the tunnel must end. No I/O.
 */
#ifndef GW_DAEMON_TUNNEL_CODEC_H
#define GW_DAEMON_TUNNEL_CODEC_H

#include "daemon/common/gate_socket.h"
#include "daemon/tunnel/chunk_index.h"
#include "daemon/tunnel/tunnel_record.h"

enum { GW_CODEC_INPUT_MAX = GW_TUNNEL_EXPANDED_FRAME_MAX - GW_CHUNK_MAX };

/* A body that is being sent in chunks. It is zeroed at first. */
struct gw_chunked_body {
	struct gw_gate_bytes tail;
	uint64_t cost_bytes; /* of its chunks so far, as a cache counts them */
};

struct gw_tunnel_codec;

/* Returns NULL without memory. */
struct gw_tunnel_codec *gw_tunnel_codec_new(void);
void gw_tunnel_codec_free(struct gw_tunnel_codec *c);

/* Encodes the body's tail followed by `in`, which has at most GW_CODEC_INPUT_MAX bytes. *expanded is the number of
 * bytes that the frame stands for, and may be 0. With `holds_tail` the body goes on, so a last chunk that is not
 * complete is left in its tail. */
int gw_encode_chunks(struct gw_tunnel_codec *c, struct gw_chunk_index *index, struct gw_chunked_body *body,
		     struct gw_bytes in, int holds_tail, struct gw_bytes *frame, size_t *expanded);
int gw_decode_chunks(struct gw_tunnel_codec *c, struct gw_chunk_cache *cache, struct gw_bytes frame,
		     uint8_t to[GW_TUNNEL_EXPANDED_FRAME_MAX], size_t *n);

/* `previous` is the stream's last event in that direction, and is replaced. An event has at most GW_TUNNEL_FRAME_MAX
 * bytes. */
int gw_encode_event(struct gw_tunnel_codec *c, struct gw_gate_bytes *previous, struct gw_bytes in,
		    struct gw_bytes *frame);
int gw_decode_event(struct gw_tunnel_codec *c, struct gw_gate_bytes *previous, struct gw_bytes frame,
		    uint8_t to[GW_TUNNEL_FRAME_MAX], size_t *n);

#endif
