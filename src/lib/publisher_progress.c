/* The progress bar of a publisher that has asked for one. It shows what this rank puts, and what the daemon does. */
#include <stdio.h>

#include "io/os/clock.h"
#include "lib/publisher.h"
#include "wire/activity.h"

#define QUIET_NS 1000000000ull /* an ordinary step is over before this, and prints nothing */

static void show(struct gw_put_progress *s, const char *label, uint64_t done, uint64_t total)
{
	if (!s->enabled)
		return;
	if (gw_clock_mono_ns() - s->began_ns < QUIET_NS)
		gw_bar_note(&s->bar, label, done);
	else
		gw_bar_draw(&s->bar, label, done, total);
}

void gw_put_progress_begin(struct godwit_publisher *p, int partial)
{
	struct gw_put_progress *s = &p->progress;

	s->began_ns = gw_clock_mono_ns();
	s->put_bytes = 0;
	s->partial = partial;
}

/* One of several ranks does not know its share, but it is usually the same as in the previous version. */
static uint64_t expected_bytes(const struct godwit_publisher *p)
{
	uint64_t bytes = 0;

	if (p->progress.partial)
		return 0;
	if (p->progress.previous_bytes || p->info.ranks > 1)
		return p->progress.previous_bytes;
	for (uint32_t i = 0; i < p->listed; i++)
		bytes += p->tensors[i].is.bytes;
	return bytes;
}

void gw_put_progress_add(struct godwit_publisher *p, uint64_t bytes)
{
	struct gw_put_progress *s = &p->progress;

	if (!s->enabled)
		return;
	if (!s->put_bytes)
		s->expected_bytes = expected_bytes(p);
	s->put_bytes += bytes;
	show(s, "godwit: reading weights", s->put_bytes, s->put_bytes <= s->expected_bytes ? s->expected_bytes : 0);
}

void gw_put_progress_heard(struct godwit_publisher *p, const struct gw_m_pub_ping *m)
{
	char label[GW_BAR_LABEL];

	if (!m->activity)
		return;
	(void)snprintf(label, sizeof label, "godwit: %s", gw_activity_label(m->activity));
	show(&p->progress, label, m->done_bytes, m->total_bytes);
}

void gw_put_progress_awaited(struct godwit_publisher *p, struct gw_text reason)
{
	if (atomic_exchange(&p->awaited.is_busy, true))
		return;
	(void)snprintf(p->awaited.heard, sizeof p->awaited.heard, "%.*s", (int)reason.n, reason.n ? reason.p : "");
	p->awaited.is_busy = false;
}
