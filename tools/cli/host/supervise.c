#include "tools/cli/host/supervise.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/num.h"
#include "base/utf8.h"
#include "io/os/clock.h"
#include "tools/cli/host/attempt.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/leave.h"
#include "tools/cli/status/follow.h"

/* A process that has run for this long is not counted as failing over and over. */
#define STABLE_NS (600 * SECOND_NS)

extern const struct cmd cmd_down;

enum { POLL_MS = 200, RESTARTS_MAX = 5, USAGE_ERROR = 2, UNWATCHED_GROWTH = 8 };

/* The figures of a growing lag change every second, and are no news. */
static int is_same_cause(const char *a, const char *b)
{
	const char *lagging = gw_trouble_what(GW_TROUBLE_FALLING_BEHIND);
	const size_t n = strlen(lagging);

	return !strcmp(a, b) || (!strncmp(a, lagging, n) && !strncmp(b, lagging, n));
}

/* Prints a cause once, for as long as it stays the same. */
static void show(struct supervisor *v, const char *cause)
{
	if (cause[0] && !is_same_cause(cause, v->shown)) {
		progress_end();
		(void)fprintf(stderr, "godwit: %s\n", cause);
	}
	(void)snprintf(v->shown, sizeof v->shown, "%s", cause);
}

/* --- The daemon --- */

/* The host's supervisor starts a daemon that has died. It may have been killed too. */
static void await_daemon(struct supervisor *v)
{
	const char *run = v->s->cfg.host_run;
	struct args quiet = {.fs = v->s->a->fs};
	struct control c;
	struct host h;

	if (!v->s->host[0]) {
		show(v, "the daemon has stopped, so the gate is closed; waiting until it is started again");
	} else if (daemon_has_died(run)) {
		if (!v->has_seen_death++) {
			if (!host_open(&h, &quiet, v->s->host))
				daemon_supervise(&h);
			host_close(&h);
		}
		quiet.why.text[0] = 0;
		if (!control_open(&c, run, &quiet.why))
			control_close(&c);
		show(v, quiet.why.text);
	} else if (!gw_home_is_supervised(run)) {
		show(v, "the daemon has stopped, so the gate is closed; waiting until `godwit up` starts it again");
	}
}

/* SIGTERM says that the machine or the container is about to go. A daemon that has other work stays, unless it would
 * be killed with this process. */
static int stops_host(const struct serve *s)
{
	return ending_signal() && s->host[0] &&
	       (getpid() == 1 || (ending_signal() == SIGTERM && !s->cfg.publish_policy[0] && !s->cfg.pool_listen[0] &&
				  !s->cfg.network_relay && !strchr(s->cfg.gate_listen, ',')));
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

/* Reaps a daemon or its supervisor that was started from here, and workers that the engine has left behind. */
static void reap_others(pid_t engine)
{
	siginfo_t info = {0};

	while (!waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT) && info.si_pid && info.si_pid != engine) {
		(void)waitpid(info.si_pid, NULL, 0);
		info.si_pid = 0;
	}
}

static void show_rejection(struct supervisor *v)
{
	const char *rejection = v->now.base.rejection;

	if (!rejection[0] || !strcmp(rejection, v->rejection))
		return;
	progress_end();
	(void)fprintf(stderr, "godwit: " BASE_REJECTED "\n", rejection);
	memcpy(v->rejection, rejection, sizeof v->rejection);
}

/* Every wait of the supervisor goes through here. */
static void pause_and_observe(struct supervisor *v, int ms)
{
	(void)poll(NULL, 0, ms);
	reap_others(v->s->engine.pid);
	if (!ending_signal())
		observe(v->s, &v->now);
	if (ending_signal())
		return;
	/* The daemon's process id would not tell of a restart: it may be in another container. */
	crashes_show(v->s->a, v->s->cfg.host_state, &v->crash_shown_ns);
	show_rejection(v);
	if (v->now.has_answered)
		v->has_seen_death = 0;
	if (v->now.daemon < 0)
		await_daemon(v);
	else if (!v->now.has_answered)
		show(v, "the daemon does not answer; it is starting, overloaded or hung");
	else if (v->is_starting && v->now.trouble == GW_TROUBLE_ENGINE_SILENT)
		show(v, "the engine has attached; waiting for its HTTP server");
	else if (v->now.cause[0] || v->s->engine.pid)
		show(v, v->now.cause);
}

/* --- The checkpoint --- */

/* An engine loads the base while the daemon is still checking it. */
static const char *checkpoint_of(const struct supervisor *v)
{
	const struct base_status *base = &v->now.base;

	if (v->load.stream[0])
		return v->load.stream;
	return access(v->current, F_OK) && base->path[0] && !base->disk_refusal[0] ? base->path : v->current;
}

static int is_missing(const char *path)
{
	return access(path, F_OK) && errno == ENOENT;
}

static void unlock_checkpoints(struct supervisor *v)
{
	if (v->lock >= 0) { /* A child may have inherited the descriptor. */
		(void)flock(v->lock, LOCK_UN);
		(void)close(v->lock);
	}
	v->lock = -1;
}

/* Returns whether there is a checkpoint. The daemon then removes and changes none until they are unlocked. */
static int lock_checkpoints(struct supervisor *v)
{
	char directory[PATH_MAX];

	unlock_checkpoints(v);
	(void)snprintf(directory, sizeof directory, "%.*s", (int)(strrchr(v->current, '/') - v->current), v->current);
	v->lock = open(directory, O_RDONLY | O_CLOEXEC);
	if ((v->lock >= 0 && flock(v->lock, LOCK_SH | LOCK_NB) && errno == EWOULDBLOCK) ||
	    is_missing(checkpoint_of(v))) {
		unlock_checkpoints(v);
		return 0;
	}
	return 1;
}

static enum gw_stream_wish wish_of(const struct supervisor *v)
{
	if (!v->s->engine.can_stream || v->unwatched_left)
		return GW_STREAM_WISH_DIRECTORY;
	return engine_own_loader(&v->s->engine) ? GW_STREAM_WISH_DIRECTORY_IF_ANY : GW_STREAM_WISH_BEST;
}

/* Returns whether the engine has something to start from. */
static int find_checkpoint(struct supervisor *v)
{
	const enum first_load_source source = first_load_ask(&v->load, wish_of(v));

	if (source == FIRST_LOAD_STREAM)
		return 1;
	/* An engine that cannot use a stream need not wait for a daemon that is slow to answer. */
	return (source == FIRST_LOAD_DIRECTORY || wish_of(v) == GW_STREAM_WISH_DIRECTORY) && lock_checkpoints(v);
}

static void await_checkpoint(struct supervisor *v)
{
	for (int ms = 0; !ending_signal(); ms = v->load.is_asking ? 0 : POLL_MS) {
		const int has_checkpoint = find_checkpoint(v);

		/* The size of the model is known at the latest when it can be loaded. */
		v->changes_precision = serve_wants_other_precision(v->s);
		if (has_checkpoint || v->changes_precision)
			break;
		pause_and_observe(v, ms);
		if (v->now.has_answered && !v->now.cause[0] && !v->now.base.is_checking && !v->now.base.path[0])
			show(v, v->load.is_asking ? "fetching the newest version"
						  : "fetching the newest version, and writing its checkpoint");
		else if (!v->now.cause[0] && v->now.base.converting[0])
			show(v, "converting the base to this host's precision");
		follow_draw(v->s->cfg.host_run);
	}
	progress_end();
}

/* --- The engine --- */

static void note_progress(const struct supervisor *v, struct attempt *t)
{
	struct serve *s = v->s;

	attempt_follow_processes(v, t, gw_clock_mono_ns());
	if (v->now.daemon != t->announced_by)
		t->announced = 0;
	if (v->now.is_verified) {
		t->has_attached = 1;
		t->verified_by = v->now.daemon;
	}
	t->was_ready |= v->now.gate_is_ready && t->has_attached;
	/* An engine attaches before its HTTP server is up. */
	if (t->announced || !v->now.gate_is_ready || !(s->engine.is_headless || gate_answers(s, "/health")))
		return;
	t->announced = t->was_ready = t->has_served = t->has_attached = 1;
	t->announced_by = v->now.daemon;
	s->failure[0] = 0;
	serve_settle_precision(s);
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

/* The engine needs its checkpoint until its own workers have attached. It needs a stream until they are verified,
 * because the plugin reads the weights again if the daemon does not recognise them. */
static void follow_load(struct supervisor *v, struct attempt *t)
{
	const int may_stream_again = wish_of(v) != GW_STREAM_WISH_DIRECTORY;

	t->was_detached |= v->now.has_answered && !v->now.is_attached;
	if (!t->has_loaded && ((v->now.is_verified && t->was_detached) || t->has_served)) {
		t->has_loaded = 1;
		first_load_done(&v->load, may_stream_again);
	}
	first_load_look(&v->load, may_stream_again && t->has_loaded);
	if (v->now.is_attached)
		unlock_checkpoints(v);
	else if (v->lock < 0 && !t->has_served && !v->load.stream[0]) /* Those attached were an earlier start's. */
		(void)lock_checkpoints(v);
}

static int show_drain(void *ctx, int is_handing_over)
{
	show(ctx, is_handing_over ? "handing over the requests that are still running"
				  : "stopping after the running requests; a second signal stops at once");
	return !ending_is_urgent();
}

/* Killed workers stay attached until the kernel has freed their memory, which is after their HTTP server has ended. */
static void await_detachment(struct supervisor *v)
{
	const uint64_t deadline_ns = gw_clock_mono_ns() + DETACHED_NS;

	while (!ending_is_urgent() && gw_clock_mono_ns() < deadline_ns) {
		observe(v->s, &v->now);
		if (!v->now.is_verified)
			return;
		(void)poll(NULL, 0, POLL_MS);
	}
}

/* The connection keeps the gate out of service until the engine has gone. A restart hands its requests over at once,
 * because vLLM aborts them at SIGTERM, and only the gate can keep their replies from looking whole. */
static void drain_and_stop(struct supervisor *v, int is_restart, int is_planned)
{
	struct serve *s = v->s;
	const struct gw_m_ctl_leave how = {gw_text_of(s->gate), is_restart != 0, !is_restart,
					   !is_restart && stops_host(s), is_restart && is_planned};
	const pid_t daemon = daemon_pid(s->cfg.host_run);
	struct gw_diag why = {""};
	uint32_t requests = 0;
	struct control c;
	const int is_open = !control_open(&c, s->cfg.host_run, &why);
	int err = is_open ? 0 : GW_EUNREACH;

	if (!is_restart)
		s->failure[0] = 0;
	if (!err)
		err = leave(&c, how, is_restart ? NULL : show_drain, v, &requests, &why);
	if (err && err != GW_EUNREACH)
		(void)fprintf(stderr, "godwit: stopping without a drain: %s\n", why.text);
	/* SGLang would wait for them in its turn, and keep a pool from running them elsewhere. */
	if (!err && requests)
		engine_kill(&s->engine);
	engine_stop(&s->engine);
	if (how.stops_host)
		await_host_end(s, daemon);
	else if (!err && !is_restart)
		await_detachment(v);
	if (is_open)
		control_close(&c);
	v->has_left = !is_restart;
}

/* Another start would end in the same way. */
static int ignores_weights(const struct attempt *t)
{
	return t->notice == GW_ENGINE_NOTICE_INCOMPLETE || t->notice == GW_ENGINE_NOTICE_HOOK_REQUIRED;
}

static void note_failure(struct serve *s, const struct attempt *t, int status)
{
	const char *error = s->engine.output.error;
	char text[sizeof t->reason];

	(void)snprintf(text, sizeof text, "%s has ended with status %d%s%s", s->a->pos[0], status, error[0] ? ": " : "",
		       error);
	(void)gw_utf8_clean(s->failure, sizeof s->failure, t->reason[0] ? t->reason : text);
}

/* Runs the engine until it ends or has to be restarted. */
static int run_once(struct supervisor *v, struct attempt *t)
{
	struct serve *s = v->s;
	int status = 0, err = engine_prepare(&s->engine, &s->cfg, checkpoint_of(v), s->address);

	attempt_note_start(v, t, checkpoint_of(v));
	s->engine.is_streamed = v->load.is_loading;
	if (!err)
		err = attempt_check_tokenizer(v, t);
	if (!err)
		err = engine_start(&s->engine, v->unwatched_left ? v->watched_failure : NULL);
	while (!err && !ending_signal() && !t->reason[0] && !engine_has_ended(&s->engine, &status)) {
		v->is_starting = !t->has_served;
		pause_and_observe(v, t->announced ? 5 * POLL_MS : POLL_MS);
		if (ending_signal())
			break;
		note_progress(v, t);
		follow_load(v, t);
		attempt_judge(v, t);
	}
	unlock_checkpoints(v);
	/* It may have failed because CURRENT moved or went away while it was starting. */
	if (!err && !ending_signal() && !t->reason[0]) {
		const int was_current = !t->base[0] && !v->load.stream[0];
		const int has_vanished =
			(was_current && is_missing(v->current)) || (t->loaded[0] && is_missing(t->loaded));

		t->has_died = 1;
		pause_and_observe(v, 0);
		attempt_compare_files(v, t);
		t->is_planned = t->changed[0] || attempt_has_wrong_base(v, t) || (!t->has_attached && has_vanished);
		if (!t->has_attached && has_vanished)
			(void)snprintf(t->reason, sizeof t->reason,
				       "its checkpoint gave way to a newer one while it was loading (status %d)",
				       status);
	}
	if (ignores_weights(t))
		(void)fprintf(stderr, "godwit: stopping %s\n", s->a->pos[0]);
	else if (t->reason[0])
		(void)fprintf(stderr, "godwit: %s has to be restarted: %s\n", s->a->pos[0], t->reason);
	else if (!err && !ending_signal())
		(void)fprintf(stderr, "godwit: %s has ended with status %d\n", s->a->pos[0], status);
	if (s->engine.pid)
		drain_and_stop(v, !ending_signal(), t->is_planned);
	if (!err && !ending_signal() && !t->is_planned)
		note_failure(s, t, status);
	gw_startup_free(&t->files);
	s->a->exit_code = status;
	return err;
}

/* Returns whether the next start is not watched because of how this one has ended. A self-test that asks for a restart
 * has remembered its result, and gets one more chance. So does an engine that another of its hosts may have ended. */
static int stops_watching(struct supervisor *v, const struct attempt *t, unsigned failed_starts)
{
	if (v->unwatched_left) {
		v->unwatched_left -= t->has_attached || t->is_planned;
		return 0;
	}
	if (t->was_ready)
		v->unwatched_starts = 0;
	if (t->was_ready || t->is_planned || (t->has_died && v->s->a->exit_code == USAGE_ERROR))
		return 0;
	if (!failed_starts && (t->has_died ? v->s->engine.spans_hosts : v->now.stopped[0]))
		return 0;
	v->unwatched_left = v->unwatched_starts = gw_max_u64(1, UNWATCHED_GROWTH * v->unwatched_starts);
	memcpy(v->watched_failure, v->s->failure, sizeof v->watched_failure);
	return 1;
}

/* Returns whether the next start gets a directory. The engine may read its files in a way that a stream cannot serve.
 * One that another of its hosts may have ended gets one more chance. */
static int stops_streaming(struct supervisor *v, const struct attempt *t, unsigned failed_starts)
{
	if (!v->load.is_loading || !t->has_died || t->is_planned || v->s->a->exit_code == USAGE_ERROR)
		return 0;
	if (!failed_starts && v->s->engine.spans_hosts)
		return 0;
	first_load_avoid_stream(&v->load);
	return 1;
}

/* The daemon plans a stream for the engine that it takes to be attached, so the last one must have gone. */
static void prepare_start(struct supervisor *v, int is_first)
{
	const struct serve *s = v->s;

	if (!is_first && s->engine.can_stream)
		await_detachment(v);
	await_checkpoint(v);
	if (v->changes_precision)
		return;
	if (v->load.is_loading && engine_own_loader(&s->engine))
		(void)fprintf(stderr,
			      "godwit: %s is not used in this start, because the host has no files to read yet\n",
			      engine_own_loader(&s->engine));
	if (is_first && !ending_signal())
		(void)fprintf(stderr, "godwit: starting %s %s%s\n", s->a->pos[0],
			      s->engine.is_headless ? "without a gate" : "behind the gate at ", s->gate);
}

/* Another start with these weights would fail too. Returns 0 if those of another precision may not. */
static int give_up_start(struct supervisor *v, const struct attempt *t)
{
	struct serve *s = v->s;
	const char *error = s->engine.output.error[0] ? s->engine.output.error : "its own output says why";

	if (t->notice == GW_ENGINE_NOTICE_INCOMPLETE || s->engine.output.has_failed_in_loader)
		v->changes_precision = serve_rule_out_precision(s, ignores_weights(t) ? t->reason : error);
	if (v->changes_precision)
		return 0;
	if (ignores_weights(t))
		return gw_diag_set(&s->a->why, GW_ESTATE, "%s", t->reason);
	return gw_diag_set(&s->a->why, GW_ESTATE, "the engine ended before it served; %s", error);
}

static int keep_engine(struct supervisor *v)
{
	struct serve *s = v->s;
	unsigned failures = 0, failed_starts = 0;
	int has_served = 0;

	for (int is_first = 1; !ending_signal(); is_first = 0) {
		struct attempt t = {.verified_by = -1};
		uint64_t restart_ns;
		int err;

		prepare_start(v, is_first);
		if (ending_signal() || v->changes_precision)
			break;
		t.began_ns = t.looked_ns = gw_clock_mono_ns();
		err = has_served ? 0 : engine_check_port(&s->engine, s->address);
		if (!err)
			err = run_once(v, &t);
		if (err || ending_signal())
			return err;
		if (ignores_weights(&t))
			return give_up_start(v, &t);
		/* It has wrong arguments or too little memory, and another start would not help. With several hosts it
		 * may only have met what was left of the last start on another one. */
		if (!stops_streaming(v, &t, failed_starts) && !stops_watching(v, &t, failed_starts) && t.has_died &&
		    !t.is_planned && !t.has_attached && !has_served && !s->engine.spans_hosts)
			return give_up_start(v, &t);
		has_served |= t.has_attached || t.is_planned;
		if (t.is_planned || (t.has_attached && gw_clock_mono_ns() - t.began_ns > STABLE_NS))
			failures = 0;
		/* A request may end an engine that serves, so only starts that fail are a reason to give up. */
		failed_starts = t.was_ready || t.is_planned ? 0 : failed_starts + 1;
		if (failed_starts > RESTARTS_MAX)
			return gw_diag_set(&s->a->why, GW_ESTATE, "the engine has failed %u times in a row",
					   failed_starts);
		(void)fprintf(stderr, "godwit: starting %s again%s\n", s->a->pos[0],
			      v->unwatched_left ? ", without watching or testing its start" : "");
		restart_ns = gw_clock_mono_ns() + backoff_ns(failures);
		failures += !t.is_planned;
		while (!ending_signal() && gw_clock_mono_ns() < restart_ns)
			pause_and_observe(v, POLL_MS);
	}
	return 0;
}

static int supervise_precision(struct supervisor *v)
{
	const struct gw_config *cfg = &v->s->cfg;
	int err;

	(void)snprintf(v->current, sizeof v->current, "%s/checkpoints/%s/CURRENT", cfg->host_state, cfg->serve_policy);
	err = keep_engine(v);
	unlock_checkpoints(v);
	if (!ending_signal()) /* That also leaves the last failure with the daemon. */
		await_detachment(v);
	if (ending_signal() && !v->has_left)
		drain_and_stop(v, 0, 0);
	first_load_close(&v->load);
	return err;
}

int supervise(struct serve *s)
{
	int err = 0;

	ending_catch();
	(void)prctl(PR_SET_CHILD_SUBREAPER, 1);
	for (int goes_on = 1; goes_on;) {
		struct supervisor v = {.s = s, .lock = -1, .load.run = s->cfg.host_run};

		if (!err)
			err = supervise_precision(&v);
		goes_on = !err && !ending_signal() && v.changes_precision;
		if (goes_on)
			err = serve_change_precision(s);
	}
	if (ending_signal())
		s->a->exit_code = ending_signal() == SIGINT ? gw_err_exit_code(GW_EINTR) : 0;
	else if (err)
		s->a->exit_code = 1;
	return err;
}
