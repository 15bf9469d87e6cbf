/* Reports that a connection is lost, and that the process of a rank on this host has ended. */
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include "base/log.h"
#include "base/slist.h"
#include "daemon/ranks/server.h"
#include "io/os/process/pidfd.h"
#include "io/os/sockets/seqpacket.h"
#include "io/zmq/tcp.h"

enum { EXIT_MS = 30000 }; /* from closing a publisher to the end of its process */

static void close_channel(struct gw_rank_connection *c)
{
	gw_loop_unwatch(c->watch);
	gw_channel_free(c->channel);
	(void)gw_shm_unmap(&c->ring);
	c->watch = NULL;
	c->channel = NULL;
}

void gw_connection_free(struct gw_rank_connection *c)
{
	GW_SLIST_REMOVE(c->server->connections, c);
	gw_checkpoint_check_abandon(c->check);
	close_channel(c);
	gw_loop_unwatch(c->process_watch);
	gw_seq_close_fds(&c->pidfd, 1);
	free(c);
}

static void report_end_of_process(const struct gw_rank_connection *c)
{
	const struct gw_publisher *p = c->driver->publisher;

	gw_publish_driver_step(p->driver, (struct gw_publish_event){.kind = GW_PUBLISH_PROCESS_ENDED,
								    .precision = p->lane,
								    .job = c->rank.job,
								    .index = c->rank.index});
}

static void on_process_ended(void *ctx, uint32_t events)
{
	struct gw_rank_connection *c = ctx;

	(void)events;
	gw_loop_unwatch(c->process_watch);
	c->process_watch = NULL;
	c->has_process_ended = 1;
	if (c->channel) {
		/* Its children, such as data loaders, may hold the socket open. What it has sent is still read. */
		(void)shutdown(gw_channel_fd(c->channel), SHUT_RD);
		return;
	}
	report_end_of_process(c);
	gw_connection_free(c);
}

void gw_connection_watch_process(struct gw_rank_connection *c, int socket)
{
	if (!gw_pidfd_of_peer(socket, &c->pidfd))
		(void)gw_loop_watch(c->server->env->loop, c->pidfd, EPOLLIN, on_process_ended, c, &c->process_watch);
}

static void log_wrong_secret(const struct gw_rank_connection *c)
{
	struct gw_tcp_end peer;

	GW_LOG(trainer_refused, "address", gw_tcp_other_end(gw_channel_fd(c->channel), &peer) ? NULL : peer.address,
	       NULL);
}

void gw_connection_close(struct gw_rank_connection *c, int err)
{
	if (!c->driver) {
		if (err == GW_ESIGNATURE)
			log_wrong_secret(c);
		gw_connection_free(c);
		return;
	}
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_LOST, .err = err});
	if (c->has_arrived)
		gw_connection_tell_pool(c, GW_JOB_LEFT);
	if (c->has_process_ended)
		report_end_of_process(c);
	/* A rank also disconnects after an error, so only the end of its process shows that its job lacks it for good.
	 */
	if (!c->process_watch || !c->rank.job || c->rank.count == 1) {
		gw_connection_free(c);
		return;
	}
	close_channel(c);
	c->deadline_ns = gw_trainers_in(c->server, EXIT_MS);
}
