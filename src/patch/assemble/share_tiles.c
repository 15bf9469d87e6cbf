/* A rank's parts, seen as tiles: which of them it owns, and their bodies. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/share_inside.h"
#include "patch/element.h"

enum {
	JOBS_MAX = 4096,
	JOBS_BYTES_PER_WORKER = 32 << 20
};				   /* of the tiles that are coded before their bodies are sent */
enum { JOB_CHANGES = 128 * 1024 }; /* about as many as one job encodes at most */

static struct gw_share_row *held_of(const struct gw_share *s, const struct gw_diff_row *r)
{
	assert(r);
	return &s->rows[r - s->diff.rows];
}

static uint64_t first_of(const struct gw_tile_rect *rect)
{
	return rect->row0 * rect->tensor_cols + rect->col0;
}

static uint64_t end_of(const struct gw_tile_rect *rect)
{
	return first_of(rect) + (rect->rows - 1) * rect->tensor_cols + rect->cols;
}

/* --- a part and a tile --- */

/* Returns how many elements the two have in common. */
static uint64_t find_overlap(const struct gw_share *s, const struct gw_copy *c, const struct gw_tile_rect *rect,
			     struct gw_box_overlap *o)
{
	const struct gw_share_tensor *t = &s->tensors[c->tensor];
	struct gw_box box;

	if (c->last < first_of(rect) || c->first >= end_of(rect))
		return 0;
	gw_copy_box(s, c, &box);
	return gw_box_overlap(&box, box.dims == t->is->rank ? t->axis : 0, rect, o);
}

/* Copies what the part has of the tile into `room`, and returns that. A tile that needs no copy is returned in place.
 */
static const uint8_t *gather(const struct gw_copy *c, const struct gw_box_overlap *o, const struct gw_tile_rect *rect,
			     uint8_t *room)
{
	struct gw_tile_rect block = {.tensor_cols = o->cols.elements};
	const size_t width = c->width;

	for (block.row0 = o->row0; block.row0 < o->row_end; block.row0 += block.rows) {
		const uint64_t row = gw_box_element(&o->rows, block.row0, &block.rows) - rect->row0;

		block.rows = gw_min_u64(block.rows, o->row_end - block.row0);
		for (block.col0 = o->col0; block.col0 < o->col_end; block.col0 += block.cols) {
			const uint64_t col = gw_box_element(&o->cols, block.col0, &block.cols) - rect->col0;
			const uint8_t *from = c->previous.bits + first_of(&block) * width;
			uint8_t *to = room + (row * rect->cols + col) * width;

			block.cols = gw_min_u64(block.cols, o->col_end - block.col0);
			if (block.cols == rect->cols && gw_tile_gather(c->previous.bits, c->width, &block, to) == to)
				continue;
			if (block.cols == rect->cols && block.rows == rect->rows)
				return from;
			for (uint64_t i = 0; i < block.rows; i++)
				memcpy(to + i * rect->cols * width, from + i * block.tensor_cols * width,
				       block.cols * width);
		}
	}
	return room;
}

static size_t changes_before(const struct gw_copy *c, uint64_t element)
{
	size_t low = 0, high = c->changes;

	while (low < high) {
		const size_t middle = low + (high - low) / 2;

		if (c->at[middle] < element)
			low = middle + 1;
		else
			high = middle;
	}
	return low;
}

static inline void take_changes(const struct gw_copy *c, size_t i, size_t count, struct gw_changes_buf *out, size_t n)
{
	memcpy(out->at + n, c->at + i, count * sizeof *c->at);
	memcpy(out->old_bits + n * c->width, c->old_bits + i * c->width, count * c->width);
	memcpy(out->new_bits + n * c->width, c->new_bits + i * c->width, count * c->width);
}

/* Appends those of the changes from i to `end` that lie in the slice. In a dense step, many of them follow each other.
 */
static inline __attribute__((always_inline)) size_t take_slice(const struct gw_copy *c, size_t i, size_t end, int slice,
							       struct gw_changes_buf out, size_t n, unsigned width)
{
	const struct gw_tile_changes from = {c->changes, c->at, c->old_bits, c->new_bits};
	const uint8_t *slices = c->slices;

	for (const uint8_t *next; (next = memchr(slices + i, slice, end - i));) {
		for (i = (size_t)(next - slices); i < end && slices[i] == slice; i++, n++) {
			out.at[n] = from.at[i];
			memcpy(out.old_bits + n * width, from.old_bits + i * width, width);
			memcpy(out.new_bits + n * width, from.new_bits + i * width, width);
		}
	}
	return n;
}

/* Appends the part's changes in the tile to the n that `out` has, and returns how many there are then. */
static size_t add_changes(const struct gw_share *s, const struct gw_copy *c, const struct gw_tile_rect *rect,
			  struct gw_changes_buf *out, size_t n)
{
	enum { STEP = 512 };
	const int has_neighbours = rect->rows > 1 && rect->cols < rect->tensor_cols,
		  slice = (int)(rect->col0 / rect->cols);
	const uint32_t pitch = (uint32_t)rect->tensor_cols, gap = (uint32_t)(rect->tensor_cols - rect->cols);
	const uint64_t origin = first_of(rect);
	uint64_t elements[STEP];
	size_t first = n, i, end;
	struct gw_box box;

	if (!c->changes || c->last < origin || c->first >= end_of(rect))
		return n;
	gw_copy_box(s, c, &box);
	i = changes_before(c, gw_box_before(&box, origin));
	end = changes_before(c, gw_box_before(&box, end_of(rect)));
	if (!has_neighbours) {
		take_changes(c, i, end - i, out, n);
		n += end - i;
	} else if (c->width == 1) {
		n = take_slice(c, i, end, slice, *out, n, 1);
	} else if (c->width == 2) {
		n = take_slice(c, i, end, slice, *out, n, 2);
	} else {
		n = take_slice(c, i, end, slice, *out, n, c->width);
	}
	for (size_t count; first < n; first += count) {
		count = gw_min_u64(STEP, n - first);
		gw_box_elements(&box, 0, out->at + first, count, elements);
		for (i = 0; i < count; i++) {
			const uint32_t offset = (uint32_t)(elements[i] - origin);

			out->at[first + i] = has_neighbours ? offset - offset / pitch * gap : offset;
		}
	}
	return n;
}

/* --- the source of the diff --- */

static int changes_of_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w, size_t *n)
{
	const struct gw_share *s = ctx;
	const struct gw_share_row *held = held_of(s, r);
	struct gw_tile_rect rect;

	*n = 0;
	gw_tiling_rect(&r->tiling, tile, &rect);
	for (uint32_t i = 0; i < held->parts; i++)
		*n = add_changes(s, s->parts[held->first_part + i], &rect, &w->changes, *n);
	return 0;
}

static int old_bits_of_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint8_t *room, const uint8_t **old)
{
	const struct gw_share *s = ctx;
	const struct gw_share_row *held = held_of(s, r);
	struct gw_tile_rect rect;
	struct gw_box_overlap o;

	*old = NULL;
	gw_tiling_rect(&r->tiling, tile, &rect);
	for (uint32_t i = 0; held->owns[tile] && i < held->parts; i++)
		if (find_overlap(s, s->parts[held->first_part + i], &rect, &o))
			*old = gather(s->parts[held->first_part + i], &o, &rect, room);
	return 0;
}

/* A tile that lies wholly in one part is a rectangle of that part's matrix. */
static const uint8_t *place_of_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint64_t *pitch)
{
	const struct gw_share *s = ctx;
	const struct gw_share_row *held = held_of(s, r);
	struct gw_tile_rect rect;
	struct gw_box_overlap o;

	gw_tiling_rect(&r->tiling, tile, &rect);
	for (uint32_t i = 0; i < held->parts; i++) {
		const struct gw_copy *c = s->parts[held->first_part + i];

		if (!find_overlap(s, c, &rect, &o) || o.row_end - o.row0 < rect.rows || o.col_end - o.col0 < rect.cols)
			continue;
		*pitch = o.cols.elements * c->width;
		return c->previous.bits + o.row0 * *pitch + o.col0 * c->width;
	}
	return NULL;
}

static int note_checksum(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint64_t checksum)
{
	uint64_t *checksums = held_of(ctx, r)->checksums;

	if (checksums)
		checksums[tile] = checksum;
	return 0;
}

/* --- who owns a tile --- */

static int holds(const struct gw_share *s, const struct gw_diff_row *r, const struct gw_tile_rect *rect)
{
	const struct gw_share_row *held = held_of(s, r);
	uint64_t elements = 0;
	struct gw_box_overlap o;

	if (held->covered == r->elements)
		return 1;
	for (uint32_t i = 0; i < held->parts; i++)
		elements += find_overlap(s, s->parts[held->first_part + i], rect, &o);
	return elements == rect->rows * rect->cols;
}

/* The coding of a packed tile depends on which of its scales change. */
static int holds_scales(const struct gw_share *s, const struct gw_diff_row *r, const struct gw_tile_rect *rect)
{
	const struct gw_tiling *scales = &r->companion->tiling;
	const uint64_t group = r->elements / r->companion->elements;
	struct gw_tile_rect needed = {0, scales->rows, 0, scales->cols, scales->cols};

	if (scales->rows == r->tiling.rows)
		needed = (struct gw_tile_rect){rect->row0, rect->rows, rect->col0 / group,
					       gw_div_up(rect->col0 + rect->cols, group) - rect->col0 / group,
					       scales->cols};
	return holds(s, r->companion, &needed);
}

static int choose_tiles(struct gw_share *s, struct gw_diff_row *r, uint64_t weights[GW_PATCH_DTYPES])
{
	const uint32_t companion = s->tensors[r->item].companion;
	struct gw_share_row *held = held_of(s, r);
	struct gw_tile_rect rect;
	uint64_t owned = 0;

	r->companion = companion ? s->tensors[companion - 1].row : NULL;
	if (r->companion && gw_companion_fits((enum gw_dtype)r->new_->dtype, r->elements, r->companion->elements))
		return GW_EMALFORMED;
	held->owns = gw_arena_alloc(&s->arena, r->tiling.count);
	if (!held->owns)
		return GW_ENOMEM;
	for (uint32_t i = 0; (r->companion || !companion) && i < r->tiling.count; i++) {
		gw_tiling_rect(&r->tiling, i, &rect);
		held->owns[i] = holds(s, r, &rect) && (!r->companion || holds_scales(s, r, &rect));
		owned += held->owns[i] ? rect.rows * rect.cols : 0;
	}
	if (r->companion && owned == held_of(s, r->companion)->covered * (r->elements / r->companion->elements))
		held_of(s, r->companion)->owned_users++;
	for (uint32_t i = 0; i < held->parts; i++)
		held->changes += s->parts[held->first_part + i]->changes;
	if (s->parts[held->first_part]->is_unverified) {
		held->checksums = gw_arena_array(&s->arena, r->tiling.count, sizeof *held->checksums);
		s->source.verify = note_checksum;
	}
	r->is_coded_elsewhere = !owned;
	r->unowned = r->elements - owned;
	weights[r->new_->dtype] += (uint64_t)((double)held->changes * (double)owned / (double)held->covered);
	return 0;
}

/* --- changes for the daemon, and proposals --- */

/* A record without changes still tells the daemon that the tile is left to it. */
static int send_changes(struct gw_share *s, uint32_t part, uint32_t tile, const struct gw_tile_rect *rect, int is_owned,
			struct gw_batch_writer *w)
{
	const unsigned width = s->parts[part]->width;
	struct gw_changes_buf *found = &s->workers[0].changes;
	const size_t n = add_changes(s, s->parts[part], rect, found, 0);

	for (size_t first = 0; first < n || (!first && !is_owned); first += GW_BATCH_CHANGES_MAX) {
		const size_t count = gw_min_u64(GW_BATCH_CHANGES_MAX, n - first);
		uint8_t *p;
		int err = gw_batch_record(w, GW_BATCH_TILE_CHANGES, part, 9 + count * (4 + width), &p);

		if (err)
			return err;
		gw_put_le32(p, tile);
		p[4] = (uint8_t)is_owned;
		gw_batch_pack_changes(p + 5, found->at + first, found->new_bits + first * width, count, width, 0);
	}
	return 0;
}

/* The daemon needs the changes of the tiles that it codes, of their scales, and of the tensors that it mirrors. */
static int send_row(struct gw_share *s, const struct gw_diff_row *r, int mirrors_all, struct gw_batch_writer *w)
{
	const struct gw_share_row *held = held_of(s, r);
	const int sends_all =
		mirrors_all || s->tensors[r->item].is_mirrored || held->owned_users < s->tensors[r->item].users;
	struct gw_tile_rect rect;
	struct gw_box_overlap o;
	int err = 0;

	for (uint32_t tile = 0; !err && tile < r->tiling.count; tile++) {
		if (held->owns[tile] && !sends_all)
			continue;
		gw_tiling_rect(&r->tiling, tile, &rect);
		for (uint32_t part = held->first_part; !err && part < held->first_part + held->parts; part++)
			if (find_overlap(s, s->parts[part], &rect, &o))
				err = send_changes(s, part, tile, &rect, held->owns[tile], w);
	}
	return err;
}

static int send_old_bits(const struct gw_copy *c, uint32_t part, struct gw_batch_writer *w)
{
	for (uint64_t first = 0, n; first < c->elements; first += n) {
		uint8_t *p;
		int err;

		n = gw_min_u64(GW_BATCH_STRETCH / c->width, c->elements - first);
		err = gw_batch_record(w, GW_BATCH_OLD_BITS, part, 8 + n * c->width, &p);
		if (err)
			return err;
		gw_put_le32(p, (uint32_t)first);
		gw_put_le32(p + 4, (uint32_t)n);
		memcpy(p + 8, c->previous.bits + first * c->width, n * c->width);
	}
	return 0;
}

static int send_proposal(const struct gw_model *m, uint64_t weight, struct gw_batch_writer *w)
{
	struct gw_wr model;
	uint8_t *p;
	int err;

	gw_wr_init(&model, GW_BATCH_STRETCH);
	gw_wr_u64(&model, weight);
	gw_model_write(m, &model);
	err = model.err ? model.err : gw_batch_record(w, GW_BATCH_PROPOSAL, (uint32_t)model.n, model.n, &p);
	if (!err)
		memcpy(p, model.p, model.n);
	gw_wr_free(&model);
	return err;
}

int gw_share_propose(struct gw_share *s, const struct gw_share_repair *repair, struct gw_batch_writer *w)
{
	uint64_t weights[GW_PATCH_DTYPES] = {0};
	struct gw_diff *d = &s->diff;
	int err = gw_diff_equip(d);

	s->source = (struct gw_diff_source){
		.ctx = s, .changes = changes_of_tile, .old = old_bits_of_tile, .place = place_of_tile};
	d->source = &s->source;
	for (uint32_t i = 0; !err && i < d->row_count; i++)
		err = choose_tiles(s, &d->rows[i], weights);
	for (uint32_t i = 0; !err && i < d->row_count; i++)
		err = send_row(s, &d->rows[i], repair->is_wanted, w);
	for (uint32_t i = 0; !err && i < s->part_count; i++)
		if (s->parts[i]->tensor >= repair->first && s->parts[i]->tensor < repair->end)
			err = send_old_bits(s->parts[i], i, w);
	if (!err)
		err = gw_batch_flush(w);
	if (!err)
		err = gw_diff_learn(d);
	for (unsigned i = 0; !err && i < GW_PATCH_DTYPES; i++)
		err = d->model[i] ? send_proposal(d->model[i], weights[i], w) : 0;
	return err;
}

int gw_share_take_models(struct gw_share *s, const uint8_t *models, size_t n)
{
	struct gw_model **model = s->diff.model;
	struct gw_rd r;
	int err = 0;

	for (unsigned i = 0; i < GW_PATCH_DTYPES; i++) {
		gw_model_free(model[i]);
		model[i] = NULL;
	}
	for (gw_rd_init(&r, models, n); !err && gw_rd_left(&r);) {
		const enum gw_dtype dtype = (enum gw_dtype)gw_rd_u8(&r);

		err = gw_dtype_name(dtype) && !model[dtype] ? gw_model_read(&model[dtype], dtype, &r) : GW_EMALFORMED;
	}
	return err;
}

/* --- bodies --- */

/* Some tiles of one band. Each that changes gets a `struct coded_tile` and then its body, among the bodies of one
 * worker. */
struct job {
	struct gw_diff_row *row;
	struct gw_diff_tiles tiles;
	struct gw_wr *bodies;
	size_t at, end;
};

struct coded_tile {
	uint32_t tile;
	struct gw_diff_coded coded;
};

struct coding {
	struct gw_share *share;
	struct gw_batch_writer *writer;
	size_t count;
	uint64_t bytes;
	struct job jobs[JOBS_MAX];
};

static void find_owned_tiles(const struct gw_share *s, const struct gw_diff_row *r, uint32_t number,
			     struct gw_diff_tiles *owned)
{
	struct gw_tile_band band;

	owned->count = 0;
	gw_tiling_band(&r->tiling, number, &band);
	for (uint32_t i = 0, tile = band.tile; i < band.tiles; i++, tile += band.tile_step)
		if (held_of(s, r)->owns[tile])
			owned->tiles[owned->count++] = tile;
}

static int keep_body(void *ctx, uint32_t tile, const struct gw_diff_coded *coded, const uint8_t *body)
{
	struct gw_wr *bodies = ctx;
	const struct coded_tile head = {tile, *coded};

	gw_wr_bytes(bodies, &head, sizeof head);
	gw_wr_bytes(bodies, body, coded->size);
	return bodies->err;
}

static int code_band(void *arg, size_t i, unsigned worker)
{
	struct coding *c = arg;
	struct job *job = &c->jobs[i];
	int err;

	job->bodies = &c->share->workers[worker].bodies;
	job->at = job->bodies->n;
	err = gw_diff_code_band(&c->share->diff, job->row, &job->tiles, worker,
				&(struct gw_diff_sink){.take = keep_body, .ctx = job->bodies});
	job->end = job->bodies->n;
	return err;
}

static int send_body(const struct gw_share *s, const struct gw_diff_row *r, const struct coded_tile *t,
		     const uint8_t *body, struct gw_batch_writer *w)
{
	const struct gw_diff_coded *c = &t->coded;
	const uint64_t counts[] = {t->tile,	      c->size, c->changed, c->non_finite.rose, c->non_finite.fell,
				   c->non_finite.nans};
	uint8_t *p;
	int err = gw_batch_record(w, GW_BATCH_TILE, held_of(s, r)->first_part, 6 * 4 + 2 * 8, &p);

	for (size_t i = 0; !err && i < 6; i++, p += 4)
		gw_put_le32(p, (uint32_t)counts[i]);
	for (size_t i = 0; !err && i < 2; i++, p += 8)
		gw_put_le64(p, c->print_change[i]);
	for (size_t at = 0, n; !err && at < c->size; at += n) {
		n = gw_min_u64(GW_BATCH_STRETCH, c->size - at);
		err = gw_batch_record(w, GW_BATCH_BODY, (uint32_t)n, n, &p);
		if (!err)
			memcpy(p, body + at, n);
	}
	return err;
}

static int send_bodies(const struct gw_share *s, const struct job *job, struct gw_batch_writer *w)
{
	struct coded_tile t;
	int err = 0;

	for (size_t at = job->at; !err && at < job->end; at += sizeof t + t.coded.size) {
		memcpy(&t, job->bodies->p + at, sizeof t);
		err = send_body(s, job->row, &t, job->bodies->p + at + sizeof t, w);
	}
	return err;
}

/* `unfinished` is the row that has further tiles, or NULL. */
static int run_jobs(struct coding *c, const struct gw_diff_row *unfinished)
{
	struct gw_share *s = c->share;
	int err = gw_diff_heat_queued(&s->diff);

	for (unsigned i = 0; i < s->pool->width; i++) {
		s->workers[i].bodies.n = 0;
		s->workers[i].bodies.err = 0;
	}
	if (!err)
		err = s->pool->run(s->pool, c->count, code_band, c);
	for (const struct job *job = c->jobs; !err && job < c->jobs + c->count; job++) {
		if (job->row != unfinished)
			gw_diff_cool(job->row);
		err = send_bodies(s, job, c->writer);
	}
	c->count = c->bytes = 0;
	return err;
}

/* A band of a dense step is divided, because the threads would otherwise all wait for the last of a few long jobs. */
static int add_jobs(struct coding *c, struct gw_diff_row *r, const struct gw_diff_tiles *owned)
{
	struct gw_share *s = c->share;
	const struct gw_share_row *held = held_of(s, r);
	const uint64_t tile_changes = held->changes / gw_div_up(held->covered, r->elements / r->tiling.count);
	const unsigned most = (unsigned)gw_max_u64(JOB_CHANGES / (tile_changes + 1), 1);
	int err = 0;

	for (unsigned first = 0; !err && first < owned->count; first += most) {
		struct job job = {.row = r, .tiles.count = (unsigned)gw_min_u64(most, owned->count - first)};

		if (c->count == JOBS_MAX || c->bytes >= (uint64_t)JOBS_BYTES_PER_WORKER * s->pool->width)
			err = run_jobs(c, r);
		gw_diff_heat(&s->diff, r);
		memcpy(job.tiles.tiles, owned->tiles + first, job.tiles.count * sizeof *owned->tiles);
		c->jobs[c->count++] = job;
		c->bytes += r->new_->bytes / r->tiling.count * job.tiles.count;
	}
	return err;
}

int gw_share_code(struct gw_share *s, struct gw_batch_writer *w, struct gw_diag *why)
{
	struct coding *c = calloc(1, sizeof *c);
	int err = 0;

	if (!c)
		return GW_ENOMEM;
	c->share = s;
	c->writer = w;
	for (struct gw_diff_row *r = s->diff.rows; r < s->diff.rows + s->diff.row_count; r++) {
		const struct gw_share_row *held = held_of(s, r);

		for (uint32_t band = 0; !err && held->changes && band < gw_tiling_bands(&r->tiling); band++) {
			struct gw_diff_tiles owned;

			find_owned_tiles(s, r, band, &owned);
			err = add_jobs(c, r, &owned);
		}
	}
	if (!err)
		err = run_jobs(c, NULL);
	free(c);
	return err ? err : gw_share_verify(s, why);
}
