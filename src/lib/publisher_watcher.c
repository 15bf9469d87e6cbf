#include "lib/publisher_watcher.h"

#include <assert.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "io/os/sockets/seqpacket.h"
#include "io/os/threads/thread.h"
#include "lib/publisher.h"
#include "lib/publisher_exit.h"

int gw_watcher_is_running(const struct godwit_publisher *p)
{
	return p->sender.caller.is_elsewhere;
}

int gw_watcher_is_done(const struct godwit_publisher *p)
{
	return p->watcher.is_released;
}

int gw_watcher_has_failed(const struct godwit_publisher *p)
{
	return p->watcher.err != 0;
}

static int has_ended_version(const struct godwit_publisher *p)
{
	return gw_watcher_is_running(p) && gw_sender_phase(p) == GW_PHASE_ENDED;
}

static void hold_exit(struct gw_watcher *w, int must_hold)
{
	if (must_hold == w->holds_exit)
		return;
	w->holds_exit = must_hold;
	if (must_hold)
		gw_put_exit_hold();
	else
		gw_put_exit_release();
}

static void reset(struct godwit_publisher *p)
{
	struct gw_watcher *w = &p->watcher;
	const int has_put = p->sender.caller.has_put; /* The next thread still has to tell the daemon. */

	gw_seq_close_fds(&w->stop_fd, 1);
	gw_seq_close_fds(&w->delivered_fd, 1);
	gw_seq_close_fds(&w->done_fd, 1);
	*w = (struct gw_watcher){0};
	p->sender.caller = (struct gw_sender_caller){.has_put = has_put};
}

/* Call this when no call is left that could return the error. The exit and the publisher's end may both get here. */
static void report_failure(struct godwit_publisher *p)
{
	const int err = p->watcher.err;

	if (!err || gw_sender_phase(p) != GW_PHASE_ENDED)
		return;
	if (p->version.is_outcome_ignored)
		return;
	if (!atomic_exchange(&p->watcher.is_reported, 1))
		gw_put_exit_report(p->result.version, gw_sender_error_text(p, err));
}

/* --- The thread --- */

/* Returns 0 if the thread must stop. */
static int await_next_step(const struct godwit_publisher *p)
{
	struct pollfd fds[] = {
		{.fd = p->watcher.stop_fd, .events = POLLIN},
		{.fd = gw_connection_fd(&p->sender.connection), .events = POLLIN},
	};

	return poll(fds, 2, gw_sender_next_step_ms(p)) <= 0 || !fds[0].revents;
}

static int step_until_outcome(struct godwit_publisher *p)
{
	while (p->sender.state != GW_SENDER_PUBLISHED && await_next_step(p)) {
		const int err = gw_sender_step(p, 0);

		/* The hold stays after an error, because the process must not exit before that is reported. */
		if (err)
			return err;
		hold_exit(&p->watcher, gw_sender_holds_exit(p));
		if (gw_sender_has_delivered(p))
			(void)eventfd_write(p->watcher.delivered_fd, 1);
	}
	return 0;
}

/* Freeing calls the GPU's driver, which must not happen beside that driver's exit handlers. So either the exit waits
 * for it, or the thread keeps the publisher until the process ends. */
static void free_unless_exiting(struct godwit_publisher *p)
{
	void (*const free_publisher)(struct godwit_publisher *) = p->watcher.free_publisher;

	gw_put_exit_hold();
	if (gw_put_exit_has_begun()) {
		gw_put_exit_release();
		for (;;)
			(void)pause();
	}
	reset(p);
	free_publisher(p);
	gw_put_exit_release();
}

static void *run_thread(void *publisher)
{
	struct godwit_publisher *p = publisher;
	struct gw_watcher *w = &p->watcher;
	const int err = step_until_outcome(p);
	int owns_publisher;

	w->err = err;
	/* The other ranks must not wait for this one's next call. */
	if (err)
		gw_sender_abort(p, gw_sender_error_text(p, err), 1);
	owns_publisher = atomic_exchange(&w->is_released, 1);
	if (owns_publisher || gw_put_exit_has_begun())
		report_failure(p);
	hold_exit(w, 0);
	(void)eventfd_write(w->delivered_fd, 1);
	(void)eventfd_write(w->done_fd, 1);
	if (owns_publisher)
		free_unless_exiting(p);
	return NULL;
}

/* --- Starting and stopping --- */

static int open_eventfd(int *fd)
{
	*fd = eventfd(0, EFD_CLOEXEC);
	return *fd >= 0;
}

void gw_watcher_start(struct godwit_publisher *p)
{
	const enum gw_sender_phase phase = gw_sender_phase(p);
	struct gw_watcher *w = &p->watcher;
	int has_fds;

	if (gw_watcher_is_running(p))
		return;
	if (phase != GW_PHASE_OPEN && phase != GW_PHASE_ENDED)
		return;
	has_fds = open_eventfd(&w->stop_fd);
	has_fds &= open_eventfd(&w->delivered_fd);
	has_fds &= open_eventfd(&w->done_fd);
	p->sender.caller.is_elsewhere = 1;
	/* The process may exit before the thread has made its first step. */
	hold_exit(w, gw_sender_holds_exit(p));
	if (!has_fds || gw_thread_start(&w->thread, "godwit-watcher", run_thread, p)) {
		hold_exit(w, 0);
		reset(p);
	}
}

int gw_watcher_stop(struct godwit_publisher *p)
{
	struct gw_watcher *w = &p->watcher;
	int err;

	if (!gw_watcher_is_running(p))
		return 0;
	p->sender.caller.wants_stop = 1;
	(void)eventfd_write(w->stop_fd, 1);
	(void)pthread_join(w->thread, NULL);
	assert(!w->holds_exit);
	err = w->err;
	reset(p);
	return gw_sender_report(p, err);
}

void gw_watcher_forget_in_child(struct godwit_publisher *p)
{
	if (gw_watcher_is_running(p))
		reset(p);
}

int gw_watcher_hand_over(struct godwit_publisher *p, void (*free_publisher)(struct godwit_publisher *p))
{
	struct gw_watcher *w = &p->watcher;
	const pthread_t thread = w->thread; /* The publisher may be gone right after the exchange. */

	if (!has_ended_version(p))
		return 0;
	w->free_publisher = free_publisher;
	p->sender.caller.has_left = 1;
	if (atomic_exchange(&w->is_released, 1)) {
		report_failure(p);
		return 0;
	}
	(void)pthread_detach(thread);
	return 1;
}

/* --- An open version --- */

int gw_watcher_keep_alive(struct godwit_publisher *p)
{
	p->sender.caller.has_put = 1;
	return gw_watcher_has_failed(p) ? gw_watcher_stop(p) : 0;
}

int gw_watcher_fetch(struct godwit_publisher *p, uint64_t offset, uint64_t bytes)
{
	int err = gw_watcher_stop(p);

	if (!err)
		err = gw_sender_report(p, gw_sender_fetch(p, offset, bytes));
	if (!err)
		gw_watcher_start(p);
	return err;
}

/* --- An ended version --- */

/* A signal ends only a limited wait early. */
static int await_eventfd(struct godwit_publisher *p, int fd, int timeout_ms)
{
	struct pollfd signalled = {.fd = fd, .events = POLLIN};
	int ready;

	p->sender.caller.is_waiting = 1;
	do
		ready = poll(&signalled, 1, timeout_ms);
	while (ready < 0 && timeout_ms < 0);
	p->sender.caller.is_waiting = 0;
	return ready > 0;
}

int gw_watcher_await_delivery(struct godwit_publisher *p, int timeout_ms)
{
	return !has_ended_version(p) || await_eventfd(p, p->watcher.delivered_fd, timeout_ms);
}

int gw_watcher_await_outcome(struct godwit_publisher *p, int timeout_ms)
{
	struct gw_watcher *w = &p->watcher;

	if (!has_ended_version(p))
		return 1;
	/* A program that only looks, or waits once for a limited time, may still run the next rank afterwards. */
	if (timeout_ms != 0) {
		p->sender.caller.keeps_waiting = w->has_waited || timeout_ms < 0;
		w->has_waited = 1;
	}
	return await_eventfd(p, w->done_fd, timeout_ms);
}
