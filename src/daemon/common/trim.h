/*
 * Memory that large jobs have freed goes back to the system every so often. The C library keeps it for each thread that ever needed
 * some, so that a daemon would grow for hours to many times what it uses.
 */
#ifndef GW_DAEMON_TRIM_H
#define GW_DAEMON_TRIM_H

#include "io/os/threads/loop.h"
#include "io/os/threads/worker.h"

struct gw_trim {
	struct gw_job job;
	struct gw_loop *loop;
	struct gw_workers *workers;
	struct gw_timer timer;
	int busy;
};

/* Before there is a second thread. The pool is going to have so many. */
void gw_trim_setup(unsigned threads);
void gw_trim_begin(struct gw_trim *t, struct gw_loop *loop, struct gw_workers *workers);
/* Before the workers end. */
void gw_trim_end(struct gw_trim *t);

#endif
