/*
 * A rank's connection to its daemon (proto/PUBLISH.md): a Unix socket with a ring of shared memory, or encrypted TCP.
 * It carries messages, notices a silent daemon, and knows how long to wait for one that has gone. It knows nothing of
 * versions. Only the sender uses it, from one thread at a time.
 *
 *     CLOSED --dial--> GREETING --welcomed--> READY          `close` leads from every state to CLOSED.
 *                       ^    |                  |
 *                  dial |    v await_return     |
 *                        AWAY <-----------------+
 *
 * A function returns GW_EUNREACH if the connection has failed, and leaves the error of the socket in `cause`. The
 * sender then either waits for the daemon's return, or closes.
 */
#ifndef GW_LIB_PUBLISHER_CONNECTION_H
#define GW_LIB_PUBLISHER_CONNECTION_H

#include <stdatomic.h>

#include "io/os/sockets/memfd.h"
#include "lib/publisher_address.h"
#include "lib/publisher_fork.h"

enum gw_connection_state {
	GW_CONNECTION_CLOSED,
	GW_CONNECTION_GREETING, /* The daemon has not answered the hello yet. */
	GW_CONNECTION_READY,
	GW_CONNECTION_AWAY, /* There is no socket, and the daemon is expected back. */
};

/* What the daemon that has last welcomed this rank has said of itself. */
struct gw_connection_daemon {
	_Atomic uint64_t instance;
};

struct gw_connection {
	const struct gw_put_address *address;
	const char *secret; /* the path of its file */
	uint32_t timeout_ms;

	_Atomic enum gw_connection_state state;
	struct gw_put_fork_entry socket;
	struct gw_shm ring;
	uint64_t pinged_ns; /* since when a ping is unanswered, or 0 */
	int cannot_send;    /* The daemon has closed its end, but its last messages may be left to read. */
	int cause;

	int was_welcomed; /* ever, by any daemon */
	struct gw_connection_daemon daemon;
	uint64_t away_since_ns; /* 0 unless the connection has failed since the last welcome */
	int away_cause;		/* of the first of those failures */
};

/* The address and the secret's path outlive the connection. */
void gw_connection_init(struct gw_connection *c, const struct gw_put_address *address, const char *secret,
			uint32_t timeout_ms);
/* The descriptor that is readable when there is a message, or -1 if there is no socket. */
int gw_connection_fd(const struct gw_connection *c);

/* Makes the socket. Other errors than GW_EUNREACH are faults of the options, which `why` explains. */
int gw_connection_dial(struct gw_connection *c, struct gw_diag *why);
int gw_connection_send_hello(struct gw_connection *c, const struct gw_m_pub_hello *hello);
void gw_connection_welcomed(struct gw_connection *c, const struct gw_m_pub_welcome *welcome);

/* Blocks until the message is on its way. If the daemon has closed its end, this only sets `cannot_send`, so that a
 * refusal that it has sent before can still be received. */
int gw_connection_send(struct gw_connection *c, const struct gw_msg *m);
/* Sends the pub_batch with that number, which counts from 0. The daemon must have taken the one that last had its slot.
 */
int gw_connection_send_batch(struct gw_connection *c, uint64_t number, const uint8_t *records, size_t bytes);
/* Sends the message if that does not block. */
void gw_connection_try_send(struct gw_connection *c, const struct gw_msg *m);
/* Waits for timeout_ms, but at most for a second, also with -1. Returns GW_ETIMEOUT if nothing has come, and GW_EAGAIN
 * after a part of a message. *m lasts until the next call. *fd is the caller's, or -1. */
int gw_connection_receive(struct gw_connection *c, int timeout_ms, struct gw_msg *m, int *fd);

/* A daemon that waits for other ranks answers pings, and one that hangs does not. Only one such ping is out at a time.
 */
int gw_connection_ping(struct gw_connection *c, const struct gw_m_pub_ping *ping);
int gw_connection_awaits_ping(const struct gw_connection *c);
/* Fails if the daemon has been silent for too long since the ping. */
int gw_connection_check_silence(struct gw_connection *c);

/* Call this after GW_EUNREACH. Returns whether it is the first failure since the last welcome. */
int gw_connection_note_failure(struct gw_connection *c);
/* The time without a daemon is counted from now. */
void gw_connection_renew_patience(struct gw_connection *c);
/* For how long a daemon may be away. */
uint64_t gw_connection_patience_ms(const struct gw_connection *c);
/* Whether the daemon may come back after the failure, and has not been away for too long. */
int gw_connection_expects_return(const struct gw_connection *c);
void gw_connection_await_return(struct gw_connection *c);

/* Gives the daemon time to read what was sent. */
void gw_connection_close(struct gw_connection *c);
/* Closes in a child of fork, which has no socket. If a thread of the parent may have been using the connection, its
 * memory is left alone. */
void gw_connection_close_in_child(struct gw_connection *c, int was_in_use);

#endif
