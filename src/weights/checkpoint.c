#include "weights/checkpoint.h"

#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "weights/index.h"
#include "weights/listing.h"

#define SINGLE_NAME "model.safetensors"

enum { FILES_MAX = GW_CHECKPOINT_SHARDS_MAX + GW_CHECKPOINT_OTHERS_MAX };

/* A file at the folder's top, mapped. */
struct file {
	char *name;
	int is_shard;
	int mapped;
	struct gw_mapping map;
	struct gw_stat st;	       /* when it was mapped */
	struct gw_safetensors *header; /* of a shard */
	unsigned char *served;	       /* of a shard, while opening: one flag a tensor, in data order */
};

struct gw_checkpoint {
	struct gw_fs *fs;
	char *path;
	gw_checkpoint_filter *also; /* NULL where every file is read */
	const void *also_ctx;
	struct gw_left_out left_out;
	char *second_copy;
	int is_file;
	struct file *files; /* bytewise order of names; shards and others mixed */
	uint32_t file_count, file_cap;
	struct gw_shard *shards;
	struct gw_other_file *others;
	uint32_t shard_count, other_count;
	uint32_t *shard_files;	   /* which file a shard is */
	struct gw_tensor *tensors; /* served first, in order of names; behind them the carried ones by shard */
	struct gw_tensor *served;  /* the same, unless they were restated */
	uint32_t tensor_count, served_count;
};

/* --- which files there are -------------------------------------------------------------------- */

static int add_file(void *ctx, const char *name)
{
	struct gw_checkpoint *c = ctx;

	if (c->file_count == FILES_MAX)
		return GW_ELIMIT;
	if (c->file_count == c->file_cap) {
		uint32_t more = c->file_cap ? 2 * c->file_cap : 16;
		struct file *grown = realloc(c->files, more * sizeof *grown);

		if (!grown)
			return GW_ENOMEM;
		c->files = grown;
		c->file_cap = more;
	}
	memset(&c->files[c->file_count], 0, sizeof *c->files);
	c->files[c->file_count].name = strdup(name);
	if (!c->files[c->file_count].name)
		return GW_ENOMEM;
	c->files[c->file_count++].is_shard = gw_listing_is_shard(name);
	return 0;
}

static void free_file(struct gw_checkpoint *c, struct file *f)
{
	gw_safetensors_free(f->header);
	free(f->served);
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

static int is_lfs_pointer(const struct gw_mapping *m)
{
	static const char start[] = "version https://git-lfs.github.com/spec/";

	return m->n >= sizeof start && !memcmp(m->p, start, sizeof start - 1);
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
				  "of the checkpoint", path, f->map.n);
	if (!err && (f->is_shard || is_optional(c, f)) && is_lfs_pointer(&f->map))
		err = gw_diag_set(why, GW_EMALFORMED,
				  "%s is a Git LFS pointer, not the file itself; run `git lfs pull` in its repository",
				  path);
err2:
	gw_fs_close(c->fs, file);
err1:
	if (err)
		(void)gw_diag_set(why, err, "cannot read %s: %s", path, gw_err_text(err));
	free(path);
err0:
	return err;
}

static int open_shard(struct gw_checkpoint *c, struct file *f, struct gw_diag *why)
{
	int err = gw_safetensors_open(&f->header, f->map.p, f->map.n, f->map.n, why);
	uint32_t n;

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
			return gw_diag_set(why, GW_ELIMIT, "%s holds too many files for a checkpoint", c->path);
	}
	if (!c->shard_count)
		return gw_diag_set(why, GW_ENOENT, "%s holds no .safetensors file%s%s", c->path,
				   c->left_out.count ? "; " : "", c->left_out.line);
	return 0;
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
			   "%s is ambiguous: it holds weights both in " SINGLE_NAME " and in the shards that "
			   GW_INDEX_NAME " lists; remove the set that is out of date", c->path);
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
	if (!err && (err = gw_index_parse(x, f->map.p, f->map.n, why)))
		(void)gw_diag_wrap(why, err, "%s/" GW_INDEX_NAME, c->path);
	return err ? err : refuse_two_models(c, x, why);
}

/* The files that the index names are shards, whatever their suffix. */
static int mark_shards(struct gw_checkpoint *c, const struct gw_index *x, struct gw_diag *why)
{
	for (uint32_t i = 0; i < x->file_count; i++) {
		struct file *shard = find_file(c, x->files[i]);

		if (!shard || !strcmp(shard->name, GW_INDEX_NAME))
			return gw_diag_set(why, GW_ENOENT, "%s/" GW_INDEX_NAME " names %s, which is not %s", c->path,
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

/* x: NULL where there is no index. */
static int is_second_copy(struct gw_checkpoint *c, struct file *f, const struct gw_index *x)
{
	if (!is_optional(c, f) || (x && is_indexed(x, f->name)))
		return 0;
	if (gw_selection_is_consolidated(f->name))
		return x || find_file(c, SINGLE_NAME);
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
		free_file(c, f);
		memmove(f, f + 1, (--c->file_count - i) * sizeof *f);
	}
	return 0;
}

/* --- which tensors are served ----------------------------------------------------------------- */

static struct gw_tensor tensor_of(const struct gw_checkpoint *c, uint32_t shard, const struct gw_safetensors_tensor *t)
{
	const struct file *f = &c->files[c->shard_files[shard]];
	size_t header;

	(void)gw_safetensors_header(f->header, &header);
	return (struct gw_tensor){
		.name = t->name,
		.shape = t->shape,
		.p = f->map.p + header + t->begin,
		.bytes = t->bytes,
		.offset = header + t->begin,
		.shard = shard,
		.rank = t->rank,
		.dtype = t->dtype,
	};
}

/* Fills shards and others; the tensors' rows come later. */
static int make_tables(struct gw_checkpoint *c)
{
	uint32_t shard = 0, other = 0;

	c->other_count = c->file_count - c->shard_count;
	c->shards = calloc(c->shard_count, sizeof *c->shards);
	c->shard_files = calloc(c->shard_count, sizeof *c->shard_files);
	c->others = calloc(c->other_count + 1, sizeof *c->others);
	c->served = c->tensors = calloc((size_t)c->tensor_count + 1, sizeof *c->tensors);
	if (!c->shards || !c->shard_files || !c->others || !c->tensors)
		return GW_ENOMEM;
	for (uint32_t i = 0; i < c->file_count; i++) {
		const struct file *f = &c->files[i];

		if (f->is_shard) {
			c->shard_files[shard] = i;
			c->shards[shard++] = (struct gw_shard){
				.name = f->name, .p = f->map.p, .bytes = f->map.n, .header = f->header};
		} else {
			c->others[other++] = (struct gw_other_file){f->name, f->map.p, f->map.n};
		}
	}
	return 0;
}

static int by_name(const void *a, const void *b)
{
	return strcmp(((const struct gw_tensor *)a)->name, ((const struct gw_tensor *)b)->name);
}

/* Without an index: all of them. */
static int serve_all(struct gw_checkpoint *c, struct gw_diag *why)
{
	for (uint32_t shard = 0; shard < c->shard_count; shard++) {
		struct file *f = &c->files[c->shard_files[shard]];

		for (uint32_t i = 0; i < gw_safetensors_count(f->header); i++) {
			c->tensors[c->served_count++] = tensor_of(c, shard, gw_safetensors_by_name(f->header, i));
			f->served[i] = 1;
		}
	}
	if (c->shard_count > 1)
		qsort(c->tensors, c->served_count, sizeof *c->tensors, by_name);
	for (uint32_t i = 1; i < c->served_count; i++) {
		const struct gw_tensor *a = &c->tensors[i - 1], *b = &c->tensors[i];

		if (!by_name(a, b))
			return gw_diag_set(why, GW_EDUPLICATE,
					   "%s: tensor %.200s is in both %.60s and %.60s, and there is no index to "
					   "say which one to use",
					   c->path, b->name, c->shards[a->shard].name, c->shards[b->shard].name);
	}
	return 0;
}

/* The shards' numbers of the index's files; malloced, NULL when out of memory. */
static uint32_t *shards_of(const struct gw_checkpoint *c, const struct gw_index *x)
{
	uint32_t *map = calloc(x->file_count + 1, sizeof *map);

	for (uint32_t i = 0; map && i < x->file_count; i++)
		while (strcmp(c->shards[map[i]].name, x->files[i]) != 0)
			map[i]++;
	return map;
}

/* With an index: what it says, no more and no less. */
static int serve_indexed(struct gw_checkpoint *c, const struct gw_index *x, struct gw_diag *why)
{
	uint32_t *map = shards_of(c, x);
	int err = map ? 0 : GW_ENOMEM;

	for (size_t i = 0; i < x->count && !err; i++) {
		uint32_t shard = map[x->entries[i].file];
		struct file *f = &c->files[c->shard_files[shard]];
		const struct gw_safetensors_tensor *t = gw_safetensors_find(f->header, x->entries[i].tensor);

		if (!t) {
			err = gw_diag_set(why, GW_EMALFORMED,
					  "%s: tensor %.200s is not in %.60s, where the index lists it", c->path,
					  x->entries[i].tensor, f->name);
			break;
		}
		f->served[t - gw_safetensors_at(f->header, 0)] = 1;
		c->tensors[c->served_count++] = tensor_of(c, shard, t);
	}
	free(map);
	return err;
}

/* What is not served lies behind what is. Names in an index are unique, so the rows suffice. */
static void collect_carried(struct gw_checkpoint *c)
{
	uint32_t at = c->served_count;

	for (uint32_t shard = 0; shard < c->shard_count; shard++) {
		struct file *f = &c->files[c->shard_files[shard]];

		c->shards[shard].carried = c->tensors + at;
		for (uint32_t i = 0; i < gw_safetensors_count(f->header); i++)
			if (!f->served[i]) {
				c->tensors[at++] = tensor_of(c, shard, gw_safetensors_at(f->header, i));
				c->shards[shard].carried_count++;
			}
		free(f->served);
		f->served = NULL;
	}
}

/* --- opening and closing ---------------------------------------------------------------------- */

static int look_at_path(struct gw_checkpoint *c, struct gw_diag *why)
{
	struct gw_stat st;
	int err = gw_listing_stat(c->fs, c->path, &st);

	if (err)
		return gw_diag_set(why, err, "%s: %s", c->path, gw_err_text(err));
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
		return gw_diag_set(why, err, "%s holds too many files for a checkpoint", c->path);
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
		free_file(c, &c->files[--c->file_count]);
	c->left_out = (struct gw_left_out){0};
	return list_files(c, is_required, &(struct indexed){c, x}, why);
}

static int open_all(struct gw_checkpoint *c, struct gw_diag *why)
{
	struct gw_index x;
	int indexed, err = look_at_path(c, why);

	if (!err)
		err = list_files(c, c->also, c->also_ctx, why);
	if (err)
		return err;
	err = read_index(c, &x, &indexed, why);
	if (!err && c->also && names_litter(&x))
		err = list_again(c, &x, why);
	if (!err)
		err = mark_shards(c, &x, why);
	if (!err)
		err = leave_out_second_copies(c, indexed ? &x : NULL);
	if (!err)
		err = map_files(c, why);
	if (!err)
		err = make_tables(c);
	if (!err)
		err = indexed ? serve_indexed(c, &x, why) : serve_all(c, why);
	if (!err)
		collect_carried(c);
	gw_index_free(&x);
	/* Headers were read from mappings: what a shrinking file made of them does not count. */
	return err ? err : gw_checkpoint_check(c, why);
}

int gw_checkpoint_open(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	return gw_checkpoint_open_with(out, fs, path, NULL, NULL, why);
}

static int nothing_else(const void *ctx, const char *name)
{
	(void)ctx, (void)name;
	return 0;
}

int gw_checkpoint_open_model(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	return gw_checkpoint_open_with(out, fs, path, nothing_else, NULL, why);
}

int gw_checkpoint_open_with(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, gw_checkpoint_filter *also,
			    const void *ctx, struct gw_diag *why)
{
	struct gw_checkpoint *c = calloc(1, sizeof *c);
	int err = GW_ENOMEM;

	*out = NULL;
	if (!c)
		return err;
	c->fs = fs;
	c->also = also;
	c->also_ctx = ctx;
	c->path = strdup(path);
	if (c->path)
		err = open_all(c, why);
	if (err) {
		gw_checkpoint_close(c);
		return gw_diag_set(why, err, "%s: %s", path, gw_err_text(err));
	}
	*out = c;
	return 0;
}

void gw_checkpoint_close(struct gw_checkpoint *c)
{
	if (!c)
		return;
	for (uint32_t i = 0; i < c->file_count; i++)
		free_file(c, &c->files[i]);
	free(c->second_copy);
	free(c->files);
	free(c->shards);
	free(c->shard_files);
	free(c->others);
	free(c->tensors);
	free(c->path);
	free(c);
}

int gw_checkpoint_check(const struct gw_checkpoint *c, struct gw_diag *why)
{
	for (uint32_t i = 0; i < c->file_count; i++) {
		int err = c->files[i].mapped ? gw_fs_mapping_check(c->fs, &c->files[i].map) : 0;

		if (err)
			return gw_diag_set(why, err, "%s, file %s: %s", c->path, c->files[i].name, gw_err_text(err));
	}
	return 0;
}

int gw_checkpoint_check_unwritten(const struct gw_checkpoint *c, struct gw_diag *why)
{
	int err = gw_checkpoint_check(c, why);

	for (uint32_t i = 0; !err && i < c->file_count; i++) {
		const struct file *f = &c->files[i];
		char *path = c->is_file ? strdup(c->path) : gw_path_join(c->path, f->name);
		struct gw_stat st;

		if (!path)
			return GW_ENOMEM;
		if (!gw_listing_stat(c->fs, path, &st) &&
		    (st.inode != f->st.inode || st.size != f->st.size || st.mtime_ns != f->st.mtime_ns))
			err = gw_diag_set(why, GW_ETRUNC,
					  "%s is not complete: it was modified while it was being read", path);
		free(path);
	}
	return err;
}

const char *gw_checkpoint_left_out(const struct gw_checkpoint *c)
{
	return c->left_out.line;
}

const char *gw_checkpoint_second_copy(const struct gw_checkpoint *c)
{
	return c->second_copy;
}

int gw_checkpoint_is_file(const struct gw_checkpoint *c)
{
	return c->is_file;
}

const char *gw_checkpoint_path(const struct gw_checkpoint *c)
{
	return c->path;
}

uint32_t gw_checkpoint_tensors(const struct gw_checkpoint *c)
{
	return c->served_count;
}

const struct gw_tensor *gw_checkpoint_tensor(const struct gw_checkpoint *c, uint32_t i)
{
	return i < c->served_count ? &c->served[i] : NULL;
}

const struct gw_tensor *gw_checkpoint_find(const struct gw_checkpoint *c, const char *name)
{
	const struct gw_tensor key = {.name = name};

	return c->served_count ? bsearch(&key, c->served, c->served_count, sizeof key, by_name) : NULL;
}

void gw_checkpoint_redirect(struct gw_checkpoint *c, uint32_t i, const uint8_t *p)
{
	c->served[i].p = p;
}

void gw_checkpoint_restate(struct gw_checkpoint *c, struct gw_tensor *tensors, uint32_t n)
{
	c->served = tensors;
	c->served_count = n;
}

uint32_t gw_checkpoint_shards(const struct gw_checkpoint *c)
{
	return c->shard_count;
}

const struct gw_shard *gw_checkpoint_shard(const struct gw_checkpoint *c, uint32_t i)
{
	return i < c->shard_count ? &c->shards[i] : NULL;
}

uint32_t gw_checkpoint_others(const struct gw_checkpoint *c)
{
	return c->other_count;
}

const struct gw_other_file *gw_checkpoint_other(const struct gw_checkpoint *c, uint32_t i)
{
	return i < c->other_count ? &c->others[i] : NULL;
}

const struct gw_other_file *gw_checkpoint_find_other(const struct gw_checkpoint *c, const char *name)
{
	for (uint32_t i = 0; i < c->other_count; i++)
		if (!strcmp(c->others[i].name, name))
			return &c->others[i];
	return NULL;
}
