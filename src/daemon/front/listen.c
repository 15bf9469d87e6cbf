/* Who comes, and who is late. */
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/num.h"
#include "daemon/front/front.h"
#include "io/os/sockets/socket_file.h"

#define GRACE_NS 1000000000ull
#define UNREAD_MIN_NS 60000000000ull

enum { RESERVED_FDS = 64 };

/* Twice as many connections as requests, and some for those who only look: others wait until one closes. */
int gw_front_is_full(const struct gw_front *f)
{
	return atomic_load_explicit(&f->client_n, memory_order_relaxed) >= 2ull * f->cfg.requests + 64;
}

enum scarcity { PLENTY, IN_RESERVE, SCARCE };

/* A quarter of all descriptors is left to the rest of the daemon, and the reserve lies just below it. A new descriptor
 * has the lowest number that is free. */
static enum scarcity scarcity_of(int fd)
{
	struct rlimit l;
	rlim_t ours;

	if (getrlimit(RLIMIT_NOFILE, &l))
		return PLENTY;
	ours = l.rlim_cur - l.rlim_cur / 4;
	if ((rlim_t)fd >= ours)
		return SCARCE;
	return (rlim_t)fd >= ours - gw_min_u64(RESERVED_FDS, l.rlim_cur / 16) ? IN_RESERVE : PLENTY;
}

/* Closes the connection that has been longest without a request, so that nobody keeps others out by connecting alone.
 * A front with a reserve spares the newest ones, whose control call may be on its way. */
static int make_room(struct gw_front *f)
{
	struct gw_front_client *oldest = NULL;

	for (struct gw_front_client *c = f->clients; c; c = c->next)
		if ((c->stage == GW_GATE_HEAD || c->stage == GW_GATE_LINGER) && !c->is_of_pool &&
		    (!oldest || c->deadline_ns < oldest->deadline_ns))
			oldest = c;
	if (!oldest || (f->cfg.has_reserve && oldest->stage == GW_GATE_HEAD &&
			oldest->deadline_ns + GRACE_NS > gw_loop_now_ns(f->loop) + f->cfg.idle_ns))
		return 0;
	gw_front_gone(oldest);
	return 1;
}

/* Until a client leaves, or the next sweep. Trying again at once would spin. */
static void stop_accepting(struct gw_front *f)
{
	f->deaf = 1;
	(void)gw_loop_watch_events(f->listen, 0);
}

static void take_client(struct gw_front *f, int fd, const struct sockaddr_storage *peer)
{
	const struct gw_access *access = &f->cfg.access;
	const int is_listed = peer->ss_family == AF_UNIX ? !access->token.path[0] : gw_allow_has(&access->allow, peer);
	const enum scarcity scarcity = scarcity_of(fd);
	const int is_full = scarcity == SCARCE && !make_room(f);

	if (is_full)
		stop_accepting(f);
	if ((is_full && !f->cfg.has_reserve) || gw_front_client_new(f, fd, is_listed, scarcity != PLENTY))
		(void)close(fd);
}

static void on_listen(void *ctx, uint32_t events)
{
	struct gw_front *f = ctx;
	struct sockaddr_storage peer = {0};
	const int is_full = gw_front_is_full(f) && !make_room(f);
	const int fd = is_full ? -1 : accept4(f->listen_fd, (struct sockaddr *)&peer, &(socklen_t){sizeof peer},
					      SOCK_NONBLOCK | SOCK_CLOEXEC);

	(void)events;
	if (fd >= 0)
		take_client(f, fd, &peer);
	else if (is_full || (errno != EAGAIN && errno != EINTR && errno != ECONNABORTED))
		stop_accepting(f);
	gw_front_settle(f);
}

int gw_front_listen(struct gw_front *f, struct gw_diag *why)
{
	/* The kernel also resets a connection whose client does not read for this long (tcp(7)). */
	const unsigned unread_ms = (unsigned)(gw_max_u64(f->cfg.idle_ns, UNREAD_MIN_NS) / 1000000);
	struct gw_stream_address a;
	int err = gw_stream_address_of(&a, f->cfg.listen, why);

	if (!err && !f->cfg.access.token.path[0] && !f->cfg.access.allow.n)
		err = gw_allow_parse(&f->cfg.access.allow, "127.0.0.0/8, ::1", why);
	if (!err)
		err = gw_stream_listen(&f->listen_fd, &a, why);
	if (!err) {
		(void)setsockopt(f->listen_fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &unread_ms, sizeof unread_ms);
		err = gw_socket_file_keep(&f->socket_file, f->listen_fd);
	}
	if (!err)
		err = gw_loop_watch(f->loop, gw_socket_file_watched(f->socket_file, f->listen_fd), EPOLLIN, on_listen, f,
				    &f->listen);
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
