/* Tells the daemon that an engine is about to end, and waits for its requests (wire/handover.h). */
#ifndef GW_TOOLS_LEAVE_H
#define GW_TOOLS_LEAVE_H

#include "tools/cli/control.h"

/* Called while requests are left. Returns whether to go on waiting. */
typedef int leave_progress(void *ctx, int is_handing_over);

/* Drains the gates that `how` names, and hands over what still runs after host.stop_wait, or at once if it says so.
 * *requests is how many are left in the end. The gates stay out of service until `c` is closed. `progress` may be NULL.
 */
int leave(struct control *c, struct gw_m_ctl_leave how, leave_progress *progress, void *ctx, uint32_t *requests,
	  struct gw_diag *why);

#endif
