/* Reading a patch's tables: proto/PATCH.md, "Tables". All lengths and counts are checked here, once. */
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/names.h"
#include "base/pool.h"
#include "base/publish.h"
#include "base/utf8.h"
#include "patch/codec/compact.h"
#include "patch/codec/inside.h"

enum {
	TENSOR_ROW_MIN = 2 + 1 + 4 + 16, /* bytes that the smallest row takes */
	FILE_ROW_MIN = 2 + 1 + 1,
	CARRIED_ROW_MIN = 1 + 1 + 1 + 1 + GW_FILE_DIGEST_BYTES,
	MODEL_ROW_MIN = 1 + 1 + 2 + 8 + 18, /* with all its tables empty */
	SLICE_ROWS_MIN = 256,
};

/* As safetensors counts, in bits: nothing overflows later. */
#define BYTES_MAX (UINT64_MAX / 16)

/* Where reading is. `at`: where the next body begins; a body ends at `bodies_end` at the latest. */
struct reading {
	struct gw_patch *pt;
	struct gw_arena *arena;
	struct gw_rd r;
	uint64_t at, bodies_end;
	const char *table; /* for messages */
	const char *name;  /* of the row, or NULL */
	struct gw_diag *why;
};

/* Consecutive rows of the table of tensors, which one task reads. */
struct slice {
	struct reading g;
	struct gw_arena arena;
	uint32_t first, end;
	uint64_t changed, elements;
	struct gw_diag why;
};

struct opening {
	struct reading g;
	const struct gw_patch_counts *counts;
	uint8_t *expanded; /* the tables, if the file has them compressed */
	uint8_t *rules;    /* for each tensor, how its companion is named */
	uint32_t slice_count;
	struct slice slices[GW_PATCH_SLICES_MAX];
};

static int odd(struct reading *g, int err, const char *what)
{
	if (g->name)
		return gw_diag_set(g->why, err, "patch file: %s %s: %s", g->table, g->name, what);
	return gw_diag_set(g->why, err, "patch file: %s table: %s", g->table, what);
}

/* The reader's error, as a message. */
static int reader_error(struct reading *g)
{
	return g->r.err ? odd(g, g->r.err, gw_err_text(g->r.err)) : 0;
}

static void *take(struct reading *g, size_t count, size_t size)
{
	void *p = gw_arena_array(g->arena, count, size);

	if (!p)
		gw_rd_fail(&g->r, GW_ENOMEM);
	return p;
}

/* Room for a table of so many rows, refused where its rows could not fit into what is left. */
static void *rows(struct reading *g, uint64_t count, size_t row_min, size_t size)
{
	if (count > gw_rd_left(&g->r) / row_min)
		gw_rd_fail(&g->r, GW_ETRUNC);
	return g->r.err ? NULL : take(g, count, size);
}

/* Names become C strings and JSON. */
static int is_text(const uint8_t *p, size_t n)
{
	return !memchr(p, 0, n) && gw_utf8_ok(p, n);
}

/* The front-coded name of a row; `last` is the row's before, NULL in the first. */
static const char *read_name(struct reading *g, const char *last, size_t max)
{
	size_t last_n = last ? strlen(last) : 0;
	uint64_t shared = gw_rd_varint(&g->r), more = gw_rd_varint(&g->r);
	const uint8_t *tail;
	char *name;

	g->name = NULL;
	if (!g->r.err && (shared > last_n || more > max || shared + more > max || !more))
		gw_rd_fail(&g->r, GW_EMALFORMED);
	tail = gw_rd_bytes(&g->r, more);
	/* A name has one form: it shares all it can. */
	if (tail && shared < last_n && tail[0] == (uint8_t)last[shared])
		gw_rd_fail(&g->r, GW_EMALFORMED);
	name = tail && !g->r.err ? take(g, shared + more + 1, 1) : NULL;
	if (!name)
		return NULL;
	if (shared)
		memcpy(name, last, shared);
	memcpy(name + shared, tail, more);
	if (!is_text((const uint8_t *)name, shared + more) || (last && strcmp(last, name) >= 0)) {
		gw_rd_fail(&g->r, GW_EMALFORMED);
		return NULL;
	}
	g->name = name;
	return name;
}

/* A body's length: its offset is where the one before ends. raw: bytes that it stands for. */
static uint64_t add_length(struct reading *g, uint64_t n, uint64_t raw, int may_be_none)
{
	if (n ? n <= GW_BODY_EXTRA || n > raw + GW_BODY_EXTRA : !may_be_none)
		gw_rd_fail(&g->r, GW_EMALFORMED);
	if (n > g->bodies_end - g->at)
		gw_rd_fail(&g->r, GW_ETRUNC);
	if (!g->r.err)
		g->at += n;
	return g->at;
}

static void read_blob(struct reading *g, struct gw_patch_blob *b, uint64_t bytes, unsigned width)
{
	uint64_t chunks = gw_patch_chunks(bytes), *at;

	b->bytes = bytes;
	b->width = (uint8_t)width;
	at = chunks < UINT32_MAX ? rows(g, chunks, 1, 0) : NULL; /* each length has a byte at least */
	at = at ? take(g, chunks + 1, sizeof *at) : NULL;
	if (!at) {
		gw_rd_fail(&g->r, GW_ELIMIT);
		return;
	}
	at[0] = g->at;
	for (uint64_t i = 0; i < chunks && !g->r.err; i++)
		at[i + 1] = add_length(g, gw_rd_varint(&g->r), gw_patch_chunk_bytes(bytes, i), 0);
	b->chunks = (uint32_t)chunks;
	b->at = at;
}

static void read_tiles(struct reading *g, struct gw_patch_tensor *t)
{
	uint64_t *at = rows(g, t->tiling.count, 1, 0);
	struct gw_tile_rect smallest = {0};

	at = at ? take(g, (size_t)t->tiling.count + 1, sizeof *at) : NULL;
	if (!at)
		return;
	at[0] = g->at;
	for (uint32_t i = 0; i < t->tiling.count && !g->r.err; i++) {
		const uint64_t n = gw_rd_varint(&g->r);
		struct gw_tile_rect r = smallest;

		/* No tile is smaller than the first, so the size of another matters only for a long body. */
		if (!i || n > r.rows * r.cols * t->width)
			gw_tiling_rect(&t->tiling, i, &r);
		if (!i)
			smallest = r;
		at[i + 1] = add_length(g, n, r.rows * r.cols * t->width, 1);
	}
	t->tiles = t->tiling.count;
	t->tile_at = at;
}

static void read_print(struct reading *g, uint64_t lane[2])
{
	lane[0] = gw_rd_u64(&g->r);
	lane[1] = gw_rd_u64(&g->r);
}

/* dtype, rank, axis, shape, and what follows from them. `shape` has room for any rank, or is NULL for the arena. */
static int read_shape(struct reading *g, struct gw_patch_tensor *t, uint64_t *shape)
{
	int err = 0;

	t->dtype = (enum gw_dtype)gw_rd_u8(&g->r);
	t->rank = gw_rd_u8(&g->r);
	t->axis = gw_rd_u8(&g->r);
	t->width = gw_dtype_width(t->dtype);
	if (g->r.err)
		return reader_error(g);
	if (!t->width || t->rank > GW_PATCH_RANK_MAX)
		return odd(g, GW_EMALFORMED, "unknown dtype, or too many dimensions");
	shape = shape ? shape : take(g, t->rank, sizeof *shape);
	for (unsigned i = 0; shape && i < t->rank; i++)
		shape[i] = gw_rd_varint(&g->r);
	if (g->r.err)
		return reader_error(g);
	t->shape = shape;
	err = gw_tiling_init(&t->tiling, t->dtype, t->rank, shape, t->axis);
	if (err)
		return odd(g, err == GW_EINVAL ? GW_EMALFORMED : err, "invalid shape or axis");
	t->elements = t->tiling.rows * t->tiling.cols;
	err = gw_mul_u64(t->elements, t->width, &t->bytes);
	if (!err && t->bytes > BYTES_MAX)
		err = GW_EOVERFLOW;
	return err ? odd(g, err, "the size is too large") : 0;
}

static int read_tensor(struct reading *g, struct gw_patch_tensor *t, uint8_t *rule)
{
	uint64_t before = g->at;
	uint8_t kind;
	int err;

	*t = (struct gw_patch_tensor){.name = read_name(g, g->name, GW_PATCH_NAME_MAX)};
	kind = gw_rd_u8(&g->r);
	t->kind = (enum gw_patch_tensor_kind)(kind & 15);
	*rule = kind >> 4;
	err = g->r.err ? reader_error(g) : read_shape(g, t, NULL);
	if (err)
		return err;
	switch (t->kind) {
	case GW_TENSOR_CHANGED:
		read_print(g, t->print_old);
		read_print(g, t->print_new);
		t->changed = gw_rd_varint(&g->r);
		if (!g->r.err && (!t->changed || t->changed > t->elements))
			return odd(g, GW_EMALFORMED, "invalid count of changed elements");
		read_tiles(g, t);
		break;
	case GW_TENSOR_WHOLE:
		read_print(g, t->print_new);
		t->changed = t->elements;
		read_blob(g, &t->blob, t->bytes, t->width);
		break;
	case GW_TENSOR_REMOVED:
		read_print(g, t->print_old);
		break;
	default:
		return odd(g, GW_EMALFORMED, "unknown kind");
	}
	if (*rule && t->kind != GW_TENSOR_CHANGED)
		return odd(g, GW_EMALFORMED, "it refers to a scale tensor, but is not marked as changed");
	if (g->pt->info.anchor && t->kind != GW_TENSOR_WHOLE)
		return odd(g, GW_EMALFORMED, "an anchor may contain only complete tensors");
	t->coded_bytes = g->at - before;
	return reader_error(g);
}

/* fresh, size, digest, blob: what a file and a carried tensor have alike. */
static int read_stored(struct reading *g, int *fresh, uint64_t *bytes, uint64_t max, uint8_t *digest,
		       struct gw_patch_blob *blob)
{
	uint8_t flag = gw_rd_u8(&g->r);

	*bytes = gw_rd_varint(&g->r);
	gw_rd_copy(&g->r, digest, GW_FILE_DIGEST_BYTES);
	if (!g->r.err && (flag > 1 || *bytes > max || (g->pt->info.anchor && !flag)))
		return odd(g, GW_EMALFORMED, "its size is invalid, or it needs a base that an anchor cannot have");
	*fresh = flag;
	if (flag)
		read_blob(g, blob, *bytes, 1);
	return reader_error(g);
}

static int read_carried(struct reading *g, struct gw_patch_file *f)
{
	uint64_t count;
	struct gw_patch_carried *c;
	int err = 0;

	f->data_bytes = gw_rd_varint(&g->r);
	if (f->data_bytes > BYTES_MAX)
		return odd(g, GW_EOVERFLOW, "the size is too large");
	count = gw_rd_varint(&g->r);
	c = rows(g, count, CARRIED_ROW_MIN, sizeof *c);
	for (uint64_t i = 0; c && !err && i < count; i++) {
		size_t n = gw_rd_varint(&g->r);
		const uint8_t *p = n && n <= GW_PATCH_NAME_MAX ? gw_rd_bytes(&g->r, n) : NULL;

		if (!p || !is_text(p, n))
			gw_rd_fail(&g->r, GW_EMALFORMED);
		c[i].name = g->r.err ? NULL : gw_arena_copy(g->arena, p, n);
		if (!c[i].name || (i && strcmp(c[i - 1].name, c[i].name) >= 0))
			gw_rd_fail(&g->r, GW_EMALFORMED);
		err = reader_error(g);
		if (!err)
			err = read_stored(g, &c[i].fresh, &c[i].bytes, BYTES_MAX, c[i].digest, &c[i].blob);
	}
	f->carried = c;
	f->carried_count = (uint32_t)count;
	return err ? err : reader_error(g);
}

static int read_file(struct reading *g, struct gw_patch_file *f, const char *last)
{
	int err;

	f->name = read_name(g, last, GW_FILE_NAME_MAX);
	f->kind = (enum gw_patch_file_kind)gw_rd_u8(&g->r);
	if (g->r.err)
		return reader_error(g);
	if (!gw_path_is_plain(f->name))
		return odd(g, GW_EMALFORMED, "the name is not a plain file name");
	switch (f->kind) {
	case GW_PATCH_SHARD:
		err = read_stored(g, &f->fresh, &f->bytes, GW_PATCH_SHARD_HEADER_MAX, f->digest, &f->blob);
		return err ? err : read_carried(g, f);
	case GW_PATCH_OTHER:
		return read_stored(g, &f->fresh, &f->bytes, GW_PATCH_OTHER_MAX, f->digest, &f->blob);
	case GW_PATCH_GONE:
		return g->pt->info.anchor ? odd(g, GW_EMALFORMED, "an anchor cannot remove a file") : 0;
	default:
		return odd(g, GW_EMALFORMED, "unknown kind");
	}
}

static int read_models(struct reading *g, uint32_t count)
{
	unsigned last = 0;
	int err = 0;

	g->table = "model";
	(void)rows(g, count, MODEL_ROW_MIN, 0);
	for (uint32_t i = 0; i < count && !err && !g->r.err; i++) {
		unsigned dtype = gw_rd_u8(&g->r);

		if (dtype <= last || dtype >= GW_PATCH_DTYPES || !gw_dtype_width((enum gw_dtype)dtype))
			return odd(g, GW_EMALFORMED, "a dtype is unknown or out of order");
		err = gw_model_read(&g->pt->model[dtype], (enum gw_dtype)dtype, &g->r);
		last = dtype;
	}
	if (err)
		return odd(g, err, "the entropy coder's model is invalid");
	return reader_error(g);
}

/* Passes over a tensor's row, and returns the length of its name, or 0. What is wrong with it is left to read_tensor. */
static size_t skip_tensor(struct reading *g, char name[GW_PATCH_NAME_MAX])
{
	const uint64_t shared = gw_rd_varint(&g->r), more = gw_rd_varint(&g->r);
	uint64_t shape[GW_PATCH_RANK_MAX], lengths, sum = 0;
	struct gw_patch_tensor t;
	const uint8_t *p;

	if (shared > GW_PATCH_NAME_MAX || more > GW_PATCH_NAME_MAX - shared)
		return 0;
	gw_rd_copy(&g->r, name + shared, more);
	t.kind = (enum gw_patch_tensor_kind)(gw_rd_u8(&g->r) & 15);
	if (read_shape(g, &t, shape) || !gw_rd_bytes(&g->r, sizeof t.print_old))
		return 0;
	lengths = t.kind == GW_TENSOR_WHOLE ? gw_patch_chunks(t.bytes) : 0;
	if (t.kind == GW_TENSOR_CHANGED && gw_rd_bytes(&g->r, sizeof t.print_new) && gw_rd_varint(&g->r))
		lengths = t.tiling.count;
	p = g->r.p + g->r.at;
	for (unsigned shift = 0; lengths && p < g->r.p + g->r.n; p++) { /* adds up varints without a branch on their size */
		sum += (uint64_t)(*p & 127) << shift % 64;
		shift = (shift + 7) & -(unsigned)(*p >> 7);
		lengths -= *p < 128;
	}
	g->r.at = (size_t)(p - g->r.p);
	g->at += sum;
	return shared + more;
}

/* A slice with a row that cannot be skipped takes all that follow too. */
static void find_slices(struct opening *o, uint32_t count)
{
	char name[GW_PATCH_NAME_MAX] = "";
	struct reading g = o->g;
	size_t room = g.arena->max, n = 1;

	g.why = NULL;
	for (uint32_t k = 0, i = 0; k < o->slice_count; k++) {
		struct slice *s = &o->slices[k];

		*s = (struct slice){.g = g, .first = i, .end = (uint32_t)((k + 1ull) * count / o->slice_count)};
		s->g.why = &s->why;
		gw_arena_init(&s->arena, room);
		for (; s->end < count && i < s->end && (n = skip_tensor(&g, name)) && n <= room; i++)
			room -= n;
		if (i < s->end || !(g.name = gw_arena_copy(g.arena, name, n))) {
			s->end = count;
			o->slice_count = k + 1;
		}
	}
}

static int read_slice(void *arg, size_t k, unsigned worker)
{
	struct opening *o = arg;
	struct slice *s = &o->slices[k];
	int err = 0;

	(void)worker;
	s->g.arena = &s->arena;
	for (uint32_t i = s->first; !err && i < s->end; i++) {
		struct gw_patch_tensor *t = &s->g.pt->tensors[i];

		err = read_tensor(&s->g, t, &o->rules[i]);
		s->changed += t->changed; /* which is at most its elements */
		if (!err && t->kind != GW_TENSOR_REMOVED && gw_add_u64(s->elements, t->elements, &s->elements))
			err = odd(&s->g, GW_EOVERFLOW, "the element count overflows");
	}
	s->g.pt->slice_arenas[k] = s->arena;
	return err;
}

static int find_companions(void *arg, size_t k, unsigned worker)
{
	struct opening *o = arg;
	struct slice *s = &o->slices[k];
	struct gw_patch_tensor *all = s->g.pt->tensors;
	char name[GW_COMPANION_NAME_MAX];

	(void)worker;
	for (size_t i = s->first; i < s->end; i++) {
		const struct gw_patch_tensor *c = NULL;

		if (!o->rules[i])
			continue;
		s->g.name = all[i].name;
		if (!gw_companion_name(o->rules[i], all[i].name, name))
			c = gw_names_seek(all, o->counts->tensors, sizeof *all, name, &(size_t){i + 1});
		if (!c || c->kind != GW_TENSOR_CHANGED || gw_companion_fits(all[i].dtype, all[i].elements, c->elements))
			return odd(&s->g, GW_EMALFORMED, "its scale tensor is missing or has the wrong size");
		if (o->rules[c - all]) /* Otherwise its tiles could not be decoded first. */
			return odd(&s->g, GW_EMALFORMED, "its scale tensor has a scale tensor of its own");
		all[i].companion = c;
	}
	return 0;
}

static int read_tensors(struct opening *o, struct gw_pool *pool)
{
	struct gw_patch_info *info = &o->g.pt->info;
	int err = pool->run(pool, o->slice_count, read_slice, o);

	if (!err)
		err = pool->run(pool, o->slice_count, find_companions, o);
	for (const struct slice *s = o->slices; s < o->slices + o->slice_count; s++) {
		if (s->why.text[0])
			return gw_diag_set(o->g.why, err, "%s", s->why.text);
		if (gw_add_u64(info->named_elements, s->elements, &info->named_elements))
			return odd(&o->g, GW_EOVERFLOW, "the element count overflows");
		info->changed += s->changed;
		info->tensors = s->end;
		o->g.r = s->g.r;
		o->g.at = s->g.at;
	}
	return err;
}

static int read_files(struct reading *g, uint32_t count)
{
	struct gw_patch_file *f;
	int err = 0;

	g->table = "file";
	f = g->pt->files = rows(g, count, FILE_ROW_MIN, sizeof *f);
	for (uint32_t i = 0; f && !err && i < count; i++) {
		err = read_file(g, &f[i], i ? f[i - 1].name : NULL);
		g->pt->info.files = i + 1;
	}
	g->name = NULL;
	return err ? err : reader_error(g);
}

static int check_digest(const struct gw_patch *pt, uint64_t tables_at)
{
	uint8_t d[GW_DIGEST_BYTES];
	struct gw_hash h;

	gw_hash_begin(&h);
	gw_hash_add(&h, pt->p, GW_PATCH_DIGESTED);
	gw_hash_add(&h, pt->p + tables_at, pt->n - tables_at);
	gw_hash_end(&h, d);
	return memcmp(d, pt->p + GW_PATCH_DIGESTED, sizeof d) ? GW_EDIGEST : 0;
}

/* Reads the models, and finds where the slices begin. */
static int begin_tables(struct opening *o)
{
	struct reading *g = &o->g;
	const uint8_t *stored = g->pt->p + g->bodies_end;
	size_t n = g->pt->n - g->bodies_end;
	int err = g->pt->info.compact ? gw_compact_unpack(stored, n, &o->expanded, &n) : 0;

	/* The largest growth is that of the smallest rows; nothing here multiplies further. */
	gw_arena_init(g->arena, n * 64 + (1024 * 1024));
	gw_rd_init(&g->r, o->expanded ? o->expanded : stored, n);
	if (err || (err = read_models(g, o->counts->models)))
		return err;
	g->table = "tensor";
	o->rules = rows(g, o->counts->tensors, TENSOR_ROW_MIN, sizeof *o->rules);
	if (!o->rules)
		return reader_error(g);
	find_slices(o, o->counts->tensors);
	g->pt->tensors = reallocarray(NULL, o->counts->tensors + 1ull, sizeof *g->pt->tensors);
	return g->pt->tensors ? 0 : GW_ENOMEM;
}

/* Neither can be divided, so they run side by side. */
static int check_digest_or_begin(void *arg, size_t i, unsigned worker)
{
	struct opening *o = arg;

	(void)worker;
	return i ? begin_tables(o) : check_digest(o->g.pt, o->g.bodies_end);
}

int gw_patch_read_tables(struct gw_patch *pt, const struct gw_patch_counts *counts, uint64_t tables_at,
			 struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_diag fault = {""};
	struct opening o = {.g = {.pt = pt, .arena = &pt->arena, .at = GW_PATCH_HEADER, .bodies_end = tables_at, .why = &fault},
			    .counts = counts};
	struct gw_pool serial = gw_pool_serial();
	int err;

	/* Even a small table has two slices, so that fuzzing reaches them. */
	o.slice_count = (uint32_t)gw_min_u64(counts->tensors / SLICE_ROWS_MIN + 2,
					     gw_min_u64(pool && counts->tensors > 1 ? pool->width : 1, GW_PATCH_SLICES_MAX));
	pool = pool && counts->tensors > SLICE_ROWS_MIN ? pool : &serial;
	err = pool->run(pool, 2, check_digest_or_begin, &o);
	if (!err)
		err = read_tensors(&o, pool);
	if (!err)
		err = read_files(&o.g, counts->files);
	if (!err && (err = gw_rd_end(&o.g.r)))
		(void)odd(&o.g, err, gw_err_text(err));
	free(o.expanded);
	if (err == GW_EDIGEST)
		return gw_diag_set(why, err,
				   "patch file: the header or tables are damaged (their digest does not match); copy it again");
	if (err)
		return gw_diag_set(why, err, "%s", fault.text);
	if (o.g.at != tables_at)
		return gw_diag_set(why, GW_EMALFORMED, "patch file: it contains data that no table refers to");
	if (pt->info.changed != counts->changed || pt->info.elements < pt->info.named_elements)
		return gw_diag_set(why, GW_EMALFORMED, "patch file: the counts in the header and in the tables differ");
	return 0;
}
