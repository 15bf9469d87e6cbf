#include "io/zmq/lane.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include "io/os/clock.h"
#include "io/os/threads/thread.h"
#include "io/zmq/record.h"

#define SECOND_NS 1000000000ull

enum direction { IN, OUT, DIRECTIONS };
enum { URGENT_SENT_BYTES = 512 << 10 }; /* half of what the swarm hands over for one host */

/* What the loop has yet to hear of a lane. */
struct report {
	struct {
		uint8_t *p;
		size_t n;
	} frame[GW_LANE_UNDELIVERED];
	unsigned frames, sent_frames;
	size_t sent_bytes;
	struct gw_parcel *done;
	int err;
};

struct gw_lane {
	struct gw_lane_config c;
	struct gw_lane_pool *pool;
	int fd, is_up;
	_Atomic uint32_t sender;
	struct gw_record record[DIRECTIONS]; /* Each belongs to the threads while its direction is active. */

	/* Under the pool's lock: */
	int is_active[DIRECTIONS]; /* The direction is armed in epoll, or a thread is working on it. */
	int is_freed, is_listed;
	struct report report;
	struct gw_lane *next_listed, *next_idle;
};

struct gw_lane_pool {
	struct gw_post post;
	struct gw_timer timer;
	struct gw_loop *loop;
	gw_lane_intake *intake;
	void *ctx;
	int epoll[DIRECTIONS], stop_fd;
	unsigned lanes, threads;

	pthread_mutex_t lock;		       /* guards what follows, the outboxes and parts of the lanes */
	struct gw_lane *listed, **last_listed; /* lanes that have a report */
	size_t sent_bytes;		       /* in those reports */
	int is_posted, is_timer_set;
	pthread_t thread[];
};

/* --- With the pool's lock --- */

static void list_for_loop(struct gw_lane *l, int is_urgent)
{
	struct gw_lane_pool *p = l->pool;

	if (!l->is_listed) {
		l->is_listed = 1;
		l->next_listed = NULL;
		*p->last_listed = l;
		p->last_listed = &l->next_listed;
	}
	if (!p->is_posted && (is_urgent || !p->is_timer_set)) {
		p->is_posted = 1;
		gw_loop_post(p->loop, &p->post);
	}
}

static void stop_direction(struct gw_lane *l, enum direction d, int err)
{
	l->is_active[d] = 0;
	if (!l->report.err)
		l->report.err = err;
	list_for_loop(l, 1);
}

static void arm(struct gw_lane *l, enum direction d)
{
	struct epoll_event ev = {.events = (d == IN ? EPOLLIN : EPOLLOUT) | EPOLLONESHOT, .data.ptr = l};
	const int epoll = l->pool->epoll[d];

	l->is_active[d] = 1;
	if (l->is_freed || (epoll_ctl(epoll, EPOLL_CTL_MOD, l->fd, &ev) && epoll_ctl(epoll, EPOLL_CTL_ADD, l->fd, &ev)))
		stop_direction(l, d, GW_ECLOSED);
}

/* Returns the link that points to the lane, or the last link if the lane is not idle. */
static struct gw_lane **find_idle(struct gw_lane *l)
{
	struct gw_lane **at = &l->c.outbox->idle;

	while (*at && *at != l)
		at = &(*at)->next_idle;
	return at;
}

static void wake_idle_lane(struct gw_outbox *o)
{
	struct gw_lane **at = o->sole ? find_idle(o->sole) : &o->idle, *l = *at;

	if (l) {
		*at = l->next_idle;
		arm(l, OUT);
	}
}

static int may_send(struct gw_lane *l)
{
	struct gw_outbox *o = l->c.outbox;

	if (!o->is_fast && !o->sole)
		o->sole = l;
	return o->is_fast || o->sole == l;
}

static void count_sent(struct gw_outbox *o, size_t bytes)
{
	const uint64_t now_ns = gw_clock_mono_ns();

	if (now_ns - o->second_ns >= SECOND_NS) {
		o->second_ns = now_ns;
		o->second_bytes = 0;
	}
	o->second_bytes += bytes;
	if (o->second_bytes < GW_OUTBOX_FAST_BYTES)
		return;
	o->is_fast = 1;
	o->sole = NULL;
	wake_idle_lane(o);
}

static struct gw_parcel *take_parcel(struct gw_outbox *o)
{
	struct gw_parcel *parcel = o->first;

	if (parcel) {
		o->first = parcel->next;
		o->parcels--;
	}
	return parcel;
}

static void report_parcel(struct gw_lane *l, struct gw_parcel *parcel, int err, size_t bytes)
{
	parcel->err = err;
	parcel->next = l->report.done;
	l->report.done = parcel;
	l->report.sent_frames += !err;
	l->report.sent_bytes += bytes;
	l->pool->sent_bytes += bytes;
	list_for_loop(l, err || l->pool->sent_bytes >= URGENT_SENT_BYTES);
}

/* --- The threads. Each turn moves at most one record, so that lanes share the threads fairly. --- */

static void read_lane(struct gw_lane *l)
{
	struct gw_lane_pool *p = l->pool;
	const uint32_t sender = l->sender;
	uint8_t *frame = NULL;
	size_t n = 0;
	const int err = gw_record_read(&l->record[IN], l->fd, l->c.frame_bytes, &frame, &n);
	const int can_wait = !err && sender && p->intake && p->intake(p->ctx, sender, frame, n);

	pthread_mutex_lock(&p->lock);
	if (!err) {
		l->report.frame[l->report.frames].p = frame;
		l->report.frame[l->report.frames++].n = n;
		list_for_loop(l, !can_wait || l->report.frames >= GW_LANE_UNDELIVERED / 2);
	}
	if ((err && err != GW_EAGAIN) || l->report.frames == GW_LANE_UNDELIVERED)
		stop_direction(l, IN, err);
	else
		arm(l, IN);
	pthread_mutex_unlock(&p->lock);
}

/* Returns 0 if there is nothing to write. The lane is then no longer this thread's. */
static int begin_next_record(struct gw_lane *l)
{
	struct gw_parcel *parcel = NULL;
	uint8_t *frame = NULL;
	size_t n = 0;
	int err;

	pthread_mutex_lock(&l->pool->lock);
	if (l->is_freed) {
		stop_direction(l, OUT, 0);
	} else if (!l->is_up) {
		l->is_active[OUT] = 0;
	} else if (!may_send(l) || !(parcel = take_parcel(l->c.outbox))) {
		l->is_active[OUT] = 0;
		l->next_idle = NULL;
		*find_idle(l) = l;
	} else if (l->c.outbox->first) {
		wake_idle_lane(l->c.outbox);
	}
	pthread_mutex_unlock(&l->pool->lock);
	if (!parcel)
		return 0;
	err = parcel->fill(parcel, &frame, &n);
	if (!err)
		gw_record_begin(&l->record[OUT], frame, n);
	pthread_mutex_lock(&l->pool->lock);
	report_parcel(l, parcel, err, n);
	if (!l->is_freed && !l->c.outbox->is_fast)
		count_sent(l->c.outbox, n);
	pthread_mutex_unlock(&l->pool->lock);
	return 1;
}

static void write_lane(struct gw_lane *l)
{
	struct gw_record *r = &l->record[OUT];
	int err;

	if (!r->frame && !begin_next_record(l))
		return;
	err = r->frame ? gw_record_write(r, l->fd) : 0;
	pthread_mutex_lock(&l->pool->lock);
	if (err && err != GW_EAGAIN)
		stop_direction(l, OUT, err);
	else
		arm(l, OUT);
	pthread_mutex_unlock(&l->pool->lock);
}

static void *serve(struct gw_lane_pool *p, enum direction d)
{
	for (;;) {
		struct epoll_event ev;

		if (epoll_wait(p->epoll[d], &ev, 1, -1) != 1)
			continue;
		if (!ev.data.ptr)
			return NULL;
		/* The thread that armed the lane may not have unlocked yet. */
		pthread_mutex_lock(&p->lock);
		pthread_mutex_unlock(&p->lock);
		(d == IN ? read_lane : write_lane)(ev.data.ptr);
	}
}

static void *run_reader(void *pool)
{
	return serve(pool, IN);
}

static void *run_writer(void *pool)
{
	return serve(pool, OUT);
}

/* --- The loop --- */

static int queue_empty_record(struct gw_lane *l)
{
	uint8_t *frame = malloc(1);

	if (frame)
		gw_record_begin(&l->record[OUT], frame, 0);
	return frame ? 0 : GW_ENOMEM;
}

/* The responder writes nothing before this, because the initiator's libzmq may still be reading. */
static int come_up(struct gw_lane *l)
{
	const int err = l->c.is_initiator ? 0 : queue_empty_record(l);

	pthread_mutex_lock(&l->pool->lock);
	l->is_up = 1;
	l->c.outbox->lanes++;
	if (!err && !l->is_active[OUT])
		arm(l, OUT);
	pthread_mutex_unlock(&l->pool->lock);
	return err;
}

static void deliver(struct gw_lane *l, struct report *r)
{
	for (unsigned i = 0; i < r->frames; i++) {
		if (!l->is_freed && !l->is_up && come_up(l))
			r->err = GW_ENOMEM;
		if (!l->is_freed)
			l->c.frame(l->c.ctx, r->frame[i].p, r->frame[i].n);
		free(r->frame[i].p);
	}
	if (!l->is_freed && r->sent_frames)
		l->c.sent(l->c.ctx, r->sent_frames, r->sent_bytes);
	if (!l->is_freed && r->err)
		l->c.ended(l->c.ctx,
			   r->err == GW_ESIGNATURE || r->err == GW_ELIMIT ? "a record failed authentication" : NULL);
	for (struct gw_parcel *parcel = r->done, *next; parcel; parcel = next) {
		next = parcel->next;
		parcel->done(parcel, parcel->err);
	}
}

static void destroy(struct gw_lane *l)
{
	l->pool->lanes--;
	free(l->record[IN].frame);
	free(l->record[OUT].frame);
	(void)close(l->fd);
	explicit_bzero(l, sizeof *l);
	free(l);
}

/* Lanes that are listed meanwhile wait for the next call, so that the loop gets to its other work. */
static void deliver_reports(struct gw_lane_pool *p, int is_post)
{
	struct gw_lane *l, *next;

	pthread_mutex_lock(&p->lock);
	l = p->listed;
	p->listed = NULL;
	p->last_listed = &p->listed;
	p->sent_bytes = 0;
	p->is_posted &= !is_post;
	p->is_timer_set = l && !gw_timer_set(p->loop, &p->timer, gw_loop_now_ns(p->loop) + GW_LANE_DELAY_NS);
	pthread_mutex_unlock(&p->lock);
	for (; l; l = next) {
		struct report r;
		int is_over;

		pthread_mutex_lock(&p->lock);
		next = l->next_listed;
		r = l->report;
		l->report = (struct report){0};
		l->is_listed = 0;
		is_over = l->is_freed && !l->is_active[IN] && !l->is_active[OUT];
		if (!l->is_freed && !r.err && !l->is_active[IN])
			arm(l, IN);
		pthread_mutex_unlock(&p->lock);
		deliver(l, &r);
		if (is_over)
			destroy(l);
	}
}

static void on_post(struct gw_post *post)
{
	deliver_reports((struct gw_lane_pool *)(void *)post, 1);
}

static void on_timer(void *pool)
{
	deliver_reports(pool, 0);
}

int gw_outbox_add(struct gw_outbox *o, struct gw_lane_pool *pool, struct gw_parcel *parcel)
{
	int err = GW_EAGAIN;

	if (!o->lanes)
		return GW_EUNREACH;
	pthread_mutex_lock(&pool->lock);
	if (o->parcels < GW_OUTBOX_MAX) {
		parcel->next = NULL;
		*(o->first ? &o->last->next : &o->first) = parcel;
		o->last = parcel;
		/* The lane that takes a parcel wakes another for the next. */
		if (!o->parcels++)
			wake_idle_lane(o);
		err = 0;
	}
	pthread_mutex_unlock(&pool->lock);
	return err;
}

int gw_lane_is_up(const struct gw_lane *l)
{
	return l && l->is_up;
}

void gw_lane_set_sender(struct gw_lane *l, uint32_t sender)
{
	l->sender = sender;
}

struct gw_tcp_path gw_lane_path(const struct gw_lane *l)
{
	return gw_tcp_path(l->fd);
}

int gw_lane_new(struct gw_lane **out, struct gw_lane_pool *pool, const struct gw_lane_config *c, int fd,
		const uint8_t secret[GW_CIPHER_SECRET])
{
	struct gw_lane *l = calloc(1, sizeof *l);

	if (!l) {
		(void)close(fd);
		return GW_ENOMEM;
	}
	l->c = *c;
	l->pool = pool;
	l->fd = fd;
	pool->lanes++;
	l->record[IN].cipher.forth = !c->is_initiator;
	l->record[OUT].cipher.forth = c->is_initiator;
	memcpy(l->record[IN].cipher.secret, secret, GW_CIPHER_SECRET);
	memcpy(l->record[OUT].cipher.secret, secret, GW_CIPHER_SECRET);
	if (c->is_initiator && queue_empty_record(l)) {
		destroy(l);
		return GW_ENOMEM;
	}
	gw_tcp_tune(fd);
	pthread_mutex_lock(&pool->lock);
	arm(l, IN);
	if (c->is_initiator)
		arm(l, OUT);
	pthread_mutex_unlock(&pool->lock);
	*out = l;
	return 0;
}

void gw_lane_free(struct gw_lane *l)
{
	struct gw_outbox *o = l ? l->c.outbox : NULL;
	struct gw_lane **idle;

	if (!l)
		return;
	/* This wakes both directions, and the lane is destroyed once they have stopped. */
	(void)shutdown(l->fd, SHUT_RDWR);
	pthread_mutex_lock(&l->pool->lock);
	l->is_freed = 1;
	idle = find_idle(l);
	if (*idle)
		*idle = l->next_idle;
	if (o->sole == l)
		o->sole = NULL;
	o->lanes -= (unsigned)l->is_up;
	o->is_fast &= o->lanes > 0;
	while (!o->lanes && o->first)
		report_parcel(l, take_parcel(o), GW_EUNREACH, 0);
	if (o->first)
		wake_idle_lane(o);
	list_for_loop(l, 1);
	pthread_mutex_unlock(&l->pool->lock);
}

/* --- The pool --- */

void gw_lane_pool_free(struct gw_lane_pool *p)
{
	if (!p)
		return;
	while (p->lanes) {
		const int err = gw_loop_turn(p->loop, 10);

		assert(!err);
	}
	(void)eventfd_write(p->stop_fd, 1);
	for (unsigned i = 0; i < p->threads; i++)
		(void)pthread_join(p->thread[i], NULL);
	while (p->is_posted)
		(void)gw_loop_turn(p->loop, 0);
	gw_timer_stop(p->loop, &p->timer);
	(void)close(p->epoll[IN]);
	(void)close(p->epoll[OUT]);
	(void)close(p->stop_fd);
	(void)pthread_mutex_destroy(&p->lock);
	free(p);
}

int gw_lane_pool_new(struct gw_lane_pool **out, struct gw_loop *loop, unsigned threads, gw_lane_intake *intake,
		     void *ctx)
{
	struct gw_lane_pool *p = calloc(1, sizeof *p + sizeof p->thread[0] * DIRECTIONS * threads);
	int err = 0;

	if (!p)
		return GW_ENOMEM;
	p->post.fn = on_post;
	p->timer = (struct gw_timer){on_timer, p, NULL};
	p->loop = loop;
	p->intake = intake;
	p->ctx = ctx;
	p->last_listed = &p->listed;
	(void)pthread_mutex_init(&p->lock, NULL);
	p->stop_fd = eventfd(0, EFD_CLOEXEC);
	for (int d = IN; d < DIRECTIONS; d++) {
		p->epoll[d] = epoll_create1(EPOLL_CLOEXEC);
		if (epoll_ctl(p->epoll[d], EPOLL_CTL_ADD, p->stop_fd, &(struct epoll_event){.events = EPOLLIN}))
			err = GW_ELIMIT;
	}
	while (!err && p->threads < DIRECTIONS * threads) {
		const int reads = p->threads < threads;

		err = gw_thread_start(&p->thread[p->threads], reads ? "gw-lane-in" : "gw-lane-out",
				      reads ? run_reader : run_writer, p);
		p->threads += !err;
	}
	if (err)
		gw_lane_pool_free(p);
	else
		*out = p;
	return err;
}
