#include "daemon/ranks/trainers.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/log.h"
#include "base/publish.h"
#include "base/utf8.h"
#include "daemon/ranks/trainers_inside.h"
#include "io/os/process/pidfd.h"
#include "io/os/sockets/seqpacket.h"
#include "io/os/sockets/socket_file.h"
#include "io/os/sockets/stream.h"
#include "io/zmq/tcp.h"

enum {
	CONNECTIONS_MAX = 2 * GW_PUT_RANKS_MAX,
	STRANGERS_MAX = 256, /* connections from other hosts that have not shown the secret; then the oldest goes */
	HELLO_MS = 10000,
	HELD_PING_MS = 1000,
	TICK_MS = 100,
};

/* --- connections --- */

static void rank_free(struct gw_rank *k)
{
	struct gw_rank **at = &k->all->ranks;

	while (*at != k)
		at = &(*at)->next;
	*at = k->next;
	if (k->has_arrived)
		gw_job_events_put(&k->all->env->job_events, gw_publisher_policy(k->round->publisher), GW_JOB_LEFT,
				  k->job);
	gw_loop_unwatch(k->watch);
	gw_loop_unwatch(k->process_watch);
	gw_seq_close_fds(&k->pidfd, 1);
	gw_channel_free(k->channel);
	(void)gw_shm_unmap(&k->ring);
	free(k);
}

static void rank_lost(struct gw_rank *k, int err)
{
	struct gw_tcp_end peer;

	if (k->state == GW_RANK_NEW && err == GW_ESIGNATURE)
		GW_LOG(trainer_refused, "address", gw_tcp_other_end(gw_channel_fd(k->channel), &peer) ? NULL : peer.address, NULL);
	if (gw_rank_is_needed(k) && !k->local && k->begin.token && (err == GW_ECLOSED || err == GW_ETRUNC))
		gw_rank_expect_back(k);
	else if (gw_rank_is_needed(k))
		gw_round_fail(k->round, err, "rank %u disconnected before it had finished sending the version (%s)",
			      k->rank, gw_err_text(err));
	else if (k->state == GW_RANK_ENDED)
		gw_rank_note_departure(k);
	if (k->round && k->round->seeder == k)
		k->round->seeder = NULL;
	rank_free(k);
}

void gw_rank_send(struct gw_rank *k, const struct gw_msg *m, int fd)
{
	int more;

	(void)pthread_mutex_lock(&k->sending);
	if (m && gw_channel_send(k->channel, m, fd))
		(void)shutdown(gw_channel_fd(k->channel), SHUT_RDWR); /* its end comes as an event */
	more = gw_channel_flush(k->channel) == GW_EAGAIN;
	(void)pthread_mutex_unlock(&k->sending);
	if (!k->is_queued && !k->is_held && (more || !m))
		(void)gw_loop_watch_events(k->watch, EPOLLONESHOT | EPOLLIN | (more ? EPOLLOUT : 0));
}

void gw_rank_refuse(struct gw_rank *k, int err, const char *text)
{
	struct gw_msg m = {.type = GW_MSG_ctl_reply};
	char clean[512];

	m.u.ctl_reply.err = err;
	m.u.ctl_reply.text =
		(struct gw_text){clean, gw_utf8_clean(clean, sizeof clean, text[0] ? text : gw_err_text(err))};
	k->state = GW_RANK_REFUSED;
	gw_rank_send(k, &m, -1);
}

/* After one batch is refused the assembly takes no more. */
static void take_batch(struct gw_rank *k)
{
	k->take_err = k->round->spoilt ? 0 : gw_assembly_take(k->round->assembly, k->rank, k->batch.p, k->batch.n, &k->why);
	if (k->take_err)
		k->round->spoilt = 1;
	else
		gw_rank_send(k, &(struct gw_msg){.type = GW_MSG_pub_taken, .u.pub_taken.batches = ++k->batches}, -1);
	k->batch.n = 0;
	k->taken++;
}

/* The pool receives, decrypts and answers the claims and bodies of many ranks at once, up to a message of another kind. */
static int read_batches(void *queue, size_t i, unsigned worker)
{
	struct gw_rank *k = ((struct gw_rank **)queue)[i];
	int fd;

	(void)worker;
	while (k->is_parallel) {
		if (k->batch.n)
			take_batch(k);
		k->read_err = k->take_err || k->taken == GW_RING_SLOTS ? GW_EAGAIN
									: gw_channel_receive(k->channel, &k->message, &fd);
		gw_seq_close_fds(&fd, !k->read_err);
		if (k->read_err || k->message.type != GW_MSG_pub_batch ||
		    !(k->batch = gw_rank_batch(k, &k->message.u.pub_batch)).n)
			break;
	}
	return 0;
}

static int intake_work(struct gw_job *job, unsigned worker)
{
	struct gw_trainers *t = (struct gw_trainers *)(void *)job;
	int has_parallel = 0;

	(void)worker;
	for (size_t i = 0; i < t->in_job; i++) {
		has_parallel |= t->queue[i]->is_parallel;
		if (!t->queue[i]->is_parallel)
			take_batch(t->queue[i]);
	}
	return has_parallel ? t->env->pool->run(t->env->pool, t->in_job, read_batches, t->queue) : 0;
}

static void start_intake(struct gw_trainers *t);

static void intake_done(struct gw_job *job, int job_err)
{
	struct gw_trainers *t = (struct gw_trainers *)(void *)job;

	for (size_t i = 0; i < t->in_job; i++) {
		struct gw_rank *k = t->queue[i];
		struct gw_round *r = k->round;
		struct gw_seat *seat = gw_rank_seat(k);
		int err = job_err;

		r->taking--;
		if (k->taken)
			r->heard_ns = gw_trainers_in(t, 0);
		if (seat->passes < GW_PASS_BODIES)
			seat->batches[seat->passes] = k->pass_batches += k->taken;
		if (k->take_err)
			gw_round_fail(r, k->take_err, "%s", k->why.text);
		if (!err && k->is_parallel)
			err = k->read_err ? k->read_err : gw_rank_message(k, &k->message, -1);
		if (err && err != GW_EAGAIN)
			rank_lost(k, err);
		else
			gw_rank_resume(k);
	}
	for (uint32_t i = 0; i < t->publishers->count; i++)
		gw_round_drive(&t->rounds[i]);
	t->queued -= t->in_job;
	memmove(t->queue, t->queue + t->in_job, t->queued * sizeof(struct gw_rank *));
	t->in_job = 0;
	start_intake(t);
}

/* There is one job at a time, so only workers that are stopping could refuse it. */
static void start_intake(struct gw_trainers *t)
{
	if (t->in_job || !t->queued || t->stopping)
		return;
	t->in_job = t->queued;
	t->job = (struct gw_job){.work = intake_work, .done = intake_done};
	(void)gw_workers_submit(t->intake, &t->job);
}

void gw_rank_queue(struct gw_rank *k)
{
	k->is_parallel = gw_rank_seat(k)->owns_tiles && gw_rank_seat(k)->passes != GW_PASS_PROPOSALS;
	k->take_err = 0;
	k->taken = 0;
	k->round->taking++;
	k->is_queued = 1;
	k->all->queue[k->all->queued++] = k;
	start_intake(k->all);
}

/* Before its first claim, a rank sends only small messages. Claims that it repeats must be skipped. */
static int is_sending_in_bulk(const struct gw_rank *k)
{
	const struct gw_seat *seat = gw_rank_seat(k);
	const int has_new_claims = k->pass_batches && k->pass_batches == seat->batches[GW_PASS_CLAIMS];

	return seat->owns_tiles && (seat->passes == GW_PASS_CLAIMS ? has_new_claims : seat->passes == GW_PASS_BODIES);
}

static void rank_ready(void *ctx, uint32_t events)
{
	struct gw_rank *k = ctx;
	struct gw_round *r = k->round;
	struct gw_msg m;
	int fd, err;

	if (k->is_queued || k->is_held)
		return;
	if (events & EPOLLOUT)
		gw_rank_send(k, NULL, -1);
	if (k->state == GW_RANK_PUTTING && r->working) {
		k->is_held = 1;
		k->deadline_ns = gw_trainers_in(k->all, HELD_PING_MS);
		return;
	}
	if (k->state == GW_RANK_PUTTING && is_sending_in_bulk(k)) {
		k->batch.n = 0;
		gw_rank_queue(k);
		return;
	}
	err = gw_channel_receive(k->channel, &m, &fd);
	gw_rank_resume(k);
	if (err == GW_EAGAIN)
		return;
	if (!err)
		err = gw_rank_message(k, &m, fd);
	gw_seq_close_fds(&fd, 1);
	if (err)
		rank_lost(k, err);
	if (r && (err || m.type != GW_MSG_pub_ping || m.u.pub_ping.is_urgent)) /* Each drive visits all ranks. */
		gw_round_drive(r);
}

void gw_rank_resume(struct gw_rank *k)
{
	k->is_held = k->is_queued = 0;
	gw_rank_send(k, NULL, -1);
}

static int make_room(struct gw_trainers *t)
{
	struct gw_rank *oldest = NULL;
	size_t all = 0, strangers = 0;

	for (struct gw_rank *k = t->ranks; k; k = k->next, all++)
		if (k->state == GW_RANK_NEW && !k->local && ++strangers >= STRANGERS_MAX)
			oldest = k;
	if (oldest)
		rank_free(oldest);
	return all < CONNECTIONS_MAX ? 0 : GW_ELIMIT;
}

/* Children of a dead trainer, such as its data loaders, may hold the socket open. What it has sent is still read. */
static void process_ended(void *ctx, uint32_t events)
{
	struct gw_rank *k = ctx;

	(void)events;
	gw_loop_unwatch(k->process_watch);
	k->process_watch = NULL;
	(void)shutdown(gw_channel_fd(k->channel), SHUT_RD);
}

static void admit(struct gw_trainers *t, int fd, int local)
{
	struct gw_rank *k = make_room(t) ? NULL : malloc(sizeof *k);

	if (!k) {
		close(fd);
		return;
	}
	*k = (struct gw_rank){.next = t->ranks, .all = t, .local = local, .deadline_ns = gw_trainers_in(t, HELLO_MS),
			      .pidfd = -1, .serial = ++t->serial, .sending = PTHREAD_MUTEX_INITIALIZER};
	t->ranks = k;
	if (local && !gw_pidfd_of_peer(fd, &k->pidfd))
		(void)gw_loop_watch(t->env->loop, k->pidfd, EPOLLIN, process_ended, k, &k->process_watch);
	if (gw_channel_new(&k->channel, fd, local ? NULL : &t->secret, 1) ||
	    gw_loop_watch(t->env->loop, fd, EPOLLONESHOT, rank_ready, k, &k->watch))
		rank_free(k);
	else
		gw_rank_resume(k);
}

/* The mode of the socket's file says who may come from this host. */
static void listener_ready(void *ctx, uint32_t events)
{
	struct gw_listener *l = ctx;
	struct gw_trainers *t = l->all;
	int fd = accept4(l->fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);

	(void)events;
	if (fd >= 0)
		admit(t, fd, l == &t->local);
	else if (errno != EAGAIN) /* out of descriptors: until the next tick */
		(void)gw_loop_watch_events(l->watch, 0);
	if (!t->tick.node)
		(void)gw_timer_set(t->env->loop, &t->tick, gw_trainers_in(t, TICK_MS));
}

/* --- from time to time --- */

/* The rank's own pings are not read meanwhile, so it would take the daemon for frozen. */
static void ping_held_rank(struct gw_rank *k)
{
	k->deadline_ns = gw_trainers_in(k->all, HELD_PING_MS);
	gw_rank_send(k, &(struct gw_msg){.type = GW_MSG_pub_ping}, -1);
}

static void tick(void *ctx)
{
	struct gw_trainers *t = ctx;
	int busy = t->ranks != NULL;

	for (struct gw_rank *k = t->ranks, *next; k; k = next) {
		next = k->next;
		if (k->state == GW_RANK_NEW && gw_trainers_in(t, 0) >= k->deadline_ns)
			rank_free(k);
		else if (k->state == GW_RANK_SEEDING)
			gw_rank_seed(k);
		else if (k->is_held && k->begin.token && gw_trainers_in(t, 0) >= k->deadline_ns)
			ping_held_rank(k);
	}
	for (uint32_t i = 0; i < t->publishers->count; i++) {
		gw_round_drive(&t->rounds[i]);
		busy |= t->rounds[i].phase != GW_ROUND_NONE;
	}
	(void)gw_loop_watch_events(t->local.watch, EPOLLIN);
	if (t->remote.watch)
		(void)gw_loop_watch_events(t->remote.watch, EPOLLIN);
	if (busy)
		(void)gw_timer_set(t->env->loop, &t->tick, gw_trainers_in(t, TICK_MS));
}

/* --- life --- */

static int watch(struct gw_listener *l)
{
	const int err = gw_socket_file_keep(&l->file, l->fd);

	return err ? err : gw_loop_watch(l->all->env->loop, gw_socket_file_watched(l->file, l->fd), EPOLLIN, listener_ready,
					 l, &l->watch);
}

static int listen_local(struct gw_trainers *t, struct gw_diag *why)
{
	const struct gw_config *c = t->env->cfg;
	int fd, err;

	t->path = gw_path_join(c->host_run, "publish.sock");
	err = t->path ? gw_seq_listen(t->path, c->publish_group ? 0660 : 0600, &fd, why) : GW_ENOMEM;
	if (err)
		return err;
	t->local.fd = fd;
	return watch(&t->local);
}

static int listen_remote(struct gw_trainers *t, struct gw_diag *why)
{
	const struct gw_config *c = t->env->cfg;
	struct gw_stream_address at;
	int err = gw_channel_secret(&t->secret, t->env->fs, c->publish_secret, why);

	if (!err)
		err = gw_stream_address_of(&at, c->publish_listen, why);
	if (!err)
		err = gw_stream_listen(&t->remote.fd, &at, why);
	return err ? gw_diag_wrap(why, err, "publish.listen %s", c->publish_listen) : watch(&t->remote);
}

int gw_trainers_new(struct gw_trainers **out, const struct gw_env *env, const struct gw_publishers *publishers,
		    struct gw_diag *why)
{
	struct gw_trainers *t = *out = calloc(1, sizeof *t);
	int err;

	if (!t)
		return GW_ENOMEM;
	t->env = env;
	t->publishers = publishers;
	t->local = t->remote = (struct gw_listener){.all = t, .fd = -1};
	t->tick = (struct gw_timer){.fire = tick, .ctx = t};
	t->stall_check = (struct gw_timer){.fire = gw_trainers_check_stalls, .ctx = t};
	t->instance = gw_fs_nonce(env->fs) | 1;
	for (uint32_t i = 0; i < publishers->count; i++)
		t->rounds[i] = (struct gw_round){.all = t, .publisher = publishers->v[i]};
	err = gw_workers_new(&t->intake, env->loop, 1, CONNECTIONS_MAX, why);
	if (!err)
		err = gw_timer_set(env->loop, &t->stall_check, gw_trainers_in(t, TICK_MS));
	if (!err)
		err = gw_workers_new(&t->work, env->loop, publishers->count, 2 * GW_PUBLISHERS_MAX, why);
	if (!err)
		err = listen_local(t, why);
	return err || !env->cfg->publish_listen[0] ? err : listen_remote(t, why);
}

void gw_trainers_stop(struct gw_trainers *t)
{
	if (!t)
		return;
	t->stopping = 1;
	if (t->intake)
		gw_workers_free(t->intake);
	if (t->work)
		gw_workers_free(t->work);
}

void gw_trainers_free(struct gw_trainers *t)
{
	if (!t)
		return;
	while (t->ranks)
		rank_free(t->ranks);
	for (uint32_t i = 0; i < t->publishers->count; i++) {
		gw_assembly_free(t->rounds[i].assembly);
		gw_wr_free(&t->rounds[i].models);
	}
	gw_timer_stop(t->env->loop, &t->tick);
	gw_timer_stop(t->env->loop, &t->stall_check);
	gw_loop_unwatch(t->local.watch);
	gw_loop_unwatch(t->remote.watch);
	gw_socket_file_free(t->local.file);
	gw_socket_file_free(t->remote.file);
	if (t->local.fd >= 0)
		gw_seq_unlisten(t->path, t->local.fd);
	gw_seq_close_fds(&t->remote.fd, 1);
	gw_wipe(&t->secret, sizeof t->secret);
	free(t->path);
	free(t);
}
