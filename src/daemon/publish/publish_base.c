#include "daemon/publish/publish_base.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <xxhash.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/publish/divergence.h"
#include "export/tokens.h"
#include "io/os/process/resources.h"

enum { CHANGES_BESIDE_A_FILE = 64 << 20 }; /* bytes of memory, where the model itself does not fit */

/* These are enough to tell a trainer's save of the served model from a checkpoint of a sibling. */
static const char *const config_files[] = {"config.json", "tokenizer_config.json", "chat_template.jinja", NULL};

static void free_memory(struct gw_base *b)
{
	if (b->memory.p)
		close(b->fd);
	(void)gw_shm_unmap(&b->memory);
	b->in_file = 0;
}

void gw_base_empty(struct gw_base *b)
{
	if (b->image)
		gw_image_empty(b->image, 0);
	free_memory(b);
}

void gw_base_drop(struct gw_base *b)
{
	gw_image_free(b->image);
	gw_checkpoint_close(b->source);
	gw_startup_free(&b->settings);
	free_memory(b);
	*b = (struct gw_base){0};
}

/* The trainer needs memory too, and the kernel would end some process instead of refusing. */
static int fits_in_memory(const struct gw_image *im)
{
	const struct gw_resources r = gw_resources_read("");
	const uint64_t wanted = gw_image_wanted_bytes(im);

	return gw_image_resident_bytes(im) + wanted <= r.memory / 2 && wanted <= r.available / 4 * 3;
}

struct loading {
	struct gw_base *base;
	const struct gw_workspace *ws;
	int in_file;
	struct gw_diag *why;
};

static int make_memory(struct gw_base *b, const struct loading *l)
{
	char *path = gw_path_join(l->ws->dir, GW_ASSEMBLY_SCRATCH "base");
	uint64_t bytes = gw_image_bytes(b->image);
	int err;

	gw_meter_begin_run(l->ws->meter, GW_ACTIVITY_ALLOCATING, bytes);
	b->in_file = l->in_file || !fits_in_memory(b->image);
	b->is_sparse = !gw_image_wants_whole(b->image);
	b->id = gw_fs_nonce(l->ws->fs) | 1;
	if (b->in_file && !l->in_file)
		GW_LOG(base_in_file, "policy", l->ws->policy, "bytes", GW_LOG_U64(bytes), NULL);
	err = path ? gw_shm_lend(b->in_file ? path : NULL, bytes, b->is_sparse ? NULL : l->ws->pool, &b->memory, &b->fd)
		   : GW_ENOMEM;
	free(path);
	return err ? gw_diag_set(l->why, err, "cannot allocate %llu bytes for the base in %s: %s",
				 (unsigned long long)bytes, b->in_file ? l->ws->dir : "memory", gw_err_text(err))
		   : 0;
}

int gw_base_read_file(const struct gw_base *b, const struct gw_image_source *from, struct gw_other_file *f,
		      uint8_t **own, struct gw_diag *why)
{
	const int err = gw_fold_file(from->base, from->patches, from->count, f->name, own, &f->p, &f->bytes, why);

	if (err || gw_image_has_file(b->image, f->name, f->p, f->bytes))
		return err;
	return gw_diag_set(why, GW_EDIGEST, "%s is not as it was published", f->name);
}

static int read_config(struct gw_base *b, const struct gw_image_source *from, const char *name, struct gw_diag *why)
{
	struct gw_other_file f = {.name = name};
	uint8_t *own = NULL;
	int err;

	if (!gw_image_has_file(b->image, name, NULL, 0))
		return 0;
	err = gw_base_read_file(b, from, &f, &own, why);
	if (!err && !strcmp(name, "config.json"))
		b->config = gw_model_config_read(f.p, f.bytes);
	if (!err)
		err = gw_startup_put(&b->settings, name, f.p, f.bytes);
	free(own);
	return err;
}

static int fill_image(void *ctx, const struct gw_image_source *from)
{
	const struct loading *l = ctx;
	struct gw_base *b = l->base;
	int err;

	if (b->memory.p && (gw_image_wants_whole(b->image) || (!b->in_file && !fits_in_memory(b->image)))) {
		gw_image_empty(b->image, 1);
		free_memory(b);
	}
	err = b->memory.p ? 0 : make_memory(b, l);
	if (!err) {
		gw_meter_begin_run(l->ws->meter, GW_ACTIVITY_LOADING_BASE, gw_image_wanted_bytes(b->image));
		err = gw_image_fill(b->image, from, b->memory.p, l->ws->pool, l->why);
	}
	if (!err && gw_shm_check(&b->memory)) /* A sparse file could not get its blocks. */
		err = GW_ENOSPACE;
	return err;
}

static int read_image(void *ctx, const struct gw_image_source *from)
{
	const struct loading *l = ctx;
	struct gw_base *b = l->base;
	int err;

	gw_base_drop(b);
	b->id = gw_fs_nonce(l->ws->fs) | 1;
	err = gw_image_new(&b->image, from, "the base");
	for (const char *const *name = config_files; !err && *name; name++)
		err = read_config(b, from, *name, l->why);
	if (!err && from->base) {
		gw_image_want_all(b->image, 0);
		err = fill_image(ctx, from);
	}
	if (err)
		gw_base_drop(b);
	return err;
}

static int read_chain(struct loading l, const struct gw_chain *chain,
		      int (*read)(void *ctx, const struct gw_image_source *from))
{
	const struct gw_workspace *ws = l.ws;
	struct gw_diag *why = l.why;
	const int err = gw_chain_read(chain, ws, read, &l, why);

	if (err)
		gw_base_empty(l.base);
	if (!err)
		l.base->manifest = chain->last;
	else if (err == GW_EACCESS || gw_err_whose(err) == GW_WHOSE_HOST)
		(void)gw_diag_wrap(why, err, "cannot load version %llu into %s", (unsigned long long)chain->version,
				   ws->dir);
	else
		(void)gw_diag_wrap(why, err,
				   "this host's copy of version %llu is damaged; publish the next version in full "
				   "and in the served format (`godwit project` converts master weights), "
				   "with `godwit seed publish DIR --anchor`",
				   (unsigned long long)chain->version);
	return err;
}

static int open_base(struct loading l, const struct gw_chain *chain)
{
	const struct gw_base *b = l.base;

	if (b->image && gw_digest_equal(&b->manifest, &chain->last) && !gw_shm_check(&b->memory) &&
	    !gw_image_is_damaged(b->image))
		return 0;
	return read_chain(l, chain, read_image);
}

static int fill_base(struct loading l, const struct gw_chain *chain)
{
	return gw_image_wanted_bytes(l.base->image) ? read_chain(l, chain, fill_image) : 0;
}

/* Ranks map the memory of a whole image even if its tensors are all empty. */
int gw_base_load(struct gw_base *b, const struct gw_workspace *ws, const struct gw_chain *chain, int in_file,
		 struct gw_diag *why)
{
	const struct loading l = {b, ws, in_file, why};
	const int err = open_base(l, chain);

	if (err)
		return err;
	gw_image_want_all(b->image, 0);
	return b->memory.p ? fill_base(l, chain) : read_chain(l, chain, fill_image);
}

int gw_base_open(struct gw_base *b, const struct gw_workspace *ws, const struct gw_chain *chain, struct gw_diag *why)
{
	return open_base((struct loading){.base = b, .ws = ws, .why = why}, chain);
}

int gw_publish_job_open_base(struct gw_publish_job *j)
{
	return gw_base_open(j->resident, &j->ws, &j->chain, &j->result.why);
}

int gw_publish_job_fill_base(struct gw_publish_job *j)
{
	return fill_base((struct loading){j->resident, &j->ws, j->base_in_file, &j->result.why}, &j->chain);
}

int gw_publish_job_load_base(struct gw_publish_job *j)
{
	return gw_base_load(j->resident, &j->ws, &j->chain, j->base_in_file, &j->result.why);
}

int gw_base_diff_unloaded(struct gw_publish_job *j, const struct gw_checkpoint *c, struct gw_diff_options opt,
			  const char *path, struct gw_diff_report *report, struct gw_diag *why)
{
	const struct gw_base *b = j->resident;
	const struct gw_image_source *from;
	struct gw_chain_reader *r;
	int err = gw_base_open(j->resident, &j->ws, &j->chain, why);

	if (!err &&
	    (gw_image_is_whole(b->image) || !gw_checkpoint_same_tensors(c, gw_image_checkpoint(b->image), j->ws.pool)))
		err = GW_EUNSUP;
	if (!err)
		err = gw_chain_open(&r, &j->chain, &j->ws, why);
	if (err)
		return err;
	from = gw_chain_source(r);
	opt.watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0);
	gw_divergence_observe(j->divergence, 0, &opt);
	return gw_chain_close(r,
			      gw_fold_to(c, from->patches, from->count, j->ws.fs, j->ws.pool, &opt, path, report, why));
}

void gw_base_take(struct gw_base *b, struct gw_publish_job *j, const struct gw_checkpoint *c)
{
	struct loading l = {b, &j->ws, j->base_in_file, &(struct gw_diag){""}};

	if (j->expects_ranks || read_image(&l, &(struct gw_image_source){.base = c}) ||
	    gw_checkpoint_check_unwritten(c, NULL))
		gw_base_drop(b);
}

struct gw_startup gw_base_settings_of(const struct gw_checkpoint *c)
{
	struct gw_startup s = {0};

	for (const char *const *name = config_files; *name; name++) {
		const struct gw_other_file *f = gw_checkpoint_find_other(c, *name);

		if (f)
			(void)gw_startup_put(&s, f->name, f->p,
					     f->bytes); /* Without memory, fewer settings are compared. */
	}
	return s;
}

void gw_base_take_config(struct gw_base *b, const struct gw_checkpoint *c)
{
	b->config = gw_model_config_of(c);
	gw_startup_free(&b->settings);
	b->settings = gw_base_settings_of(c);
	b->fitting_tokenizer = 0;
}

struct token_comparison {
	const struct gw_base *base;
	struct gw_token_files saved;
	const char *difference;
};

static int compare_tokens(void *ctx, const struct gw_image_source *from)
{
	struct token_comparison *t = ctx;
	struct gw_token_files served = {0};
	uint8_t *own[GW_TOKENS_FILES] = {0};
	int err = 0;

	for (size_t i = 0; !err && i < GW_TOKENS_FILES; i++) {
		served.files[i].name = gw_token_file_names[i];
		if (gw_image_has_file(t->base->image, served.files[i].name, NULL, 0))
			err = gw_base_read_file(t->base, from, &served.files[i], &own[i], &(struct gw_diag){""});
	}
	if (!err)
		err = gw_tokens_contradiction(&t->saved, &served, &t->difference);
	for (size_t i = 0; i < GW_TOKENS_FILES; i++)
		free(own[i]);
	return err;
}

/* A tokenizer has megabytes, so each is parsed only once. A damaged store must not refuse the step that repairs it. */
static const char *find_other_tokens(struct gw_base *b, struct gw_publish_job *j, const struct gw_checkpoint *c)
{
	struct token_comparison t = {.base = b};
	uint64_t hash = 0;
	int has_other_file = 0;

	for (size_t i = 0; i < GW_TOKENS_FILES; i++) {
		const struct gw_other_file *f = gw_checkpoint_find_other(c, gw_token_file_names[i]);

		if (!f)
			continue;
		t.saved.files[i] = *f;
		hash = XXH3_64bits_withSeed(f->p, f->bytes, hash + i);
	}
	if (hash == b->fitting_tokenizer)
		return NULL;
	for (const struct gw_other_file *f = t.saved.files; f < t.saved.files + GW_TOKENS_FILES; f++)
		has_other_file |= f->name && !gw_image_has_file(b->image, f->name, f->p, f->bytes);
	if (has_other_file && gw_chain_read(&j->chain, &j->ws, compare_tokens, &t, &(struct gw_diag){""}))
		return NULL;
	if (!t.difference)
		b->fitting_tokenizer = hash;
	return t.difference;
}

int gw_base_check_export(struct gw_base *b, struct gw_publish_job *j, const struct gw_checkpoint *c)
{
	struct gw_startup saved = gw_base_settings_of(c);
	const char *name = gw_startup_contradiction(&saved, &b->settings);

	if (!name)
		name = find_other_tokens(b, j, c);
	if (name)
		(void)gw_diag_set(&j->result.why, GW_EBASE,
				  "%.200s has another %s than the run, whose files the engines would go on using. To "
				  "serve that model, choose a new run name, and begin with a checkpoint that has its "
				  "files. To resume, use the checkpoint that the run began with, and publish the "
				  "trainer's step with rewind=True",
				  j->source, name);
	gw_startup_free(&saved);
	return name ? GW_EBASE : 0;
}

int gw_base_assemble(struct gw_base *b, struct gw_publish_job *j, uint32_t ranks, const struct gw_checkpoint *files,
		     struct gw_assembly **out)
{
	const uint64_t memory_bytes =
		j->base_in_file || b->in_file ? CHANGES_BESIDE_A_FILE : gw_resources_read("").available / 4;
	struct gw_diff_options diff = {0};
	const struct gw_assembly_options opt = {.ranks = ranks,
						.diff = &diff,
						.files = files,
						.memory_bytes = memory_bytes,
						.fs = j->ws.fs,
						.dir = j->ws.dir,
						.pool = j->ws.pool,
						.watch = j->ws.meter ? &j->ws.meter->watch : NULL,
						.compact = j->compact};

	gw_divergence_observe(j->divergence, 0, &diff);
	return gw_assembly_new(out, b->image, &opt, &j->result.why);
}
