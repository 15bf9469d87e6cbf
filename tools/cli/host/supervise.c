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
#include "export/startup.h"
#include "io/os/clock.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/host/first_load.h"
#include "tools/cli/host/hang.h"
#include "tools/cli/leave.h"
#include "tools/cli/status/follow.h"

#define SECOND_NS 1000000000ull
/* A daemon repeats the notice of an engine for ten seconds after that engine has gone. */
#define OLD_NOTICE_NS (12 * SECOND_NS)
/* The kernel frees the memory of killed workers within this time. */
#define DETACHED_NS (15 * SECOND_NS)
/* The daemon may hear of a detachment this long after the worker's end was seen. */
#define NOTICED_NS (5 * SECOND_NS)
/* An engine that is known to be broken is restarted if no repair has been under way for this long. */
#define REPAIR_NS (60 * SECOND_NS)
/* A process that has run for this long is not counted as failing over and over. */
#define STABLE_NS (600 * SECOND_NS)

/* How the plugin's notice begins when a version, and not the engine, is the reason for its stop. */
#define CANNOT_LOAD "The engine cannot load version"
/* And when it has too little memory to prepare one. */
#define KEEPS_VERSION "The engine keeps its version"
/* And when it has not loaded all that it computes with. */
#define IGNORES_WEIGHTS "The engine ignores weights"

extern const struct cmd cmd_down;

enum { POLL_MS = 200, RESTARTS_MAX = 5, USAGE_ERROR = 2, UNWATCHED_GROWTH = 8 };

struct supervisor {
	struct serve *s;
	struct observation now;
	char shown[sizeof(struct observation){0}.cause];	 /* the last cause that was printed */
	char current[PATH_MAX];					 /* the link to the newest checkpoint */
	char rejection[sizeof(struct base_status){0}.rejection]; /* the last one that was printed */
	int is_starting;       /* The engine has attached, perhaps, but its HTTP server is not up yet. */
	int has_seen_death;    /* of the daemon, which has not answered since */
	int has_left;	       /* The daemon has been told that the engine will not come back. */
	int lock;	       /* on the checkpoint directories while the engine loads one, or -1 */
	int changes_precision; /* The host is to serve another one, with a new supervisor. */
	struct first_load load;
	uint64_t crash_shown_ns;
	/* After a watched start has died, so many starts are not watched. It may have been chance, so the first time it
	 * is only one. */
	uint64_t unwatched_starts, unwatched_left;
	char watched_failure[sizeof(struct serve){0}.failure];
};

/* One start of the engine. */
struct attempt {
	uint64_t began_ns, looked_ns;
	struct gw_startup files;    /* that it was started with */
	char compared[PATH_MAX];    /* the directory that they were last compared with */
	char passed_over[PATH_MAX]; /* what CURRENT led to when the engine was given a stream, or "" */
	char changed[256];	    /* the file that differs there, or "" */
	char base[PATH_MAX];	    /* the directory that it was started from if that was not CURRENT, or "" */
	char loaded[PATH_MAX];	    /* the real path of the directory that it was started from, or "" */
	pid_t verified_by;	    /* the daemon that has last verified it, or -1 */
	int has_attached, has_served, has_died;
	int was_detached, has_loaded; /* Until it was detached, the attached workers were an earlier start's. */
	int was_ready;	    /* Its gate has been open, so a request may have ended it before `has_served` was set. */
	int announced;	    /* It has served through the present daemon. */
	pid_t announced_by; /* that daemon */
	uint64_t served;    /* the version that was last seen */
	struct hang hang;
	struct roster roster;
	int was_attached;	   /* at the last look */
	uint64_t process_ended_ns; /* when one of the roster last did, or 0 */
	uint64_t detached_ns;	   /* since when it has been detached, if no reload or new daemon explains that; or 0 */
	int has_dropped_out;	   /* No slow step came before that either. */
	uint64_t broken_ns;
	char reason[sizeof(struct observation){0}.cause]; /* why it has to be restarted */
	int is_planned;					  /* The restart is for new files, and is no failure. */
};

/* Prints a cause once, for as long as it stays the same. */
static void show(struct supervisor *v, const char *cause)
{
	if (cause[0] && strcmp(cause, v->shown) != 0) {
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

/* `pid` has been asked to stop, but a daemon that is older, or was being started again, has not heard that. */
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

/* An engine loads the base while the daemon is still checking it. An older daemon says nothing about its base. */
static const char *checkpoint_of(const struct supervisor *v)
{
	const struct base_status *base = &v->now.base;
	const char *other = base->is_reported || !v->now.has_answered ? base->path : v->s->cfg.serve_checkpoint;

	if (v->load.stream[0])
		return v->load.stream;
	return access(v->current, F_OK) && other[0] && !base->disk_refusal[0] ? other : v->current;
}

/* Whether the daemon has found that the directory which the engine was started from is not the base. */
static int has_wrong_base(const struct supervisor *v, const struct attempt *t)
{
	const struct base_status *base = &v->now.base;

	return t->base[0] && !t->has_attached && base->is_reported && !base->is_checking &&
	       strcmp(base->path, t->base) != 0;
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

static int read_files(const struct supervisor *v, const char *directory, struct gw_startup *out)
{
	struct gw_checkpoint *c;
	int err = gw_checkpoint_open_model(&c, v->s->a->fs, directory, NULL);

	if (err)
		return err;
	err = gw_startup_of(out, c);
	gw_checkpoint_close(c);
	return err;
}

/* Notes what the engine is started with. */
static void note_start(const struct supervisor *v, struct attempt *t)
{
	const char *checkpoint = checkpoint_of(v);

	t->was_detached = v->now.has_answered && !v->now.is_attached;
	if (!realpath(checkpoint, t->loaded))
		t->loaded[0] = 0;
	if (v->load.stream[0]) {
		first_load_read_files(&v->load, v->s->a->fs, &t->files);
		if (!realpath(v->current, t->passed_over))
			t->passed_over[0] = 0;
		return;
	}
	if (checkpoint != v->current)
		(void)snprintf(t->base, sizeof t->base, "%s", checkpoint);
	if (t->loaded[0] && !read_files(v, t->loaded, &t->files)) /* Otherwise the engine will say what is wrong. */
		memcpy(t->compared, t->loaded, sizeof t->compared);
}

/* Notes whether CURRENT has moved to a directory that needs another start of the engine. */
static void compare_files(const struct supervisor *v, struct attempt *t)
{
	const struct gw_startup_setting *difference;
	struct gw_startup files = {0};
	char directory[PATH_MAX];

	if (!realpath(v->current, directory) || !strcmp(directory, t->compared))
		return;
	/* It is older than the stream, and says nothing about an engine that the daemon accepts. */
	if (!v->now.is_poisoned && (!strcmp(directory, t->passed_over) || first_load_is_newer(&v->load, v->current)))
		return;
	if (!read_files(v, directory, &files)) {
		difference = files.count ? gw_startup_difference(&files, &t->files) : NULL;
		(void)snprintf(t->changed, sizeof t->changed, "%s", difference ? difference->file : "");
		memcpy(t->compared, directory, sizeof t->compared);
	}
	gw_startup_free(&files);
}

/* --- The engine --- */

/* Returns the work that the engine owes and does not complete, or NULL. It may be slow, or hang. */
static const char *find_stall(const struct supervisor *v, const struct attempt *t)
{
	const struct observation *now = &v->now;

	/* The plugin's watch may hang. Without it, or on several hosts, a start may be waiting for a good reason. */
	if (!t->has_attached && (now->is_attached || now->cause[0] || v->unwatched_left || v->s->engine.spans_hosts))
		return NULL;
	if (v->load.is_loading && v->load.supplied_ns > t->looked_ns) /* It is waiting for its weights. */
		return NULL;
	if (!now->is_attached)
		return "its workers do not attach to the daemon";
	if (now->is_poisoned)
		return NULL;
	if (now->trouble == GW_TROUBLE_ENGINE_NOT_FOLLOWING && now->has_error && now->served == t->served)
		return now->cause;
	return now->trouble == GW_TROUBLE_ENGINE_SILENT && !now->gate_is_ready ? now->cause : NULL;
}

/* Returns what is known to be wrong with the engine if a restart would cure that, or NULL. */
static const char *find_damage(const struct supervisor *v, const struct attempt *t)
{
	const struct observation *now = &v->now;

	if (!t->has_attached)
		return NULL;
	if (now->is_poisoned && !access(v->current, F_OK))
		return now->stopped[0] ? now->stopped
				       : "its weights cannot be verified, and no anchor has repaired them";
	return now->has_error && strstr(now->cause, KEEPS_VERSION) ? now->cause : NULL;
}

static void follow_processes(const struct supervisor *v, struct attempt *t, uint64_t now_ns)
{
	const struct observation *now = &v->now;

	if (roster_prune(&t->roster, v->s->engine.pid))
		t->process_ended_ns = now_ns;
	/* A worker may end between its attachment and the next look, so the roster is also kept while the engine
	 * starts. */
	if (now->is_attached ? !t->was_attached : t->verified_by < 0)
		roster_take(&t->roster, v->s->engine.pid);
	t->was_attached = now->is_attached;
}

static void watch_workers(const struct supervisor *v, struct attempt *t, uint64_t now_ns)
{
	const struct observation *now = &v->now;

	if (now->is_attached || now->trouble == GW_TROUBLE_RELOADS || now->daemon != t->verified_by) {
		t->detached_ns = 0;
	} else if (!t->detached_ns) {
		t->detached_ns = now_ns;
		t->has_dropped_out = !t->hang.sampled_ns;
	}
}

/* Neither sign is enough alone: the daemon also detaches an engine that is in a long step, and a healthy engine has
 * helpers that end. The other workers do not matter, since they may spin while they wait for the lost one. */
static int has_lost_worker(const struct attempt *t, uint64_t now_ns)
{
	if (!t->detached_ns || !t->process_ended_ns || now_ns - t->detached_ns <= DETACHED_NS)
		return 0;
	if (t->process_ended_ns + NOTICED_NS < t->detached_ns)
		return 0;
	return t->has_dropped_out || t->process_ended_ns <= t->detached_ns + NOTICED_NS;
}

/* Writes the reason if the engine hangs or is broken. */
static void judge_health(const struct supervisor *v, struct attempt *t, uint64_t now_ns)
{
	const struct observation *now = &v->now;
	const char *stall = find_stall(v, t), *damage = find_damage(v, t);
	struct serve *s = v->s;
	uint64_t limit_ns;

	if (stall || damage)
		observe_limit(s);
	limit_ns = gw_max_u64(engine_own_limit_ns(&s->engine, !t->has_served), s->cfg.limits_stall);
	s->patience_ns = s->cfg.limits_stall ? (HANG_BUSY_FACTOR + 1) * limit_ns : UINT64_MAX;
	t->served = now->served;
	watch_workers(v, t, now_ns);
	/* Time in which this process did not run, or in which a repair is on its way, does not count. */
	if (!damage)
		t->broken_ns = 0;
	else if (!now->is_poisoned || !now->is_working)
		t->broken_ns += gw_min_u64(now_ns - t->looked_ns, 5 * SECOND_NS);
	t->looked_ns = now_ns;
	if (damage && t->broken_ns > gw_max_u64(REPAIR_NS, s->cfg.limits_stall))
		(void)snprintf(t->reason, sizeof t->reason, "%s", damage);
	else if (has_lost_worker(t, now_ns))
		(void)snprintf(t->reason, sizeof t->reason, "it has lost a worker");
	else if (!stall) /* A commit opens the gate of a silent engine for a while, which is no recovery. */
		t->hang = t->hang.sampled_ns && now->gate_is_ready && !s->engine.is_headless &&
					  !gate_answers(s, "/health")
				  ? t->hang
				  : (struct hang){0};
	else if (hang_observe(&t->hang, s->engine.pid, s->engine.spans_hosts, now_ns) > limit_ns && s->cfg.limits_stall)
		(void)snprintf(t->reason, sizeof t->reason, "it has completed no work for more than %llu s: %.900s",
			       limit_ns / SECOND_NS, stall);
}

static void judge(const struct supervisor *v, struct attempt *t)
{
	const uint64_t now_ns = gw_clock_mono_ns();
	const struct observation *now = &v->now;

	if (v->load.ending[0]) {
		(void)snprintf(t->reason, sizeof t->reason, "%s", v->load.ending);
		t->is_planned = 1;
		engine_kill(&v->s->engine); /* Its workers wait for the stream, and have no requests to finish. */
		return;
	}
	if (now->has_answered && now->daemon != t->announced_by && serve_has_other_policy(v->s)) {
		(void)snprintf(t->reason, sizeof t->reason, "`godwit up` has given its host other weights to serve");
		t->is_planned = 1;
		return;
	}
	compare_files(v, t);
	/* The daemon closes the gate when the requests that need the old version have ended. */
	t->is_planned = t->changed[0] && (!t->announced || (now->has_answered && !now->gate_is_ready));
	if (t->is_planned)
		(void)snprintf(t->reason, sizeof t->reason, "the new version has another %s", t->changed);
	else if ((t->is_planned = has_wrong_base(v, t)))
		(void)snprintf(t->reason, sizeof t->reason, "it was started from a directory that is not the base");
	/* The daemon poisons an engine that needs other files, and may still be writing their directory. */
	else if (now->stopped[0] && !now->is_poisoned && now_ns - t->began_ns > OLD_NOTICE_NS) {
		(void)snprintf(t->reason, sizeof t->reason, "%s", now->stopped);
		/* An engine that cannot reload safely takes each version by a restart. */
		t->is_planned =
			!strncmp(now->stopped, CANNOT_LOAD, strlen(CANNOT_LOAD)) && strcmp(t->compared, t->loaded) != 0;
	} else if (now->has_answered)
		judge_health(v, t, now_ns);
}

static void note_progress(const struct supervisor *v, struct attempt *t)
{
	struct serve *s = v->s;

	follow_processes(v, t, gw_clock_mono_ns());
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

/* Another start would ignore them too, and an unwatched one would not notice. */
static int ignores_weights(const struct attempt *t)
{
	return !strncmp(t->reason, IGNORES_WEIGHTS, strlen(IGNORES_WEIGHTS));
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

	note_start(v, t);
	s->engine.is_streamed = v->load.is_loading;
	if (!err)
		err = engine_start(&s->engine, v->unwatched_left ? v->watched_failure : NULL);
	while (!err && !ending_signal() && !t->reason[0] && !engine_has_ended(&s->engine, &status)) {
		v->is_starting = !t->has_served;
		pause_and_observe(v, t->announced ? 5 * POLL_MS : POLL_MS);
		if (ending_signal())
			break;
		note_progress(v, t);
		follow_load(v, t);
		judge(v, t);
	}
	unlock_checkpoints(v);
	/* It may have failed because CURRENT moved or went away while it was starting. */
	if (!err && !ending_signal() && !t->reason[0]) {
		const int was_current = !t->base[0] && !v->load.stream[0];
		const int has_vanished =
			(was_current && is_missing(v->current)) || (t->loaded[0] && is_missing(t->loaded));

		t->has_died = 1;
		pause_and_observe(v, 0);
		compare_files(v, t);
		t->is_planned = t->changed[0] || has_wrong_base(v, t) || (!t->has_attached && has_vanished);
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

	if (ignores_weights(t) || s->engine.output.has_failed_in_loader)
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
