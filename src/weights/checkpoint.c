#include "weights/checkpoint.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "weights/checkpoint_addition.h"
#include "weights/checkpoint_inside.h"
#include "weights/listing.h"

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
					   "say which one to use; move away the file that is out of date",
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
	uint32_t *map = shards_of(c, x), next[GW_CHECKPOINT_SHARDS_MAX] = {0};
	int err = map ? 0 : GW_ENOMEM;

	for (size_t i = 0; i < x->count && !err; i++) {
		uint32_t shard = map[x->entries[i].file];
		struct file *f = &c->files[c->shard_files[shard]];
		const struct gw_safetensors_tensor *t = gw_safetensors_by_name(f->header, next[shard]++);

		/* Both lists are in order of names, so only a shard that carries other tensors needs a search. */
		if (!t || strcmp(t->name, x->entries[i].tensor))
			t = gw_safetensors_find(f->header, x->entries[i].tensor);
		if (!t) {
			err = gw_diag_set(why, GW_EMALFORMED,
					  "%s: tensor %.200s is not in %.60s, where the index lists it; take the "
					  "index and the shards from the same save", c->path,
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

static int open_all(struct gw_checkpoint *c, struct gw_diag *why)
{
	int indexed = 0, err = gw_checkpoint_read_files(c, &c->index, &indexed, why);

	if (!err)
		err = make_tables(c);
	if (!err)
		err = indexed ? serve_indexed(c, &c->index, why) : serve_all(c, why);
	if (!err)
		collect_carried(c);
	if (!c->is_in_series)
		gw_index_free(&c->index);
	/* Headers were read from mappings: what a shrinking file made of them does not count. */
	return err ? err : gw_checkpoint_check(c, why);
}

static int open_as(struct gw_checkpoint **out, struct gw_checkpoint how, const char *path, struct gw_diag *why)
{
	struct gw_checkpoint *c = malloc(sizeof *c);
	int err = GW_ENOMEM;

	*out = NULL;
	if (!c)
		return err;
	*c = how;
	gw_arena_init(&c->added, SIZE_MAX);
	c->path = strdup(path);
	if (c->path)
		err = open_all(c, why);
	c->previous = NULL;
	if (err) {
		gw_checkpoint_close(c);
		return gw_diag_set(why, err, "%s: %s", path, gw_err_text(err));
	}
	*out = c;
	return 0;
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
	return open_as(out, (struct gw_checkpoint){.fs = fs, .also = also, .also_ctx = ctx}, path, why);
}

int gw_checkpoint_open_next(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, int as_is,
			    struct gw_checkpoint *previous, struct gw_diag *why)
{
	const struct gw_checkpoint how = {
		.fs = fs, .also = as_is ? NULL : nothing_else, .is_in_series = 1, .previous = previous};
	int err = open_as(out, how, path, why);

	gw_checkpoint_close(previous);
	return err;
}

void gw_checkpoint_unmap(struct gw_checkpoint *c)
{
	for (uint32_t i = 0; i < c->file_count; i++) {
		if (c->files[i].mapped)
			(void)gw_fs_unmap(c->fs, &c->files[i].map);
		c->files[i].mapped = 0;
	}
}

int gw_checkpoint_of_tensors(struct gw_checkpoint **out, const char *name, struct gw_tensor *tensors, uint32_t n)
{
	struct gw_checkpoint *c = calloc(1, sizeof *c);

	*out = NULL;
	if (!c || !(c->path = strdup(name))) {
		free(c);
		return GW_ENOMEM;
	}
	gw_checkpoint_restate(c, tensors, n);
	*out = c;
	return 0;
}

enum { SHED_BYTES = 32 << 20 };

struct shedding {
	const struct gw_checkpoint *c;
	size_t parts; /* of the largest file */
};

static int shed_part(void *arg, size_t i, unsigned worker)
{
	const struct shedding *s = arg;
	const struct file *f = &s->c->files[i / s->parts];
	size_t at = i % s->parts * SHED_BYTES;

	(void)worker;
	if (f->mapped && at < f->map.n)
		s->c->fs->ops->shed(s->c->fs, &f->map, at, f->map.n - at < SHED_BYTES ? f->map.n - at : SHED_BYTES);
	return 0;
}

void gw_checkpoint_shed(const struct gw_checkpoint *c, struct gw_pool *pool)
{
	struct shedding s = {c, 0};

	for (uint32_t i = 0; i < c->file_count; i++)
		if (c->files[i].mapped && c->files[i].map.n / SHED_BYTES >= s.parts)
			s.parts = c->files[i].map.n / SHED_BYTES + 1;
	if (s.parts > 1 && c->fs->ops->shed)
		(void)pool->run(pool, c->file_count * s.parts, shed_part, &s);
}

void gw_checkpoint_close(struct gw_checkpoint *c)
{
	if (!c)
		return;
	for (uint32_t i = 0; i < c->file_count; i++)
		gw_checkpoint_free_file(c, &c->files[i]);
	gw_index_free(&c->index);
	gw_arena_reset(&c->added);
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

static int compare_tensors(void *arg, size_t from, size_t to)
{
	const struct gw_tensor *const *sides = arg;

	for (const struct gw_tensor *a = sides[0] + from, *b = sides[1] + from; a < sides[0] + to; a++, b++)
		if (a->dtype != b->dtype || a->rank != b->rank || strcmp(a->name, b->name) ||
		    (a->rank && memcmp(a->shape, b->shape, a->rank * sizeof *a->shape)))
			return GW_EBASE;
	return 0;
}

int gw_checkpoint_same_tensors(const struct gw_checkpoint *a, const struct gw_checkpoint *b, struct gw_pool *pool)
{
	const struct gw_tensor *sides[] = {a->served, b->served};

	return a->served_count == b->served_count && !gw_pool_ranges(pool, a->served_count, compare_tensors, sides);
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

int gw_checkpoint_add_other(struct gw_checkpoint *c, struct gw_other_file file)
{
	const size_t name_bytes = strlen(file.name) + 1;
	char *copy = gw_arena_take(&c->added, name_bytes + file.bytes);
	struct gw_other_file *others = copy ? reallocarray(c->others, c->other_count + 1, sizeof *others) : NULL;
	uint32_t at = c->other_count;

	if (!others)
		return GW_ENOMEM;
	c->others = others;
	assert(!c->is_file && !gw_checkpoint_find_other(c, file.name));
	memcpy(copy, file.name, name_bytes);
	if (file.bytes)
		memcpy(copy + name_bytes, file.p, file.bytes);
	for (; at && strcmp(others[at - 1].name, copy) > 0; at--)
		others[at] = others[at - 1];
	others[at] = (struct gw_other_file){copy, (const uint8_t *)copy + name_bytes, file.bytes};
	c->other_count++;
	return 0;
}
