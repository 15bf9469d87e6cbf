/* Chooses the files of a checkpoint and maps them (proto/FOLDERS.md, "Which files are read"). */
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/num.h"
#include "base/publish.h"
#include "base/refusal.h"
#include "weights/checkpoint_inside.h"
#include "weights/listing.h"

#define SINGLE_NAME "model.safetensors"
#define ADAPTER_NAME "adapter_model.safetensors"

enum { FILES_MAX = GW_CHECKPOINT_SHARDS_MAX + GW_CHECKPOINT_OTHERS_MAX };

/* --- which files there are -------------------------------------------------------------------- */

static int add_file(void *ctx, const char *name)
{
	struct gw_checkpoint *c = ctx;

	if (c->file_count == FILES_MAX)
		return GW_ELIMIT;
	if (GW_ARRAY_ROOM(c->files, c->file_count, c->file_cap, 16))
		return GW_ENOMEM;
	memset(&c->files[c->file_count], 0, sizeof *c->files);
	c->files[c->file_count].name = strdup(name);
	if (!c->files[c->file_count].name)
		return GW_ENOMEM;
	c->files[c->file_count++].is_shard = gw_listing_is_shard(name);
	return 0;
}

void gw_checkpoint_free_file(struct gw_checkpoint *c, struct file *f)
{
	gw_safetensors_free(f->header);
	free(f->served);
	free(f->text);
	if (f->mapped)
		(void)gw_fs_unmap(c->fs, &f->map);
	free(f->name);
}

static struct file *find_file(const struct gw_checkpoint *c, const char *name)
{
	for (uint32_t i = 0; i < c->file_count; i++)
		if (!strcmp(c->files[i].name, name))
			return &c->files[i];
	return NULL;
}

/* --- mapping ---------------------------------------------------------------------------------- */

/* Whether the reader may leave the file out. */
static int is_optional(const struct gw_checkpoint *c, const struct file *f)
{
	return c->also && !c->is_file && !c->also(c->also_ctx, f->name);
}

static int map_file(struct gw_checkpoint *c, struct file *f, struct gw_diag *why)
{
	char *path = c->is_file ? strdup(c->path) : gw_path_join(c->path, f->name);
	struct gw_file *file = NULL;
	struct gw_stat st;
	int err = GW_ENOMEM;

	if (!path)
		goto err0;
	err = gw_fs_open(c->fs, path, GW_OPEN_READ, &file);
	if (err)
		goto err1;
	err = gw_fs_fstat(c->fs, file, &st);
	if (err)
		goto err2;
	if (st.type != GW_FILE_REGULAR) {
		err = gw_diag_set(why, GW_EINVAL, "%s is not a regular file", path);
		goto err2;
	}
	err = gw_fs_map(c->fs, file, &f->map);
	f->mapped = !err;
	f->st = st;
	if (!err && !f->is_shard && f->map.n > GW_OTHER_FILE_MAX)
		err = gw_diag_set(why, GW_ELIMIT,
				  "%s has %zu bytes, but files other than weights are limited to 64 MiB; move it out "
				  "of the checkpoint",
				  path, f->map.n);
	if (!err && (f->is_shard || is_optional(c, f) || !strcmp(f->name, GW_INDEX_NAME)))
		err = gw_refuse_pointer(why, GW_EMALFORMED, path, f->map.p, f->map.n);
err2:
	gw_fs_close(c->fs, file);
err1:
	if (err)
		(void)gw_diag_set(why, err, "cannot read %s: %s", path, gw_err_text(err));
	free(path);
err0:
	return err;
}

/* In a series, the first n bytes of the file become f->text. Returns 1 if the previous checkpoint had the same, and has
 * handed them over together with their header. Parsing the copy ensures that both agree, even if the file changes. */
static int take_text(const struct gw_checkpoint *c, struct file *f, size_t n)
{
	struct file *old = c->previous ? find_file(c->previous, f->name) : NULL;

	f->text_bytes = n;
	f->file_bytes = f->map.n;
	if (old && old->text && old->is_shard == f->is_shard && old->file_bytes == f->file_bytes &&
	    old->text_bytes == n && !memcmp(old->text, f->map.p, n)) {
		f->text = old->text;
		f->header = old->header;
		old->text = NULL;
		old->header = NULL;
		return 1;
	}
	if (c->is_in_series && n && (f->text = malloc(n)))
		memcpy(f->text, f->map.p, n);
	return 0;
}

static int open_shard(struct gw_checkpoint *c, struct file *f, struct gw_diag *why)
{
	const uint64_t json = f->map.n > 8 ? gw_le64(f->map.p) : 0;
	int err = 0;
	uint32_t n;

	if (!take_text(c, f, json && json <= GW_SAFETENSORS_HEADER_MAX && json <= f->map.n - 8 ? 8 + json : 0))
		err = gw_safetensors_open(&f->header, f->text ? f->text : f->map.p, f->text ? f->text_bytes : f->map.n,
					  f->map.n, why);
	if (err)
		return c->is_file ? gw_diag_wrap(why, err, "%s", c->path)
				  : gw_diag_wrap(why, err, "%s/%s", c->path, f->name);
	n = gw_safetensors_count(f->header);
	f->served = calloc(n ? n : 1, 1);
	if (!f->served)
		return GW_ENOMEM;
	/* Both are at most 1 Mi a shard and 1024 shards, which fits 32 bits. */
	c->tensor_count += n;
	c->shard_count++;
	return 0;
}

static int refuse_no_weights(const struct gw_checkpoint *c, struct gw_diag *why)
{
	const struct gw_left_out *l = &c->left_out;
	const char *remedy = "give the directory that holds the weights, once they have been saved";

	if (l->other_format)
		remedy = "Godwit reads no other format, so download the safetensors files or convert the weights to "
			 "them";
	else if (l->directories)
		remedy = "if the weights are in a subdirectory, such as checkpoint-N or snapshots/REVISION, give that "
			 "one";
	return gw_diag_set(why, GW_ENOENT, "%s holds no .safetensors file%s%s; %s", c->path, l->count ? "; " : "",
			   l->line, remedy);
}

static int refuse_file_count(const struct gw_checkpoint *c, struct gw_diag *why)
{
	return gw_diag_set(why, GW_ELIMIT,
			   "%s holds too many files for a checkpoint: the limits are %d shards and %d others", c->path,
			   GW_CHECKPOINT_SHARDS_MAX, GW_CHECKPOINT_OTHERS_MAX);
}

static int map_files(struct gw_checkpoint *c, struct gw_diag *why)
{
	uint32_t others = 0;

	for (uint32_t i = 0; i < c->file_count; i++) {
		struct file *f = &c->files[i];
		int err = f->mapped ? 0 : map_file(c, f, why);

		if (!err && f->is_shard)
			err = open_shard(c, f, why);
		if (err)
			return err;
		others += !f->is_shard;
		if (c->shard_count > GW_CHECKPOINT_SHARDS_MAX || others > GW_CHECKPOINT_OTHERS_MAX)
			return refuse_file_count(c, why);
	}
	return c->shard_count ? 0 : refuse_no_weights(c, why);
}

static int is_indexed(const struct gw_index *x, const char *file)
{
	for (uint32_t i = 0; i < x->file_count; i++)
		if (!strcmp(x->files[i], file))
			return 1;
	return 0;
}

/* transformers would load the single file, but vLLM and SGLang would load the shards. */
static int refuse_two_models(const struct gw_checkpoint *c, const struct gw_index *x, struct gw_diag *why)
{
	const struct file *single = find_file(c, SINGLE_NAME);

	if (!single || !is_optional(c, single) || is_indexed(x, SINGLE_NAME))
		return 0;
	return gw_diag_set(why, GW_EINVAL,
			   "%s is ambiguous: it holds weights both in " SINGLE_NAME
			   " and in the shards that " GW_INDEX_NAME " lists; remove the set that is out of date",
			   c->path);
}

static int read_index(struct gw_checkpoint *c, struct gw_index *x, int *there, struct gw_diag *why)
{
	struct file *f = c->is_file ? NULL : find_file(c, GW_INDEX_NAME);
	int err;

	memset(x, 0, sizeof *x);
	*there = f != NULL;
	if (!f)
		return 0;
	err = map_file(c, f, why);
	if (!err && take_text(c, f, f->map.n)) {
		*x = c->previous->index;
		c->previous->index = (struct gw_index){0};
	} else if (!err && (err = gw_index_parse(x, f->text ? f->text : f->map.p, f->map.n, why))) {
		(void)gw_diag_wrap(why, err, "%s/" GW_INDEX_NAME, c->path);
	}
	return err ? err : refuse_two_models(c, x, why);
}

/* The files that the index names are shards, whatever their suffix. */
static int mark_shards(struct gw_checkpoint *c, const struct gw_index *x, struct gw_diag *why)
{
	for (uint32_t i = 0; i < x->file_count; i++) {
		struct file *shard = find_file(c, x->files[i]);

		if (!shard || !strcmp(shard->name, GW_INDEX_NAME))
			return gw_diag_set(why, GW_ENOENT,
					   "%s/" GW_INDEX_NAME " names %s, which is not %s; " GW_FETCH_AGAIN, c->path,
					   x->files[i], shard ? "a safetensors file" : "in the directory");
		shard->is_shard = 1;
	}
	return 0;
}

/* --- second copies of the weights ------------------------------------------------------------- */

static int by_tensor(const void *name, const void *entry)
{
	return strcmp(name, ((const struct gw_index_entry *)entry)->tensor);
}

/* Whether a shard that the index does not list holds a tensor that it does list. */
static int repeats_tensors(struct gw_checkpoint *c, struct file *f, const struct gw_index *x)
{
	struct gw_safetensors *header;
	int repeats = 0;

	if (!x->count || map_file(c, f, NULL) || gw_safetensors_open(&header, f->map.p, f->map.n, f->map.n, NULL))
		return 0; /* Reading the shard will report the fault. */
	for (uint32_t i = 0; !repeats && i < gw_safetensors_count(header); i++)
		repeats = bsearch(gw_safetensors_at(header, i)->name, x->entries, x->count, sizeof *x->entries,
				  by_tensor) != NULL;
	gw_safetensors_free(header);
	return repeats;
}

static int has_model_shard(const struct gw_checkpoint *c)
{
	for (uint32_t i = 0; i < c->file_count; i++) {
		const struct file *f = &c->files[i];

		if (f->is_shard && gw_selection_is_numbered(f->name) && !gw_selection_is_consolidated(f->name))
			return 1;
	}
	return find_file(c, SINGLE_NAME) != NULL;
}

/* x: NULL where there is no index. */
static int is_second_copy(struct gw_checkpoint *c, struct file *f, const struct gw_index *x)
{
	if (!is_optional(c, f) || (x && is_indexed(x, f->name)))
		return 0;
	if (gw_selection_is_consolidated(f->name))
		return x || has_model_shard(c);
	return x && f->is_shard && (gw_selection_is_numbered(f->name) || repeats_tensors(c, f, x));
}

static int leave_out_second_copies(struct gw_checkpoint *c, const struct gw_index *x)
{
	for (uint32_t i = 0; i < c->file_count;) {
		struct file *f = &c->files[i];

		if (!is_second_copy(c, f, x)) {
			i++;
			continue;
		}
		if (f->is_shard && !c->second_copy && !(c->second_copy = strdup(f->name)))
			return GW_ENOMEM;
		gw_left_out_add(&c->left_out, f->name, 0);
		gw_checkpoint_free_file(c, f);
		memmove(f, f + 1, (--c->file_count - i) * sizeof *f);
	}
	return 0;
}

/* Without an index, only the names of the shards show that one is lost. Some series count from 0 and have one more. */
static int refuse_incomplete_series(const struct gw_checkpoint *c, struct gw_diag *why)
{
	for (uint32_t i = 0; i < c->file_count; i++) {
		const struct file *f = &c->files[i];
		const char *of = strstr(f->name, "-of-");
		unsigned long present = 0;

		if (!of || !f->is_shard || !is_optional(c, f) || !gw_selection_is_numbered(f->name))
			continue;
		for (uint32_t k = 0; k < c->file_count; k++)
			present += strstr(c->files[k].name, of) != NULL;
		if (present < strtoul(of + strlen("-of-"), NULL, 10))
			return gw_diag_set(why, GW_ETRUNC,
					   "%s is not complete: it has no " GW_INDEX_NAME
					   ", and only %lu of the shards that belong with %s; " GW_FETCH_AGAIN,
					   c->path, present, f->name);
	}
	return 0;
}

/* Without an index, an adapter's tensors would count as the model's. */
static int refuse_model_and_adapter(const struct gw_checkpoint *c, struct gw_diag *why)
{
	const struct file *adapter = find_file(c, ADAPTER_NAME);

	for (uint32_t i = 0; adapter && is_optional(c, adapter) && i < c->file_count; i++)
		if (c->files[i].is_shard && &c->files[i] != adapter)
			return gw_diag_set(why, GW_EINVAL,
					   "%s is ambiguous: it holds both an adapter, in " ADAPTER_NAME
					   ", and a model, in %s; keep them in separate directories",
					   c->path, c->files[i].name);
	return 0;
}

/* --- listing ---------------------------------------------------------------------------------- */

static int look_at_path(struct gw_checkpoint *c, struct gw_diag *why)
{
	struct gw_stat st;
	int err = gw_listing_stat(c->fs, c->path, &st);

	if (err)
		return gw_diag_set(why, err, "%s: %s%s", c->path, gw_err_text(err),
				   err == GW_ENOENT ? "; give the path of a local directory or .safetensors file" : "");
	if (st.type != GW_FILE_DIR && st.type != GW_FILE_REGULAR)
		return gw_diag_set(why, GW_EINVAL, "%s is neither a directory nor a regular file", c->path);
	c->is_file = st.type != GW_FILE_DIR;
	return 0;
}

static int list_files(struct gw_checkpoint *c, gw_checkpoint_filter *also, const void *ctx, struct gw_diag *why)
{
	struct gw_listing l = {c->fs, c->path, also, ctx, &c->left_out, add_file, c, why};
	int err = c->is_file ? add_file(c, gw_path_base(c->path)) : gw_listing_run(&l);

	if (err == GW_ELIMIT)
		return refuse_file_count(c, why);
	if (!err && c->is_file)
		c->files[0].is_shard = 1;
	return err;
}

struct indexed {
	const struct gw_checkpoint *c;
	const struct gw_index *x;
};

static int is_required(const void *ctx, const char *name)
{
	const struct indexed *in = ctx;

	return is_indexed(in->x, name) || in->c->also(in->c->also_ctx, name);
}

static int names_litter(const struct gw_index *x)
{
	for (uint32_t i = 0; i < x->file_count; i++)
		if (gw_selection_is_litter(x->files[i]))
			return 1;
	return 0;
}

/* The first listing left out a shard because of its name. */
static int list_again(struct gw_checkpoint *c, const struct gw_index *x, struct gw_diag *why)
{
	while (c->file_count)
		gw_checkpoint_free_file(c, &c->files[--c->file_count]);
	c->left_out = (struct gw_left_out){0};
	return list_files(c, is_required, &(struct indexed){c, x}, why);
}

int gw_checkpoint_read_files(struct gw_checkpoint *c, struct gw_index *x, int *indexed, struct gw_diag *why)
{
	int err = look_at_path(c, why);

	if (!err)
		err = list_files(c, c->also, c->also_ctx, why);
	if (!err)
		err = read_index(c, x, indexed, why);
	if (!err && c->also && names_litter(x))
		err = list_again(c, x, why);
	if (!err)
		err = mark_shards(c, x, why);
	if (!err)
		err = leave_out_second_copies(c, *indexed ? x : NULL);
	if (!err)
		err = map_files(c, why);
	if (err || *indexed)
		return err;
	err = refuse_model_and_adapter(c, why);
	return err ? err : refuse_incomplete_series(c, why);
}
