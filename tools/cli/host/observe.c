/* What `godwit serve` learns from the daemon and the gate. */
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "io/os/sockets/stream.h"
#include "tools/cli/control.h"
#include "tools/cli/doctor/settings.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/host/supervise.h"
#include "trust/member.h"
#include "wire/poll_header.h"

enum { ANSWER_MS = 2000 };

int gate_answers(const struct serve *s, const char *path)
{
	char request[128];
	const int n = snprintf(request, sizeof request,
			       "GET %s HTTP/1.1\r\nHost: gate\r\n" GW_POLL_HEADER "Connection: close\r\n\r\n", path);
	struct gw_stream_address at;
	struct pollfd p = {.events = POLLOUT};
	char reply[16] = "";

	if (gw_stream_address_of(&at, s->gate, NULL) || gw_stream_connect(&p.fd, &at))
		return 0;
	if (poll(&p, 1, ANSWER_MS) == 1 && write(p.fd, request, (size_t)n) > 0) {
		p.events = POLLIN;
		if (poll(&p, 1, ANSWER_MS) == 1 && read(p.fd, reply, sizeof reply - 1) < 0)
			reply[0] = 0;
	}
	(void)close(p.fd);
	return !strncmp(reply, "HTTP/1.1 2", strlen("HTTP/1.1 2"));
}

static int text_equals(struct gw_text text, const char *word)
{
	return text.n == strlen(word) && (!text.n || !memcmp(text.p, word, text.n));
}

/* A daemon keeps one notice for all of its engines. One that does not report addresses cannot tell them apart at all,
 * so any engine then counts as this one. */
static int ask_engine(const struct serve *s, struct control *c, struct observation *out)
{
	struct daemon_view *d = &out->daemon;
	const int is_only = !strchr(s->cfg.gate_listen, ',');
	struct gw_msg request = {.type = GW_MSG_ctl_status,
				 .u.ctl_status = {.engine_failure = gw_text_of(s->failure),
						  .patience_ns = s->patience_ns,
						  .gate = s->gate_index + 1,
						  .is_starting = s->is_starting,
						  .is_supervising = !ending_signal()}};
	struct gw_msg answer;
	const struct gw_m_ctl_engine *e = &answer.u.ctl_engine;
	struct gw_diag ignored = {""};
	int err = control_ask(c, &request, GW_MSG_ctl_engine, ANSWER_MS, &answer, &ignored);

	for (; !err; err = control_next(c, GW_MSG_ctl_engine, ANSWER_MS, &answer, &ignored)) {
		if (e->ranks && e->ranks == e->ranks_wanted &&
		    (is_only || !e->address.n || text_equals(e->address, s->address))) {
			d->is_attached = 1;
			d->served = e->served;
			d->is_verified = e->served != GW_VERSION_NONE && (is_only || e->address.n);
			d->is_poisoned = text_equals(e->state, "poisoned");
			d->gate_is_ready = d->is_verified && !d->is_poisoned && !text_equals(e->state, "waiting");
			d->has_error = is_only || e->last_error.n;
		}
		d->notice = gw_engine_notice_of(e->notice_kind, e->notice_code);
		d->has_stopped = is_only && e->notice_kind == GW_ENGINE_NOTICE_STOPPED;
		if (gw_engine_notice_is_unhealthy(d->notice))
			(void)snprintf(out->notice, sizeof out->notice, "%.*s", (int)e->notice.n, e->notice.p);
		if (!e->more)
			break;
	}
	return err;
}

/* Counts the members that have the role: the living ones if `cfg` is NULL, and otherwise all of its island, because
 * `godwit serve` may be restarting their daemons. Returns -1 without an answer. */
static int count_members(struct control *c, uint32_t role, const struct gw_config *cfg)
{
	struct gw_msg request = {.type = GW_MSG_ctl_members}, answer;
	const struct gw_m_ctl_member_states *m = &answer.u.ctl_member_states;
	struct gw_diag ignored = {""};
	int err = control_ask(c, &request, GW_MSG_ctl_member_states, ANSWER_MS, &answer, &ignored), count = 0;

	for (; !err; err = control_next(c, GW_MSG_ctl_member_states, ANSWER_MS, &answer, &ignored)) {
		for (size_t i = 0; i < m->members.n; i++) {
			const struct gw_r_member_state *member = &m->members.v[i];

			if (!cfg)
				count += !member->state && (member->roles & role);
			else if (text_equals(member->island, cfg->host_island))
				count += text_equals(member->region, cfg->host_region) && (member->roles & role);
		}
		if (!m->more)
			break;
	}
	return err ? -1 : count;
}

int is_alone_in_island(const struct serve *s)
{
	struct gw_diag ignored = {""};
	struct control c;
	int count;

	if (control_open(&c, s->cfg.host_run, &ignored))
		return 0;
	count = count_members(&c, GW_ROLE_ISLAND, &s->cfg);
	control_close(&c);
	return count == 1;
}

static void describe(const struct gw_r_host_status *h, struct observation *out)
{
	const struct daemon_view *d = &out->daemon;
	const int is_fallback = d->trouble == GW_TROUBLE_RELOADS && h->notice.n;
	const struct gw_text detail =
		h->notice.n && (is_fallback || gw_trouble_is_engine_down(d->trouble)) ? h->notice : h->last_error;
	/* These need nothing of the user: the supervisor is their remedy, or they pass. */
	const int is_about_engine = gw_trouble_is_engine_down(d->trouble) || d->trouble == GW_TROUBLE_POISONED ||
				    d->trouble == GW_TROUBLE_RELOADS || d->trouble == GW_TROUBLE_ENGINE_BUSY;

	if (d->trouble == GW_TROUBLE_NONE && h->notice.n)
		(void)snprintf(out->cause, sizeof out->cause, "%.*s", (int)h->notice.n, h->notice.p);

	if (d->trouble == GW_TROUBLE_NONE || d->trouble == GW_TROUBLE_NO_ENGINE ||
	    d->trouble == GW_TROUBLE_ENGINE_GONE || d->trouble == GW_TROUBLE_ENGINE_FAILED ||
	    d->trouble == GW_TROUBLE_CRASHED)
		return;
	(void)snprintf(out->cause, sizeof out->cause, "%s%s%.*s%s%s",
		       gw_trouble_what(is_fallback ? GW_TROUBLE_ENGINE_FALLBACK : d->trouble), detail.n ? ": " : "",
		       (int)detail.n, detail.n ? detail.p : "", is_about_engine ? "" : "; ",
		       is_about_engine ? "" : gw_trouble_remedy(d->trouble));
}

static int ask_host(const struct serve *s, struct control *c, struct observation *out)
{
	struct gw_msg request = {.type = GW_MSG_ctl_host}, answer;
	struct daemon_view *d = &out->daemon;
	const struct gw_m_ctl_hosts *hosts = &answer.u.ctl_hosts;
	struct gw_diag ignored = {""};
	int64_t head = -1;
	int err;

	request.u.ctl_host.policy = gw_text_of(s->cfg.serve_policy);
	err = control_ask(c, &request, GW_MSG_ctl_hosts, ANSWER_MS, &answer, &ignored);
	if (!err && hosts->hosts.n) {
		const struct gw_r_host_status *h = &hosts->hosts.v[0];

		d->trouble = h->trouble < GW_TROUBLES ? (enum gw_trouble)h->trouble : GW_TROUBLE_OTHER;
		d->is_working = h->activity != 0;
		head = h->head;
		describe(h, out);
	}
	if (err || d->is_attached)
		return err;
	if ((!out->cause[0] || d->trouble == GW_TROUBLE_STALE || d->trouble == GW_TROUBLE_NOT_FETCHED) &&
	    !count_members(c, GW_ROLE_SEED, NULL)) {
		const size_t n = strlen(out->cause);

		(void)snprintf(out->cause + n, sizeof out->cause - n,
			       "%sthe trainer's host is down or unreachable; `godwit doctor` checks the network",
			       n ? "; " : "");
	} else if (!out->cause[0] && head < 0) {
		(void)snprintf(out->cause, sizeof out->cause, "waiting for the first version of %s from the trainer",
			       s->cfg.serve_policy);
	}
	return 0;
}

void observe(struct serve *s)
{
	const struct observation nothing = {.daemon.pid = daemon_pid(s->cfg.host_run)};
	struct observation *out = &s->now;
	struct gw_diag ignored = {""};
	struct control c;

	*out = nothing;
	if (control_open(&c, s->cfg.host_run, &ignored))
		return;
	if (ask_engine(s, &c, out) || ask_host(s, &c, out) ||
	    base_status_ask(&c, s->cfg.serve_policy, ANSWER_MS, &out->base)) {
		*out = nothing;
	} else {
		out->daemon.has_answered = true;
		out->daemon.has_cause = out->cause[0] != 0;
		if (!s->engine.is_headless)
			out->daemon.gate_is_ready = gate_answers(s, "/readyz");
	}
	control_close(&c);
}

void observe_limit(struct serve *s)
{
	struct gw_diag ignored = {""};
	struct gw_config cfg;
	char file[PATH_MAX];
	struct control c;

	if (control_open(&c, s->cfg.host_run, &ignored))
		return;
	if (!settings_ask(&c, 0, &cfg, file, &ignored))
		s->cfg.limits_stall = cfg.limits_stall;
	control_close(&c);
}
