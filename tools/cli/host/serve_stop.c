/* How `godwit serve` ends its engine without losing requests, and perhaps its host. */
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "io/os/clock.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/host/supervise.h"
#include "tools/cli/leave.h"

extern const struct cmd cmd_down;

/* SIGTERM says that the machine or the container is about to go. A daemon that has other work stays, unless it would
 * be killed with this process. */
static bool stops_host(const struct serve *s)
{
	const bool has_other_work = s->cfg.publish_policy[0] || s->cfg.pool_listen[0] || s->cfg.network_relay ||
				    strchr(s->cfg.gate_listen, ',');

	return s->host[0] && (getpid() == 1 || (ending_signal() == SIGTERM && !has_other_work));
}

/* `pid` has been asked to stop, but a daemon that was being started again has not heard that. */
static void await_host_end(struct serve *s, pid_t pid)
{
	struct args quiet = {.fs = s->a->fs, .quiet = 1};
	struct host h;

	if (!host_open_locked(&h, &quiet, s->host)) {
		const pid_t now = daemon_pid(s->cfg.host_run);
		const int is_ours = now < 0 || pid < 0 || now == pid; /* `godwit up` may have started another. */

		if (now > 0 && is_ours)
			(void)kill(pid = now, SIGTERM);
		if (pid && is_ours && !daemon_await_end(&h, pid))
			(void)fprintf(stderr, "godwit: %s has left the mesh\n", s->host);
	}
	host_close(&h);
	quiet.cmd = &cmd_down;
	if (getpid() == 1 && arg_set(&quiet, "all", "")) /* The container ends with this process. */
		(void)cmd_down.run(&quiet);
}

void serve_await_detachment(struct serve *s)
{
	const uint64_t deadline_ns = gw_clock_mono_ns() + DETACHED_NS;

	while (!ending_is_urgent() && gw_clock_mono_ns() < deadline_ns) {
		observe(s);
		if (!s->now.daemon.is_verified)
			return;
		(void)poll(NULL, 0, SERVE_POLL_MS);
	}
}

static int show_drain(void *serve, int is_handing_over)
{
	serve_show(serve, is_handing_over ? "handing over the requests that are still running"
					  : "stopping after the running requests; a second signal stops at once");
	return !ending_is_urgent();
}

/* The connection keeps the gate out of service until the engine has gone. A restart hands its requests over at once,
 * because vLLM aborts them at SIGTERM, and only the gate can keep their replies from looking whole. */
void serve_stop_engine(struct serve *s, enum end_cause cause)
{
	const bool is_final = cause == END_NONE;
	const struct gw_m_ctl_leave how = {.gate = gw_text_of(s->gate),
					   .hand_over = !is_final,
					   .is_final = is_final,
					   .stops_host = is_final && stops_host(s),
					   .is_planned = end_is_planned(cause)};
	const pid_t daemon = daemon_pid(s->cfg.host_run);
	struct gw_diag why = {""};
	uint32_t requests = 0;
	struct control c;
	const int is_open = !control_open(&c, s->cfg.host_run, &why);
	int err = is_open ? 0 : GW_EUNREACH;

	if (is_final)
		s->failure[0] = 0;
	if (!err)
		err = leave(&c, how, is_final ? show_drain : NULL, s, &requests, &why);
	if (err && err != GW_EUNREACH)
		(void)fprintf(stderr, "godwit: stopping without a drain: %s\n", why.text);
	/* SGLang would wait for them in its turn, and keep a pool from running them elsewhere. */
	if (!err && requests)
		engine_kill(&s->engine);
	engine_stop(&s->engine);
	if (how.stops_host)
		await_host_end(s, daemon);
	else if (!err && is_final)
		serve_await_detachment(s);
	if (is_open)
		control_close(&c);
}
