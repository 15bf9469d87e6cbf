/* Who comes, and who is late. */
#include <errno.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include "daemon/front/front.h"

/* Twice as many connections as requests, and some for those who only look: others wait until one closes. */
int gw_front_is_full(const struct gw_front *f)
{
	return atomic_load_explicit(&f->client_n, memory_order_relaxed) >= 2ull * f->cfg.requests + 64;
}

/* A quarter of all descriptors is left to the rest of the daemon. New ones have the lowest number that is free. */
static int is_scarce(int fd)
{
	struct rlimit l;

	return !getrlimit(RLIMIT_NOFILE, &l) && (rlim_t)fd >= l.rlim_cur - l.rlim_cur / 4;
}

/* Who has been longest without a request goes: nobody keeps others out by connecting alone. */
static int make_room(struct gw_front *f)
{
	struct gw_front_client *oldest = NULL;

	for (struct gw_front_client *c = f->clients; c; c = c->next)
		if ((c->stage == GW_GATE_HEAD || c->stage == GW_GATE_LINGER) && !c->is_of_pool &&
		    (!oldest || c->deadline_ns < oldest->deadline_ns))
			oldest = c;
	if (oldest)
		gw_front_gone(oldest);
	return oldest != NULL;
}

static void on_listen(void *ctx, uint32_t events)
{
	struct gw_front *f = ctx;
	int full = gw_front_is_full(f) && !make_room(f), fd = full ? -1 : accept4(f->listen_fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);

	(void)events;
	full |= fd >= 0 && is_scarce(fd) && !make_room(f);
	if (fd >= 0 && (full || gw_front_client_new(f, fd)))
		(void)close(fd);
	/* Out of descriptors, say: asking at once again would spin. */
	if (full || (fd < 0 && errno != EAGAIN && errno != EINTR && errno != ECONNABORTED)) {
		f->deaf = 1;
		(void)gw_loop_watch_events(f->listen, 0);
	}
	gw_front_settle(f);
}

int gw_front_listen(struct gw_front *f, struct gw_diag *why)
{
	struct gw_stream_address a;
	int err = gw_stream_address_of(&a, f->cfg.listen, why);

	if (!err)
		err = gw_stream_listen(&f->listen_fd, &a, why);
	if (!err)
		err = gw_loop_watch(f->loop, f->listen_fd, EPOLLIN, on_listen, f, &f->listen);
	return err ? gw_diag_wrap(why, err, "cannot listen on %s", f->cfg.listen) : 0;
}

/* --- lateness --- */

static void late(struct gw_front_client *c)
{
	if (c->under_way && !c->begun && c->stage == GW_GATE_BUSY && !gw_gate_bytes_left(&c->out))
		gw_front_fail(c, GW_ANSWER_TIMEOUT, NULL);
	else
		gw_front_gone(c);
}

void gw_front_sweep(struct gw_front *f, uint64_t now_ns)
{
	struct gw_front_client *following;

	for (struct gw_front_client *c = f->clients; c; c = following) {
		following = c->next;
		if (now_ns >= c->deadline_ns)
			late(c);
	}
	/* Descriptors may be free again, whoever had them. */
	if (f->deaf) {
		f->deaf = 0;
		(void)gw_loop_watch_events(f->listen, EPOLLIN);
	}
}
