#include "tools/cli/host/start_files.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include "export/startup_roles.h"

void start_files_open(struct start_files *f, const struct serve *s)
{
	*f = (struct start_files){.s = s, .lock = -1, .load.run = s->cfg.host_run};
	(void)snprintf(f->current, sizeof f->current, "%s/checkpoints/%s/CURRENT", s->cfg.host_state,
		       s->cfg.serve_policy);
}

void start_files_close(struct start_files *f)
{
	start_files_unlock(f);
	first_load_close(&f->load);
	gw_startup_free(&f->files);
}

static bool is_missing(const char *path)
{
	return access(path, F_OK) && errno == ENOENT;
}

void start_files_unlock(struct start_files *f)
{
	if (f->lock >= 0) { /* A child may have inherited the descriptor. */
		(void)flock(f->lock, LOCK_UN);
		(void)close(f->lock);
	}
	f->lock = -1;
}

/* Returns whether `given` is there. The daemon then removes and changes no checkpoint until they are unlocked. */
static bool lock_checkpoints(struct start_files *f)
{
	char directory[PATH_MAX];

	start_files_unlock(f);
	(void)snprintf(directory, sizeof directory, "%.*s", (int)(strrchr(f->current, '/') - f->current), f->current);
	f->lock = open(directory, O_RDONLY | O_CLOEXEC);
	if ((f->lock >= 0 && flock(f->lock, LOCK_SH | LOCK_NB) && errno == EWOULDBLOCK) || is_missing(f->given)) {
		start_files_unlock(f);
		return false;
	}
	return true;
}

enum start_source start_files_find(struct start_files *f, const struct base_status *base, enum gw_stream_wish wish)
{
	const enum start_source source = first_load_ask(&f->load, wish);
	/* An engine loads the base while the daemon is still checking it. */
	const bool takes_base = access(f->current, F_OK) && base->path[0] && !base->disk_refusal[0];
	const char *directory = takes_base ? base->path : f->current;

	(void)snprintf(f->given, sizeof f->given, "%s", source == SOURCE_STREAM ? f->load.stream : directory);
	/* An engine that wants no stream need not wait for a daemon that is slow to answer. */
	if (source == SOURCE_DIRECTORY || (source == SOURCE_UNDECIDED && wish == GW_STREAM_WISH_DIRECTORY))
		return lock_checkpoints(f) ? SOURCE_DIRECTORY : SOURCE_UNDECIDED;
	return source;
}

static int read_directory(const struct start_files *f, const char *directory, struct gw_startup *out)
{
	struct gw_checkpoint *c;
	int err = gw_checkpoint_open_model(&c, f->s->a->fs, directory, NULL);

	if (err)
		return err;
	err = gw_startup_of(out, c);
	gw_checkpoint_close(c);
	return err;
}

/* Only a model of text has an end token. Without its tokenizer vLLM would start, and answer with empty text. */
static int check_tokenizer(const struct start_files *f)
{
	static const char *const own[] = {"--tokenizer", "--tokenizer-path", "--skip-tokenizer-init"};
	int is_for_text = 0;

	for (size_t i = 0; i < sizeof own / sizeof *own; i++)
		if (engine_option(&f->s->engine, own[i]))
			return 0;
	for (size_t i = 0; i < f->files.count; i++) {
		if (gw_startup_is_vocabulary(f->files.settings[i].file))
			return 0;
		is_for_text |= strstr(f->files.settings[i].key, "eos_token_id") != NULL;
	}
	if (!is_for_text)
		return 0;
	return gw_diag_set(
		&f->s->a->why, GW_EBASE,
		"the published version has no tokenizer; publish it again with the tokenizer's files, or give "
		"the engine --tokenizer (--tokenizer-path for SGLang) or --skip-tokenizer-init");
}

static void resolve(const char *path, char out[PATH_MAX])
{
	if (!realpath(path, out))
		out[0] = 0;
}

int start_files_read(struct start_files *f)
{
	gw_startup_free(&f->files);
	f->files = (struct gw_startup){};
	f->compared[0] = f->changed[0] = f->passed_over[0] = 0;
	resolve(f->given, f->loaded);
	if (f->load.stream[0]) {
		first_load_read_files(&f->load, f->s->a->fs, &f->files);
		resolve(f->current, f->passed_over);
	} else if (f->loaded[0] && !read_directory(f, f->loaded, &f->files)) { /* Else the engine says what is wrong. */
		memcpy(f->compared, f->loaded, sizeof f->compared);
	}
	return check_tokenizer(f);
}

static void compare_with_current(struct start_files *f, bool is_poisoned)
{
	const struct gw_startup_setting *difference;
	struct gw_startup files = {};
	char directory[PATH_MAX];

	if (!realpath(f->current, directory) || !strcmp(directory, f->compared))
		return;
	/* It is older than the stream, and says nothing about an engine that the daemon accepts. */
	if (!is_poisoned && (!strcmp(directory, f->passed_over) || first_load_is_newer(&f->load, f->current)))
		return;
	if (!read_directory(f, directory, &files)) {
		difference = files.count ? gw_startup_difference(&files, &f->files) : NULL;
		(void)snprintf(f->changed, sizeof f->changed, "%s", difference ? difference->file : "");
		memcpy(f->compared, directory, sizeof f->compared);
	}
	gw_startup_free(&files);
}

void start_files_look(struct start_files *f, const struct supervisor *m, const struct base_status *base, struct look *l)
{
	const bool is_base = !f->load.stream[0] && strcmp(f->given, f->current) != 0;
	const bool may_stream_again = supervisor_wish(m) != GW_STREAM_WISH_DIRECTORY;

	l->waits_for_shard = first_load_look(&f->load, may_stream_again && m->state >= SUPERVISOR_VERIFIED);
	l->has_stream_failed = f->load.ending[0] != 0;
	compare_with_current(f, l->daemon.is_poisoned);
	l->has_other_files = f->changed[0] != 0;
	l->has_current = !access(f->current, F_OK);
	l->has_current_moved = strcmp(f->compared, f->loaded) != 0;
	l->has_wrong_base = is_base && base->is_reported && !base->is_checking && strcmp(base->path, f->given) != 0;
	l->has_checkpoint_vanished = is_missing(f->given) || (f->loaded[0] && is_missing(f->loaded));
	/* The engine needs its checkpoint until its own workers have attached. Those of an earlier start may go first.
	 */
	if (l->daemon.is_attached)
		start_files_unlock(f);
	else if (f->lock < 0 && m->state < SUPERVISOR_SERVING && !f->load.stream[0])
		(void)lock_checkpoints(f);
}
