/* The sockets on which ranks connect, and their connections' events. */
#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/publish.h"
#include "daemon/ranks/server.h"
#include "io/os/sockets/seqpacket.h"
#include "io/os/sockets/socket_file.h"
#include "io/os/sockets/stream.h"

enum {
	STRANGERS_MAX = 256, /* connections from other hosts that have not shown the secret; then the oldest goes */
	HELLO_MS = 10000,
	HELD_PING_MS = 1000,
	TICK_MS = 100,
};

/* --- connections --- */

static void receive(struct gw_rank_connection *c)
{
	struct gw_msg m;
	int fd, err = gw_channel_receive(c->channel, &m, &fd);

	gw_connection_resume(c);
	if (err == GW_EAGAIN)
		return;
	if (!err)
		err = gw_connection_take_message(c, &m, fd);
	gw_seq_close_fds(&fd, 1);
	if (err)
		gw_connection_close(c, err);
	else if (c->batch.n)
		gw_intake_queue(c);
}

static void on_connection_ready(void *ctx, uint32_t events)
{
	struct gw_rank_connection *c = ctx;
	const int is_putting = c->rank.phase == GW_RANK_PUTTING;

	if (c->is_queued || c->is_held)
		return;
	if (events & EPOLLOUT)
		gw_connection_send(c, NULL, -1);
	if (is_putting && c->driver->version->work.kind) { /* The work has the assembly and the base to itself. */
		c->is_held = 1;
		c->deadline_ns = gw_trainers_in(c->server, HELD_PING_MS);
	} else if (is_putting && gw_intake_wants(c)) {
		gw_intake_queue(c);
	} else {
		receive(c);
	}
}

static int owes_hello(const struct gw_rank_connection *c)
{
	return !c->driver && !c->is_turned_away;
}

static int make_room(struct gw_trainers *server)
{
	struct gw_rank_connection *oldest_stranger = NULL, *oldest_closed = NULL;
	size_t all = 0, strangers = 0;

	for (struct gw_rank_connection *c = server->connections; c; c = c->next, all++) {
		if (owes_hello(c) && !c->is_local && ++strangers >= STRANGERS_MAX)
			oldest_stranger = c;
		if (!c->channel)
			oldest_closed = c;
	}
	if (oldest_stranger)
		gw_connection_free(oldest_stranger);
	if (all < GW_RANK_CONNECTIONS_MAX)
		return 0;
	if (!oldest_closed)
		return GW_ELIMIT;
	gw_connection_free(oldest_closed);
	return 0;
}

static void add_connection(struct gw_trainers *server, int fd, int is_local)
{
	struct gw_rank_connection *c = make_room(server) ? NULL : malloc(sizeof *c);

	if (!c) {
		close(fd);
		return;
	}
	*c = (struct gw_rank_connection){.next = server->connections,
					 .server = server,
					 .is_local = is_local,
					 .deadline_ns = gw_trainers_in(server, HELLO_MS),
					 .sending = PTHREAD_MUTEX_INITIALIZER,
					 .pidfd = -1};
	server->connections = c;
	if (is_local)
		gw_connection_watch_process(c, fd);
	if (gw_channel_new(&c->channel, fd, is_local ? NULL : &server->secret, 1) ||
	    gw_loop_watch(server->env->loop, fd, EPOLLONESHOT, on_connection_ready, c, &c->watch))
		gw_connection_free(c);
	else
		gw_connection_resume(c);
}

/* The mode of the socket's file says who may come from this host. */
static void on_listener_ready(void *ctx, uint32_t events)
{
	struct gw_ranks_listener *listener = ctx;
	struct gw_trainers *server = listener->server;
	const int fd = accept4(listener->fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);

	(void)events;
	if (fd >= 0)
		add_connection(server, fd, listener == &server->local);
	else if (errno != EAGAIN) /* There is no descriptor left, so it rests until the next tick. */
		(void)gw_loop_watch_events(listener->watch, 0);
	if (!server->tick.node)
		(void)gw_timer_set(server->env->loop, &server->tick, gw_trainers_in(server, TICK_MS));
}

/* --- from time to time --- */

static void check_deadline(struct gw_rank_connection *c)
{
	if (gw_trainers_in(c->server, 0) < c->deadline_ns)
		return;
	if (owes_hello(c) || !c->channel) {
		gw_connection_free(c);
	} else if (c->is_held) {
		/* The rank's own pings are not read meanwhile, so it would take the daemon for frozen. */
		char awaited[GW_RANK_REASON_BYTES];

		c->deadline_ns = gw_trainers_in(c->server, HELD_PING_MS);
		gw_connection_explain_wait(c, awaited);
		gw_connection_send(
			c, &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping.awaited = gw_text_of(awaited)}, -1);
	}
}

static void tick(void *ctx)
{
	struct gw_trainers *server = ctx;

	for (struct gw_rank_connection *c = server->connections, *next; c; c = next) {
		next = c->next;
		if (c->check)
			gw_checkpoint_check_retry(c->check);
		gw_connection_send_steps(c);
		check_deadline(c);
	}
	(void)gw_loop_watch_events(server->local.watch, EPOLLIN);
	if (server->remote.watch)
		(void)gw_loop_watch_events(server->remote.watch, EPOLLIN);
	if (server->connections)
		(void)gw_timer_set(server->env->loop, &server->tick, gw_trainers_in(server, TICK_MS));
}

/* --- starting and stopping --- */

static int watch_listener(struct gw_ranks_listener *listener)
{
	const int err = gw_socket_file_keep(&listener->file, listener->fd);

	if (err)
		return err;
	return gw_loop_watch(listener->server->env->loop, gw_socket_file_watched(listener->file, listener->fd), EPOLLIN,
			     on_listener_ready, listener, &listener->watch);
}

static int listen_local(struct gw_trainers *server, struct gw_diag *why)
{
	const struct gw_config *cfg = server->env->cfg;
	int fd, err;

	server->path = gw_path_join(cfg->host_run, "publish.sock");
	if (!server->path)
		return GW_ENOMEM;
	err = gw_seq_listen(server->path, cfg->publish_group ? 0660 : 0600, &fd, why);
	if (err)
		return err;
	server->local.fd = fd;
	return watch_listener(&server->local);
}

static int listen_remote(struct gw_trainers *server, struct gw_diag *why)
{
	const struct gw_config *cfg = server->env->cfg;
	struct gw_stream_address address;
	int err = gw_channel_secret(&server->secret, server->env->fs, cfg->publish_secret, why);

	if (!err)
		err = gw_stream_address_of(&address, cfg->publish_listen, why);
	if (!err)
		err = gw_stream_listen(&server->remote.fd, &address, why);
	return err ? gw_diag_wrap(why, err, "publish.listen %s", cfg->publish_listen) : watch_listener(&server->remote);
}

int gw_trainers_new(struct gw_trainers **out, const struct gw_env *env, const struct gw_publishers *publishers,
		    struct gw_diag *why)
{
	struct gw_trainers *server = *out = calloc(1, sizeof *server);
	int err;

	if (!server)
		return GW_ENOMEM;
	server->env = env;
	server->publishers = publishers;
	server->local = server->remote = (struct gw_ranks_listener){.server = server, .fd = -1};
	server->tick = (struct gw_timer){.fire = tick, .ctx = server};
	server->stall_check = (struct gw_timer){.fire = gw_trainers_check_stalls, .ctx = server};
	server->instance = gw_fs_nonce(env->fs) | 1;
	for (uint32_t i = 0; i < publishers->count; i++)
		gw_version_driver_init(&server->drivers[i], server, publishers->v[i]);
	err = gw_workers_new(&server->intake, env->loop, 1, GW_RANK_CONNECTIONS_MAX, why);
	if (!err)
		err = gw_timer_set(env->loop, &server->stall_check, gw_trainers_in(server, TICK_MS));
	if (!err)
		err = gw_workers_new(&server->work, env->loop, publishers->count, 2 * GW_PUBLISHERS_MAX, why);
	if (!err)
		err = listen_local(server, why);
	return err || !env->cfg->publish_listen[0] ? err : listen_remote(server, why);
}

void gw_trainers_stop(struct gw_trainers *server)
{
	if (!server)
		return;
	server->is_stopping = 1;
	if (server->intake)
		gw_workers_free(server->intake);
	if (server->work)
		gw_workers_free(server->work);
}

void gw_trainers_free(struct gw_trainers *server)
{
	if (!server)
		return;
	for (uint32_t i = 0; i < server->publishers->count; i++)
		gw_version_driver_end(&server->drivers[i]);
	while (server->connections) {
		free(server->connections->check); /* The workers have ended, so nothing calls it back. */
		server->connections->check = NULL;
		gw_connection_free(server->connections);
	}
	gw_timer_stop(server->env->loop, &server->tick);
	gw_timer_stop(server->env->loop, &server->stall_check);
	gw_loop_unwatch(server->local.watch);
	gw_loop_unwatch(server->remote.watch);
	gw_socket_file_free(server->local.file);
	gw_socket_file_free(server->remote.file);
	if (server->local.fd >= 0)
		gw_seq_unlisten(server->path, server->local.fd);
	gw_seq_close_fds(&server->remote.fd, 1);
	gw_wipe(&server->secret, sizeof server->secret);
	free(server->path);
	free(server);
}
