#include "export/restate.h"

#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "export/model_config.h"
#include "weights/renaming.h"

/* Where the bits of one expert of a stack lie. The second part is used only if the first does not hold them all. */
struct expert {
	const uint8_t *first, *second;
	uint64_t first_bytes;
	int transposed;
};

/* A tensor of the result. The offset of one that is put together is the number of its row. */
struct row {
	struct gw_tensor t;
	const char *source;	/* the first given tensor that went into it */
	struct expert *experts; /* NULL unless it is put together */
	uint64_t filled;	/* bytes */
	uint8_t *seen;		/* for each expert, one bit for each half of its rows */
};

struct restating {
	struct gw_restated *r;
	struct gw_checkpoint *given;
	const struct gw_checkpoint *like;
	const struct gw_project_options *opt;
	struct gw_model_config config;
	const struct gw_tensor *current;
	struct gw_map rows;
	struct gw_wr list; /* pointers to the rows */
	struct gw_diag *why;
};

static struct row *add_row(struct restating *s, const struct gw_slice *piece, const uint64_t *shape)
{
	struct row *row = gw_arena_alloc(&s->r->arena, sizeof *row);

	if (!row)
		return NULL;
	row->source = s->current->name;
	row->t = (struct gw_tensor){.name = gw_arena_copy(&s->r->arena, piece->name, strlen(piece->name)),
				    .shape = piece->rank
						     ? gw_arena_copy(&s->r->arena, shape, piece->rank * sizeof *shape)
						     : s->current->shape,
				    .p = piece->p,
				    .bytes = piece->bytes,
				    .shard = s->current->shard,
				    .rank = (uint8_t)piece->rank,
				    .dtype = (uint8_t)piece->dtype};
	gw_wr_bytes(&s->list, (const void *)&row, sizeof(struct row *));
	if (!row->t.name || (piece->rank && !row->t.shape) || s->list.err ||
	    gw_map_put(&s->rows, row->t.name, strlen(row->t.name), row, NULL))
		return NULL;
	s->r->changed += piece->start || strcmp(piece->name, s->current->name);
	return row;
}

static int refuse_twice(const struct restating *s, const struct row *row)
{
	return gw_diag_set(s->why, GW_EDUPLICATE,
			   "%s is ambiguous: %s is given twice, the second time by %s; remove one of the two",
			   gw_checkpoint_path(s->given), row->t.name, s->current->name);
}

static int begin_stack(struct restating *s, const struct gw_slice *piece, struct row **out)
{
	const struct gw_tensor *whole = gw_checkpoint_find(s->like, piece->name);
	struct row *row = *out = add_row(s, piece, whole->shape);

	if (!row || !(row->seen = gw_arena_alloc(&s->r->arena, whole->shape[0])) ||
	    !(row->experts = gw_arena_array(&s->r->arena, whole->shape[0], sizeof *row->experts)))
		return GW_ENOMEM;
	row->t.p = NULL;
	row->t.offset = gw_map_count(&s->rows) - 1;
	return gw_tensor_bytes(piece->dtype, whole->rank, whole->shape, &row->t.bytes);
}

/* A piece of a whole tensor consists of whole rows of one expert. One that comes from a stack is still to be
 * transposed. */
static int gather(struct restating *s, struct row *row, const struct gw_slice *piece)
{
	uint8_t halves = piece->shape[1] == row->t.shape[1] ? 3 : piece->start[1] ? 2 : 1;
	struct expert *e;

	if (!row->experts || row->seen[piece->start[0]] & halves)
		return refuse_twice(s, row);
	if (piece->dtype != row->t.dtype)
		return gw_diag_set(s->why, GW_EBASE, "%s is %s but %s is %s, so they cannot be stacked", row->source,
				   gw_dtype_name(row->t.dtype), s->current->name, gw_dtype_name(piece->dtype));
	row->seen[piece->start[0]] |= halves;
	row->filled += piece->bytes;
	e = &row->experts[piece->start[0]];
	if (halves == 2)
		e->second = piece->p;
	else
		*e = (struct expert){piece->p, e->second, piece->bytes, s->current->rank == 3};
	return 0;
}

/* Elements `from` to `to` of a matrix whose transpose lies at `in`. Blocks of columns keep the reads in the cache. */
static inline void read_transposed(uint8_t *out, const uint8_t *in, const uint64_t *size, uint64_t from, uint64_t to,
				   size_t width)
{
	enum { BLOCK = 16 };

	for (uint64_t left = 0; left < size[1]; left += BLOCK)
		for (uint64_t row = from / size[1], start = row * size[1]; start < to; row++, start += size[1]) {
			uint64_t end = gw_min_u64(start + gw_min_u64(left + BLOCK, size[1]), to);

			for (uint64_t i = gw_max_u64(start + left, from); i < end; i++)
				memcpy(out + (i - from) * width, in + ((i - start) * size[0] + row) * width, width);
		}
}

static void read_stack(const void *rows, const struct gw_tensor *t, uint64_t at, uint64_t n, uint8_t *out)
{
	const struct expert *experts = ((const struct row *const *)rows)[t->offset]->experts;
	uint64_t each = t->bytes / t->shape[0], width = gw_dtype_width((enum gw_dtype)t->dtype);

	for (uint64_t part; n; at += part, out += part, n -= part) {
		const struct expert *e = &experts[at / each];
		uint64_t from = at % each;
		int in_first = from < e->first_bytes;

		part = gw_min_u64(n, (in_first ? e->first_bytes : each) - from);
		if (!e->transposed)
			memcpy(out, in_first ? e->first + from : e->second + (from - e->first_bytes), part);
		else if (width == 2) /* The usual width is given as a constant, so that the copies are inlined. */
			read_transposed(out, e->first, t->shape + 1, from / 2, (from + part) / 2, 2);
		else
			read_transposed(out, e->first, t->shape + 1, from / width, (from + part) / width, width);
	}
}

static int take(void *ctx, const struct gw_slice *piece)
{
	struct restating *s = ctx;
	struct row *row = gw_map_get(&s->rows, piece->name, strlen(piece->name));
	int err;

	if (!piece->start)
		return row ? refuse_twice(s, row) : add_row(s, piece, piece->shape) ? 0 : GW_ENOMEM;
	err = row ? 0 : begin_stack(s, piece, &row);
	return err ? err : gather(s, row, piece);
}

static int by_name(const void *a, const void *b)
{
	return strcmp(((const struct gw_tensor *)a)->name, ((const struct gw_tensor *)b)->name);
}

static int check_stack(const struct restating *s, const struct row *row)
{
	uint64_t expert = 0;

	if (!row->experts || row->filled == row->t.bytes)
		return 0;
	while (expert + 1 < row->t.shape[0] && row->seen[expert] == 3)
		expert++;
	return gw_diag_set(s->why, GW_EBASE, "%s is not complete: weights of expert %llu in %s are missing",
			   gw_checkpoint_path(s->given), (unsigned long long)expert, row->t.name);
}

static int finish(struct restating *s)
{
	uint32_t count = (uint32_t)gw_map_count(&s->rows);
	struct gw_tensor *tensors = gw_arena_array(&s->r->arena, count, sizeof *tensors);
	const struct row **rows = (const struct row **)gw_arena_array(&s->r->arena, count, sizeof(struct row *));
	int err = tensors && rows ? 0 : GW_ENOMEM;

	for (uint32_t i = 0; !err && i < count; i++) {
		rows[i] = ((struct row **)(void *)s->list.p)[i];
		err = check_stack(s, rows[i]);
		tensors[i] = rows[i]->t;
	}
	if (err)
		return err;
	s->r->reader = (struct gw_project_reader){read_stack, (const void *)rows};
	qsort(tensors, count, sizeof *tensors, by_name);
	gw_checkpoint_restate(s->given, tensors, count);
	return 0;
}

static int restate(struct restating *s, const struct gw_tensor *(*find)(void *ctx, const char *name))
{
	const struct gw_renaming renaming = {find, take, s, 1};
	int err = 0;

	gw_arena_init(&s->r->arena, SIZE_MAX / 2);
	gw_map_init(&s->rows, 0);
	gw_wr_init(&s->list, SIZE_MAX / 2);
	for (uint32_t i = 0; !err && i < gw_checkpoint_tensors(s->given); i++) {
		const struct gw_tensor *t = s->current = gw_checkpoint_tensor(s->given, i);

		err = gw_rename(&renaming,
				&(struct gw_slice){t->name, t->dtype, t->rank, t->shape, NULL, t->p, t->bytes});
	}
	if (!err && s->r->changed)
		err = finish(s);
	gw_map_free(&s->rows, NULL);
	gw_wr_free(&s->list);
	return err ? gw_diag_set(s->why, err, "cannot rearrange the experts of %s: %s", gw_checkpoint_path(s->given),
				 gw_err_text(err))
		   : 0;
}

static const struct gw_tensor *find_like(void *ctx, const char *name)
{
	return gw_checkpoint_find(((const struct restating *)ctx)->like, name);
}

int gw_restate_like(struct gw_restated *r, struct gw_checkpoint *given, const struct gw_checkpoint *like,
		    struct gw_diag *why)
{
	return restate(&(struct restating){.r = r, .given = given, .like = like, .why = why}, find_like);
}

/* --- without a reference --- */

static int is_to_be_split(const struct gw_tensor *t, const struct gw_project_options *opt)
{
	return gw_is_stacked(t->name, t->rank) && !gw_format_leaves(t->name) &&
	       !gw_format_holds_any(t->name, opt->leave) && !gw_format_matches(t->name, opt->skip);
}

/* Answers as a released checkpoint of the model would. Only the rank of the answer is read. */
static const struct gw_tensor *find_released(void *ctx, const char *name)
{
	static const struct gw_tensor matrix = {.rank = 2};
	const struct restating *s = ctx;
	int split = is_to_be_split(s->current, s->opt), numbered = strstr(name, "_proj.weight") == NULL;

	if (s->config.sparse_moe && (strstr(name, ".mlp.") || strstr(name, ".block_sparse_moe.router.")))
		return NULL;
	if (!split)
		return &matrix;
	return strstr(name, ".experts.") && gw_format_module(name) && numbered == s->config.numbered_experts ? &matrix
													     : NULL;
}

/* gpt-oss and Llama 4 hold each expert transposed, and engines do not load their experts apart. */
static int check_orientation(const struct gw_checkpoint *c, const struct gw_tensor *up, struct gw_diag *why)
{
	const char *ending = strstr(up->name, "gate_up_proj");
	const struct gw_tensor *down;
	char name[GW_FORMAT_NAME_MAX];

	if (!ending)
		return 0;
	memcpy(name, up->name, (size_t)(ending - up->name));
	memcpy(name + (ending - up->name), "down_proj", sizeof "down_proj");
	down = gw_checkpoint_find(c, name);
	if (up->shape[1] % 2 == 0 &&
	    (!down || (down->rank == 3 && down->shape[1] == up->shape[2] && down->shape[2] == up->shape[1] / 2)))
		return 0;
	return gw_diag_set(why, GW_EUNSUP,
			   "%s is not laid out as [experts, 2 x intermediate size, hidden size], so it cannot be "
			   "quantised; leave the experts in bf16 with --skip experts",
			   up->name);
}

int gw_restate_apart(struct gw_restated *r, struct gw_checkpoint *given, const struct gw_project_options *opt,
		     struct gw_diag *why)
{
	struct restating s = {.r = r, .given = given, .opt = opt, .config = gw_model_config_of(given), .why = why};
	int any = 0, err = 0;

	for (uint32_t i = 0; !err && i < gw_checkpoint_tensors(given); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(given, i);

		if (is_to_be_split(t, opt)) {
			any = 1;
			err = check_orientation(given, t, why);
		}
	}
	return err || !any ? err : restate(&s, find_released);
}

void gw_restated_free(struct gw_restated *r)
{
	gw_arena_reset(&r->arena);
}
