#include "lib/publisher_connection.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/publish.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "io/os/files/home.h"
#include "io/os/sockets/seqpacket.h"
#include "io/os/sockets/stream.h"
#include "patch/assemble/batch.h"
#include "trust/key.h"

enum {
	CONNECT_MS = 5000,
	RECEIVE_MS = 1000,	 /* The sender pings between two such waits. */
	SILENCE_MIN_MS = 3000,	 /* A daemon on a busy host gets this long, whatever the timeout is. */
	UNSUPERVISED_MS = 15000, /* for a service manager, or for a restart by `godwit up` */
	DIALS_MAX = 4,		 /* A process that forks without a pause must still get a connection. */
};

void gw_connection_init(struct gw_connection *c, const struct gw_put_address *address, const char *secret,
			uint32_t timeout_ms)
{
	*c = (struct gw_connection){.address = address, .secret = secret, .timeout_ms = timeout_ms};
}

int gw_connection_fd(const struct gw_connection *c)
{
	return c->socket.channel ? gw_channel_fd(c->socket.channel) : -1;
}

static int fail(struct gw_connection *c, int cause)
{
	assert(cause < 0);
	c->cause = cause;
	return GW_EUNREACH;
}

/* Repeats a step of the channel until it is done. */
static int complete(struct gw_connection *c, int (*step)(struct gw_channel *channel), int is_writing)
{
	int err;

	while ((err = step(c->socket.channel)) == GW_EAGAIN)
		if (gw_seq_wait(gw_connection_fd(c), is_writing, (int)c->timeout_ms))
			return GW_ETIMEOUT;
	return err;
}

/* --- Sending --- */

static int send_with_fd(struct gw_connection *c, const struct gw_msg *m, int fd)
{
	int err;

	assert(c->socket.channel);
	if (c->cannot_send)
		return 0;
	err = gw_channel_send(c->socket.channel, m, fd);
	if (!err)
		err = complete(c, gw_channel_flush, 1);
	if (err == GW_ECLOSED) {
		c->cannot_send = 1;
		return 0;
	}
	return err ? fail(c, err) : 0;
}

int gw_connection_send(struct gw_connection *c, const struct gw_msg *m)
{
	return send_with_fd(c, m, -1);
}

int gw_connection_send_batch(struct gw_connection *c, uint64_t number, const uint8_t *records, size_t bytes)
{
	const uint32_t slot = (uint32_t)(number % GW_RING_SLOTS);
	struct gw_msg m = {.type = GW_MSG_pub_batch, .u.pub_batch.records = {records, bytes}};

	assert(c->state == GW_CONNECTION_READY);
	assert(bytes <= GW_BATCH_MAX);
	if (c->address->is_local) {
		memcpy(c->ring.p + (size_t)slot * GW_BATCH_MAX, records, bytes);
		m.u.pub_batch = (struct gw_m_pub_batch){.slot = slot, .slot_bytes = (uint32_t)bytes};
	}
	return gw_connection_send(c, &m);
}

void gw_connection_try_send(struct gw_connection *c, const struct gw_msg *m)
{
	if (c->socket.channel && !gw_channel_send(c->socket.channel, m, -1))
		(void)gw_channel_flush(c->socket.channel);
}

/* --- Connecting --- */

/* Takes the descriptor. */
static int make_channel(struct gw_connection *c, int fd, const struct gw_channel_secret *secret)
{
	struct gw_channel *channel;
	const int err = gw_channel_new(&channel, fd, secret, 0);

	if (!err)
		gw_put_fork_list(&c->socket, channel);
	return err;
}

static int dial_local(struct gw_connection *c, struct gw_diag *why)
{
	char *path;
	int fd, err;

	if (c->address->ambiguity.text[0])
		return gw_diag_set(why, GW_EINVAL, "%s", c->address->ambiguity.text);
	path = gw_path_join(c->address->daemon, "publish.sock");
	if (!path)
		return GW_ENOMEM;
	err = gw_seq_connect(path, &fd, NULL);
	free(path);
	return err ? fail(c, err) : make_channel(c, fd, NULL);
}

static int dial_remote(struct gw_connection *c, struct gw_diag *why)
{
	struct gw_stream_address addresses[GW_STREAM_ADDRESSES_MAX];
	struct gw_channel_secret secret;
	size_t count;
	int fd, err;

	if (gw_stream_addresses_of(addresses, GW_STREAM_ADDRESSES_MAX, &count, c->address->daemon, why))
		return GW_EINVAL;
	err = gw_channel_secret(&secret, gw_fs_os(), c->secret, why);
	if (err)
		return err;
	if (count > 1)
		err = gw_stream_connect_any(&fd, addresses, count, CONNECT_MS, NULL);
	else
		err = gw_stream_connect(&fd, addresses);
	if (!err)
		err = make_channel(c, fd, &secret);
	gw_wipe(&secret, sizeof secret);
	return err ? fail(c, err) : 0;
}

/* Another thread may fork before the new socket is listed. That socket is then ended for all who have it. */
static int dial_unshared(struct gw_connection *c, struct gw_diag *why)
{
	for (unsigned dials = 1;; dials++) {
		const unsigned forks = gw_put_fork_count();
		const int err = c->address->is_local ? dial_local(c, why) : dial_remote(c, why);
		const int may_be_shared = !err && gw_put_fork_count() != forks;

		if (!may_be_shared || dials == DIALS_MAX)
			return err;
		(void)shutdown(gw_connection_fd(c), SHUT_RDWR);
		gw_put_fork_free_channel(&c->socket);
	}
}

int gw_connection_dial(struct gw_connection *c, struct gw_diag *why)
{
	int err;

	assert(c->state == GW_CONNECTION_CLOSED || c->state == GW_CONNECTION_AWAY);
	assert(!c->socket.channel);
	c->state = GW_CONNECTION_GREETING;
	err = dial_unshared(c, why);
	if (err)
		return err;
	err = complete(c, gw_channel_greet, 0);
	return err ? fail(c, err) : 0;
}

int gw_connection_send_hello(struct gw_connection *c, const struct gw_m_pub_hello *hello)
{
	int ring = -1, err = 0;

	assert(c->state == GW_CONNECTION_GREETING);
	if (c->address->is_local)
		err = gw_shm_new("godwit-ring", GW_RING_BYTES, &ring, &c->ring);
	if (!err)
		err = send_with_fd(c, &(struct gw_msg){.type = GW_MSG_pub_hello, .u.pub_hello = *hello}, ring);
	gw_seq_close_fds(&ring, 1);
	return err;
}

void gw_connection_welcomed(struct gw_connection *c, const struct gw_m_pub_welcome *welcome)
{
	assert(c->state == GW_CONNECTION_GREETING);
	c->daemon.instance = welcome->instance;
	c->was_welcomed = 1;
	c->away_since_ns = 0;
	c->state = GW_CONNECTION_READY;
}

/* --- Receiving --- */

int gw_connection_receive(struct gw_connection *c, int timeout_ms, struct gw_msg *m, int *fd)
{
	int err;

	assert(c->socket.channel);
	if (timeout_ms < 0 || timeout_ms > RECEIVE_MS)
		timeout_ms = RECEIVE_MS;
	err = gw_seq_wait(gw_connection_fd(c), 0, timeout_ms);
	if (err == GW_ETIMEOUT)
		return err;
	if (!err)
		err = gw_channel_receive(c->socket.channel, m, fd);
	/* A Unix socket reports a reset before the messages that came earlier. */
	if (err == GW_ECLOSED && !gw_channel_receive(c->socket.channel, m, fd))
		err = 0;
	if (err == GW_EAGAIN)
		return err;
	if (err)
		return fail(c, err);
	if (m->type == GW_MSG_pub_ping)
		c->pinged_ns = 0;
	else if (c->pinged_ns) /* The daemon is alive, and the ping stands behind batches. */
		c->pinged_ns = gw_clock_mono_ns();
	return 0;
}

int gw_connection_ping(struct gw_connection *c, const struct gw_m_pub_ping *ping)
{
	assert(!gw_connection_awaits_ping(c));
	c->pinged_ns = gw_clock_mono_ns();
	return gw_connection_send(c, &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping = *ping});
}

int gw_connection_awaits_ping(const struct gw_connection *c)
{
	return c->pinged_ns != 0;
}

int gw_connection_check_silence(struct gw_connection *c)
{
	const uint64_t limit_ns = gw_max_u64(c->timeout_ms, SILENCE_MIN_MS) * 1000000;

	assert(gw_connection_awaits_ping(c));
	return gw_clock_mono_ns() - c->pinged_ns > limit_ns ? fail(c, GW_ETIMEOUT) : 0;
}

/* --- Losing the daemon --- */

int gw_connection_note_failure(struct gw_connection *c)
{
	assert(c->cause);
	if (c->away_since_ns)
		return 0;
	c->away_since_ns = gw_clock_mono_ns();
	c->away_cause = c->cause;
	return 1;
}

void gw_connection_renew_patience(struct gw_connection *c)
{
	assert(c->away_since_ns);
	c->away_since_ns = gw_clock_mono_ns();
}

/* A daemon that has died shows in these ways. Waiting does not cure silence, a wrong secret or a lack of permission. */
static int looks_like_restart(int cause)
{
	switch (cause) {
	case GW_ECLOSED:
	case GW_ETRUNC:
	case GW_EUNREACH:
	case GW_ENOENT:
		return 1;
	default:
		return 0;
	}
}

uint64_t gw_connection_patience_ms(const struct gw_connection *c)
{
	/* A serving host will not begin to publish, however long the rank waits. */
	if (c->address->only_serves && !c->was_welcomed)
		return 0;
	/* A supervisor starts its daemon again, even before this rank has seen it. */
	if (c->address->is_local && gw_home_is_supervised(c->address->daemon))
		return c->timeout_ms;
	/* If no daemon has ever answered, the address is probably wrong. */
	if (!c->was_welcomed)
		return 0;
	/* A rank on another host cannot see whether the daemon is supervised. */
	if (!c->address->is_local)
		return c->timeout_ms;
	return gw_min_u64(c->timeout_ms, UNSUPERVISED_MS);
}

int gw_connection_expects_return(const struct gw_connection *c)
{
	assert(c->away_since_ns);
	return looks_like_restart(c->cause) &&
	       gw_clock_mono_ns() - c->away_since_ns < gw_connection_patience_ms(c) * 1000000;
}

static void drop_socket(struct gw_connection *c)
{
	gw_put_fork_free_channel(&c->socket);
	(void)gw_shm_unmap(&c->ring);
	c->pinged_ns = 0;
	c->cannot_send = 0;
}

void gw_connection_await_return(struct gw_connection *c)
{
	assert(c->away_since_ns);
	drop_socket(c);
	c->state = GW_CONNECTION_AWAY;
}

/* --- Closing --- */

/* A socket that is closed with messages unread is reset, and the daemon would lose the last receipt or the reason of
 * an abort. */
static void read_until_closed(struct gw_connection *c)
{
	const int fd = gw_connection_fd(c);
	struct gw_msg m;
	int passed, err;

	if (shutdown(fd, SHUT_WR))
		return;
	while (!gw_seq_wait(fd, 0, RECEIVE_MS)) {
		err = gw_channel_receive(c->socket.channel, &m, &passed);
		gw_seq_close_fds(&passed, 1);
		if (err && err != GW_EAGAIN)
			return;
	}
}

static void become_closed(struct gw_connection *c)
{
	drop_socket(c);
	c->away_since_ns = 0;
	c->state = GW_CONNECTION_CLOSED;
}

void gw_connection_close(struct gw_connection *c)
{
	if (c->socket.channel)
		read_until_closed(c);
	become_closed(c);
}

void gw_connection_close_in_child(struct gw_connection *c, int was_in_use)
{
	assert(gw_connection_fd(c) < 0);
	if (was_in_use) {
		c->socket = (struct gw_put_fork_entry){0};
		c->ring = (struct gw_shm){0};
	}
	become_closed(c);
}
