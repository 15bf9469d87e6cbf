#include "tools/cli/leave.h"

#include <poll.h>

#include "io/os/clock.h"
#include "wire/handover.h"

enum { ANSWER_MS = 5000, POLL_MS = 50 };

int leave(struct control *c, struct gw_m_ctl_leave how, leave_progress *progress, void *ctx, uint32_t *requests,
	  struct gw_diag *why)
{
	struct gw_msg request = {.type = GW_MSG_ctl_leave, .u.ctl_leave = how}, answer;

	*requests = 0;
	for (const uint64_t began_ns = gw_clock_mono_ns();; (void)poll(NULL, 0, POLL_MS)) {
		const int err = control_ask(c, &request, GW_MSG_ctl_draining, ANSWER_MS, &answer, why);
		const uint64_t waited_ns = gw_clock_mono_ns() - began_ns;
		uint64_t wait_ns;

		if (err)
			return err;
		*requests = answer.u.ctl_draining.requests;
		wait_ns = how.hand_over ? 0 : answer.u.ctl_draining.stop_wait_ns;
		request.u.ctl_leave.hand_over = waited_ns >= wait_ns;
		if (!*requests || waited_ns >= wait_ns + GW_HANDOVER_NS ||
		    (progress && !progress(ctx, request.u.ctl_leave.hand_over)))
			return 0;
	}
}
