/* A folder of deltas: its index, and all its tensors side by side. */
#include <stdlib.h>
#include <string.h>

#include "base/path.h"
#include "base/publish.h"
#include "export/delta.h"
#include "weights/listing.h"

/* An index that cannot have this key, not even with escapes, is left to the reader of checkpoints. */
static int read_index(struct gw_delta *out, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	static const char key[] = "\"delta_encoding\"";
	struct gw_mapping m;
	int err = gw_fs_map_path(fs, path, 0, &m);

	if (err)
		return err;
	if (m.n > GW_OTHER_FILE_MAX)
		err = GW_ELIMIT;
	else if (m.n && (memmem(m.p, m.n, key, sizeof key - 1) || memchr(m.p, '\\', m.n)))
		err = gw_delta_parse(out, m.p, m.n, why);
	return gw_fs_unmap(fs, &m) ? GW_ESHRUNK : err;
}

int gw_delta_read(struct gw_delta *out, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	char *index = gw_path_join(path, GW_INDEX_NAME);
	struct gw_stat st;
	int err = index ? gw_listing_stat(fs, index, &st) : GW_ENOMEM;

	*out = (struct gw_delta){0};
	if (!err && st.type == GW_FILE_REGULAR)
		err = read_index(out, fs, index, why);
	else if (!gw_err_retryable(err))
		err = 0; /* what else is wrong with the path is said when it is opened as a checkpoint */
	free(index);
	return err ? gw_diag_wrap(why, err, "%s/" GW_INDEX_NAME, path) : 0;
}

struct expansion {
	const struct gw_delta *d;
	const struct gw_checkpoint *frames;
	const struct gw_tensor_sink *sink;
	struct row *rows;	/* one a tensor of frames */
	struct failure *failed; /* one a worker */
	uint32_t shard;		/* whose checksums are being read */
};

struct row {
	struct gw_delta_tensor tensor;
	const struct expansion *x;
	const char *name;
	unsigned worker;
};

struct failure {
	int err;
	struct gw_diag why;
};

static int note_sum(void *ctx, const char *key, size_t key_n, const char *value, size_t n)
{
	char name[GW_SAFETENSORS_NAME_MAX + 1], sum[GW_DELTA_SUM_CHARS] = "";
	struct expansion *x = ctx;
	const struct gw_tensor *t;

	if (key_n >= sizeof name || n >= sizeof sum)
		return 0;
	memcpy(name, key, key_n);
	name[key_n] = 0;
	memcpy(sum, value, n);
	t = gw_checkpoint_find(x->frames, name);
	if (t && t->shard == x->shard && strspn(sum, "0123456789abcdef") == n)
		memcpy(x->rows[t - gw_checkpoint_tensor(x->frames, 0)].tensor.sum, sum, sizeof sum);
	return 0;
}

/* The frameworks' own readers apply all that the shards hold, whatever the index says: the two must agree. */
static int read_shard(struct expansion *x, struct gw_diag *why)
{
	const struct gw_shard *s = gw_checkpoint_shard(x->frames, x->shard);

	if (s->carried_count)
		return gw_diag_set(why, GW_EMALFORMED, "tensor %.200s is in %s, but the index does not list it there",
				   s->carried[0].name, s->name);
	return gw_safetensors_metadata(s->header, note_sum, x);
}

static int put(void *ctx, uint64_t at, const uint8_t *p, size_t n)
{
	const struct row *r = ctx;

	return r->x->sink->put(r->x->sink->ctx, r->name, at, p, n, r->worker);
}

static int plan_row(struct expansion *x, uint32_t i, const struct gw_checkpoint *base, struct gw_diag *why)
{
	const struct gw_tensor *t = gw_checkpoint_tensor(x->frames, i), *old = gw_checkpoint_find(base, t->name);
	struct row *r = &x->rows[i];

	if (!old)
		return gw_diag_set(why, GW_EBASE, "tensor %.200s is in the delta but not in the base", t->name);
	if (!r->tensor.sum[0])
		return gw_diag_set(why, GW_EMALFORMED, "tensor %.200s has no checksum", t->name);
	r->x = x;
	r->name = t->name;
	r->tensor.frame = x->sink ? t->p : NULL;
	r->tensor.frame_bytes = t->bytes;
	r->tensor.old = old->p;
	r->tensor.bytes = old->bytes;
	r->tensor.put = put;
	return 0;
}

static int decode_row(void *ctx, size_t i, unsigned worker)
{
	struct expansion *x = ctx;
	struct failure *f = &x->failed[worker];

	x->rows[i].worker = worker;
	x->rows[i].tensor.ctx = &x->rows[i];
	if (!f->err && (f->err = gw_delta_decode(x->d, &x->rows[i].tensor, &f->why)))
		(void)gw_diag_wrap(&f->why, f->err, "tensor %.200s", x->rows[i].name);
	return f->err;
}

/* A frame cannot be shared among workers, so a large one must not begin last. */
static int largest_first(const void *a, const void *b)
{
	const struct row *x = a, *y = b;

	return x->tensor.bytes == y->tensor.bytes ? strcmp(x->name, y->name) : x->tensor.bytes > y->tensor.bytes ? -1 : 1;
}

int gw_delta_expand(const struct gw_delta *d, const struct gw_checkpoint *frames, const struct gw_checkpoint *base,
		    const struct gw_tensor_sink *sink, struct gw_pool *pool, struct gw_diag *why)
{
	uint32_t n = gw_checkpoint_tensors(frames);
	struct expansion x = {d, frames, sink, calloc(n + 1, sizeof *x.rows), calloc(pool->width, sizeof *x.failed), 0};
	int err = x.rows && x.failed ? 0 : GW_ENOMEM;

	for (; !err && x.shard < gw_checkpoint_shards(frames); x.shard++)
		err = read_shard(&x, why);
	for (uint32_t i = 0; !err && i < n; i++)
		err = plan_row(&x, i, base, why);
	if (!err) {
		qsort(x.rows, n, sizeof *x.rows, largest_first);
		err = pool->run(pool, n, decode_row, &x);
	}
	for (unsigned w = 0; err && x.failed && w < pool->width; w++)
		if (x.failed[w].err == err)
			(void)gw_diag_set(why, err, "%s", x.failed[w].why.text);
	free(x.rows);
	free(x.failed);
	return err ? gw_diag_wrap(why, err, "%s", gw_checkpoint_path(frames)) : 0;
}
