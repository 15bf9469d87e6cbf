/* What the pool is told about trainers' jobs, so that a pause can end with its job. All is on the loop's thread. */
#ifndef GW_DAEMON_JOB_EVENTS_H
#define GW_DAEMON_JOB_EVENTS_H

#include <stdint.h>

enum gw_job_event {
	GW_JOB_ARRIVED,	  /* A rank 0 has been welcomed. */
	GW_JOB_LEFT,	  /* That connection has ended. */
	GW_JOB_PUBLISHED, /* The first version of that rank 0 has been published. */
	GW_JOB_REWOUND,	  /* A command or a rank's checkpoint has rewound the run, even if nothing had to change. */
};

/* A zeroed structure tells nobody. `trainer` is the field `job` of pub_hello, or 0 if there is none. */
struct gw_job_events {
	void (*put)(void *ctx, const char *policy, enum gw_job_event event, uint64_t trainer);
	void *ctx;
};

static inline void gw_job_events_put(const struct gw_job_events *to, const char *policy, enum gw_job_event event,
				     uint64_t trainer)
{
	if (to->put)
		to->put(to->ctx, policy, event, trainer);
}

#endif
