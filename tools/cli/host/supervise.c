/* Drives the machine of supervisor.h: it takes the looks, and carries out the orders. */
#include "tools/cli/host/supervise.h"

#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>

#include "base/utf8.h"
#include "io/os/clock.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/host/start_files.h"

enum { USAGE_ERROR = 2 }; /* the exit status of Python's argparse */

/* It lasts for as long as the host serves one precision. */
struct driver {
	struct serve *s;
	struct supervisor machine;
	struct start_files files;
	struct roster roster;
	bool has_revived_daemon; /* which has not answered since */
	bool changes_precision;
	int status;					      /* with which the engine has died */
	char reason[sizeof(struct observation){}.cause];      /* why it has last had to end */
	char watched_failure[sizeof(struct serve){}.failure]; /* which an unwatched start is told */
};

/* --- Looking --- */

/* Reaps a daemon or its supervisor that was started from here, and workers that the engine has left behind. */
static void reap_others(pid_t engine)
{
	siginfo_t info = {};

	while (!waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT) && info.si_pid && info.si_pid != engine) {
		(void)waitpid(info.si_pid, NULL, 0);
		info.si_pid = 0;
	}
}

/* The host's supervisor starts a daemon that has died. It may have been killed too. */
static void revive_daemon(struct driver *d)
{
	const struct serve *s = d->s;
	struct args quiet = {.fs = s->a->fs};
	struct host h;

	d->has_revived_daemon &= !s->now.daemon.has_answered;
	if (s->now.daemon.pid >= 0 || !s->host[0] || d->has_revived_daemon || !daemon_has_died(s->cfg.host_run))
		return;
	d->has_revived_daemon = true;
	if (!host_open(&h, &quiet, s->host))
		daemon_supervise(&h);
	host_close(&h);
}

static void look_for_source(struct driver *d, struct look *l)
{
	l->source = start_files_find(&d->files, &d->s->now.base, supervisor_wish(&d->machine));
	/* The size of the model is known at the latest when it can be loaded. */
	l->wants_other_precision = serve_wants_other_precision(d->s);
	if (l->source == SOURCE_UNDECIDED)
		serve_show_fetching(d->s, d->files.load.is_asking);
}

static void look_at_engine(struct driver *d, struct look *l)
{
	const struct supervisor *m = &d->machine;
	struct serve *s = d->s;

	start_files_look(&d->files, m, &s->now.base, l);
	if (m->start.hang.is_stalled || m->start.damaged_ns)
		observe_limit(s);
	l->stall_ns = s->cfg.limits_stall;
	l->own_limit_ns = engine_own_limit_ns(&s->engine, m->state < SUPERVISOR_SERVING);
	s->patience_ns = supervisor_patience_ns(l);
	l->has_usage_error = d->status == USAGE_ERROR;
	if (l->has_died)
		return;
	l->has_lost_process =
		roster_follow(&d->roster, s->engine.pid, l->daemon.is_attached, m->state < SUPERVISOR_VERIFIED);
	l->has_usage = supervisor_needs_usage(m, l->now_ns);
	if (l->has_usage)
		l->usage = usage_of(s->engine.pid);
	if (!supervisor_needs_health(m, l->daemon.pid))
		return;
	l->has_other_policy = serve_has_other_policy(s);
	l->answers_health = l->daemon.gate_is_ready && (s->engine.is_headless || gate_answers(s, "/health"));
}

/* Returns false if a signal has come, which may also have reached the engine. */
static bool take_look(struct driver *d, struct look *l)
{
	const bool runs_engine = supervisor_runs_engine(&d->machine);
	struct serve *s = d->s;

	*l = (struct look){.has_died = runs_engine && engine_has_ended(&s->engine, &d->status)};
	s->is_starting = !s->failure[0] && !l->has_died && !supervisor_has_verified_engine(&d->machine);
	reap_others(s->engine.pid);
	if (!ending_signal())
		observe(s);
	if (ending_signal())
		return false;
	revive_daemon(d);
	serve_show_host(s, &d->machine);
	l->now_ns = gw_clock_mono_ns();
	l->daemon = s->now.daemon;
	if (runs_engine)
		look_at_engine(d, l);
	else if (d->machine.state == SUPERVISOR_PREPARING)
		look_for_source(d, l);
	return !ending_signal();
}

/* --- Acting --- */

static int start(struct driver *d)
{
	const struct supervisor *m = &d->machine;
	struct serve *s = d->s;
	int err = m->has_worked ? 0 : engine_check_port(&s->engine, s->address);

	progress_end();
	if (m->start.is_streamed && supervisor_wish(m) == GW_STREAM_WISH_DIRECTORY)
		(void)fputs("godwit: the disk has no room for a checkpoint, so this start is streamed and watched\n",
			    stderr);
	if (m->start.is_streamed && m->has_own_loader)
		(void)fprintf(stderr,
			      "godwit: %s is not used in this start, because the host has no files to read yet\n",
			      engine_own_loader(&s->engine));
	if (!m->ended_ns)
		(void)fprintf(stderr, "godwit: starting %s %s%s\n", s->a->pos[0],
			      s->engine.is_headless ? "without a gate" : "behind the gate at ", s->gate);
	d->roster = (struct roster){};
	s->engine.is_streamed = m->start.is_streamed;
	if (!err)
		err = engine_prepare(&s->engine, &s->cfg, d->files.given, s->address);
	if (!err)
		err = start_files_read(&d->files);
	return err ? err : engine_start(&s->engine, m->start.is_unwatched ? d->watched_failure : NULL);
}

#define DESCRIBE(d, ...) (void)snprintf((d)->reason, sizeof(d)->reason, __VA_ARGS__)

static void describe_cause(struct driver *d, const struct look *l)
{
	const struct observation *now = &d->s->now;
	const char *error = d->s->engine.output.error;

	switch (d->machine.start.cause) {
	case END_STREAM_FAILED:
		DESCRIBE(d, "the stream of its weights has ended: %s", d->files.load.ending);
		break;
	case END_OTHER_POLICY:
		DESCRIBE(d, "`godwit up` has given its host other weights to serve");
		break;
	case END_OTHER_FILES:
		DESCRIBE(d, "the new version has another %s", d->files.changed);
		break;
	case END_WRONG_BASE:
		DESCRIBE(d, "it was started from a directory that is not the base");
		break;
	case END_CHECKPOINT_GONE:
		DESCRIBE(d, "its checkpoint gave way to a newer one while it was loading (status %d)", d->status);
		break;
	case END_DIED:
		DESCRIBE(d, "%s has ended with status %d%s%s", d->s->a->pos[0], d->status, error[0] ? ": " : "", error);
		break;
	case END_LOST_WORKER:
		DESCRIBE(d, "it has lost a worker");
		break;
	case END_HANGS:
		DESCRIBE(d, "it has completed no work for more than %llu s: %.900s", supervisor_limit_ns(l) / SECOND_NS,
			 l->daemon.is_attached ? now->cause : "its workers do not attach to the daemon");
		break;
	default:
		DESCRIBE(d, "%s",
			 now->notice[0] ? now->notice
					: "its weights cannot be verified, and no anchor has repaired them");
	}
}

static void end(struct driver *d, const struct look *l)
{
	const enum end_cause cause = d->machine.start.cause;
	struct serve *s = d->s;

	start_files_unlock(&d->files);
	describe_cause(d, l);
	if (l->has_died && cause != END_CHECKPOINT_GONE)
		(void)fprintf(stderr, "godwit: %s has ended with status %d\n", s->a->pos[0], d->status);
	else if (end_is_final(cause))
		(void)fprintf(stderr, "godwit: stopping %s\n", s->a->pos[0]);
	else
		(void)fprintf(stderr, "godwit: %s has to be restarted: %s\n", s->a->pos[0], d->reason);
	s->is_starting = end_is_planned(cause);
	if (s->is_starting) /* The daemon must know that before it misses the engine. */
		observe(s);
	if (cause == END_STREAM_FAILED)
		engine_kill(&s->engine); /* Its workers wait for the stream, and have no requests to finish. */
	if (s->engine.pid)
		serve_stop_engine(s, cause);
	if (!end_is_planned(cause))
		(void)gw_utf8_clean(s->failure, sizeof s->failure, d->reason);
	if (!end_is_planned(cause) && !d->machine.start.is_unwatched)
		memcpy(d->watched_failure, s->failure, sizeof d->watched_failure);
}

/* Returns 0 if the weights of another precision may do better. */
static int give_up(struct driver *d)
{
	const enum end_cause cause = d->machine.start.cause;
	const struct engine_output *output = &d->s->engine.output;
	const char *error = output->error[0] ? output->error : "its own output says why";

	if (cause == END_INCOMPLETE || (cause == END_DIED && output->has_failed_in_loader))
		d->changes_precision = serve_rule_out_precision(d->s, cause == END_DIED ? error : d->reason);
	if (d->changes_precision)
		return 0;
	if (cause == END_DIED)
		return gw_diag_set(&d->s->a->why, GW_ESTATE, "the engine ended before it served; %s", error);
	return gw_diag_set(&d->s->a->why, GW_ESTATE, "%s", d->reason);
}

static int carry_out(struct driver *d, const struct look *l, struct order order)
{
	struct serve *s = d->s;

	if (order.has_loaded)
		first_load_done(&d->files.load, supervisor_wish(&d->machine) != GW_STREAM_WISH_DIRECTORY);
	if (order.announces) {
		s->failure[0] = 0;
		serve_settle_precision(s);
		serve_show_serving(s);
	}
	switch (order.kind) {
	case ORDER_NONE:
		return 0;
	case ORDER_START:
		return start(d);
	case ORDER_END:
		end(d, l);
		return 0;
	case ORDER_START_AGAIN:
		(void)fprintf(stderr, "godwit: starting %s again%s\n", s->a->pos[0],
			      d->machine.unwatched_left ? ", without watching or testing its start" : "");
		return 0;
	case ORDER_NEXT_PRECISION:
		progress_end();
		d->changes_precision = true;
		return 0;
	case ORDER_GIVE_UP:
		return give_up(d);
	case ORDER_GIVE_UP_TRYING:
		break;
	}
	return gw_diag_set(&s->a->why, GW_ESTATE, "the engine has failed %d times in a row", FAILED_STARTS_MAX);
}

static int supervise_precision(struct serve *s, bool *changes_precision)
{
	struct driver d = {.s = s,
			   .machine = {.can_stream = s->engine.can_stream,
				       .has_own_loader = engine_own_loader(&s->engine) != NULL,
				       .spans_hosts = s->engine.spans_hosts}};
	struct look l;
	int err = 0;

	start_files_open(&d.files, s);
	while (!err && d.machine.state != SUPERVISOR_FINISHED && take_look(&d, &l)) {
		const enum supervisor_state before = d.machine.state;
		const bool has_waited = before == SUPERVISOR_PREPARING && d.files.load.is_asking;

		err = carry_out(&d, &l, supervisor_step(&d.machine, &l));
		if (d.machine.state == before && !has_waited)
			(void)poll(NULL, 0, s->engine.pid && d.machine.start.is_announced ? 1000 : SERVE_POLL_MS);
	}
	progress_end();
	start_files_unlock(&d.files);
	s->is_starting = d.changes_precision && !ending_signal();
	if (!ending_signal()) /* That also leaves the last failure with the daemon. */
		serve_await_detachment(s);
	*changes_precision = d.changes_precision && !ending_signal();
	if (ending_signal())
		serve_stop_engine(s, END_NONE);
	start_files_close(&d.files);
	return err;
}

int supervise(struct serve *s)
{
	bool changes_precision;
	int err;

	(void)prctl(PR_SET_CHILD_SUBREAPER, 1);
	do {
		err = supervise_precision(s, &changes_precision);
		if (changes_precision)
			err = serve_change_precision(s);
	} while (!err && changes_precision);
	if (ending_signal())
		s->a->exit_code = ending_signal() == SIGINT ? gw_err_exit_code(GW_EINTR) : 0;
	else if (err)
		s->a->exit_code = 1;
	return err;
}
