/*
 * Makes sure that godwitd never ends quietly. On a fatal signal, a failed assertion, abort() or a sanitizer's report,
 * it logs the event `crashed` with the cause and the call stack, records both in the state directory (report/exits.h),
 * and then dies as it would have. There are no core dumps, because the process holds keys, so this is all that is left
 * of a crash. A daemon that is killed records nothing, and the next one notices that.
 *
 * crash.c replaces __assert_fail and pthread_sigmask for the whole program, so it is not part of a library.
 */
#ifndef GW_DAEMON_CRASH_H
#define GW_DAEMON_CRASH_H

#include "report/exits.h"

/* Call it on the main thread, before any other starts. */
void gw_crash_catch(void);
/* Begins to record in a state directory that this process has claimed, and logs how the last daemon ended if it did
 * not stop in order. Returns the earlier exits, which stay valid. A disk that refuses the record is only logged. */
const struct gw_exits *gw_crash_open_record(struct gw_fs *fs, const char *state);
/* Notes that this daemon has stopped in order. Does nothing without an open record. */
void gw_crash_close_record(void);

#endif
