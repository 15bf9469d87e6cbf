/* What `godwit serve` tells its user while it waits, and when its engine serves or ends. */
#include <stdio.h>
#include <string.h>

#include "tools/cli/host/supervise.h"
#include "tools/cli/status/follow.h"

/* The figures of a growing lag change every second, and are no news. */
static bool is_same_cause(const char *a, const char *b)
{
	const char *lagging = gw_trouble_what(GW_TROUBLE_FALLING_BEHIND);
	const size_t n = strlen(lagging);

	return !strcmp(a, b) || (!strncmp(a, lagging, n) && !strncmp(b, lagging, n));
}

void serve_show(struct serve *s, const char *cause)
{
	if (cause[0] && !is_same_cause(cause, s->shown.cause)) {
		progress_end();
		(void)fprintf(stderr, "godwit: %s\n", cause);
	}
	(void)snprintf(s->shown.cause, sizeof s->shown.cause, "%s", cause);
}

static void show_absent_daemon(struct serve *s)
{
	struct gw_diag why = {""};
	struct control c;

	if (!s->host[0]) {
		serve_show(s, "the daemon has stopped, so the gate is closed; waiting until it is started again");
	} else if (daemon_has_died(s->cfg.host_run)) {
		if (!control_open(&c, s->cfg.host_run, &why))
			control_close(&c);
		serve_show(s, why.text);
	} else if (!gw_home_is_supervised(s->cfg.host_run)) {
		serve_show(s,
			   "the daemon has stopped, so the gate is closed; waiting until `godwit up` starts it again");
	}
}

void serve_show_host(struct serve *s, const struct supervisor *m)
{
	const struct observation *now = &s->now;

	/* The daemon's process id would not tell of a restart: it may be in another container. */
	crashes_show(s->a, s->cfg.host_state, &s->shown.crash_ns);
	if (now->base.rejection[0] && strcmp(now->base.rejection, s->shown.rejection) != 0) {
		progress_end();
		(void)fprintf(stderr, "godwit: " BASE_REJECTED "\n", now->base.rejection);
		memcpy(s->shown.rejection, now->base.rejection, sizeof s->shown.rejection);
	}
	if (now->daemon.pid < 0)
		show_absent_daemon(s);
	else if (!now->daemon.has_answered)
		serve_show(s, "the daemon does not answer; it is starting, overloaded or hung");
	else if (s->engine.pid && m->state < SUPERVISOR_SERVING && now->daemon.trouble == GW_TROUBLE_ENGINE_SILENT)
		serve_show(s, "the engine has attached; waiting for its HTTP server");
	else if (now->cause[0] || s->engine.pid)
		serve_show(s, now->cause);
}

void serve_show_fetching(struct serve *s, bool is_for_stream)
{
	const struct observation *now = &s->now;

	if (now->daemon.has_answered && !now->cause[0] && !now->base.is_checking && !now->base.path[0])
		serve_show(s, is_for_stream ? "fetching the newest version"
					    : "fetching the newest version, and writing its checkpoint");
	else if (!now->cause[0] && now->base.converting[0])
		serve_show(s, "converting the base to this host's precision");
	follow_draw(s->cfg.host_run);
}

void serve_show_serving(const struct serve *s)
{
	if (s->engine.spans_hosts && is_alone_in_island(s))
		(void)fprintf(
			stderr,
			"godwit: this host is the only one of the island %s, so each update stops the engine until "
			"its slowest host has the version; join all its hosts with the same --region and --island\n",
			s->cfg.host_island);
	(void)printf("godwit: serving %s at %s%s\n", s->cfg.serve_policy, port_of(s->gate) ? "http://" : "",
		     s->engine.is_headless ? "the gate of the engine's first node" : s->gate);
	(void)fflush(stdout);
}
