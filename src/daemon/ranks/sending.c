/* Sends to one rank, and reports its events to the machine. */
#include <sys/epoll.h>
#include <sys/socket.h>

#include "base/utf8.h"
#include "daemon/ranks/server.h"

void gw_connection_send(struct gw_rank_connection *c, const struct gw_msg *m, int fd)
{
	int has_more;

	(void)pthread_mutex_lock(&c->sending);
	if (m && gw_channel_send(c->channel, m, fd))
		(void)shutdown(gw_channel_fd(c->channel), SHUT_RDWR); /* Its end then comes as an event. */
	has_more = gw_channel_flush(c->channel) == GW_EAGAIN;
	(void)pthread_mutex_unlock(&c->sending);
	if (c->is_queued || c->is_held)
		return;
	if (has_more || !m)
		(void)gw_loop_watch_events(c->watch, EPOLLONESHOT | EPOLLIN | (has_more ? EPOLLOUT : 0));
}

void gw_connection_send_refusal(struct gw_rank_connection *c, int err, const char *text)
{
	struct gw_msg m = {.type = GW_MSG_ctl_reply};
	char clean[512];

	m.u.ctl_reply.err = err;
	m.u.ctl_reply.text =
		(struct gw_text){clean, gw_utf8_clean(clean, sizeof clean, text[0] ? text : gw_err_text(err))};
	gw_connection_send(c, &m, -1);
}

void gw_connection_send_taken(struct gw_rank_connection *c)
{
	gw_connection_send(c, &(struct gw_msg){.type = GW_MSG_pub_taken, .u.pub_taken.batches = ++c->batches}, -1);
}

void gw_connection_resume(struct gw_rank_connection *c)
{
	c->is_held = c->is_queued = 0;
	gw_connection_send(c, NULL, -1);
}

void gw_connection_tell_pool(const struct gw_rank_connection *c, enum gw_job_event event)
{
	gw_job_events_put(&c->server->env->job_events, c->driver->publisher->policy, event, c->job);
}

void gw_connection_report(struct gw_rank_connection *c, struct gw_publish_event event)
{
	event.rank = &c->rank;
	event.precision = c->driver->publisher->lane;
	gw_publish_driver_step(c->driver->publisher->driver, event);
}
