/*
 * An engine answers the daemon only between two steps. One that is in a long step first leaves a request unanswered,
 * and is then disconnected, because its island must not wait for it. In both cases it is busy, and has not gone.
 */
#include <poll.h>
#include <unistd.h>

#include "base/num.h"
#include "daemon/attach/inner.h"
#include "io/os/process/pidfd.h"

void gw_driver_end_absence(struct gw_attach_driver *d)
{
	if (d->absence.since_ns && d->absence.pidfd >= 0)
		(void)close(d->absence.pidfd);
	d->absence.since_ns = 0;
}

static void begin_absence(struct gw_attach_driver *d, const struct gw_attach_rank *rank, uint64_t silent_ns)
{
	gw_driver_end_absence(d);
	d->absence.since_ns = gw_loop_now_ns(d->cfg->loop) - silent_ns;
	memcpy(d->absence.instance, d->instance->id, sizeof d->absence.instance);
	if (gw_pidfd_of_peer(gw_peer_fd(rank->peer), &d->absence.pidfd))
		d->absence.pidfd = -1;
}

void gw_driver_note_silence(struct gw_attach_driver *d, const struct gw_engine_event *ev, uint64_t unanswered_ns)
{
	d->is_late = unanswered_ns >= GW_ENGINES_PATIENCE_NS;
	/* The machine lets go of the silent ranks first. */
	for (size_t i = 0; ev->kind == GW_EE_TIMER && i < d->actions.n; i++) {
		const struct gw_engine_action *a = &d->actions.v[i];

		if (a->kind == GW_EA_LET_GO && d->instance->ranks[a->rank]->peer) {
			begin_absence(d, d->instance->ranks[a->rank],
				      gw_max_u64(unanswered_ns, GW_ENGINES_PATIENCE_NS));
			return;
		}
	}
}

/* It may have come back in another place, or another engine may have taken its place. */
void gw_engines_note_return(struct gw_engines *e, const struct gw_attach_driver *d)
{
	for (struct gw_attach_driver *other = e->drivers; other < e->drivers + e->cfg.engines; other++)
		if (other == d || !memcmp(other->absence.instance, d->instance->id, sizeof d->instance->id))
			gw_driver_end_absence(other);
}

uint64_t gw_engines_busy_ns(const struct gw_engines *e, uint32_t engine)
{
	const struct gw_attach_driver *d = &e->drivers[engine];
	const uint64_t now_ns = gw_loop_now_ns(e->cfg.loop);
	struct gw_engine_status st;

	assert(engine < e->cfg.engines);
	if (d->absence.since_ns && poll(&(struct pollfd){.fd = d->absence.pidfd, .events = POLLIN}, 1, 0) <= 0)
		return now_ns - d->absence.since_ns;
	gw_engine_status(d->machine, now_ns, &st);
	return st.unanswered_ns >= GW_ENGINES_PATIENCE_NS ? st.unanswered_ns : 0;
}
