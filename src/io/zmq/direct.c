#include "io/zmq/direct.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/num.h"
#include "io/zmq/tcp.h"

struct record {
	uint8_t head[GW_CIPHER_HEAD];
	uint8_t *p;
	size_t n;
	size_t moved; /* of head and bytes together */
};

/* A direction. While it is busy all else in it is the worker's. */
struct half {
	struct gw_job job;
	struct gw_direct *lane;
	int busy;
	struct gw_cipher cipher;
};

struct batch {
	struct record v[GW_DIRECT_BATCH];
	size_t n;
};

struct gw_direct {
	struct gw_direct_config c;
	int fd;
	struct gw_watch *watch; /* NULL before the start, and once it is freed */
	int up, freed;
	int is_long; /* its path */
	unsigned holds; /* the owner's, and one for each job */

	struct half in;
	struct record coming;
	struct batch came;
	int wake_bytes;

	struct half out;
	struct record queue[GW_DIRECT_QUEUE]; /* a ring: sent ≤ out.cipher.number ≤ handed ≤ given */
	uint64_t sent, handed;		      /* the worker's */
	uint64_t given, seen_sent;	      /* the loop's */
};

/* --- on workers --- */

static size_t left_of(const struct record *r)
{
	return GW_CIPHER_HEAD + r->n - r->moved;
}

/* What is left of a record, into the socket or out of it. GW_EAGAIN where some is left still. */
static int move(int fd, struct record *r, int sends)
{
	size_t in_head = (size_t)gw_min_u64(r->moved, GW_CIPHER_HEAD), in_bytes = r->moved - in_head;
	struct iovec v[] = {{r->head + in_head, GW_CIPHER_HEAD - in_head}, {r->p ? r->p + in_bytes : NULL, r->n - in_bytes}};
	struct msghdr m = {.msg_iov = v, .msg_iovlen = 2};
	ssize_t n;

	if (!left_of(r))
		return 0;
	n = sends ? sendmsg(fd, &m, MSG_DONTWAIT | MSG_NOSIGNAL) : recvmsg(fd, &m, MSG_DONTWAIT);
	if (n <= 0)
		return n < 0 && (errno == EAGAIN || errno == EINTR) ? GW_EAGAIN : GW_ECLOSED;
	r->moved += (size_t)n;
	return left_of(r) ? GW_EAGAIN : 0;
}

static int read_head(struct gw_direct *d, struct record *r)
{
	int err = move(d->fd, r, 0);

	if (err)
		return err;
	if (gw_cipher_bytes(r->head) > d->c.frame_bytes)
		return GW_ELIMIT;
	r->n = gw_cipher_bytes(r->head);
	r->p = malloc(r->n ? r->n : 1);
	return r->p ? 0 : GW_ENOMEM;
}

static int read_record(struct gw_direct *d)
{
	struct record *r = &d->coming;
	int err = r->p ? 0 : read_head(d, r);

	if (!err)
		err = move(d->fd, r, 0);
	if (!err)
		err = gw_cipher_decrypt(&d->in.cipher, r->head, r->p);
	if (err)
		return err;
	d->came.v[d->came.n++] = *r;
	*r = (struct record){0};
	return 0;
}

/* Over a border a block comes in a hundred packets. The kernel is to say when many are there, not when each is. But not so many
 * that it must enlarge a new connection's buffer for them: Linux then clamps the window to the mark, and now and then it stays
 * there, at one block a round trip. */
static void wake_at(struct gw_direct *d, size_t left)
{
	const int bytes = left < GW_DIRECT_WAKE_MAX ? (int)left : GW_DIRECT_WAKE_MAX;

	if (bytes != d->wake_bytes)
		(void)setsockopt(d->fd, SOL_SOCKET, SO_RCVLOWAT, &bytes, sizeof bytes);
	d->wake_bytes = bytes;
}

static int read_some(struct gw_job *job, unsigned worker)
{
	struct gw_direct *d = ((struct half *)(void *)job)->lane;
	int err = 0;

	(void)worker;
	while (!err && d->came.n < GW_DIRECT_BATCH)
		err = read_record(d);
	if (err == GW_EAGAIN)
		wake_at(d, left_of(&d->coming));
	return err;
}

static int write_some(struct gw_job *job, unsigned worker)
{
	struct gw_direct *d = ((struct half *)(void *)job)->lane;

	(void)worker;
	for (; d->sent < d->handed; d->sent++) {
		struct record *r = &d->queue[d->sent % GW_DIRECT_QUEUE];
		int err;

		if (d->out.cipher.number == d->sent)
			gw_cipher_encrypt(&d->out.cipher, r->head, r->p, r->n);
		err = move(d->fd, r, 1);
		if (err)
			return err;
		free(r->p);
	}
	return 0;
}

/* --- on the loop --- */

static void release(struct gw_direct *d)
{
	if (--d->holds)
		return;
	for (; d->sent < d->given; d->sent++)
		free(d->queue[d->sent % GW_DIRECT_QUEUE].p);
	free(d->coming.p);
	(void)close(d->fd);
	explicit_bzero(d, sizeof *d);
	free(d);
}

static void end_on(struct gw_direct *d, int err)
{
	if (err && !d->freed)
		d->c.ended(d->c.ctx, err == GW_ESIGNATURE || err == GW_ELIMIT ? "a record failed authentication" : NULL);
}

static int submit(struct half *h)
{
	if (gw_workers_submit(h->lane->c.workers, &h->job))
		return GW_EUNREACH;
	h->busy = 1;
	h->lane->holds++;
	return 0;
}

static int has_unsent(const struct gw_direct *d)
{
	return !d->out.busy && d->seen_sent < d->given;
}

static int start_writing(struct gw_direct *d)
{
	d->handed = d->given;
	return submit(&d->out);
}

/* For what no worker is at. Once: else a connection that has ended would keep the loop turning until one is. */
static int wait_for_socket(struct gw_direct *d)
{
	uint32_t events = (d->in.busy ? 0 : (uint32_t)EPOLLIN) | (has_unsent(d) ? (uint32_t)EPOLLOUT : 0);

	return events ? gw_loop_watch_events(d->watch, events | EPOLLONESHOT) : 0;
}

static void on_ready(void *ctx, uint32_t events)
{
	struct gw_direct *d = ctx;
	int err = 0;

	if (events & (EPOLLIN | EPOLLERR | EPOLLHUP) && !d->in.busy)
		err = submit(&d->in);
	if (!err && events & (EPOLLOUT | EPOLLERR | EPOLLHUP) && has_unsent(d))
		err = start_writing(d);
	end_on(d, err ? err : wait_for_socket(d));
}

static int enqueue(struct gw_direct *d, void *bytes, size_t n)
{
	int rests = d->seen_sent == d->given, err;

	if (d->given - d->seen_sent == GW_DIRECT_QUEUE)
		return GW_EAGAIN;
	d->queue[d->given++ % GW_DIRECT_QUEUE] = (struct record){.p = bytes, .n = n};
	err = rests ? start_writing(d) : 0;
	if (err)
		d->given--;
	return err;
}

static int send_first(struct gw_direct *d)
{
	void *nothing = malloc(1);
	int err = nothing ? enqueue(d, nothing, 0) : GW_ENOMEM;

	if (err)
		free(nothing);
	return err;
}

static void deliver(struct gw_direct *d, const struct record *r)
{
	if (!d->freed && !d->up && !d->c.dialled)
		end_on(d, send_first(d));
	d->up = 1;
	if (!d->freed)
		d->c.frame(d->c.ctx, r->p, r->n);
	free(r->p);
}

static void has_read(struct gw_job *job, int err)
{
	struct gw_direct *d = ((struct half *)(void *)job)->lane;
	struct batch came = d->came;

	d->in.busy = 0;
	d->came.n = 0;
	if (!d->freed && (!err || err == GW_EAGAIN))
		err = err ? wait_for_socket(d) : submit(&d->in);
	for (size_t i = 0; i < came.n; i++)
		deliver(d, &came.v[i]);
	end_on(d, err);
	release(d);
}

static void has_written(struct gw_job *job, int err)
{
	struct gw_direct *d = ((struct half *)(void *)job)->lane;
	const int has_more_room = d->sent > d->seen_sent;

	d->out.busy = 0;
	d->seen_sent = d->sent;
	if (!d->freed && has_unsent(d) && (!err || err == GW_EAGAIN))
		err = err ? wait_for_socket(d) : start_writing(d);
	end_on(d, err);
	if (has_more_room && !d->freed && d->c.writable)
		d->c.writable(d->c.ctx);
	release(d);
}

int gw_direct_is_up(const struct gw_direct *d)
{
	return d && d->up;
}

uint64_t gw_direct_round_trip_ns(const struct gw_direct *d)
{
	return gw_tcp_round_trip_ns(d->fd);
}

int gw_direct_would_delay(const struct gw_direct *d)
{
	return gw_direct_is_up(d) && d->is_long && d->given != d->seen_sent;
}

int gw_direct_give(struct gw_direct *d, void *bytes, size_t n)
{
	return gw_direct_is_up(d) ? enqueue(d, bytes, n) : GW_EUNREACH;
}

/* --- life --- */

int gw_direct_new(struct gw_direct **out, const struct gw_direct_config *c, int fd, const uint8_t secret[GW_CIPHER_SECRET])
{
	struct gw_direct *d;

	if (fd < 0)
		return GW_ECLOSED;
	d = calloc(1, sizeof *d);
	if (!d) {
		(void)close(fd);
		return GW_ENOMEM;
	}
	d->fd = fd;
	d->c = *c;
	d->holds = 1;
	d->is_long = gw_tcp_round_trip_ns(fd) >= GW_DIRECT_LONG_PATH_NS;
	if (d->is_long)
		gw_tcp_tune_for_distance(fd);
	d->in = (struct half){.job = {.work = read_some, .done = has_read}, .lane = d, .cipher.forth = !c->dialled};
	d->out = (struct half){.job = {.work = write_some, .done = has_written}, .lane = d, .cipher.forth = c->dialled};
	memcpy(d->in.cipher.secret, secret, GW_CIPHER_SECRET);
	memcpy(d->out.cipher.secret, secret, GW_CIPHER_SECRET);
	*out = d;
	return 0;
}

int gw_direct_farewell(struct gw_direct *d)
{
	return gw_tcp_farewell(d->fd);
}

int gw_direct_start(struct gw_direct *d)
{
	int err = gw_loop_watch(d->c.loop, d->fd, EPOLLIN | EPOLLONESHOT, on_ready, d, &d->watch);

	return err || !d->c.dialled ? err : send_first(d);
}

void gw_direct_free(struct gw_direct *d)
{
	if (!d)
		return;
	gw_loop_unwatch(d->watch);
	d->watch = NULL;
	d->freed = 1;
	release(d);
}
