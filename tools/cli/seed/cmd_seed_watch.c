/*
 * `godwit seed watch`: publishes the versions that a training framework writes, in order (proto/FOLDERS.md). It keeps
 * nothing on disk: where to go on is what the daemon has published, and the daemon also remembers what each step's
 * directory held.
 */
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/inotify.h>
#include <unistd.h>

#include "base/map.h"
#include "base/num.h"
#include "base/publish.h"
#include "config/s3.h"
#include "io/os/clock.h"
#include "io/os/files/fs_waits.h"
#include "io/os/threads/background.h"
#include "tools/cli/host/host.h"
#include "tools/cli/seed/preset.h"
#include "tools/cli/seed/seed.h"

#define NONE UINT64_MAX
#define SECOND 1000000000ull
#define RETRY_NS (60 * SECOND) /* of a refused folder that has not changed: the fault may have been the daemon's */
#define REPEAT_FIRST_NS (2 * SECOND) /* The pause doubles, because each repeat reads the whole model. */
#define REPEAT_MAX_NS (600 * SECOND)

enum { REVIEW_SHARE = 20 }; /* Looking at published steps takes one part in so many of the time. */

/* What is remembered of a folder, so that nothing is said or tried at every look. */
struct known {
	char name[NAME_MAX + 1];
	uint64_t version;
	uint64_t stamp, newest, retry_ns; /* as they were when it was last refused */
	uint64_t publications;		  /* of the watcher, by then */
	enum gw_source_match match;	  /* what the daemon made of it, */
	uint64_t match_stamp, match_newest; /* and when */
	uint64_t held_stamp;		  /* with which it lay beyond an abandoned step */
	int abandoned;			  /* that was said */
	int incomplete;			  /* that was said */
	int was_compared;		  /* with the newest version, since the daemon did not remember it */
	int watched;			  /* its inotify watch, if positive */
};

/* The last publication, if a precision or the mirror has missed it. */
struct partial {
	char path[PATH_MAX]; /* empty if there is none */
	struct gw_m_ctl_publish how;
	uint64_t pause_ns, failed_ns;
};

struct watch {
	struct args *a;
	struct preset preset;
	struct gw_m_ctl_publish how; /* says which adapter the folders are versions of, if any */
	uint64_t offset, base_version, every_ns;
	uint64_t newest; /* the trainer's, as the daemon says */
	int is_rolled_back; /* The islands serve an earlier one. */
	char run_name[65];
	char job[17]; /* Each watcher is a job of its own. */
	int has_joined;			 /* it has said that it continues the run */
	uint64_t abandoned;		 /* the lowest step that was just found to be so, or NONE */
	uint64_t replays_below;		 /* Steps below this are published again on top of --base. */
	uint64_t kept_steps;		 /* of count_kept_step */
	uint64_t publications;
	int has_answered;		 /* the daemon, once */
	int has_caught_up;		 /* once */
	int has_run, was_listed;	 /* was_listed: the adapter */
	struct gw_map known;		 /* by name */
	struct known *next;		 /* the lowest that can be published, */
	struct preset_folder folder;	 /* as it was seen */
	uint64_t review_ns;		 /* when those that are published are looked at again */
	int reviews, refused;		 /* refused: the last such error */
	int fits, said_unfit;		 /* fits: one of the folders was published, now or earlier */
	struct partial partial;
	struct gw_diag said;
	int inotify; /* negative if there is none */
};

/* What is in a->why, unless it was the last thing said. */
static void say(struct watch *w)
{
	if (strcmp(w->said.text, w->a->why.text))
		(void)fprintf(stderr, "godwit seed watch: %s\n", w->a->why.text);
	w->said = w->a->why;
	w->a->why.text[0] = 0;
}

/* --- where the run is --- */

static int is_text(struct gw_text t, const char *s)
{
	return t.n == strlen(s) && !memcmp(t.p, s, t.n);
}

static int take_adapter(struct watch *w, const struct gw_m_ctl_seed_state *s)
{
	w->newest = NONE;
	for (size_t i = 0; w->has_run && i < s->listed.n; i++)
		if (is_text(s->listed.v[i].name, w->how.adapter.p))
			w->newest = s->listed.v[i].version;
	if (w->was_listed && w->newest == NONE)
		return gw_diag_set(&w->a->why, GW_EWRONGRUN, "the adapter was withdrawn; no longer watching %s",
				   w->a->pos[0]);
	w->was_listed = w->newest != NONE;
	return 0;
}

static int take_state(struct watch *w, const struct gw_m_ctl_seed_state *s)
{
	const char *name = arg_value(w->a, "run-name");

	if (w->has_run && !is_text(s->run_name, w->run_name))
		return gw_diag_set(&w->a->why, GW_EWRONGRUN,
				   "another run of the policy has begun; no longer watching %s", w->a->pos[0]);
	w->newest = name && name[0] && !is_text(s->run_name, name) ? NONE : s->newest;
	w->is_rolled_back = w->newest != NONE && s->abandoned;
	if (w->is_rolled_back)
		w->newest = s->abandoned;
	w->has_run = w->newest != NONE;
	(void)snprintf(w->run_name, sizeof w->run_name, "%.*s", (int)s->run_name.n, s->run_name.n ? s->run_name.p : "");
	return w->how.adapter.n ? take_adapter(w, s) : 0;
}

static int ask(struct watch *w)
{
	struct control c;
	struct gw_msg r;
	/* If no daemon has answered yet, a host of `godwit up` may have been started since. */
	int err = w->has_answered ? 0 : default_run(w->a);

	if (!err)
		err = control_open(&c, arg_value(w->a, "run"), &w->a->why);
	if (err)
		return err;
	w->has_answered = 1;
	err = seed_state(w->a, &c, &r);
	if (!err)
		err = take_state(w, &r.u.ctl_seed_state);
	control_close(&c);
	return err;
}

/* --- waiting --- */

/* Polling finds whatever this misses, so a failure only costs time. */
static int notice_changes(const struct watch *w, const char *dir)
{
	GW_FS_WAIT(dir);

	return inotify_add_watch(w->inotify, dir, IN_ONLYDIR | IN_CREATE | IN_MOVED_TO | IN_CLOSE_WRITE);
}

static void stop_noticing(const struct watch *w, struct known *k)
{
	if (k->watched > 0)
		(void)inotify_rm_watch(w->inotify, k->watched);
	k->watched = 0;
}

/* Other events are ignored, because a look just after the last shard is closed could find a half-written index. */
static int is_news(const struct watch *w, const struct inotify_event *e)
{
	uint64_t number;

	if (!e->len)
		return (e->mask & IN_Q_OVERFLOW) != 0;
	if (preset_number(&w->preset, e->name, &number))
		return e->mask & IN_MOVED_TO || !w->preset.renamed;
	return !(e->mask & IN_CREATE) && preset_is_sign(&w->preset, e->name);
}

static int read_news(const struct watch *w)
{
	_Alignas(struct inotify_event) char events[4096];
	ssize_t n = read(w->inotify, events, sizeof events);
	int news = 0;

	for (ssize_t at = 0; at < n;) {
		const struct inotify_event *e = (const void *)(events + at);

		news |= is_news(w, e);
		at += (ssize_t)(sizeof *e + e->len);
	}
	return news;
}

/* A run's first version also supplies the other files, which may follow the marker, so only the poll finds it. */
static void wait_for_news(const struct watch *w)
{
	struct pollfd p = {w->has_run ? w->inotify : -1, POLLIN, 0};
	uint64_t began = gw_clock_mono_ns(), waited = 0;

	while (poll(&p, 1, (int)gw_min_u64((w->every_ns - waited) / 1000000 + 1, INT_MAX)) > 0 && !read_news(w) &&
	       (waited = gw_clock_mono_ns() - began) < w->every_ns)
		continue;
}

/* --- which folder is next --- */

static struct known *know(struct watch *w, const char *name, uint64_t version)
{
	struct known *k = gw_map_get(&w->known, name, strlen(name));

	if (k || !(k = calloc(1, sizeof *k)))
		return k;
	(void)snprintf(k->name, sizeof k->name, "%s", name);
	k->version = version;
	if (!gw_map_put(&w->known, k->name, strlen(k->name), k, NULL))
		return k;
	free(k);
	return NULL;
}

static struct gw_m_ctl_publish step_of(const struct watch *w, const struct known *k)
{
	struct gw_m_ctl_publish how = w->how;

	how.step = seed_text(k->name);
	how.job = seed_text(w->job);
	how.version = k->version;
	return how;
}

/* A directory that the daemon cannot read is treated as new, so that publishing it reports the cause. */
static int recognise(struct watch *w, struct known *k, const struct preset_folder *f)
{
	const struct gw_m_ctl_publish how = step_of(w, k);
	int err;

	if (!w->has_run || (k->match_stamp == f->stamp && (k->version <= w->newest || k->match_newest == w->newest)))
		return 0;
	err = seed_recognise(w->a, f->path, &how, &k->match);
	if (err == GW_EUNREACH || err == GW_EAGAIN)
		return err;
	w->a->why.text[0] = 0;
	k->match_stamp = f->stamp;
	k->match_newest = w->newest;
	return 0;
}

static void say_if_incomplete(const struct watch *w, struct known *k, const struct preset_folder *f)
{
	if (f->complete || k->incomplete)
		return;
	(void)fprintf(stderr,
		      "godwit seed watch: %s is not complete yet; waiting for a file %s or .complete that is newer than "
		      "its weights\n",
		      k->name, w->preset.tracker ? w->preset.tracker : w->preset.markers[0]);
	k->incomplete = 1;
}

static void say_not_remembered(const struct known *k, const char *what)
{
	(void)fprintf(stderr,
		      "godwit seed watch: %s %s, but the daemon does not remember publishing it from there; if the trainer has "
		      "resumed, run `godwit seed publish DIR --export --version %llu --rewind` on it\n",
		      k->name, what, (unsigned long long)k->version);
}

/* Another program may have published the newest step, or the daemon crashed before it remembered it. */
static int needs_comparing(const struct watch *w, const struct known *k)
{
	return k->match == GW_SOURCE_UNKNOWN && k->version == w->newest && !k->was_compared && !w->how.adapter.n &&
	       !w->is_rolled_back && !(arg_flag(w->a, "base") && k->version == w->base_version);
}

/* After a rollback, a deterministic trainer that has gone back too writes the same weights again. */
static int is_rewritten(const struct watch *w, const struct known *k)
{
	return k->match == GW_SOURCE_OTHER_WEIGHTS || (k->match == GW_SOURCE_REPEATED && w->is_rolled_back);
}

/* Looks at a step that the run has passed. If it has other weights now, the trainer has resumed from an earlier one. */
static int review(struct watch *w, struct known *k)
{
	const uint64_t old_stamp = k->match_stamp;
	struct preset_folder f;
	int err;

	preset_look(&w->preset, w->a->fs, w->a->pos[0], k->name, &f);
	if (f.written_ns)
		say_if_incomplete(w, k, &f);
	if (!f.complete || !f.written_ns)
		return 0;
	w->fits = 1;
	err = recognise(w, k, &f);
	if (!err && k->match == GW_SOURCE_UNKNOWN && w->has_caught_up && old_stamp != f.stamp)
		say_not_remembered(k, "has changed");
	/* One that was refused must not take the run back after later steps have been published. */
	if (!err && (needs_comparing(w, k) ||
		     (is_rewritten(w, k) &&
		      (f.stamp != k->stamp || (k->publications == w->publications && gw_clock_mono_ns() >= k->retry_ns))))) {
		w->next = k;
		w->folder = f;
	}
	return err;
}

static int is_abandoned(struct watch *w, struct known *k, const struct preset_folder *f)
{
	const int abandoned = k->version >= w->replays_below &&
			      (k->match == GW_SOURCE_SAME || (k->match == GW_SOURCE_UNKNOWN && k->held_stamp == f->stamp));

	if (abandoned && !k->abandoned) {
		(void)fprintf(stderr, "godwit seed watch: %s is left from before the trainer resumed; waiting until it is "
				      "written again or removed\n", k->name);
		if (k->match == GW_SOURCE_SAME)
			w->abandoned = gw_min_u64(w->abandoned, k->version);
	}
	w->fits |= abandoned;
	k->abandoned = abandoned;
	return abandoned;
}

static int consider(struct watch *w, struct known *k)
{
	struct preset_folder f;
	int err;

	preset_look(&w->preset, w->a->fs, w->a->pos[0], k->name, &f);
	if (!f.complete && k->watched <= 0 && (k->watched = notice_changes(w, f.path)) > 0)
		preset_look(&w->preset, w->a->fs, w->a->pos[0], k->name, &f); /* It may have been completed just now. */
	say_if_incomplete(w, k, &f);
	err = f.complete ? recognise(w, k, &f) : 0;
	if (!err && f.complete && !is_abandoned(w, k, &f) &&
	    (f.stamp != k->stamp || w->newest != k->newest || gw_clock_mono_ns() >= k->retry_ns)) {
		w->next = k;
		w->folder = f;
	}
	return err;
}

static int look_at(void *ctx, const char *name)
{
	struct watch *w = ctx;
	struct known *k;
	uint64_t number;

	if (!preset_number(&w->preset, name, &number))
		return 0;
	k = know(w, name, number + w->offset);
	if (!k)
		return GW_ENOMEM;
	if (w->next && k->version >= w->next->version)
		return 0;
	if (w->newest == NONE || k->version > w->newest)
		return consider(w, k);
	stop_noticing(w, k);
	return w->reviews ? review(w, k) : 0;
}

/* The trainer may have written further steps before it went back, which were never published. */
static int hold_if_later(void *ctx, const char *name)
{
	struct watch *w = ctx;
	struct known *k = gw_map_get(&w->known, name, strlen(name));
	struct preset_folder f;

	if (k && k->version > w->abandoned) {
		preset_look(&w->preset, w->a->fs, w->a->pos[0], name, &f);
		k->held_stamp = f.stamp;
	}
	return 0;
}

static int list_steps(struct watch *w)
{
	int err = gw_fs_list(w->a->fs, w->a->pos[0], look_at, w);

	if (err || w->abandoned == NONE)
		return err;
	err = gw_fs_list(w->a->fs, w->a->pos[0], hold_if_later, w);
	w->abandoned = NONE;
	w->next = NULL;
	return err ? err : list_steps(w);
}

static int find_next(struct watch *w)
{
	const uint64_t began_ns = gw_clock_mono_ns();
	const char *top = w->a->pos[0];
	int err;

	(void)notice_changes(w, top);
	w->next = NULL;
	w->reviews = began_ns >= w->review_ns;
	err = list_steps(w);
	if (w->reviews)
		w->review_ns = began_ns + gw_min_u64(REVIEW_SHARE * (gw_clock_mono_ns() - began_ns), RETRY_NS);
	w->reviews = 1;
	if (!err && w->next) /* an earlier one may have been finished, or written again, between the looks at the two */
		err = list_steps(w);
	w->has_caught_up |= !err && !w->next;
	if (!err && !w->next)
		w->replays_below = 0;
	return err ? gw_diag_set(&w->a->why, err == GW_ENOENT && !arg_flag(w->a, "once") ? GW_EAGAIN : err, "%s: %s",
				 top, gw_err_text(err))
		   : 0;
}

/* --- publishing --- */

/* A repeat never rewinds the run. Adapters are not repeated, because the daemon refuses that once their base has advanced. */
static void remember_partial(struct watch *w, const char *path, struct gw_m_ctl_publish how)
{
	if (how.adapter.n || arg_flag(w->a, "once"))
		return;
	how.rewind = 0;
	w->partial = (struct partial){.how = how, .pause_ns = REPEAT_FIRST_NS, .failed_ns = gw_clock_mono_ns()};
	(void)snprintf(w->partial.path, sizeof w->partial.path, "%s", path);
}

/* A trainer that waits for a precision's islands writes no further step, so only a repeat can bring that one up to date. */
static void repeat_partial(struct watch *w)
{
	struct partial *p = &w->partial;

	if (!p->path[0] || p->how.version != w->newest || w->is_rolled_back ||
	    gw_clock_mono_ns() < p->failed_ns + p->pause_ns)
		return;
	if (seed_publish(w->a, p->path, &p->how))
		say(w);
	else
		p->path[0] = 0;
	(void)fflush(stdout);
	p->pause_ns = gw_min_u64(2 * p->pause_ns, REPEAT_MAX_NS);
	p->failed_ns = gw_clock_mono_ns();
}

static int publish(struct watch *w, const char *path, uint64_t version, struct gw_m_ctl_publish how)
{
	int err;

	how.has_version = how.is_export = 1;
	how.version = version;
	err = seed_publish(w->a, path, &how);
	(void)fflush(stdout);
	if (!err)
		w->partial.path[0] = 0;
	if (err == GW_EPARTLY) { /* the mesh has it */
		remember_partial(w, path, how);
		w->refused = err;
		say(w);
		err = 0;
	}
	if (!err) {
		w->publications++;
		w->said.text[0] = 0;
	}
	return err;
}

static int publish_base(struct watch *w, int rewinds)
{
	return publish(w, arg_value(w->a, "base"), w->base_version, (struct gw_m_ctl_publish){.rewind = (uint8_t)rewinds});
}

static int count_kept_step(void *ctx, const char *name)
{
	struct watch *w = ctx;
	const struct known *k = gw_map_get(&w->known, name, strlen(name));

	w->kept_steps += k && k->version > w->base_version && k->version < w->next->version && k->match == GW_SOURCE_SAME;
	return 0;
}

/* Whether all steps between --base and the next one are still there. */
static int can_replay(struct watch *w)
{
	w->kept_steps = 0;
	return arg_flag(w->a, "base") && !gw_fs_list(w->a->fs, w->a->pos[0], count_kept_step, w) &&
	       w->next->version == w->base_version + w->kept_steps + 1;
}

/* A folder that is refused does not hold up the later ones, unless a later job has taken over. */
static int publish_next(struct watch *w)
{
	struct known *k = w->next;
	struct gw_m_ctl_publish how = step_of(w, k);
	const int compares = needs_comparing(w, k); /* Without a rewind, only the same content is accepted. */
	int err;

	how.rewind = w->newest != NONE && k->version <= w->newest && !compares;
	err = publish(w, w->folder.path, k->version, how);
	if (compares && err && err != GW_EAGAIN && err != GW_EUNREACH && err != GW_EWRONGRUN) {
		say_not_remembered(k, "differs from the newest version");
		w->a->why.text[0] = 0;
		k->was_compared = 1;
		return 0;
	}
	/* A resumed job begins with a delta against a version that the daemon may have stored no longer. */
	if (err == GW_EBASE && how.rewind && !how.adapter.n && can_replay(w)) {
		w->replays_below = k->version;
		w->a->why.text[0] = 0;
		return publish_base(w, 1);
	}
	if (!err) {
		k->match = GW_SOURCE_SAME;
		k->match_stamp = w->folder.stamp;
		k->match_newest = NONE;
		k->incomplete = 0;
	}
	w->fits |= !err;
	if (!err || err == GW_EAGAIN || err == GW_EUNREACH || err == GW_EWRONGRUN)
		return err;
	k->stamp = w->folder.stamp;
	k->newest = w->newest;
	k->publications = w->publications;
	k->retry_ns = arg_flag(w->a, "once") ? NONE : gw_clock_mono_ns() + RETRY_NS;
	w->refused = gw_diag_wrap(&w->a->why, err, "cannot publish %s", k->name);
	say(w);
	return 0;
}

/* The run must have begun with --base, unless that directory is gone. */
static int join_run(struct watch *w)
{
	enum gw_source_match match;
	int err = 0;

	if (w->has_joined || !w->has_run || w->publications)
		return 0;
	if (arg_flag(w->a, "base"))
		err = seed_recognise(w->a, arg_value(w->a, "base"), &(struct gw_m_ctl_publish){0}, &match);
	if (err == GW_ENOENT)
		say(w);
	else if (err)
		return err;
	w->has_joined = 1;
	if (w->newest != NONE)
		(void)fprintf(stderr, "godwit seed watch: continuing the run '%s' at version %llu\n", w->run_name,
			      (unsigned long long)w->newest);
	return 0;
}

/* All that can be published now. */
static int catch_up(struct watch *w)
{
	int err;

	while (!(err = ask(w)) && !(err = join_run(w))) {
		if (!w->has_run && arg_flag(w->a, "base"))
			err = publish_base(w, 0);
		else if ((err = find_next(w)) || !w->next)
			break;
		else
			err = publish_next(w);
		if (err)
			break;
	}
	return err;
}

/* One incomplete folder is how every run begins, so a watcher that stays waits for a second one before it complains. */
static void say_if_nothing_fits(struct watch *w)
{
	size_t found = gw_map_count(&w->known);
	int err;

	if (w->fits || w->said_unfit || found < (w->refused || arg_flag(w->a, "once") ? 1u : 2u))
		return;
	err = gw_diag_set(&w->a->why, GW_ENOTREADY, "found %zu version%s in %s, but could publish none; %s", found,
			  found == 1 ? "" : "s", w->a->pos[0],
			  w->preset.advice ? w->preset.advice : "check that --preset fits the trainer");
	say(w);
	w->said_unfit = 1;
	if (!w->refused)
		w->refused = err;
}

static int follow(struct watch *w)
{
	for (unsigned deaths = 0;;) {
		int err = catch_up(w);

		if (arg_flag(w->a, "once") &&
		    control_await_restart(arg_value(w->a, "run"), err, &deaths, SEED_RESTART_MS, &w->a->why))
			continue;
		if (!err) {
			say_if_nothing_fits(w);
			repeat_partial(w);
		}
		if (arg_flag(w->a, "once") ? err != GW_EAGAIN : err && !gw_err_retryable(err))
			return err;
		if (err)
			say(w);
		wait_for_news(w);
	}
}

static int options(struct watch *w, struct args *a)
{
	const struct preset *p = arg_flag(a, "preset") ? preset_find(arg_value(a, "preset")) : NULL;

	if (!p)
		return gw_diag_set(&a->why, GW_EINVAL, "give --preset with one of " PRESET_NAMES);
	if (arg_flag(a, "mirror") && gw_s3_is_url(arg_value(a, "mirror")))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "with --mirror s3://, a slow bucket would hold up the next version; set publish.mirror "
				   "instead, which is written in the background");
	w->preset = *p;
	w->preset.renamed = arg_flag(a, "renamed");
	if (arg_flag(a, "adapter") && p->adapter_inside[0])
		memcpy(w->preset.inside, p->adapter_inside, sizeof w->preset.inside);
	if (arg_flag(a, "prefix"))
		w->preset.prefix = arg_value(a, "prefix");
	if (arg_duration(a, "settle", &w->preset.settle_ns) || arg_duration(a, "every", &w->every_ns) ||
	    arg_u64(a, "offset", 0, INT64_MAX / 2, &w->offset) ||
	    arg_u64(a, "base-version", 0, INT64_MAX, &w->base_version))
		return GW_EINVAL;
	return seed_adapter(a, &w->how);
}

struct observer {
	struct args *a;
	struct gw_periodic thread;
	int has_asked;
};

/* When the directory hangs, the daemon is asked to look at it too. It then waits as well, and health names the mount. */
static void observe_directory(void *ctx)
{
	struct observer *o = ctx;
	struct gw_msg ask = {.type = GW_MSG_ctl_recognise};
	const char *top = o->a->pos[0];
	char cwd[PATH_MAX], *path;
	struct gw_diag ignored = {""};
	struct control c;

	gw_fs_waits_observe();
	o->has_asked &= gw_fs_waits_stalled() != 0;
	if (o->has_asked || !gw_fs_waits_stalled() || control_open(&c, arg_value(o->a, "run"), &ignored))
		return;
	path = top[0] != '/' && getcwd(cwd, sizeof cwd) ? gw_path_join(cwd, top) : NULL;
	ask.u.ctl_recognise.policy = seed_text(arg_value(o->a, "policy"));
	ask.u.ctl_recognise.path = seed_text(path ? path : top);
	o->has_asked = !control_send(&c, &ask, &ignored);
	control_close(&c);
	free(path);
}

static int run(struct args *a)
{
	struct observer observer = {.a = a};
	struct watch w = {.a = a, .every_ns = SECOND / 4, .abandoned = NONE};
	int err = options(&w, a);

	if (!err && checkpoint_option(a, "base")) /* A run that has begun goes on without it. */
		say(&w);
	(void)snprintf(w.job, sizeof w.job, "%llx", (unsigned long long)gw_fs_nonce(a->fs));
	gw_map_init(&w.known, gw_fs_nonce(a->fs));
	w.inotify = arg_flag(a, "once") ? -1 : inotify_init1(IN_CLOEXEC | IN_NONBLOCK);
	gw_fs_waits_enable(a->pos[0]);
	if (!err)
		err = gw_periodic_start(&observer.thread, "gw-fs-observer", GW_FS_WAITS_TICK_MS, observe_directory, &observer);
	if (!err)
		err = follow(&w);
	gw_periodic_stop(&observer.thread);
	if (w.inotify >= 0)
		close(w.inotify);
	gw_map_free(&w.known, free);
	if (!err && w.refused)
		a->exit_code = w.publications && w.refused != GW_ENOTREADY ? 8 : gw_err_exit_code(w.refused);
	return err;
}

static const struct opt opts[] = {
	{"preset", "NAME", PRESET_NAMES " (the framework that writes DIR; required)"},
	{"base", "DIR",
	 "checkpoint that the engines loaded; it is published first, or must be what the run began with"},
	{"base-version", "N", "version number of the --base checkpoint (default: 0)"},
	{"run-name", "NAME", "run name; a different name starts a new run"},
	{"offset", "N",
	 "add N to each directory's number to get its version"},
	{"prefix", "TEXT", "text before the number in a directory's name (default: set by the preset)"},
	{"renamed", NULL, "treat a directory as complete as soon as it has its final name"},
	{"settle", "TIME", "treat a directory without a completion marker as complete if its weights are unchanged for TIME"},
	{"every", "TIME", "polling interval, for changes that the file system does not report (default: 250ms)"},
	{"once", NULL, "publish the finished versions, then exit (with code 8 if only some were published, and 5 if none is finished)"},
	SEED_OPTION_KEEP,
	SEED_OPTION_POLICY,
	SEED_OPTION_ADAPTER,
	SEED_OPTION_BASES,
	{"mirror", "DIR", "also write each version to this mirror directory; see `godwit help mirror`"},
	{"json", NULL, "print one JSON document for each version"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_seed_watch = {
	"seed watch", "DIR",
	"watch a directory and publish each version that a training framework writes there", 1, 1, opts, run,
};
