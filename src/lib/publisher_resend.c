/* Lets a version outlive its daemon. The trainer's tensors have changed or gone by the time that the daemon is back, so
 * a rank keeps the batches that it has sent until the version is published. */
#include <poll.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/num.h"
#include "io/os/clock.h"
#include "io/os/home.h"
#include "io/os/thread.h"
#include "lib/publisher.h"

enum {
	UNSUPERVISED_MS = 15000, /* for a service manager, or for a restart by `godwit up` */
	LOSSES_MAX = 8,		 /* The version itself may be what ends the daemon. */
	RETRY_MS = 100,
};

int gw_put_keep_batch(void *publisher, struct gw_batch_writer *w)
{
	struct godwit_publisher *p = publisher;
	struct gw_put_version *v = &p->version;
	uint8_t *room = v->is_incomplete ? NULL : gw_wr_reserve(&v->batches, 4 + w->n);
	int err;

	if (!room && (p->state != GW_PUT_OPEN || v->sent_bytes < v->batches.n))
		return gw_diag_set(&p->why, GW_EUNREACH,
				   "the daemon at %s has died, and this version changes too much to be kept until it "
				   "is back; publish it again",
				   p->info.daemon);
	if (!room) {
		if (!v->is_incomplete)
			gw_wr_free(&v->batches);
		v->is_incomplete = 1;
		v->batches.n = v->sent_bytes = 0;
		v->batches.err = 0;
		room = gw_wr_reserve(&v->batches, 4 + w->n);
	}
	if (!room)
		return GW_ENOMEM;
	gw_put_le32(room, (uint32_t)w->n);
	memcpy(room + 4, w->p, w->n);
	/* This is the back-pressure. Without a daemon the rank goes on, since others may wait for it in a collective.
	 */
	for (err = gw_put_send_batches(p); !err && p->state == GW_PUT_OPEN && v->sent_bytes < v->batches.n;)
		err = gw_put_hear(p, -1);
	return err;
}

void gw_put_forget_version(struct godwit_publisher *p)
{
	gw_wr_free(&p->version.batches);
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
	return (err == GW_ECLOSED || err == GW_EUNREACH || err == GW_ENOENT || err == GW_ETRUNC) &&
	       (!p->version.is_incomplete || p->version.answer.is_preview) && p->version.losses <= LOSSES_MAX &&
	       now_ns - p->lost_ns < patience_ms(p) * 1000000;
}

/* --- The watcher. One rank may wait for the answer while the others train, or wait for it in a collective. --- */

static void *watch(void *arg)
{
	struct godwit_publisher *p = arg;

	while (!p->watcher.err && p->state != GW_PUT_ANSWERED) {
		const int has_sent_all = p->state == GW_PUT_END ||
					 (p->state == GW_PUT_OPEN && p->version.sent_bytes == p->version.batches.n);
		struct pollfd fds[] = {
			{.fd = p->watcher.stop_fd, .events = POLLIN},
			{.fd = p->channel ? gw_channel_fd(p->channel) : -1,
			 .events = has_sent_all ? POLLRDHUP : POLLIN},
		};

		if (poll(fds, 2, has_sent_all ? -1 : RETRY_MS) > 0 && fds[0].revents)
			break;
		p->watcher.err = gw_put_hear(p, 0);
	}
	return NULL;
}

/* Without the thread, the next call does its work. */
void gw_put_watch(struct godwit_publisher *p)
{
	struct gw_put_watcher *w = &p->watcher;

	if (p->version.stage < GW_STAGE_FILLING || (w->stop_fd = eventfd(0, EFD_CLOEXEC)) < 0)
		return;
	w->is_running = 1;
	if (gw_thread_start(&w->thread, "godwit-watcher", watch, p)) {
		w->is_running = 0;
		(void)close(w->stop_fd);
	}
}

int gw_put_unwatch(struct godwit_publisher *p)
{
	struct gw_put_watcher *w = &p->watcher;
	int err;

	if (!w->is_running)
		return 0;
	if (p->pid == getpid() && !eventfd_write(w->stop_fd, 1)) /* A child of fork has no such thread. */
		(void)pthread_join(w->thread, NULL);
	(void)close(w->stop_fd);
	err = w->err;
	*w = (struct gw_put_watcher){0};
	return err;
}
