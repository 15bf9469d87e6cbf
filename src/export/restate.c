#include "export/restate.h"

#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "export/model_config.h"
#include "weights/renaming.h"

/* A tensor of the result. Until it is complete, one that is put together has an offset in the scratch file. */
struct row {
	struct gw_tensor t;
	const char *source; /* the first given tensor that went into it */
	int gathered;
	uint64_t filled; /* bytes */
	uint8_t *seen;	 /* for each expert, one bit for each half of its rows */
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
	const char *scratch;
	struct gw_file *file;
	uint64_t file_bytes;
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
	int flags = GW_OPEN_READ | GW_OPEN_WRITE | GW_OPEN_CREATE | GW_OPEN_PRIVATE, err;

	if (!row || !(row->seen = gw_arena_alloc(&s->r->arena, whole->shape[0])))
		return GW_ENOMEM;
	row->gathered = 1;
	row->t.offset = s->file_bytes;
	err = gw_tensor_bytes(piece->dtype, whole->rank, whole->shape, &row->t.bytes);
	s->file_bytes += row->t.bytes;
	return err || s->file ? err : gw_fs_open(s->r->fs, s->scratch, (unsigned)flags, &s->file);
}

/* A piece of a whole tensor consists of whole rows of one expert. */
static int gather(struct restating *s, struct row *row, const struct gw_slice *piece)
{
	uint8_t halves = piece->shape[1] == row->t.shape[1] ? 3 : piece->start[1] ? 2 : 1;
	uint64_t rows_before = piece->start[0] * row->t.shape[1] + piece->start[1];

	if (!row->gathered || row->seen[piece->start[0]] & halves)
		return refuse_twice(s, row);
	if (piece->dtype != row->t.dtype)
		return gw_diag_set(s->why, GW_EBASE, "%s is %s but %s is %s, so they cannot be stacked", row->source,
				   gw_dtype_name(row->t.dtype), s->current->name, gw_dtype_name(piece->dtype));
	row->seen[piece->start[0]] |= halves;
	row->filled += piece->bytes;
	if (!piece->bytes)
		return 0;
	return gw_fs_pwrite(s->r->fs, s->file, piece->p, piece->bytes,
			    row->t.offset + rows_before * (piece->bytes / piece->shape[1]));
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

	if (!row->gathered || row->filled == row->t.bytes)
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
	int err = !tensors ? GW_ENOMEM : s->file ? gw_fs_map(s->r->fs, s->file, &s->r->stacks) : 0;

	for (uint32_t i = 0; !err && i < count; i++) {
		const struct row *row = ((struct row **)(void *)s->list.p)[i];

		err = check_stack(s, row);
		tensors[i] = row->t;
		if (!err && row->gathered && row->t.bytes)
			tensors[i].p = s->r->stacks.p + row->t.offset;
	}
	if (err)
		return err;
	qsort(tensors, count, sizeof *tensors, by_name);
	gw_checkpoint_restate(s->given, tensors, count);
	return 0;
}

static int restate(struct restating *s, const struct gw_tensor *(*find)(void *ctx, const char *name))
{
	const struct gw_renaming renaming = {find, take, s};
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
	if (s->file) {
		gw_fs_close(s->r->fs, s->file);
		(void)gw_fs_unlink(s->r->fs, s->scratch);
	}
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
		    struct gw_fs *fs, const char *scratch, struct gw_diag *why)
{
	r->fs = fs;
	return restate(&(struct restating){.r = r, .given = given, .like = like, .scratch = scratch, .why = why},
		       find_like);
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
	if (r->stacks.p)
		(void)gw_fs_unmap(r->fs, &r->stacks);
	gw_arena_reset(&r->arena);
}
