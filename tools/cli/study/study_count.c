/* A study's rows, from a patch of each pair. Two checkpoints are open at a time. */
#include <stdlib.h>
#include <string.h>

#include "export/cover.h"
#include "patch/diff/diff.h"
#include "tools/cli/patch/patch_report.h"
#include "tools/cli/study/study.h"

struct counting {
	struct study *s;
	struct args *a;
	struct gw_pool *pool;
	const char *scratch;
	struct study_tally *tallies;
	unsigned newer, distance; /* the pair at hand */
	int err;		  /* sticky, of add */
};

static struct study_row *row_of(struct gw_map *rows, enum gw_dtype dtype, int number, const char *name)
{
	char key[GW_SAFETENSORS_NAME_MAX + 32];
	size_t n = (size_t)snprintf(key, sizeof key, "%u %d %s", dtype, number, name);
	struct study_row *row = gw_map_get(rows, key, n);

	if (row)
		return row;
	row = calloc(1, sizeof *row + strlen(name) + 1);
	if (!row || gw_map_put(rows, key, n, row, NULL)) {
		free(row);
		return NULL;
	}
	row->dtype = dtype;
	row->number = number;
	strcpy(row->name, name);
	return row;
}

static void add(struct counting *c, enum study_by by, const char *name, const struct study_row *more)
{
	struct study_row *row = row_of(&c->s->rows[by], more->dtype, more->number, name);

	if (!row) {
		c->err = GW_ENOMEM;
		return;
	}
	row->pairs = by == BY_STEP || by == BY_DISTANCE || by == BY_TENSOR ? row->pairs + 1 : c->a->count - 1;
	row->elements += more->elements;
	row->changed += more->changed;
	row->raw_bytes += more->raw_bytes;
	row->patch_bytes += more->patch_bytes;
	row->tiles += more->tiles;
	row->dense_tiles += more->dense_tiles;
}

static void add_tensor(struct counting *c, const struct gw_patch *pt, const struct gw_tensor *t, struct study_row *all)
{
	const struct gw_patch_tensor *coded = gw_patch_find(pt, t->name);
	struct study_row row = {.dtype = t->dtype,
				.elements = t->bytes / gw_dtype_width(t->dtype),
				.raw_bytes = t->bytes,
				.changed = coded ? coded->changed : 0,
				.patch_bytes = coded ? coded->coded_bytes : 0};

	for (uint32_t i = 0; coded && i < coded->tiles; i++) {
		row.tiles += gw_tile_mode(pt, coded, i) != GW_MODE_NONE;
		row.dense_tiles += gw_tile_mode(pt, coded, i) > GW_MODE_CODED;
	}
	all->tiles += row.tiles;
	all->dense_tiles += row.dense_tiles;
	if (c->distance == 1) {
		add(c, BY_TENSOR, t->name, &row);
		add(c, BY_DTYPE, "", &row);
	}
}

static int add_patch(struct counting *c, const struct gw_checkpoint *new_, const struct gw_diff_report *r)
{
	struct study_row all = {.number = (int)c->distance,
				.elements = r->elements,
				.changed = r->changed,
				.raw_bytes = r->bytes,
				.patch_bytes = r->patch_bytes};
	struct patch_file f;
	int err = patch_file_open(&f, c->a->fs, c->scratch, &c->a->why);

	if (err)
		return err;
	for (uint32_t i = 0; i < gw_checkpoint_tensors(new_); i++)
		add_tensor(c, f.pt, gw_checkpoint_tensor(new_, i), &all);
	add(c, BY_DISTANCE, "", &all);
	all.number = (int)c->newer;
	if (c->distance == 1)
		add(c, BY_STEP, "", &all);
	return patch_file_close(&f, c->scratch, &c->a->why);
}

static int add_pair(struct counting *c)
{
	struct args *a = c->a;
	char title[32];
	struct gw_diff_options opt = {.watch = progress_bar(title)};
	struct gw_checkpoint *old = NULL, *new_ = NULL;
	struct gw_diff_report report;
	int err = gw_checkpoint_open_model(&old, a->fs, a->pos[c->newer - c->distance], &a->why);

	(void)snprintf(title, sizeof title, "%u to %u", c->newer - c->distance, c->newer);
	if (!err)
		err = gw_checkpoint_open_model(&new_, a->fs, a->pos[c->newer], &a->why);
	if (!err && c->distance == 1) {
		patch_tell_left_out(a, c->newer == 1 ? old : NULL);
		patch_tell_left_out(a, new_);
	}
	if (!err && c->distance == 1) /* first: the diff then tells if a file shrank */
		err = study_tally(c->tallies, c->pool, old, new_);
	if (!err)
		err = gw_diff(old, new_, a->fs, c->pool, &opt, c->scratch, &report, &a->why);
	if (!err)
		err = add_patch(c, new_, &report);
	(void)gw_fs_unlink(a->fs, c->scratch);
	gw_checkpoint_close(old);
	gw_checkpoint_close(new_);
	return err;
}

static void add_floats(struct counting *c, unsigned f)
{
	unsigned end = c->pool->width * STUDY_FLOATS;
	uint64_t elements = 0;

	for (int e = 0; e < STUDY_EXPONENTS; e++) {
		struct study_row row = {.dtype = study_floats[f].dtype, .number = e - study_floats[f].bias};

		for (unsigned t = f; t < end; t += STUDY_FLOATS) {
			row.elements += c->tallies[t].elements[e];
			row.changed += c->tallies[t].changed[e];
		}
		elements += row.elements;
		if (row.elements)
			add(c, BY_EXPONENT, "", &row);
	}
	for (int k = 0; k < STUDY_ULPS; k++) {
		struct study_row row = {.dtype = study_floats[f].dtype, .number = 1 << k, .elements = elements};

		for (unsigned t = f; t < end; t += STUDY_FLOATS)
			row.changed += c->tallies[t].ulps[k];
		if (row.changed)
			add(c, BY_ULPS, "", &row);
	}
}

int study_count(struct study *s, struct args *a, struct gw_pool *pool, unsigned distance_max, const char *scratch)
{
	struct counting c = {.s = s,
			     .a = a,
			     .pool = pool,
			     .scratch = scratch,
			     .tallies = calloc(pool->width * STUDY_FLOATS, sizeof *c.tallies)};
	int err = c.tallies ? 0 : GW_ENOMEM;

	for (enum study_by by = 0; by < STUDY_SECTIONS; by++)
		gw_map_init(&s->rows[by], gw_fs_nonce(a->fs));
	/* Pairs do not overlap, so all further distances together cost less than the first. */
	for (c.distance = 1; c.distance <= distance_max; c.distance *= 2)
		for (c.newer = c.distance; !err && c.newer < a->count; c.newer += c.distance)
			err = add_pair(&c);
	progress_end();
	for (unsigned f = 0; !err && f < STUDY_FLOATS; f++)
		add_floats(&c, f);
	free(c.tallies);
	return err ? err : c.err;
}

void study_free(struct study *s)
{
	for (enum study_by by = 0; by < STUDY_SECTIONS; by++)
		gw_map_free(&s->rows[by], free);
}

const struct study_row *study_next(const struct study *s, enum study_by by, size_t *at)
{
	const struct gw_map_entry *e = gw_map_next(&s->rows[by], at);

	return e ? e->value : NULL;
}
