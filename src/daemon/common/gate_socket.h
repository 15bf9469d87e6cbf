/* Stream sockets of the gate: sending that keeps what does not go. */
#ifndef GW_DAEMON_GATE_SOCKET_H
#define GW_DAEMON_GATE_SOCKET_H

#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>
#include <sys/uio.h>

#include "io/os/sockets/stream.h"

/* Bytes that are kept; those before `at` are done with. */
struct gw_gate_bytes {
	uint8_t *p;
	size_t at, n, cap;
};

static inline size_t gw_gate_bytes_left(const struct gw_gate_bytes *b)
{
	return b->n - b->at;
}

int gw_gate_bytes_add(struct gw_gate_bytes *b, const void *p, size_t n);
/* Makes room for n more bytes. It may drop those before `at`, and so change all offsets. */
int gw_gate_bytes_reserve(struct gw_gate_bytes *b, size_t n);
void gw_gate_bytes_free(struct gw_gate_bytes *b);

/* Sends what is kept. GW_ECLOSED. */
int gw_gate_bytes_send(struct gw_gate_bytes *b, int fd);
/* Sends v behind what is kept, and keeps the rest. GW_ECLOSED, GW_ENOMEM. */
int gw_gate_socket_send(int fd, struct gw_gate_bytes *rest, const struct iovec *v, int n);

#endif
