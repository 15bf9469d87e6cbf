/* Encodes and sends a version while the trainer goes on, and lets it outlive its daemon. The share keeps the changes
 * until the version is published, so it can be sent again from its first pass. */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/num.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "io/os/files/home.h"
#include "io/os/sockets/seqpacket.h"
#include "io/os/threads/thread.h"
#include "lib/publisher.h"

enum {
	UNSUPERVISED_MS = 15000, /* for a service manager, or for a restart by `godwit up` */
	LOSSES_MAX = 8,		 /* The version itself may be what ends the daemon. */
	RETRY_MS = 100,
	EXIT_MS = 10000,     /* A process that has failed must go, even if the daemon does not answer. */
	IDLE_PING_MS = 1000, /* while nobody waits for the answer */
};

/* The watchers that the process waits for at its exit, whether it is exiting, and whether with an error. */
static atomic_int senders, is_exiting, is_failing;

/* The checkpoint is only a guess, so one that cannot be read is no error. */
static int claim(struct godwit_publisher *p)
{
	struct gw_checkpoint *checkpoint = NULL;
	int err;

	if (p->info.checkpoint[0] && gw_share_has_new_parts(p->share) &&
	    gw_checkpoint_open(&checkpoint, gw_fs_os(), p->info.checkpoint, NULL))
		checkpoint = NULL;
	err = gw_share_claim(p->share, checkpoint, &p->writer, gw_put_link_why(p));
	gw_checkpoint_close(checkpoint);
	return err;
}

static int write_pass(struct godwit_publisher *p)
{
	const struct gw_put_version *v = &p->version;

	if (!v->begin.owns_tiles)
		return gw_share_send_plain(p->share, gw_put_follows_own_version(p) && !v->is_restoring, &p->writer,
					   gw_put_link_why(p));
	if (v->pass == GW_PASS_CLAIMS)
		return claim(p);
	return v->pass == GW_PASS_PROPOSALS ? gw_share_propose(p->share, &v->repair, &p->writer)
					    : gw_share_code(p->share, &p->writer);
}

static int is_pass_due(const struct godwit_publisher *p)
{
	return p->state == GW_PUT_OPEN && p->version.stage == GW_STAGE_ENDED;
}

/* Otherwise the daemon could take the process of the next step for a restart of this one. */
static int owes_farewell(const struct godwit_publisher *p)
{
	return !p->info.rank && p->version.begin.turn == 1 && p->version.is_received && !p->version.is_dismissed;
}

/* It shows that a new process for this rank is a restart. A process that has failed does not wait for the answer. */
static int report_failing(struct godwit_publisher *p)
{
	if (!is_failing || p->version.begin.turn != 1 || p->state != GW_PUT_END || p->version.is_dismissed)
		return 0;
	p->version.is_dismissed = 1;
	return gw_put_send(p, &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping.value = GW_PING_FAILING});
}

/* A program that waits for the other ranks does not run them in turn, so the daemon can take its end for the job's. */
static int must_report_wait(const struct godwit_publisher *p)
{
	return p->version.begin.turn == 1 && p->version.is_received && p->watcher.keeps_waiting &&
	       !p->version.is_wait_known;
}

/* The last rank to leave waits for the outcome, so that a job's versions are published when it has ended. */
static int holds_exit(const struct godwit_publisher *p)
{
	const struct gw_put_version *v = &p->version;

	return v->stage == GW_STAGE_ENDED && p->state != GW_PUT_ANSWERED &&
	       (!v->is_received || v->has_all_ranks || p->info.ranks == 1 || owes_farewell(p));
}

static int must_urge(const struct godwit_publisher *p)
{
	return p->state == GW_PUT_PAUSED && !p->version.has_urged &&
	       (!p->version.begin.is_background || is_exiting || p->watcher.is_last);
}

int gw_put_step(struct godwit_publisher *p, int timeout_ms)
{
	struct gw_put_version *v = &p->version;
	const int is_last = !v->begin.owns_tiles || v->pass == GW_PASS_BODIES;
	struct gw_msg m = {.type = GW_MSG_pub_receipt};
	int err;

	if (must_urge(p)) {
		v->has_urged = 1;
		return gw_put_send(p, &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping.is_urgent = 1});
	}
	if (!is_pass_due(p))
		return gw_put_hear(p, timeout_ms);
	err = write_pass(p);
	if (!err)
		err = gw_batch_flush(&p->writer);
	if (err)
		return err == GW_EAGAIN && (p->state != GW_PUT_OPEN || p->watcher.must_stop) ? 0 : err;
	m.u.pub_receipt.trial = p->served.findings.trial;
	m.u.pub_receipt.batches = p->sent;
	m.u.pub_receipt.is_current = gw_put_follows_own_version(p) && gw_share_is_current(p->share);
	err = gw_put_send(p, &m);
	v->may_be_published |= is_last && !err && !p->is_broken;
	p->state = GW_PUT_PAUSED;
	return !err && is_last ? gw_put_await_outcome(p) : err;
}

/* Without a daemon the rank goes on, since others may wait for it in a collective. */
int gw_put_keep_alive(struct godwit_publisher *p)
{
	p->has_put = 1;
	return p->watcher.err ? gw_put_unwatch(p) : 0;
}

void gw_put_forget_version(struct godwit_publisher *p)
{
	/* A child of fork cannot know what the parent's threads were doing to the share, and leaves it alone. */
	if (p->pid != getpid() && p->version.stage != GW_STAGE_NONE) {
		p->share = NULL;
		p->layout = 0;
	}
	if (p->share)
		gw_share_end(p->share, 0, 0);
	p->version = (struct gw_put_version){0};
}

/* A rank on another host cannot see whether the daemon is supervised. */
static uint64_t patience_ms(const struct godwit_publisher *p)
{
	if (p->local ? gw_home_is_supervised(p->info.daemon) : p->welcomed)
		return p->info.timeout_ms;
	return p->welcomed ? gw_min_u64(p->info.timeout_ms, UNSUPERVISED_MS) : 0;
}

int gw_put_expects_daemon(struct godwit_publisher *p, int err)
{
	const uint64_t now_ns = gw_clock_mono_ns();

	if (!p->lost_ns) {
		p->lost_ns = now_ns;
		p->lost_err = err;
		p->version.losses += p->version.stage != GW_STAGE_NONE && p->state != GW_PUT_HELLO;
	}
	/* A rank that is still putting does not need the daemon yet. */
	if (p->version.stage == GW_STAGE_FILLING && p->watcher.is_running)
		p->lost_ns = now_ns;
	return (err == GW_ECLOSED || err == GW_EUNREACH || err == GW_ENOENT || err == GW_ETRUNC) &&
	       p->version.losses <= LOSSES_MAX && now_ns - p->lost_ns < patience_ms(p) * 1000000;
}

/* --- The watcher. One rank may wait for the answer while the others train, or wait for it in a collective. --- */

static void forget_senders(void)
{
	senders = is_exiting = is_failing = 0;
}

/* After a success, only the publisher's own timeouts limit the wait. */
void godwit_before_exit(int status)
{
	const uint64_t deadline_ns = status ? gw_clock_mono_ns() + (uint64_t)EXIT_MS * 1000000 : UINT64_MAX;

	is_failing |= status != 0;
	is_exiting = 1;
	while (senders && gw_clock_mono_ns() < deadline_ns)
		(void)poll(NULL, 0, 1);
	if (senders)
		(void)fputs("godwit: the last version may be lost, because the process exits before the daemon has "
			    "answered\n",
			    stderr);
}

static void await_senders(int status, void *arg)
{
	(void)arg;
	godwit_before_exit(status);
}

/* The library is linked so that it is never unloaded, because on_exit keeps the function's address. */
__attribute__((constructor)) static void watch_the_process(void)
{
	(void)pthread_atfork(NULL, NULL, forget_senders);
	(void)on_exit(await_senders, NULL);
}

static void set_sending(struct gw_put_watcher *w, int is_sending)
{
	senders += is_sending - w->is_sending;
	w->is_sending = is_sending;
}

static void close_watcher(struct gw_put_watcher *w)
{
	gw_seq_close_fds(&w->stop_fd, 1);
	gw_seq_close_fds(&w->done_fd, 1);
	gw_seq_close_fds(&w->sent_fd, 1);
	*w = (struct gw_put_watcher){0};
}

/* No call is left that could return the error. */
static void report_failure(struct godwit_publisher *p)
{
	if (p->watcher.err && p->version.stage == GW_STAGE_ENDED && !p->version.is_ignored &&
	    !atomic_exchange(&p->watcher.is_reported, 1))
		(void)fprintf(stderr, "godwit: version %llu was not published: %s\n",
			      (unsigned long long)p->result.version, p->watcher.why.text);
}

static int next_step_ms(const struct godwit_publisher *p)
{
	const int is_filling = p->version.stage == GW_STAGE_FILLING;

	if (is_pass_due(p) || must_urge(p))
		return 0;
	if (!p->channel && is_filling && p->local && p->info.ranks == 1) /* Nobody waits for it to connect again. */
		return -1;
	if (p->channel && is_filling)
		return (int)gw_min_u64(IDLE_PING_MS / 2, p->info.timeout_ms / 4 + 1);
	return !p->channel || p->watcher.is_awaited || (p->version.begin.turn == 1 && p->version.is_received)
		       ? RETRY_MS
		       : IDLE_PING_MS;
}

static void *watch(void *arg)
{
	struct godwit_publisher *p = arg;
	struct gw_put_watcher *w = &p->watcher;
	int err = 0, is_last;

	while (!err && p->state != GW_PUT_ANSWERED) {
		struct pollfd fds[] = {
			{.fd = w->stop_fd, .events = POLLIN},
			{.fd = p->channel ? gw_channel_fd(p->channel) : -1, .events = POLLIN},
		};

		if (poll(fds, 2, next_step_ms(p)) > 0 && fds[0].revents)
			break;
		w->ping = must_report_wait(p) ? GW_PING_WAITING : is_exiting && !is_failing && owes_farewell(p) ? GW_PING_FAREWELL : 0;
		err = gw_put_step(p, 0);
		if (!err)
			err = report_failing(p);
		if (!err) /* The process must not exit before a failure is reported. */
			set_sending(w, holds_exit(p));
		if (p->version.is_received)
			(void)eventfd_write(w->sent_fd, 1);
	}
	if (err) {
		w->err = gw_diag_set(&w->why, err, "%s", gw_err_text(err));
		gw_put_send_abort(p, w->why.text, 1); /* The other ranks must not wait for this one's next call. */
	}
	is_last = atomic_exchange(&w->is_last, 1);
	if (is_exiting || is_last)
		report_failure(p);
	set_sending(w, 0);
	(void)eventfd_write(w->sent_fd, 1);
	(void)eventfd_write(w->done_fd, 1);
	if (is_last) {
		close_watcher(w);
		godwit_publisher_free(p);
	}
	return NULL;
}

/* Without the thread, the next call does its work. */
void gw_put_watch(struct godwit_publisher *p)
{
	struct gw_put_watcher *w = &p->watcher;

	if (w->is_running || p->version.stage < GW_STAGE_FILLING)
		return;
	w->stop_fd = eventfd(0, EFD_CLOEXEC);
	w->done_fd = eventfd(0, EFD_CLOEXEC);
	w->sent_fd = eventfd(0, EFD_CLOEXEC);
	w->is_running = 1;
	set_sending(w, holds_exit(p));
	if (w->stop_fd < 0 || w->done_fd < 0 || w->sent_fd < 0 ||
	    gw_thread_start(&w->thread, "godwit-watcher", watch, p)) {
		set_sending(w, 0);
		close_watcher(w);
	}
}

int gw_put_is_busy(struct godwit_publisher *p, int fd, int timeout_ms)
{
	struct gw_put_watcher *w = &p->watcher;
	struct pollfd done = {.fd = fd, .events = POLLIN};
	int ready;

	if (!w->is_running || p->version.stage != GW_STAGE_ENDED || p->pid != getpid())
		return 0;
	if (fd == w->done_fd && timeout_ms)
		w->keeps_waiting = atomic_exchange(&w->has_waited, 1) || timeout_ms < 0;
	w->is_awaited = 1;
	do
		ready = poll(&done, 1, timeout_ms);
	while (ready < 0 && timeout_ms < 0);
	w->is_awaited = 0;
	return ready <= 0;
}

int gw_put_leave_to_watcher(struct godwit_publisher *p)
{
	struct gw_put_watcher *w = &p->watcher;
	const pthread_t thread = w->thread;

	if (!w->is_running || p->version.stage != GW_STAGE_ENDED || p->pid != getpid())
		return 0;
	if (atomic_exchange(&w->is_last, 1)) {
		report_failure(p);
		return 0;
	}
	(void)pthread_detach(thread);
	return 1;
}

int gw_put_unwatch(struct godwit_publisher *p)
{
	struct gw_put_watcher *w = &p->watcher;
	int err;

	if (!w->is_running)
		return 0;
	w->must_stop = 1;
	if (p->pid == getpid() && !eventfd_write(w->stop_fd, 1)) /* A child of fork has no such thread. */
		(void)pthread_join(w->thread, NULL);
	err = w->err;
	if (err)
		(void)gw_diag_set(&p->why, err, "%s", w->why.text);
	close_watcher(w);
	return err;
}
