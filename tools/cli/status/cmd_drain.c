/* `godwit drain`: takes this host out of service and waits for the requests under way (proto/MONITOR.md). */
#include <poll.h>
#include <stdio.h>

#include "io/os/clock.h"
#include "tools/cli/cmd.h"
#include "tools/cli/leave.h"

enum { ANSWER_MS = 15000, PAUSE_MS = 50 };

static int until_idle(struct args *a, struct control *c, uint64_t timeout_ns, struct gw_m_ctl_draining *state)
{
	struct gw_msg q = {.type = GW_MSG_ctl_drain, .u.ctl_drain.on = !arg_flag(a, "undo")}, r;

	for (uint64_t began_ns = gw_clock_mono_ns();; (void)poll(NULL, 0, PAUSE_MS)) {
		int err = control_ask(c, &q, GW_MSG_ctl_draining, ANSWER_MS, &r, &a->why);

		if (err)
			return err;
		*state = r.u.ctl_draining;
		if (!state->on || !state->requests || gw_clock_mono_ns() - began_ns >= timeout_ns)
			return 0;
	}
}

static int show(struct args *a, const struct gw_m_ctl_draining *s)
{
	int err = 0, late = s->on && s->requests;

	if (arg_flag(a, "json"))
		err = print_json(json_pack("{s:b, s:o}", "draining", s->on, "requests", json_u64(s->requests)),
				 &a->why);
	else if (!late)
		(void)puts(s->on ? "drained: no requests are running; run godwit drain --undo to return this host to "
			   "service"
				 : "in service");
	if (err || !late)
		return err;
	return gw_diag_set(&a->why, GW_ENOTREADY,
			   "timed out with %u request%s still running; the host stays out of service", s->requests,
			   plural(s->requests));
}

static int run(struct args *a)
{
	struct gw_m_ctl_draining state;
	uint64_t timeout_ns = UINT64_MAX;
	struct control c;
	int err = arg_duration(a, "timeout", &timeout_ns);

	if (!err && arg_flag(a, "hand-over") && arg_flag(a, "undo"))
		err = gw_diag_set(&a->why, GW_EINVAL, "give either --hand-over or --undo");
	if (!err && arg_flag(a, "hand-over") && !arg_value(a, "timeout"))
		err = gw_diag_set(&a->why, GW_EINVAL, "--hand-over needs --timeout, which says when to hand over");
	if (!err)
		err = control_open(&c, arg_value(a, "run"), &a->why);
	if (err)
		return err;
	err = until_idle(a, &c, timeout_ns, &state);
	if (!err && state.requests && arg_flag(a, "hand-over"))
		err = leave(&c, (struct gw_m_ctl_leave){.gate = {"", 0}, .hand_over = 1}, NULL, NULL, &state.requests, &a->why);
	control_close(&c);
	return err ? err : show(a, &state);
}

static const struct opt opts[] = {
	{"undo", NULL, "return this host to service"},
	{"timeout", "S", "give up after S seconds with exit code 5; 0 does not wait (default: no limit)"},
	{"hand-over", NULL, "after the timeout, abort the requests so that a pool continues them on other islands"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_drain = {
	"drain", "", "take this host out of service and wait for its running requests to finish", 0, 0, opts, run,
};
