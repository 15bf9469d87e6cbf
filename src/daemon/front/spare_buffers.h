/*
 * The buffers of large replies that have been sent, kept for a short time for the next ones.
 *
 * The C library returns such a buffer to the kernel as soon as it is freed, and the kernel must then clear fresh pages
 * for the next reply. That costs more than decompressing and sending the reply.
 *
 * A spare buffer still holds another client's reply. It is handed out with a length of 0, and nothing may read beyond
 * the length of a buffer. All calls belong to one thread. No I/O.
 */
#ifndef GW_DAEMON_SPARE_BUFFERS_H
#define GW_DAEMON_SPARE_BUFFERS_H

#include "daemon/common/gate_socket.h"

#define GW_SPARE_LASTS_NS 3000000000ull

enum {
	GW_SPARE_BYTES_MIN = 8 << 20, /* The C library reuses smaller buffers by itself (daemon/common/trim.c). */
	GW_SPARE_BUFFERS_MAX = 16,
};

/* It is zeroed at first. */
struct gw_spare_buffers {
	struct gw_spare_buffer {
		uint8_t *p;
		size_t bytes;
		uint64_t since_ns;
	} by_age[GW_SPARE_BUFFERS_MAX]; /* the oldest first */
	size_t count;
	uint64_t bytes;
};

/* Keeps or frees a buffer from malloc(), and zeroes *buffer. */
void gw_spare_buffers_put(struct gw_spare_buffers *spares, struct gw_gate_bytes *buffer, uint64_t now_ns);
/* Gives a zeroed buffer room for that many bytes, unless there is no memory. Returns how many of them are reused, and
 * therefore take memory before they are written. */
size_t gw_spare_buffers_take(struct gw_spare_buffers *spares, struct gw_gate_bytes *buffer, size_t bytes);
/* Frees the buffers that have been unused for GW_SPARE_LASTS_NS, and the oldest others until the rest fit the limit. */
void gw_spare_buffers_trim(struct gw_spare_buffers *spares, uint64_t limit_bytes, uint64_t now_ns);

#endif
