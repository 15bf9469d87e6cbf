#include <stdlib.h>

#include "base/num.h"
#include "patch/device/layout.h"

/* Along one axis of the matrix: n coordinates first, first + step, … */
struct line {
	uint64_t first, step, n;
};

/* A pitch across the matrix, as a line along its rows or columns; 0 where it leaves them. */
static int along_rows(struct line *out, uint64_t first, uint64_t n, uint64_t pitch, uint64_t cols)
{
	*out = (struct line){first, n > 1 ? pitch / cols : 1, n};
	return n <= 1 || pitch % cols == 0;
}

static int along_cols(struct line *out, uint64_t first, uint64_t n, uint64_t pitch, uint64_t cols)
{
	uint64_t last;

	*out = (struct line){first, n > 1 ? pitch : 1, n};
	return n <= 1 || (!gw_mul_u64(n - 1, pitch, &last) && !gw_add_u64(first, last, &last) && last < cols);
}

/* line[0]: along the matrix's rows, line[1]: along its columns. */
static int find_lines(const struct gw_loaded *w, uint64_t cols, struct line line[2], int *transposed)
{
	uint64_t row = w->base / cols, col = w->base % cols;

	*transposed = 0;
	if (along_rows(&line[0], row, w->rows, w->row_pitch, cols) &&
	    along_cols(&line[1], col, w->cols, w->col_pitch, cols))
		return 1;
	*transposed = 1;
	return along_rows(&line[0], row, w->cols, w->col_pitch, cols) &&
	       along_cols(&line[1], col, w->rows, w->row_pitch, cols);
}

/* A table of every step-th coordinate, each with its parts, through the table that is there. */
static int spread(struct gw_layout *spec, unsigned axis, const struct line *line, uint32_t **out, struct gw_diag *why)
{
	unsigned parts = axis == spec->parts_axis ? spec->parts : 1;
	uint64_t n, end, limit = spec->table[axis] ? spec->table_n[axis] : GW_LAYOUT_TABLE_MAX;
	uint32_t *t;

	if (gw_mul_u64(line->n - 1, line->step, &end) || gw_add_u64(end, line->first, &end) ||
	    gw_add_u64(end, 1, &end) || gw_mul_u64(end, parts, &end))
		return gw_diag_set(why, GW_EOVERFLOW, "layout: the loader's window overflows");
	if (end > limit)
		return gw_diag_set(why, GW_EUNSUP,
				   "layout: a step of %llu up to coordinate %llu needs a table larger than the limit "
				   "of %llu entries",
				   (unsigned long long)line->step, (unsigned long long)end, (unsigned long long)limit);
	n = line->n * parts;
	*out = t = malloc(n * sizeof *t);
	if (!t)
		return gw_diag_set(why, GW_ENOMEM, "layout: out of memory for a table of %llu coordinates",
				   (unsigned long long)n);
	for (uint64_t i = 0; i < n; i++) {
		uint64_t u = (line->first + i / parts * line->step) * parts + i % parts;

		t[i] = spec->table[axis] ? spec->table[axis][u] : (uint32_t)u;
	}
	spec->table[axis] = t;
	spec->table_n[axis] = n;
	return 0;
}

static void transpose(struct gw_layout *spec, const struct gw_layout *l)
{
	for (unsigned a = 0; a < 2; a++) {
		spec->digits[a] = l->digits[!a];
		for (unsigned i = 0; i < l->digits[!a]; i++)
			spec->digit[a][i] = l->digit[!a][i];
		spec->table[a] = l->table[!a];
		spec->table_n[a] = l->table_n[!a];
	}
	spec->parts_axis = !l->parts_axis;
}

int gw_layout_compose(struct gw_layout **out, uint64_t from[2], const struct gw_layout *l, uint64_t cols,
		      const struct gw_loaded *w, struct gw_diag *why)
{
	struct gw_layout spec = *l;
	struct line line[2] = {{0, 1, 0}, {0, 1, 0}};
	uint32_t *made[2] = {NULL, NULL};
	uint64_t at[2];
	int transposed = 0, err = 0;

	if (!cols)
		return gw_diag_set(why, GW_EINVAL, "layout: the loader's matrix has no columns");
	if (w->rows && w->cols && !find_lines(w, cols, line, &transposed))
		return gw_diag_set(
			why, GW_EUNSUP,
			"layout: the loader places a window with pitches %llu and %llu in a matrix of %llu columns, "
			"so its rows and columns do not line up with the matrix",
			(unsigned long long)w->row_pitch, (unsigned long long)w->col_pitch, (unsigned long long)cols);
	if (!line[0].step || !line[1].step)
		return gw_diag_set(why, GW_EUNSUP, "layout: the loader makes elements of a window overlap");
	if (transposed) {
		struct line rows = line[0];

		transpose(&spec, l);
		line[0] = line[1];
		line[1] = rows;
	}
	for (unsigned a = 0; !err && a < 2; a++) {
		at[a] = line[a].first;
		if (line[a].step == 1)
			continue;
		err = spread(&spec, a, &line[a], &made[a], why);
		at[a] = 0;
	}
	if (!err)
		err = gw_layout_new(out, &spec, why);
	if (!err) {
		from[0] = at[0];
		from[1] = at[1];
	}
	free(made[0]);
	free(made[1]);
	return err;
}
