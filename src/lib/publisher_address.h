/*
 * Finds a publisher's daemon, and says what to do if it does not answer.
 *
 * With a secret, the daemon is given as host:port. Otherwise it is on this machine, and the first of these counts: the
 * option `daemon`, which is a directory or a host of `godwit up`; GODWIT_RUN; the host of `godwit up` that publishes;
 * and /run/godwit. Both functions read the environment, so only the trainer's thread may call them.
 */
#ifndef GW_LIB_PUBLISHER_ADDRESS_H
#define GW_LIB_PUBLISHER_ADDRESS_H

#include <limits.h>

#include "base/err.h"
#include "lib/godwit.h"

struct gw_put_address {
	char daemon[PATH_MAX]; /* the directory of its sockets, or host:port */
	int is_local;
	int is_default;		  /* Nothing has named a daemon, and no host of `godwit up` publishes here. */
	int only_serves;	  /* A daemon ran there when the publisher was made, and had no socket for trainers. */
	struct gw_diag ambiguity; /* It is not empty if several daemons could be meant. None is used then. */
};

/* The texts of `info` may be NULL. */
void gw_put_address_find(struct gw_put_address *out, const struct godwit_publisher_info *info);

/* Writes the remedy for a connection that could not be made, for that cause. It fits the way in which this machine was
 * set up, because a worker that is told to start a daemon would make a second mesh. */
void gw_put_address_remedy(const struct gw_put_address *address, int cause, struct gw_diag *remedy);

#endif
