/*
 * Keeps a publisher's socket out of the children of fork.
 *
 * The daemon learns of a rank's death from the end of its connection. A data loader's worker that still had the socket
 * would keep that open, and the other ranks would wait for their whole timeout. Two processes that sent on one channel
 * would also use its nonces twice. A child therefore closes all listed sockets before fork returns. The sockets are
 * close-on-exec too, for vfork and posix_spawn, which run no handlers. Any thread may call these functions.
 */
#ifndef GW_LIB_PUBLISHER_FORK_H
#define GW_LIB_PUBLISHER_FORK_H

#include "io/os/sockets/channel.h"

/* An entry of the process's list. In a child of fork, the entry is not listed and its channel has no socket. */
struct gw_put_fork_entry {
	struct gw_put_fork_entry *next;
	struct gw_channel *channel;
};

/* It is one more in a child of fork than in its parent. Unlike a process ID, it also differs across PID namespaces. */
unsigned gw_put_fork_generation(void);

/* How often this process has forked. If that changes while a socket is made and listed, a child may have the socket. */
unsigned gw_put_fork_count(void);
/* Lists the channel, which then belongs to the entry. */
void gw_put_fork_list(struct gw_put_fork_entry *entry, struct gw_channel *channel);
/* Frees the entry's channel, if it has one. */
void gw_put_fork_free_channel(struct gw_put_fork_entry *entry);

#endif
