/* Opens a TCP connection to another host, through the HTTP proxy of the environment if there is one. */
#ifndef GW_IO_HTTP_CONNECT_H
#define GW_IO_HTTP_CONNECT_H

#include <stdatomic.h>

#include "base/err.h"

struct gw_connect {
	const char *address;	  /* "host:port" */
	const char *source;	  /* the local address; NULL or "" for any */
	const atomic_int *cancel; /* ends the attempt within a second; may be NULL */
	int wait_ms;		  /* for an answer; 0 for a few seconds */
	int used_proxy;		  /* a result */
};

/* Whether https_proxy or HTTPS_PROXY is set, and the address is not on loopback. no_proxy may still exempt it. */
int gw_connect_may_use_proxy(const char *address);

/* Tries all addresses of a name, and returns a non-blocking socket. It blocks for the name server and a few seconds. If
 * the proxy fails, the address is tried directly, and `why` has the proxy's error if that fails too. It never holds the
 * proxy's login. */
int gw_connect(int *fd, struct gw_connect *c, struct gw_diag *why);

#endif
