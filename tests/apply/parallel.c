/*
 * Tensor parallelism times maps: engines of 1, 2, 4, 8 (and 16) ranks that keep their weights in every way the map
 * language knows, loaded by formulas of their own, then taken through real versions: after any chain of commits and undos all
 * memory is what a fresh load of that version gives, bit for bit, and no byte that no map names has changed.
 *
 *     parallel [SERIES…]    folders with v0, v1, …; those of tests/data. LONG=1: every way on every tensor
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "base/publish.h"
#include "base/rng.h"
#include "decoder.h"
#include "emulated_gpu.h"
#include "engine/stage.h"
#include "gpu/cuda.h"
#include "io/os/files/fs_os.h"
#include "io/os/threads/pool.h"
#include "patch/codec/join.h"
#include "patch/diff/diff.h"
#include "patch/fingerprint.h"
#include "trickle.h"
#include "weights/checkpoint.h"
#include "weights/safetensors.h"

enum { RANKS = 16, VERSIONS = 4, FILLER = 0x5a, KV_HEADS = 4, TENSORS = 256 };

#define FAIL(...) \
	do { \
		(void)fprintf(stderr, "%s:%d: ", __FILE__, __LINE__); \
		(void)fprintf(stderr, __VA_ARGS__); \
		(void)fputc('\n', stderr); \
		exit(1); \
	} while (0)
#define OK(call) \
	do { \
		int err_ = (call); \
		if (err_) \
			FAIL("%s: %s", #call, gw_err_text(err_)); \
	} while (0)

/* --- ways to keep a rectangle of R rows and C columns of w bytes -------------------------------------------------- */

enum way { PLAIN, TRANSPOSED, SWIZZLED, SHUFFLED, MARLIN, INTERLEAVED, PERMUTED, WIDE, SPLIT, WAYS };

static const char *const way_names[WAYS] = {"plain",	   "transposed", "swizzled", "shuffled", "marlin",
					    "interleaved", "permuted",	 "wide",     "split"};

struct piece {
	uint32_t tensor, rank;
	enum way way;
	enum gw_dtype dtype;
	unsigned width;
	uint64_t row0, rows, col0, cols, tensor_cols; /* of the tensor, as a matrix */
	uint64_t base, bytes;			      /* in the rank's memory */
};

static uint64_t nibbles(const struct piece *p)
{
	return 2 * p->width; /* a word */
}

static int fits(const struct piece *p)
{
	switch (p->way) {
	case SWIZZLED:
		return p->width == 1 && p->rows > 1;
	case SHUFFLED:
		return p->rows % 16 == 0 && p->cols % 32 == 0;
	case MARLIN: /* packed along columns: k is the column of a nibble, n the row */
		return (p->dtype == GW_DT_I32 || p->dtype == GW_DT_U8) && p->rows % 64 == 0 &&
		       p->cols * nibbles(p) % 16 == 0;
	case INTERLEAVED:
		return p->rows % 16 == 0;
	case PERMUTED:
		return p->rows % 5 != 0;
	case WIDE:
		return p->dtype == GW_DT_BF16 || p->dtype == GW_DT_U8;
	case SPLIT:
		return p->width > 1;
	default:
		return 1;
	}
}

static uint64_t piece_bytes(const struct piece *p)
{
	uint64_t n = p->rows * p->cols * p->width;

	switch (p->way) {
	case SWIZZLED:
		return gw_div_up(p->rows, 128) * 128 * gw_div_up(p->cols, 4) * 4;
	case INTERLEAVED:
		return 2 * n;
	case WIDE:
		return p->rows * p->cols * 4;
	default:
		return n;
	}
}

/* Where nibble (k, n) of a K by N matrix lies after the Marlin repack, by the published permutation. */
static uint64_t marlin(uint64_t k, uint64_t n, uint64_t columns)
{
	static uint32_t back[1024];
	static int made;
	uint64_t at = n / 16 * 256 + k % 16 * 16 + n % 16;

	if (!made) {
		static const unsigned order[8] = {0, 2, 4, 6, 1, 3, 5, 7};
		uint32_t perm[1024], count = 0;

		for (unsigned i = 0; i < 32; i++)
			for (unsigned j = 0; j < 4; j++)
				for (unsigned e = 0; e < 8; e++) {
					unsigned b = e / 4, c = e % 4;
					unsigned row = 2 * (i % 4) + (c & 1) + (c & 2 ? 8 : 0);

					perm[i * 32 + j * 8 + e] = 16 * row + i / 4 + 8 * b + 256 * j;
				}
		for (uint32_t i = 0; i < 1024; i += 8)
			for (unsigned e = 0; e < 8; e++)
				back[perm[i + order[e]]] = count++;
		made = 1;
	}
	return k / 16 * (columns * 16) + at / 1024 * 1024 + back[at % 1024];
}

/* The engine's own load of one element: no map is asked. */
static void load_element(const struct piece *p, uint8_t *m, uint64_t r, uint64_t c, const uint8_t *bits)
{
	uint64_t w = p->width, at;
	uint32_t wide = 0;

	m += p->base;
	switch (p->way) {
	case PLAIN:
		memcpy(m + (r * p->cols + c) * w, bits, w);
		return;
	case TRANSPOSED:
		memcpy(m + (c * p->rows + r) * w, bits, w);
		return;
	case SWIZZLED:
		at = (r / 128 * gw_div_up(p->cols, 4) + c / 4) * 512 + r % 32 * 16 + r % 128 / 32 * 4 + c % 4;
		m[at] = *bits;
		return;
	case SHUFFLED:
		at = ((r / 16 * (p->cols / 32) + c / 32) * 2 + c % 32 / 16) * 256 + r % 16 * 16 + c % 16;
		memcpy(m + at * w, bits, w);
		return;
	case MARLIN:
		for (uint64_t k = 0; k < nibbles(p); k++) {
			unsigned v = bits[k / 2] >> k % 2 * 4 & 15;

			at = marlin(c * nibbles(p) + k, r, p->rows);
			m[at / 2] = (uint8_t)(at % 2 ? (m[at / 2] & 0x0f) | v << 4 : (m[at / 2] & 0xf0) | v);
		}
		return;
	case INTERLEAVED:
		memcpy(m + ((r / 16 * 32 + 16 + r % 16) * p->cols + c) * w, bits, w);
		return;
	case PERMUTED:
		memcpy(m + ((r * 5 + 3) % p->rows * p->cols + c) * w, bits, w);
		return;
	case WIDE:
		memcpy(&wide, bits, w);
		wide <<= p->width == 2 ? 16 : 23;
		memcpy(m + (r * p->cols + c) * 4, &wide, 4);
		return;
	default: /* all lowest bytes, then all second ones, … */
		for (uint64_t k = 0; k < w; k++)
			m[(k * p->rows + r) * p->cols + c] = bits[k];
	}
}

static void digits(struct gw_layout *l, unsigned axis, unsigned n, const struct gw_digit *d)
{
	l->digits[axis] = n;
	memcpy(l->digit[axis], d, n * sizeof *d);
}
#define DIGITS(l, axis, ...) \
	digits(l, axis, sizeof((struct gw_digit[]){__VA_ARGS__}) / sizeof(struct gw_digit), (struct gw_digit[]){__VA_ARGS__})

/* What it declares. 0: two pitches do. The table is the caller's to free. */
static int layout_of(const struct piece *p, struct gw_layout *l)
{
	*l = (struct gw_layout){.width = p->width, .parts = 1, .unit_bits = 8 * p->width};
	DIGITS(l, 0, {0, p->cols});
	DIGITS(l, 1, {0, 1});
	switch (p->way) {
	case SWIZZLED:
		DIGITS(l, 0, {32, 16}, {4, 4}, {0, 128 * gw_div_up(p->cols, 4) * 4});
		DIGITS(l, 1, {4, 1}, {0, 512});
		return 1;
	case SHUFFLED:
		DIGITS(l, 0, {16, 16}, {0, 16 * p->cols});
		DIGITS(l, 1, {16, 1}, {2, 256}, {0, 512});
		return 1;
	case MARLIN:
		l->parts = (unsigned)nibbles(p);
		l->parts_axis = 1;
		l->unit_bits = 4;
		DIGITS(l, 1, {2, 4}, {4, 32}, {2, 1}, {0, 16 * p->rows});
		DIGITS(l, 0, {8, 128}, {2, 2}, {4, 8}, {0, 1024});
		return 1;
	case INTERLEAVED:
		DIGITS(l, 0, {16, p->cols}, {0, 32 * p->cols});
		return 1;
	case PERMUTED:
		l->table_n[0] = p->rows;
		l->table[0] = malloc(p->rows * sizeof *l->table[0]);
		for (uint64_t r = 0; l->table[0] && r < p->rows; r++)
			l->table[0][r] = (uint32_t)((r * 5 + 3) % p->rows);
		return 1;
	case WIDE:
		l->codec = p->width == 2 ? GW_CODEC_BF16_F32 : GW_CODEC_E8M0_F32;
		l->unit_bits = 32;
		return 1;
	case SPLIT:
		l->parts = p->width;
		l->parts_axis = 0;
		l->unit_bits = 8;
		DIGITS(l, 0, {p->width, p->rows * p->cols}, {0, p->cols});
		return 1;
	default:
		return 0;
	}
}

/* --- an engine ---------------------------------------------------------------------------------------------------- */

struct engine {
	uint32_t ranks;
	struct piece *pieces;
	size_t n, cap;
	uint64_t bytes[RANKS];
	uint8_t *memory[RANKS], *fresh[RANKS];
	struct gw_dev_mem mem[RANKS];
	struct gw_rank_mem rank_mem[RANKS];
	struct gw_plan *plan;
	unsigned used[WAYS];
	int may_keep;
};

static void add_piece(struct engine *e, struct piece p)
{
	if (!p.rows || !p.cols)
		return;
	if (!fits(&p))
		p.way = PLAIN;
	p.bytes = piece_bytes(&p);
	p.base = e->bytes[p.rank] + 5; /* whatever the engine puts between, at any alignment */
	e->bytes[p.rank] = p.base + p.bytes;
	e->used[p.way]++;
	if (e->n == e->cap) {
		e->cap = e->cap ? 2 * e->cap : 256;
		e->pieces = reallocarray(e->pieces, e->cap, sizeof *e->pieces);
		if (!e->pieces)
			FAIL("memory");
	}
	e->pieces[e->n++] = p;
}

/* One axis of a rank: column-parallel tensors by rows, row-parallel ones by columns, key and value heads on several
 * ranks where there are fewer heads than ranks, all else everywhere. What does not divide is replicated. */
static void shard(struct engine *e, const struct gw_tensor *t, uint32_t index, enum way way)
{
	uint64_t cols = t->rank ? t->shape[t->rank - 1] : 1, elements = 1;
	unsigned width = gw_dtype_width((enum gw_dtype)t->dtype);
	int by_cols = strstr(t->name, "o_proj") || strstr(t->name, "down_proj");
	int by_rows = strstr(t->name, "_proj") || strstr(t->name, "embed") || strstr(t->name, "lm_head");
	int kv = strstr(t->name, "k_proj") || strstr(t->name, "v_proj");

	for (unsigned i = 0; i < t->rank; i++)
		elements *= t->shape[i];
	for (uint32_t k = 0; k < e->ranks; k++) {
		struct piece p = {.tensor = index, .rank = k, .way = way, .dtype = (enum gw_dtype)t->dtype, .width = width,
				  .rows = elements / cols, .cols = cols, .tensor_cols = cols};
		uint32_t shards = kv && e->ranks > KV_HEADS ? KV_HEADS : e->ranks;

		if (t->rank == 2 && by_cols && cols % shards == 0) {
			p.cols = cols / shards;
			p.col0 = k * p.cols;
		} else if (t->rank == 2 && !by_cols && by_rows && p.rows % shards == 0) {
			p.rows /= shards;
			p.row0 = k / (e->ranks / shards) * p.rows;
		}
		add_piece(e, p);
		if (!t->rank || way != WIDE)
			continue;
		p.way = PLAIN; /* and as it is, beside: two images of one tensor */
		add_piece(e, p);
	}
}

static void load(const struct engine *e, uint8_t *const memory[RANKS], const struct gw_checkpoint *c)
{
	for (uint32_t k = 0; k < e->ranks; k++)
		memset(memory[k], FILLER, e->bytes[k]);
	for (size_t i = 0; i < e->n; i++) {
		const struct piece *p = &e->pieces[i];
		const uint8_t *bits = gw_checkpoint_tensor(c, p->tensor)->p;

		for (uint64_t r = 0; r < p->rows; r++)
			for (uint64_t q = 0; q < p->cols; q++)
				load_element(p, memory[p->rank], r, q,
					     bits + ((p->row0 + r) * p->tensor_cols + p->col0 + q) * p->width);
	}
}

static struct gw_bytes digit_bytes(const struct gw_layout *l, unsigned axis, uint8_t *out)
{
	for (unsigned i = 0; i < l->digits[axis]; i++) {
		gw_put_le64(out + 16 * i, l->digit[axis][i].radix);
		gw_put_le64(out + 16 * i + 8, l->digit[axis][i].stride);
	}
	return (struct gw_bytes){.p = out, .n = 16 * l->digits[axis]};
}

static void declare_layout(struct gw_decl *d, const struct gw_layout *l, uint32_t *tables)
{
	uint8_t row[16 * GW_LAYOUT_DIGITS_MAX], col[16 * GW_LAYOUT_DIGITS_MAX];
	struct gw_r_eng_layout m = {.width = (uint8_t)l->width, .parts = (uint8_t)l->parts,
				    .parts_axis = (uint8_t)l->parts_axis, .unit_bits = (uint8_t)l->unit_bits,
				    .codec = (uint8_t)l->codec};
	struct gw_m_eng_layouts rows = {.rows = {.v = &m, .n = 1}};
	struct gw_diag why = {""};

	m.row_digits = digit_bytes(l, 0, row);
	m.col_digits = digit_bytes(l, 1, col);
	if (l->table[0]) {
		uint8_t *entries = malloc(4 * l->table_n[0]);
		struct gw_m_eng_table t = {.id = *tables, .entries = {.p = entries, .n = 4 * l->table_n[0]}};

		for (uint64_t i = 0; i < l->table_n[0]; i++)
			gw_put_le32(entries + 4 * i, l->table[0][i]);
		if (gw_decl_table(d, &t, &why))
			FAIL("%s", why.text);
		free(entries);
		m.row_table = ++*tables;
	}
	if (gw_decl_layouts(d, &rows, &why))
		FAIL("%s", why.text);
}

static void declare_piece(struct gw_decl *d, const struct piece *p, uint32_t *layouts, uint32_t *tables)
{
	struct gw_r_eng_map m = {.tensor = p->tensor, .base = p->base, .rows = p->rows, .cols = p->cols, .row0 = p->row0,
				 .col0 = p->col0, .tensor_cols = p->tensor_cols};
	struct gw_m_eng_maps rows = {.rows = {.v = &m, .n = 1}};
	struct gw_diag why = {""};
	struct gw_layout l;

	if (layout_of(p, &l)) {
		declare_layout(d, &l, tables);
		m.layout = ++*layouts;
		m.base += p->way == INTERLEAVED ? 16 * p->cols * p->width : 0; /* the second of each two groups */
		free(l.table[0]);
	} else {
		m.row_pitch = p->way == TRANSPOSED ? p->width : p->cols * p->width;
		m.col_pitch = p->way == TRANSPOSED ? p->rows * p->width : p->width;
	}
	if (gw_decl_maps(d, &rows, &why))
		FAIL("%s piece: %s", way_names[p->way], why.text);
}

static void declare_tensor(struct gw_decl *d, const struct gw_tensor *t)
{
	uint8_t shape[8 * 8];
	struct gw_r_eng_tensor row = {.name = {.p = t->name, .n = strlen(t->name)}, .dtype = t->dtype,
				      .shape = {.p = shape, .n = 8u * t->rank}};
	struct gw_m_eng_tensors m = {.rows = {.v = &row, .n = 1}};

	for (unsigned i = 0; i < t->rank; i++)
		gw_put_le64(shape + 8 * i, t->shape[i]);
	OK(gw_decl_tensors(d, &m, NULL));
}

static struct gw_decl *declare(const struct engine *e, const struct gw_checkpoint *c, uint32_t rank)
{
	struct gw_m_eng_hello hello = {.protocol = 1, .rank = rank, .ranks = e->ranks, .apply = 1};
	struct gw_m_eng_segment segment = {.kind = 1, .bytes = e->bytes[rank]};
	uint32_t layouts = 0, tables = 0;
	struct gw_decl *d;

	OK(gw_decl_new(&d));
	OK(gw_decl_hello(d, &hello, NULL));
	OK(gw_decl_segment(d, &segment, NULL));
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++)
		declare_tensor(d, gw_checkpoint_tensor(c, i));
	for (size_t i = 0; i < e->n; i++)
		if (e->pieces[i].rank == rank)
			declare_piece(d, &e->pieces[i], &layouts, &tables);
	return d;
}

static uint64_t decoded[2]; /* tiles, by devices; and windows that were gathered one at a time */

static void start(struct engine *e, const struct gw_checkpoint *c, uint32_t ranks, unsigned turn)
{
	struct gw_decl *decls[RANKS];
	struct gw_refusal no;

	memset(e, 0, sizeof *e);
	e->ranks = ranks;
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++)
		shard(e, gw_checkpoint_tensor(c, i), i, (enum way)((i + turn) % WAYS));
	for (uint32_t k = 0; k < ranks; k++) {
		e->bytes[k] += 3;
		e->memory[k] = malloc(e->bytes[k]);
		e->fresh[k] = malloc(e->bytes[k]);
		e->mem[k] = (struct gw_dev_mem){(uintptr_t)e->memory[k], e->bytes[k]};
		/* Some hosts' devices decode tiles themselves. */
		e->rank_mem[k] = (struct gw_rank_mem){(turn + ranks / 2) % 2 ? decoder_device(decoded) : gw_device_cpu(), &e->mem[k], 1};
		decls[k] = declare(e, c, k);
	}
	if (gw_plan_new(&e->plan, (const struct gw_decl *const *)decls, ranks, &no))
		FAIL("plan: %s", no.why.text);
	for (uint32_t k = 0; k < ranks; k++)
		gw_decl_free(decls[k]);
	load(e, e->memory, c);
}

static void stop(struct engine *e)
{
	for (uint32_t k = 0; k < e->ranks; k++) {
		free(e->memory[k]);
		free(e->fresh[k]);
	}
	free(e->pieces);
	gw_plan_free(e->plan);
}

/* --- versions ----------------------------------------------------------------------------------------------------- */

struct series {
	char dir[256], work[64];
	struct gw_checkpoint *v[VERSIONS];
	struct gw_table *table[VERSIONS];
	int n;
};

static struct gw_table *table_of(const struct gw_checkpoint *c, int version)
{
	struct gw_table *t;

	OK(gw_table_new(&t, NULL, (uint64_t)version));
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++) {
		const struct gw_tensor *x = gw_checkpoint_tensor(c, i);
		unsigned width = gw_dtype_width((enum gw_dtype)x->dtype);
		uint64_t lane[2] = {0, 0};

		gw_print_run(lane, width, 0, x->p, x->bytes / width);
		OK(gw_table_add(t, x->name, (enum gw_dtype)x->dtype, x->rank, x->shape, lane));
	}
	return t;
}

static void open_series(struct series *s, const char *dir)
{
	struct gw_diag why = {""};

	memset(s, 0, sizeof *s);
	(void)snprintf(s->dir, sizeof s->dir, "%s", dir);
	(void)strcpy(s->work, "/tmp/godwit-parallel-XXXXXX");
	if (!mkdtemp(s->work))
		FAIL("mkdtemp");
	for (; s->n < VERSIONS; s->n++) {
		char path[300];

		(void)snprintf(path, sizeof path, "%s/v%d", dir, s->n);
		if (access(path, R_OK))
			break;
		if (gw_checkpoint_open(&s->v[s->n], gw_fs_os(), path, &why))
			FAIL("%s", why.text);
		s->table[s->n] = table_of(s->v[s->n], s->n);
	}
	if (s->n < 2 || gw_checkpoint_tensors(s->v[0]) > TENSORS)
		FAIL("%s: %d versions", dir, s->n);
}

static void close_series(struct series *s)
{
	char command[100];

	for (int i = 0; i < s->n; i++) {
		gw_checkpoint_close(s->v[i]);
		gw_table_free(s->table[i]);
	}
	(void)snprintf(command, sizeof command, "rm -r %s", s->work);
	if (system(command))
		FAIL("%s", command);
}

struct staged {
	struct gw_mapping map;
	struct trickle trickle;
	struct gw_patch *patch;
	void *memory[RANKS];
	const struct gw_list_header *lists[RANKS];
	struct gw_table *table;
};

static void *grow(void *ctx, size_t n)
{
	void **p = ctx, *v = realloc(*p, (n + 7) & ~(size_t)7);

	if (v)
		*p = v;
	return v;
}

enum delivery { COMPLETE, ARRIVING, JOINED };
enum { LONG_CHAIN = 17 }; /* more patches than one scale has packed elements */

static void open_patch(const struct series *s, int from, int to, enum delivery how, struct staged *st)
{
	struct gw_pool pool = gw_pool_serial();
	struct gw_diag why = {""};
	struct gw_file *f;
	char path[100];

	(void)snprintf(path, sizeof path, "%s/p%d-%d", s->work, from, to);
	if (access(path, R_OK) && gw_diff(s->v[from], s->v[to], gw_fs_os(), &pool, NULL, path, NULL, &why))
		FAIL("%s", why.text);
	OK(gw_fs_open(gw_fs_os(), path, GW_OPEN_READ, &f));
	OK(gw_fs_map(gw_fs_os(), f, &st->map));
	gw_fs_close(gw_fs_os(), f);
	if (how == ARRIVING)
		trickle_init(&st->trickle, st->map.p, st->map.n, (uint64_t)to);
	OK(gw_patch_open(&st->patch, how == ARRIVING ? st->trickle.bytes : st->map.p, st->map.n, NULL));
}

static void drop(struct staged *st);

static uint64_t host_rounds, shared_turns;

static int count_round(struct gw_pool *pool, size_t n, int (*task)(void *, size_t, unsigned), void *arg)
{
	struct gw_pool serial = gw_pool_serial();

	(void)pool;
	host_rounds++;
	return serial.run(&serial, n, task, arg);
}

/* Counts the times at which the devices are asked while a patch arrives. */
static struct arrival {
	const struct trickle *of;
	unsigned waits, rounds;
} arrival;

/* The host's part of a turn ends before the devices have begun, or the other way round. */
static int run_turn(struct gw_pool *pool, size_t n, int (*task)(void *, size_t, unsigned), void *arg)
{
	static unsigned turns;
	const uint64_t rounds = host_rounds;
	const size_t first = turns++ / 3 % 2;
	int err = 0;

	(void)pool;
	for (size_t i = 0; !err && i < n; i++)
		err = task(arg, (first + i) % n, 0);
	shared_turns += n > 1 && host_rounds > rounds;
	if (n > 1 && arrival.waits != arrival.of->waits)
		arrival = (struct arrival){arrival.of, arrival.of->waits, arrival.rounds + 1};
	return err;
}

/* Lots of one tensor, of a few, and of all. */
static uint64_t next_lot_bytes(void)
{
	static const uint64_t sizes[] = {1, 20000, 0, 6000};
	static unsigned calls;

	return sizes[calls++ % 4];
}

static void stage(struct engine *e, const struct series *s, const struct staged *over, int from, int to, enum delivery how,
		  struct staged *st)
{
	static const uint8_t run[16];
	struct gw_list_mem mem[RANKS];
	struct gw_pool pool = {NULL, 1, count_round}, in_turn = {NULL, 1, run_turn}, threads = {0};
	struct gw_refusal no;
	struct staged steps[LONG_CHAIN + VERSIONS] = {0};
	struct gw_patch *parts[LONG_CHAIN + VERSIONS];
	const uint32_t least = e->ranks == 2 && !over ? LONG_CHAIN : (uint32_t)s->n;
	uint32_t count = 0;
	const uint64_t gathered = decoded[1];
	struct gw_stage job = {.plan = e->plan, .ranks = e->rank_mem, .pool = &pool,
			       .base = over ? over->table : s->table[from], .over = over ? over->lists : NULL, .run = run,
			       .to = (uint64_t)to, .list_max_bytes = 1 << 28, .mem = mem, .lists = st->lists,
			       .discards_kept = e->may_keep, .may_keep = e->may_keep, .kept_seed = UINT32_MAX - (uint32_t)to};

	memset(st, 0, sizeof *st);
	for (uint32_t k = 0; k < e->ranks; k++)
		mem[k] = (struct gw_list_mem){&st->memory[k], grow};
	if (how == JOINED) { /* It goes round all versions and on to `to`, so that some changes are taken back. */
		for (int v = from; count < least || v != to; v = (v + 1) % s->n, count++) {
			open_patch(s, v, (v + 1) % s->n, COMPLETE, &steps[count]);
			parts[count] = steps[count].patch;
		}
		OK(gw_patch_join(&st->patch, parts, count));
	} else {
		open_patch(s, from, to, how, st);
	}
	job.arriving = how == ARRIVING ? &st->trickle.arriving : NULL;
	job.patch = st->patch;
	job.lot_bytes = next_lot_bytes();
	arrival = (struct arrival){.of = &st->trickle};
	if (e->may_keep) /* Only the emulated GPUs can be used by several threads. */
		OK(gw_pool_waiters_init(&threads, 1 + e->ranks, NULL));
	job.waiters = e->may_keep ? &threads : &in_turn;
	if (gw_stage_run(&job, &no))
		FAIL("stage %d to %d: %s", from, to, no.why.text);
	gw_pool_threads_free(&threads);
	if (decoded[1] != gathered)
		FAIL("stage %d to %d: a device was asked for a single window", from, to);
	if (how == ARRIVING && st->trickle.waits < 2)
		FAIL("stage %d to %d: it did not wait for the patch", from, to);
	if (!job.lot_bytes && arrival.rounds > 5) /* Each takes half of what is left, and at least a 16th of all. */
		FAIL("stage %d to %d: the devices were asked in %u rounds", from, to, arrival.rounds);
	st->table = job.table;
	while (count)
		drop(&steps[--count]);
}

static void drop(struct staged *st)
{
	gw_patch_close(st->patch);
	trickle_free(&st->trickle);
	if (st->map.p)
		gw_fs_unmap(gw_fs_os(), &st->map);
	gw_table_free(st->table);
	for (int k = 0; k < RANKS; k++)
		free(st->memory[k]);
}

static uint64_t kept_changes, listed_changes;

static void commit(struct engine *e, const struct staged *st, int to_new)
{
	for (uint32_t k = 0; k < e->ranks; k++) {
		struct gw_device *d = &e->rank_mem[k].dev;
		uint64_t bytes = e->bytes[k];
		struct gw_list_found found;

		if (gw_list_check(st->lists[k], st->lists[k]->bytes, &bytes, 1, NULL))
			FAIL("rank %u: the list is not sound", k);
		OK(d->ops->check(d->dev, st->lists[k], &e->mem[k], 1, &found));
		if (found.neither_n || (to_new ? found.new_n : found.old_n) ||
		    (!st->lists[k]->kept && found.old_n + found.new_n != st->lists[k]->records))
			FAIL("rank %u: %llu places hold something else", k, (unsigned long long)found.neither_n);
		kept_changes += found.old_n + found.new_n - st->lists[k]->records;
		listed_changes += e->may_keep ? st->lists[k]->records : 0;
		if (st->lists[k]->kept) {
			OK(gw_cuda_check_listed(*d, st->lists[k], &e->mem[k], 1, &found));
			if (found.neither_n || (to_new ? found.old_n : found.new_n) != st->lists[k]->records)
				FAIL("rank %u: the check before the pause has not read just the list's places", k);
		}
		OK(d->ops->write(d->dev, st->lists[k], &e->mem[k], 1, to_new ? GW_WRITE_SWAPS | GW_WRITE_NEW : 0, &found));
		if (found.neither_n)
			FAIL("rank %u: the write has met other bits", k);
	}
}

/* The fresh load of the version is in e->fresh. */
static void same(const struct engine *e, int version, const char *when)
{
	for (uint32_t k = 0; k < e->ranks; k++)
		for (uint64_t i = 0; i < e->bytes[k]; i++)
			if (e->memory[k][i] != e->fresh[k][i])
				FAIL("%s: rank %u of %u, byte %llu is not as a fresh load of version %d", when, k, e->ranks,
				     (unsigned long long)i, version);
}

static void prove(struct engine *e, const struct gw_table *t)
{
	uint64_t *prints = calloc(2 * (size_t)gw_plan_tensors(e->plan), sizeof *prints);
	struct gw_pool pool = gw_pool_serial();
	struct gw_refusal no = {0};

	if (gw_proof_sum(e->plan, e->rank_mem, &pool, 0, gw_plan_tensors(e->plan), prints, &no) ||
	    gw_proof_compare(e->plan, t, 0, gw_plan_tensors(e->plan), prints, &no)) {
		for (size_t i = 0; i < e->n; i++)
			if (!strcmp(no.tensor, gw_plan_tensor(e->plan, e->pieces[i].tensor)->name))
				(void)fprintf(stderr, "rank %u holds %llu by %llu of it %s\n", e->pieces[i].rank,
					      (unsigned long long)e->pieces[i].rows, (unsigned long long)e->pieces[i].cols,
					      way_names[e->pieces[i].way]);
		FAIL("proof: %s", no.why.text);
	}
	free(prints);
}

/* Each version and back, and again from a patch that is still arriving, then the first in one commit from the last, over a list that was staged. */
static void chain(struct engine *e, const struct series *s)
{
	struct staged st, over;
	int last = s->n - 1;

	prove(e, s->table[0]);
	for (int v = 1; v <= last; v++) {
		stage(e, s, NULL, v - 1, v, COMPLETE, &st);
		load(e, e->fresh, s->v[v - 1]);
		same(e, v - 1, "staged");
		commit(e, &st, 1);
		prove(e, st.table);
		commit(e, &st, 0);
		same(e, v - 1, "undone");
		drop(&st);
		stage(e, s, NULL, v - 1, v, ARRIVING, &st);
		commit(e, &st, 1);
		load(e, e->fresh, s->v[v]);
		same(e, v, "committed");
		prove(e, st.table);
		drop(&st);
	}
	stage(e, s, NULL, last, 0, COMPLETE, &over);
	stage(e, s, &over, 0, 1, COMPLETE, &st);
	commit(e, &st, 1);
	load(e, e->fresh, s->v[1]);
	same(e, 1, "two versions in one commit");
	prove(e, s->table[1]);
	drop(&st);
	drop(&over);
	stage(e, s, NULL, 1, 0, JOINED, &over);
	stage(e, s, &over, 0, last, JOINED, &st);
	commit(e, &over, 1);
	prove(e, s->table[0]);
	commit(e, &over, 0);
	commit(e, &st, 1);
	load(e, e->fresh, s->v[last]);
	same(e, last, "a chain over a chain");
	prove(e, st.table);
	drop(&st);
	drop(&over);
}

/* A weight that has changed since the staging is found before anything is written, also if only the device knows its place. */
static void damage_is_found(struct engine *e, const struct staged *st)
{
	const struct gw_device *d = &e->rank_mem[0].dev;
	struct gw_list_found found, swapped;
	uint8_t *before;
	uint64_t at = 0;

	while (at < e->bytes[0] && e->memory[0][at] == e->fresh[0][at])
		at++;
	if (at == e->bytes[0])
		return;
	before = memcpy(malloc(e->bytes[0]), e->memory[0], e->bytes[0]);
	e->memory[0][at] ^= 0xff;
	OK(d->ops->check(d->dev, st->lists[0], &e->mem[0], 1, &found));
	if (!found.new_n && (!found.neither_n || found.bad_at > at || found.bad_at + 8 <= at))
		FAIL("the damage at byte %llu was not found", (unsigned long long)at);
	OK(d->ops->write(d->dev, st->lists[0], &e->mem[0], 1, GW_WRITE_SWAPS | GW_WRITE_NEW, &swapped));
	OK(d->ops->write(d->dev, st->lists[0], &e->mem[0], 1, GW_WRITE_SWAPS, &found));
	if (swapped.neither_n != found.neither_n || (found.neither_n && e->memory[0][at] == before[at]))
		FAIL("a swap has not left the damage at byte %llu alone", (unsigned long long)at);
	e->memory[0][at] = before[at];
	if (memcmp(before, e->memory[0], e->bytes[0]) != 0)
		FAIL("a swap that met the damage at byte %llu was not taken back", (unsigned long long)at);
	free(before);
}

/* The real kernels keep the changes. Of four ranks, the last runs out of memory, so that some tiles are kept only in part. */
static void chain_on_gpus(struct engine *e, const struct series *s)
{
	struct staged st;

	e->may_keep = 1;
	for (uint32_t k = 0; k < e->ranks; k++)
		OK(emulated_gpu_open(&e->rank_mem[k].dev, k == 3 ? 260000 : 0));
	load(e, e->memory, s->v[0]);
	for (enum delivery how = COMPLETE; how <= JOINED; how++) {
		const int from = how == ARRIVING, to = !from;

		stage(e, s, NULL, from, to, how, &st);
		load(e, e->fresh, s->v[to]);
		damage_is_found(e, &st);
		commit(e, &st, 1);
		same(e, to, "kept");
		if (how == COMPLETE) {
			commit(e, &st, 0);
			commit(e, &st, 1);
		}
		drop(&st);
	}
	for (uint32_t k = 0; k < e->ranks; k++)
		e->rank_mem[k].dev.ops->close(e->rank_mem[k].dev.dev);
}

static void run_series(const char *dir, uint32_t most, unsigned turns)
{
	unsigned used[WAYS] = {0};
	struct series s;

	open_series(&s, dir);
	for (uint32_t ranks = 1; ranks <= most; ranks *= 2)
		for (unsigned turn = 0; turn < turns; turn++) {
			struct engine e;

			start(&e, s.v[0], ranks, turns > 1 ? turn : ranks);
			chain(&e, &s);
			if (ranks == 4 || (ranks == 1 && turn == 0))
				chain_on_gpus(&e, &s);
			for (int i = 0; i < WAYS; i++)
				used[i] += e.used[i];
			stop(&e);
		}
	printf("%s: %d versions, up to %u ranks; windows", dir, s.n, most);
	for (int i = 0; i < WAYS; i++)
		printf(" %s %u", way_names[i], used[i]);
	printf("\n");
	close_series(&s);
}

/* --- a model that 16 ranks divide, each tensor in the way that it is for ------------------------------------------ */

static const struct gw_safetensors_spec made[] = {
	{.name = "model.embed_tokens.weight", .dtype = GW_DT_BF16, .rank = 2, .shape = (const uint64_t[]){512, 64}},
	{.name = "model.layers.0.q_proj.weight", .dtype = GW_DT_I32, .rank = 2, .shape = (const uint64_t[]){1024, 16}},
	{.name = "model.layers.0.k_proj.weight", .dtype = GW_DT_BF16, .rank = 2, .shape = (const uint64_t[]){512, 64}},
	{.name = "model.layers.0.o_proj.weight", .dtype = GW_DT_F8_E4M3, .rank = 2, .shape = (const uint64_t[]){64, 1024}},
	{.name = "model.layers.0.up_proj.weight", .dtype = GW_DT_U8, .rank = 2, .shape = (const uint64_t[]){1024, 32}},
	{.name = "model.layers.0.up_proj.scale", .dtype = GW_DT_U8, .rank = 2, .shape = (const uint64_t[]){2048, 12}},
	{.name = "model.layers.0.down_proj.weight", .dtype = GW_DT_F32, .rank = 2, .shape = (const uint64_t[]){64, 512}},
	{.name = "model.layers.0.experts.w", .dtype = GW_DT_F16, .rank = 3, .shape = (const uint64_t[]){16, 32, 32}},
	{.name = "model.norm.weight", .dtype = GW_DT_BF16, .rank = 1, .shape = (const uint64_t[]){64}},
	{.name = "model.steps", .dtype = GW_DT_I64, .rank = 0},
};
enum { MADE = sizeof made / sizeof made[0] };

static void make_model(const char *dir)
{
	struct gw_rng r;
	struct gw_wr data;

	gw_rng_init(&r, 16);
	gw_wr_init(&data, 1 << 26);
	for (int i = 0; i < MADE; i++) {
		uint64_t n = gw_dtype_width(made[i].dtype);

		for (unsigned k = 0; k < made[i].rank; k++)
			n *= made[i].shape[k];
		for (; n; n--)
			gw_wr_u8(&data, (uint8_t)gw_rng_u64(&r));
	}
	for (int v = 0; v < 3; v++) {
		char path[120];
		struct gw_wr w;

		(void)snprintf(path, sizeof path, "%s/v%d", dir, v);
		OK(gw_fs_mkdir(gw_fs_os(), path));
		gw_wr_init(&w, 1 << 26);
		OK(gw_safetensors_write(&w, made, MADE, NULL, 0, NULL));
		gw_wr_bytes(&w, data.p, data.n);
		(void)strcat(path, "/model.safetensors");
		OK(gw_publish_bytes(gw_fs_os(), path, 0, w.p, w.n, NULL));
		gw_wr_free(&w);
		for (size_t i = 0; i < data.n; i++)
			if (!gw_rng_below(&r, 60))
				data.p[i] ^= (uint8_t)(1u << gw_rng_below(&r, 8));
	}
	gw_wr_free(&data);
}

int main(int argc, char **argv)
{
	static const char *const series[] = {"lr1e-6/bf16", "lr1e-6/fp8", "lr1e-5/nvfp4", "lr1e-5/mxfp4", "lr1e-5/int4"};
	const char *top = getenv("top_srcdir");
	unsigned turns = getenv("LONG") ? WAYS : 1;
	char dir[] = "/tmp/godwit-parallel-XXXXXX", command[100], path[300];

	for (int i = 1; i < argc; i++)
		run_series(argv[i], 8, turns);
	if (argc > 1)
		return 0;
	for (size_t i = 0; i < sizeof series / sizeof series[0]; i++) {
		(void)snprintf(path, sizeof path, "%s/tests/data/%s", top ? top : ".", series[i]);
		run_series(path, 8, turns);
	}
	if (!mkdtemp(dir))
		FAIL("mkdtemp");
	make_model(dir);
	run_series(dir, 16, WAYS);
	printf("%llu tiles decoded by devices\n", (unsigned long long)decoded[0]);
	if (!decoded[0])
		FAIL("no device decoded any");
	printf("GPUs kept %llu changes, and left %llu to lists\n", (unsigned long long)kept_changes, (unsigned long long)listed_changes);
	if (!kept_changes || !listed_changes)
		FAIL("one of the two ways was not taken");
	printf("the host worked while devices decoded in %llu turns\n", (unsigned long long)shared_turns);
	if (!shared_turns)
		FAIL("the host only waited for the devices");
	(void)snprintf(command, sizeof command, "rm -r %s", dir);
	return system(command) != 0;
}
