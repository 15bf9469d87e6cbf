#include "tools/cli/host/attempt.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "export/startup_roles.h"
#include "io/os/clock.h"

/* A daemon repeats the notice of an engine for ten seconds after that engine has gone. */
#define OLD_NOTICE_NS (12 * SECOND_NS)
/* The daemon may hear of a detachment this long after the worker's end was seen. */
#define NOTICED_NS (5 * SECOND_NS)
/* An engine that is known to be broken is restarted if no repair has been under way for this long. */
#define REPAIR_NS (60 * SECOND_NS)

/* --- The files that it was started with --- */

int attempt_has_wrong_base(const struct supervisor *v, const struct attempt *t)
{
	const struct base_status *base = &v->now.base;

	return t->base[0] && !t->has_attached && base->is_reported && !base->is_checking &&
	       strcmp(base->path, t->base) != 0;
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

void attempt_note_start(const struct supervisor *v, struct attempt *t, const char *checkpoint)
{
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

/* Only a model of text has an end token. Without its tokenizer vLLM would start, and answer with empty text. */
int attempt_check_tokenizer(const struct supervisor *v, const struct attempt *t)
{
	static const char *const own[] = {"--tokenizer", "--tokenizer-path", "--skip-tokenizer-init"};
	int is_for_text = 0;

	for (size_t i = 0; i < sizeof own / sizeof *own; i++)
		if (engine_option(&v->s->engine, own[i]))
			return 0;
	for (size_t i = 0; i < t->files.count; i++) {
		if (gw_startup_is_vocabulary(t->files.settings[i].file))
			return 0;
		is_for_text |= strstr(t->files.settings[i].key, "eos_token_id") != NULL;
	}
	if (!is_for_text)
		return 0;
	return gw_diag_set(
		&v->s->a->why, GW_EBASE,
		"the published version has no tokenizer; publish it again with the tokenizer's files, or give "
		"the engine --tokenizer (--tokenizer-path for SGLang) or --skip-tokenizer-init");
}

void attempt_compare_files(const struct supervisor *v, struct attempt *t)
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

/* --- Its health --- */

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
	return now->has_error && now->notice == GW_ENGINE_NOTICE_NO_MEMORY ? now->cause : NULL;
}

void attempt_follow_processes(const struct supervisor *v, struct attempt *t, uint64_t now_ns)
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

void attempt_judge(const struct supervisor *v, struct attempt *t)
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
	attempt_compare_files(v, t);
	/* The daemon closes the gate when the requests that need the old version have ended. */
	t->is_planned = t->changed[0] && (!t->announced || (now->has_answered && !now->gate_is_ready));
	if (t->is_planned)
		(void)snprintf(t->reason, sizeof t->reason, "the new version has another %s", t->changed);
	else if ((t->is_planned = attempt_has_wrong_base(v, t)))
		(void)snprintf(t->reason, sizeof t->reason, "it was started from a directory that is not the base");
	/* The daemon poisons an engine that needs other files, and may still be writing their directory. */
	else if (now->stopped[0] && !now->is_poisoned && now_ns - t->began_ns > OLD_NOTICE_NS) {
		(void)snprintf(t->reason, sizeof t->reason, "%s", now->stopped);
		t->notice = now->notice;
		/* An engine that cannot reload safely takes each version by a restart. */
		t->is_planned = now->notice == GW_ENGINE_NOTICE_CANNOT_LOAD && strcmp(t->compared, t->loaded) != 0;
	} else if (now->has_answered)
		judge_health(v, t, now_ns);
}
