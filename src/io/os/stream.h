/* Stream sockets, TCP or Unix, and their addresses. */
#ifndef GW_IO_OS_STREAM_H
#define GW_IO_OS_STREAM_H

#include <sys/socket.h>

#include "base/err.h"

struct gw_stream_address {
	struct sockaddr_storage at;
	socklen_t n;
};

/* "host:port", "[v6]:port" or "unix:PATH". */
int gw_stream_address_of(struct gw_stream_address *a, const char *text, struct gw_diag *why);
/* All addresses of a name, at most `max`. GW_EUNREACH if the name does not resolve. */
int gw_stream_addresses_of(struct gw_stream_address *a, size_t max, size_t *count, const char *text, struct gw_diag *why);
/* Both do not block, and send small pieces at once. */
int gw_stream_listen(int *out, const struct gw_stream_address *a, struct gw_diag *why);
int gw_stream_connect(int *out, const struct gw_stream_address *a);

#endif
