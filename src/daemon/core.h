/*
 * The running host: puts events into the node and carries out the actions that come back, by handing them to the part
 * that does such things. Everything here is on the loop's thread.
 *
 * An event that arises while actions are being carried out waits until they are done, so that the node is never
 * entered twice and actions keep their order.
 */
#ifndef GW_DAEMON_CORE_H
#define GW_DAEMON_CORE_H

#include "daemon/monitor/monitored.h"
#include "wire/handover.h"

struct gw_control;
struct gw_core;
struct gw_exits;

/* Reads the state folder and starts all parts. On error what was started is stopped. `cfg` stays the caller's. */
int gw_core_start(struct gw_core **out, struct gw_loop *loop, struct gw_fs *fs, struct gw_config *cfg, struct gw_diag *why);
/* Lets the host report how its earlier daemons ended. `exits` must outlive the core. */
void gw_core_report_exits(struct gw_core *core, const struct gw_exits *exits);
/* SIGHUP changed *cfg: the parts that hold a copy of a key take it over. */
void gw_core_reconfigured(struct gw_core *core);
/* Takes the gates and the pool out of service for good. Returns how many requests they still hold. */
uint32_t gw_core_drain(struct gw_core *core, enum gw_leave phase);
/* Says good-bye to the mesh; the loop should turn for a moment after it, so that the words get out. */
void gw_core_leave(struct gw_core *core);
/* The end of the loop as well: it must not turn any more, since timers of the machines cannot be taken back. */
void gw_core_stop(struct gw_core *core);

struct gw_control *gw_core_control(struct gw_core *core);
struct gw_monitored gw_core_monitored(struct gw_core *core);

#endif
