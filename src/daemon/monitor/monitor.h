/*
 * The monitoring port, monitor.listen: status page, metrics and probes (proto/MONITOR.md). It is served on the loop's
 * thread, so that an answer to /livez proves that the node turns.
 */
#ifndef GW_DAEMON_MONITOR_H
#define GW_DAEMON_MONITOR_H

#include "base/err.h"

struct gw_monitored;
struct gw_monitor;

/* *out is NULL where there is no port: none is configured, or the default one cannot be had, which is logged. */
int gw_monitor_new(struct gw_monitor **out, const struct gw_monitored *host, struct gw_diag *why);
/* Before the core stops. */
void gw_monitor_free(struct gw_monitor *m);

#endif
