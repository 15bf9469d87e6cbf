/*
 * Where the parts of the daemon put the events that their work gave rise to: into the node, by way of the host
 * (daemon/core.h). On the loop's thread. The event and what it points to are read before put returns.
 */
#ifndef GW_DAEMON_SINK_H
#define GW_DAEMON_SINK_H

#include "base/err.h"
#include "wire/step.h"

struct gw_sink {
	void *ctx;
	void (*put)(void *ctx, const struct gw_event *ev);
};

/* After a write to the state folder has ended with err: where it found no room the node makes some. */
static inline void gw_sink_written(struct gw_sink s, int err)
{
	if (err == GW_ENOSPACE)
		s.put(s.ctx, &(struct gw_event){.kind = GW_EV_DISK_FULL});
}

#endif
