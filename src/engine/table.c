#include "engine/table.h"

#include <assert.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/arena.h"
#include "base/names.h"
#include "base/num.h"
#include "patch/codec/body.h"
#include "patch/fingerprint.h"
#include "trust/manifest.h"

enum { PIECE_ROWS = 4096 }; /* of a file, which one task encodes */

struct rows {
	atomic_uint holders;
	struct gw_table_row *v;
	uint32_t n;
	uint64_t file_bytes;   /* that they take in a file */
	struct gw_arena arena; /* names and shapes */
};

struct gw_table {
	uint8_t run[16];
	uint64_t version;
	uint32_t holders; /* atomic: workers let go of tables too */
	struct rows *rows;
	uint64_t (*prints)[2]; /* one for each row */
	uint32_t cap;          /* both arrays have room for at least so many */
	uint64_t model[2];     /* known if the table was made from a patch, and else zero */
	int has_model;
	void *attachment;
	size_t attachment_bytes;
};

static const uint8_t magic[8] = "GWVERS1";

int gw_table_new(struct gw_table **out, const uint8_t run[16], uint64_t version)
{
	struct rows *rows = calloc(1, sizeof *rows);
	struct gw_table *t = rows ? calloc(1, sizeof *t) : NULL;

	if (!t) {
		free(rows);
		return GW_ENOMEM;
	}
	rows->holders = 1;
	gw_arena_init(&rows->arena, SIZE_MAX);
	t->rows = rows;
	if (run)
		memcpy(t->run, run, sizeof t->run);
	t->version = version;
	t->holders = 1;
	*out = t;
	return 0;
}

struct gw_table *gw_table_hold(struct gw_table *t)
{
	__atomic_add_fetch(&t->holders, 1, __ATOMIC_RELAXED);
	return t;
}

int gw_table_is_shared(const struct gw_table *t)
{
	return __atomic_load_n(&t->holders, __ATOMIC_RELAXED) > 1;
}

/* `rows` may be NULL. */
static void replace_rows(struct gw_table *t, struct rows *rows)
{
	if (rows)
		rows->holders++;
	if (--t->rows->holders == 0) {
		gw_arena_reset(&t->rows->arena);
		free(t->rows->v);
		free(t->rows);
	}
	t->rows = rows;
	t->cap = 0;
}

void gw_table_free(struct gw_table *t)
{
	if (!t || __atomic_sub_fetch(&t->holders, 1, __ATOMIC_ACQ_REL) > 0)
		return;
	replace_rows(t, NULL);
	free(t->prints);
	free(t->attachment);
	free(t);
}

int gw_table_attach(struct gw_table *t, const void *p, size_t n)
{
	void *copy = malloc(n + 1);

	if (!copy)
		return GW_ENOMEM;
	free(t->attachment);
	t->attachment = n ? memcpy(copy, p, n) : copy;
	t->attachment_bytes = n;
	return 0;
}

void *gw_table_attachment(const struct gw_table *t, size_t *n)
{
	*n = t->attachment_bytes;
	return t->attachment;
}

int gw_table_elements(enum gw_dtype dtype, unsigned dims, const uint64_t *shape, uint64_t *elements)
{
	uint64_t n = 1;

	if (gw_dtype_width(dtype) == 0)
		return GW_EINVAL;
	for (unsigned i = 0; i < dims; i++)
		if (shape[i] == 0) {
			*elements = 0;
			return 0;
		}
	for (unsigned i = 0; i < dims; i++)
		if (gw_mul_u64(n, shape[i], &n))
			return GW_EOVERFLOW;
	if (gw_dtype_bits(dtype) == 4) {
		if (n % 2)
			return GW_EINVAL;
		n /= 2;
	}
	if (n > UINT64_MAX / gw_dtype_width(dtype))
		return GW_EOVERFLOW;
	*elements = n;
	return 0;
}

int gw_table_row_is(const struct gw_table_row *r, enum gw_dtype dtype, unsigned dims, const uint64_t *shape)
{
	return r->dtype == dtype && r->dims == dims && (!dims || memcmp(r->shape, shape, dims * sizeof *shape) == 0);
}

static int grow(struct gw_table *t)
{
	struct rows *rows = t->rows;
	uint32_t cap = rows->n ? rows->n * 2 : 64;
	void *p;

	if (rows->n >= GW_TABLE_ROWS_MAX)
		return GW_ELIMIT;
	if (rows->n < t->cap)
		return 0;
	p = reallocarray(rows->v, cap, sizeof *rows->v);
	if (!p)
		return GW_ENOMEM;
	rows->v = p;
	p = reallocarray(t->prints, cap, sizeof *t->prints);
	if (!p)
		return GW_ENOMEM;
	t->prints = p;
	t->cap = cap;
	return 0;
}

int gw_table_add(struct gw_table *t, const char *name, enum gw_dtype dtype, unsigned dims, const uint64_t *shape,
		 const uint64_t print[2])
{
	struct gw_table_row row = {.dtype = dtype, .dims = dims};
	struct rows *rows = t->rows;
	size_t n = strlen(name), at = (size_t)rows->n - 1;
	uint64_t *copy;
	int err;

	assert(rows->holders == 1 && !t->has_model);
	if (n == 0 || n > GW_TABLE_NAME_MAX || dims > GW_TABLE_DIMS_MAX)
		return GW_EINVAL;
	err = gw_table_elements(dtype, dims, shape, &row.elements);
	if (err)
		return err;
	if (gw_table_seek(t, name, &at))
		return GW_EDUPLICATE;
	err = grow(t);
	if (err)
		return err;
	row.shape = copy = gw_arena_alloc(&rows->arena, dims * sizeof *shape + n + 1);
	if (!copy)
		return GW_ENOMEM;
	if (dims > 0)
		memcpy(copy, shape, dims * sizeof *shape);
	row.name = memcpy(copy + dims, name, n + 1);
	memmove(rows->v + at + 1, rows->v + at, (rows->n - at) * sizeof row);
	memmove(t->prints + at + 1, t->prints + at, (rows->n - at) * sizeof *t->prints);
	memcpy(t->prints[at], print, sizeof *t->prints);
	rows->v[at] = row;
	rows->n++;
	rows->file_bytes += gw_tensor_row_bytes(name, dims);
	return 0;
}

const uint8_t *gw_table_run(const struct gw_table *t)
{
	return t->run;
}

uint64_t gw_table_version(const struct gw_table *t)
{
	return t->version;
}

uint32_t gw_table_rows(const struct gw_table *t)
{
	return t->rows->n;
}

const struct gw_table_row *gw_table_row(const struct gw_table *t, uint32_t i)
{
	return &t->rows->v[i];
}

const struct gw_table_row *gw_table_seek(const struct gw_table *t, const char *name, size_t *near)
{
	return gw_names_seek(t->rows->v, t->rows->n, sizeof *t->rows->v, name, near);
}

const struct gw_table_row *gw_table_find(const struct gw_table *t, const char *name)
{
	return gw_table_seek(t, name, &(size_t){0});
}

const uint64_t *gw_table_print(const struct gw_table *t, const struct gw_table_row *r)
{
	assert(r >= t->rows->v && r < t->rows->v + t->rows->n);
	return t->prints[r - t->rows->v];
}

void gw_table_share_rows(struct gw_table *t, const struct gw_table *other)
{
	if (t->rows->n != other->rows->n)
		return;
	for (uint32_t i = 0; i < t->rows->n; i++) {
		const struct gw_table_row *a = &t->rows->v[i], *b = &other->rows->v[i];

		if (strcmp(a->name, b->name) != 0 || !gw_table_row_is(a, b->dtype, b->dims, b->shape))
			return;
	}
	replace_rows(t, other->rows);
}

void gw_table_model(const struct gw_table *t, uint64_t model[2])
{
	memcpy(model, t->model, sizeof t->model);
	for (uint32_t i = 0; !t->has_model && i < t->rows->n; i++) {
		const struct gw_table_row *r = &t->rows->v[i];

		gw_model_print_add(model, r->name, gw_dtype_name(r->dtype), r->dims, r->shape, t->prints[i]);
	}
}

int gw_table_named(const struct gw_table *t, const uint8_t run[16], uint64_t version, struct gw_table **out)
{
	const size_t bytes = t->rows->n * sizeof *t->prints;
	void *prints = malloc(bytes + 1);

	if (!prints || gw_table_new(out, run, version)) {
		free(prints);
		return GW_ENOMEM;
	}
	replace_rows(*out, t->rows);
	(*out)->prints = bytes ? memcpy(prints, t->prints, bytes) : prints;
	return 0;
}

/* --- after a patch --- */

struct patching {
	const struct gw_table *from;
	const struct gw_patch *pt;
	struct gw_table *t;        /* begins as a copy of `from` */
	struct gw_diag *why;       /* NULL while several threads work */
	_Atomic uint64_t added[2]; /* to the model's fingerprint */
	atomic_int changes_rows;   /* A tensor is added or removed, or gets another dtype or shape. */
};

/* r is the tensor's row in `from`, or NULL. */
static int same_base(const struct gw_table *from, const struct gw_table_row *r, const struct gw_patch_tensor *pt,
		     struct gw_diag *why)
{
	if (!r && pt->kind != GW_TENSOR_WHOLE)
		return gw_diag_set(why, GW_EBASE, "the patch %s tensor %s, which does not exist in version %llu",
				   pt->kind == GW_TENSOR_REMOVED ? "removes" : "changes", pt->name,
				   (unsigned long long)from->version);
	if (pt->kind != GW_TENSOR_CHANGED)
		return 0;
	if (!gw_table_row_is(r, pt->dtype, pt->rank, pt->shape))
		return gw_diag_set(why, GW_EBASE,
				   "tensor %s has a different dtype or shape in the patch than in version %llu",
				   pt->name,
				   (unsigned long long)from->version);
	if (memcmp(gw_table_print(from, r), pt->print_old, sizeof pt->print_old) != 0)
		return gw_diag_set(why, GW_EBASE,
				   "tensor %s: the patch was made from weights that differ from version %llu",
				   pt->name, (unsigned long long)from->version);
	return 0;
}

/* Checks some of the patch's tensors against the base, and takes their fingerprints. */
static int patch_rows(void *arg, size_t first, size_t end)
{
	struct patching *g = arg;
	uint64_t added[2] = {0, 0};

	for (size_t i = first, near = 0; i < end; i++) {
		const struct gw_patch_tensor *p = gw_patch_tensor(g->pt, (uint32_t)i);
		const struct gw_table_row *r = gw_table_seek(g->from, p->name, &near);
		int err = same_base(g->from, r, p, g->why);

		if (err)
			return err;
		if (r)
			gw_model_print_remove(added, r->name, gw_dtype_name(r->dtype), r->dims, r->shape,
					      gw_table_print(g->from, r));
		if (p->kind != GW_TENSOR_REMOVED)
			gw_model_print_add(added, p->name, gw_dtype_name(p->dtype), p->rank, p->shape, p->print_new);
		if (r && p->kind != GW_TENSOR_REMOVED && gw_table_row_is(r, p->dtype, p->rank, p->shape))
			memcpy(g->t->prints[r - g->from->rows->v], p->print_new, sizeof p->print_new);
		else
			g->changes_rows = 1;
	}
	g->added[0] += added[0];
	g->added[1] += added[1];
	return 0;
}

/* Fills an empty table with the patch's tensors and the rows that it leaves alone. */
static int carry_rows(const struct gw_table *from, const struct gw_patch *pt, uint32_t count, struct gw_table *t,
		      struct gw_diag *why)
{
	int err = 0;

	for (uint32_t i = 0, k = 0; !err && (i < from->rows->n || k < count);) {
		const struct gw_table_row *r = i < from->rows->n ? &from->rows->v[i] : NULL;
		const struct gw_patch_tensor *p = k < count ? gw_patch_tensor(pt, k) : NULL;
		const int order = !p ? -1 : !r ? 1 : strcmp(r->name, p->name);

		if (order < 0)
			err = gw_table_add(t, r->name, r->dtype, r->dims, r->shape, from->prints[i]);
		else if (p->kind != GW_TENSOR_REMOVED)
			err = gw_table_add(t, p->name, p->dtype, p->rank, p->shape, p->print_new);
		if (err)
			gw_diag_set(why, err, "tensor %s: %s", order < 0 ? r->name : p->name, gw_err_text(err));
		i += order <= 0;
		k += order >= 0;
	}
	return err;
}

int gw_table_patched(struct gw_pool *pool, const struct gw_table *from, const struct gw_patch *pt,
		     const uint8_t run[16], uint64_t to, struct gw_table **out, struct gw_diag *why)
{
	const struct gw_table nothing = {.version = GW_VERSION_NONE, .rows = &(struct rows){.holders = 1}};
	struct patching g = {.pt = pt};
	struct gw_patch_info info;
	uint64_t model[2];
	int err;

	gw_patch_info(pt, &info);
	g.from = info.anchor || !from ? &nothing : from;
	gw_table_model(g.from, model);
	err = gw_table_named(g.from, run, to, &g.t);
	if (!err && gw_pool_ranges(pool, info.tensors, patch_rows, &g)) {
		g.why = why; /* One thread finds the first fault again, and describes it. */
		err = patch_rows(&g, 0, info.tensors);
	}
	if (!err && memcmp(model, info.from_print, sizeof model) != 0)
		err = gw_diag_set(why, GW_EBASE, "the patch was made from a model that differs from version %llu",
				  (unsigned long long)g.from->version);
	if (!err && (model[0] + g.added[0] != info.to_print[0] || model[1] + g.added[1] != info.to_print[1]))
		err = gw_diag_set(why, GW_EFINGERPRINT,
				  "the patch does not produce the model fingerprint that it declares");
	if (!err && (g.changes_rows || g.from == &nothing)) {
		gw_table_free(g.t);
		g.t = NULL;
		err = gw_table_new(&g.t, run, to);
		if (!err)
			err = carry_rows(g.from, pt, info.tensors, g.t, why);
		if (!err && from)
			gw_table_share_rows(g.t, from);
	}
	if (err) {
		gw_table_free(g.t);
		return err;
	}
	memcpy(g.t->model, info.to_print, sizeof model);
	g.t->has_model = 1;
	*out = g.t;
	return 0;
}

/* --- as a file --- */

struct writing {
	const struct gw_table *t;
	int (*put)(void *ctx, uint64_t at, const void *p, size_t n);
	void *ctx;
	struct gw_wr *pieces;
	size_t count;
	uint64_t at;
	struct gw_hash hash;
};

static int encode_piece(void *arg, size_t piece, unsigned worker)
{
	const struct writing *g = arg;
	const struct gw_table *t = g->t;
	struct gw_wr w;
	int err = 0;

	(void)worker;
	gw_wr_init(&w, SIZE_MAX);
	if (!piece) {
		gw_wr_bytes(&w, magic, sizeof magic);
		gw_wr_bytes(&w, t->run, sizeof t->run);
		gw_wr_u64(&w, t->version);
		gw_wr_u64(&w, GW_TENSOR_TABLE_HEADER + t->rows->file_bytes);
		gw_tensor_table_begin(&w, t->rows->n);
	}
	for (size_t i = piece * PIECE_ROWS; !err && i < gw_min_u64((piece + 1) * PIECE_ROWS, t->rows->n); i++) {
		const struct gw_table_row *r = &t->rows->v[i];
		struct gw_tensor_row row = {.name = r->name, .name_bytes = strlen(r->name), .dtype = (uint16_t)r->dtype,
					    .rank = (uint8_t)r->dims, .print = {t->prints[i][0], t->prints[i][1]}};

		memcpy(row.shape, r->shape, r->dims * sizeof *r->shape);
		err = gw_tensor_table_add(&w, &row);
	}
	g->pieces[piece] = w;
	return err ? err : w.err;
}

static int put_or_hash(void *arg, size_t hashes, unsigned worker)
{
	struct writing *g = arg;
	int err = 0;

	(void)worker;
	for (size_t i = 0; hashes && i < g->count; i++)
		gw_hash_add(&g->hash, g->pieces[i].p, g->pieces[i].n);
	for (size_t i = 0; !hashes && !err && i < g->count; g->at += g->pieces[i++].n)
		err = g->put(g->ctx, g->at, g->pieces[i].p, g->pieces[i].n);
	return err;
}

int gw_table_write(const struct gw_table *t, struct gw_pool *pool,
		   int (*put)(void *ctx, uint64_t at, const void *p, size_t n), void *ctx)
{
	struct writing g = {.t = t, .put = put, .ctx = ctx, .count = gw_max_u64(gw_div_up(t->rows->n, PIECE_ROWS), 1)};
	struct gw_pool serial = gw_pool_serial();
	uint8_t digest[GW_DIGEST_BYTES];
	int err;

	pool = pool && g.count > 1 ? pool : &serial;
	g.pieces = calloc(g.count, sizeof *g.pieces);
	err = g.pieces ? pool->run(pool, g.count, encode_piece, &g) : GW_ENOMEM;
	gw_hash_begin(&g.hash);
	if (!err)
		err = pool->run(pool, 2, put_or_hash, &g);
	gw_hash_end(&g.hash, digest);
	for (size_t i = 0; g.pieces && i < g.count; i++)
		gw_wr_free(&g.pieces[i]);
	free(g.pieces);
	return err ? err : put(ctx, g.at, digest, sizeof digest);
}

static int read_rows(struct gw_table *t, const uint8_t *p, size_t n, struct gw_diag *why)
{
	struct gw_tensor_table rows;
	struct gw_tensor_row row;
	int err = gw_tensor_table_open(&rows, p, n, why);

	while (!err && gw_tensor_table_next(&rows, &row)) {
		char name[GW_TENSOR_NAME_MAX + 1];

		memcpy(name, row.name, row.name_bytes);
		name[row.name_bytes] = 0;
		err = gw_table_add(t, name, (enum gw_dtype)row.dtype, row.rank, row.shape, row.print);
		if (err)
			gw_diag_set(why, err, "tensor %s: %s", name, gw_err_text(err));
	}
	return err;
}

int gw_table_read(const void *p, size_t n, struct gw_table **out, struct gw_diag *why)
{
	const uint8_t *m, *run, *body;
	struct gw_table *t = NULL;
	uint64_t version, bytes;
	struct gw_digest want, have;
	struct gw_rd r;
	int err;

	gw_rd_init(&r, p, n);
	m = gw_rd_bytes(&r, sizeof magic);
	if (m && memcmp(m, magic, sizeof magic) != 0)
		return gw_diag_set(why, GW_EVERSION,
				   "the data is not a version table, or was written by a different release of Godwit");
	run = gw_rd_bytes(&r, 16);
	version = gw_rd_u64(&r);
	bytes = gw_rd_u64(&r);
	body = gw_rd_bytes(&r, bytes > n ? n : (size_t)bytes);
	gw_rd_copy(&r, want.b, sizeof want.b);
	err = gw_rd_end(&r);
	if (err)
		return gw_diag_set(why, err, "cannot read the version table: %s", gw_err_text(err));
	gw_digest_of(p, n - sizeof want.b, &have);
	if (memcmp(&want, &have, sizeof want) != 0)
		return gw_diag_set(why, GW_EDIGEST, "the version table is damaged: its digest does not match");
	err = gw_table_new(&t, run, version);
	if (!err)
		err = read_rows(t, body, (size_t)bytes, why);
	if (err) {
		gw_table_free(t);
		return gw_diag_set(why, err, "cannot read the version table: %s", gw_err_text(err));
	}
	*out = t;
	return 0;
}
