/*
 * Delays the exit of the process while a publisher's thread still has a version to hand over. exit() does that by
 * itself, and godwit_before_exit does it for a program that ends in another way.
 *
 * After a success, only the publishers' own timeouts limit the wait. After a failure it lasts at most 10 s. A child of
 * fork does not wait for its parent's versions. Any thread may call these functions.
 */
#ifndef GW_LIB_PUBLISHER_EXIT_H
#define GW_LIB_PUBLISHER_EXIT_H

#include <stdint.h>

/* Each hold delays the exit until it is released. */
void gw_put_exit_hold(void);
void gw_put_exit_release(void);

/* Exit handlers run in reverse order. Call this when the GPU's driver is loaded, so that the wait precedes its own. */
void gw_put_exit_precede_driver(void);

int gw_put_exit_has_begun(void);
/* Whether the process exits with a status other than 0. */
int gw_put_exit_is_failure(void);

/* Writes to stderr why a version was not published. It is for an error that no call is left to return. */
void gw_put_exit_report(uint64_t version, const char *reason);

#endif
