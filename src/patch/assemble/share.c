#include "patch/assemble/share.h"

#include <stdlib.h>
#include <string.h>

#include "patch/assemble/checksum.h"
#include "patch/assemble/share_inside.h"
#include "patch/element.h"
#include "patch/fingerprint.h"

enum { CLAIMED_AT_ONCE_BYTES = 128 << 20 };

_Static_assert(GW_BATCH_STRETCH % 8 == 0, "the checksums of a copy's stretches add up to its own");

int gw_share_new(struct gw_share **out, uint32_t tensors, struct gw_pool *pool)
{
	struct gw_share *s = calloc(1, sizeof *s);
	int err;

	if (!s)
		return GW_ENOMEM;
	*s = (struct gw_share){.pool = pool, .version = 1};
	gw_arena_init(&s->arena, SIZE_MAX / 2);
	gw_wr_init(&s->arriving, SIZE_MAX / 2);
	s->workers = calloc(pool->width, sizeof *s->workers);
	s->tensors = calloc((size_t)tensors + 1, sizeof *s->tensors);
	s->count = s->tensors ? tensors : 0;
	err = s->workers && s->tensors ? 0 : GW_ENOMEM;
	for (struct gw_share_worker *w = s->workers; !err && w < s->workers + pool->width; w++) {
		gw_wr_init(&w->bodies, SIZE_MAX / 2);
		w->rounded = malloc(GW_BATCH_STRETCH);
		err = w->rounded ? gw_changes_buf_init(&w->changes) : GW_ENOMEM;
	}
	if (err)
		gw_share_free(s);
	else
		*out = s;
	return err;
}

struct gw_slabs *gw_share_slabs(struct gw_share *s)
{
	return &s->slabs;
}

int gw_share_describe(struct gw_share *s, uint32_t i, const struct gw_tensor *t, unsigned axis, uint32_t companion,
		      int is_mirrored)
{
	if (i >= s->count || companion > s->count || axis >= gw_max_u64(t->rank, 1))
		return GW_EMALFORMED;
	s->tensors[i].is = t;
	s->tensors[i].axis = (uint8_t)axis;
	s->tensors[i].companion = companion;
	s->tensors[i].is_mirrored = (uint8_t)is_mirrored;
	if (companion)
		s->tensors[companion - 1].users++;
	return 0;
}

/* --- comparing --- */

int gw_share_add(struct gw_share *s, uint32_t tensor, const struct gw_box *box, struct gw_copy **out)
{
	const struct gw_tensor *t = s->tensors[tensor].is;
	const unsigned width = gw_dtype_width((enum gw_dtype)t->dtype);
	struct gw_copy **at = &s->tensors[tensor].copies, *c;
	uint64_t run, first = box->elements ? gw_box_element(box, 0, &run) : 0;

	if (box->elements > UINT32_MAX)
		return GW_ELIMIT;
	if (s->base && (t->offset > s->base_bytes || t->bytes > s->base_bytes - t->offset))
		return GW_EMALFORMED;
	/* A part that is put twice gets a second copy, and the daemon refuses the claims. */
	for (; (c = *at) && c->first <= first; at = &c->next)
		if (c->first == first && c->put_in != s->version && gw_box_compare(box, c->ranges) == GW_BOX_SAME)
			break;
	if (!c || c->first > first) {
		struct gw_previous previous = {.bytes = box->elements * width, .place = gw_found_place_of(box, width)};

		if (!s->base && !(previous.bits = gw_slabs_take(&s->slabs, previous.bytes, &previous.slab)))
			return GW_ENOMEM;
		c = malloc(sizeof *c + 2 * sizeof *c->ranges * box->dims);
		if (!c) {
			gw_slabs_give_back(&s->slabs, previous.slab);
			return GW_ENOMEM;
		}
		*c = (struct gw_copy){
			*at, tensor, width, .elements = box->elements, .first = first, .previous = previous};
		c->last = box->elements ? gw_box_element(box, box->elements - 1, &run) : 0;
		gw_box_ranges(box, c->ranges);
		*at = c;
	}
	c->put_in = s->version;
	s->added++;
	s->new_parts += c->elements && c->state == GW_COPY_EMPTY;
	*out = c;
	return 0;
}

const uint8_t *gw_share_old_bits(const struct gw_copy *c)
{
	return c->state == GW_COPY_EMPTY ? NULL : c->previous.bits;
}

static int is_current(const struct gw_share *s, const struct gw_copy *c)
{
	return c->published_in && c->published_in == s->published;
}

struct gw_previous *gw_share_previous(const struct gw_share *s, struct gw_copy *c, int must_be_current)
{
	return !s->base && c->state == GW_COPY_SUMMED && (!must_be_current || is_current(s, c)) ? &c->previous : NULL;
}

/* Adds `count` items behind the c->changes that the column has. If that fails, the column stays as it is. */
static void *extend(const struct gw_copy *c, void *column, const void *items, size_t count, size_t width, int *err)
{
	uint8_t *longer = realloc(column, (c->changes + count) * width);

	if (longer)
		memcpy(longer + c->changes * width, items, count * width);
	else
		*err = GW_ENOMEM;
	return longer ? longer : column;
}

/* With a box, `old` is the whole tensor. */
static int find_changes(struct gw_copy *c, const struct gw_box *box, const uint8_t *old, const uint8_t *bits,
			gw_share_rounding *round, struct gw_share_worker *w)
{
	const uint64_t most = GW_BATCH_STRETCH / c->width;
	size_t count = 0;
	int err = 0;

	c->compared_checksum = 0;
	for (uint64_t at = 0; !err && at < c->elements; at += most) {
		const uint64_t n = gw_min_u64(most, c->elements - at);
		const uint8_t *next = round ? w->rounded : bits + at * c->width;

		if (round && (err = round(bits + 2 * at * c->width, n, w->rounded)))
			return err;
		count = box ? gw_box_scan(box, c->width, old, at, n, next, &w->changes, count, (uint32_t)at)
			    : gw_scan_run_summing(&w->changes, count, old + at * c->width, next, n, c->width,
						  (uint32_t)at, &c->compared_checksum);
		if (count && (at + n == c->elements || count + most > GW_TILE_ELEMENTS_MAX)) {
			c->at = extend(c, c->at, w->changes.at, count, sizeof *c->at, &err);
			c->old_bits = extend(c, c->old_bits, w->changes.old_bits, count, c->width, &err);
			c->new_bits = extend(c, c->new_bits, w->changes.new_bits, count, c->width, &err);
			c->changes += err ? 0 : count;
			count = 0;
		}
	}
	return err;
}

int gw_share_compare(struct gw_share *s, struct gw_copy *c, const uint8_t *bits, gw_share_rounding *round,
		     unsigned worker)
{
	int err = 0;

	if (s->base) {
		struct gw_box box;

		gw_copy_box(s, c, &box);
		return find_changes(c, &box, s->base + s->tensors[c->tensor].is->offset, bits, round,
				    &s->workers[worker]);
	}
	if (c->state != GW_COPY_EMPTY) {
		err = find_changes(c, NULL, c->previous.bits, bits, round, &s->workers[worker]);
		c->has_compared_checksum = !err;
		return err;
	}
	if (round)
		err = round(bits, c->elements, c->previous.bits);
	else if (c->elements)
		memcpy(c->previous.bits, bits, c->elements * c->width);
	c->state = err ? GW_COPY_EMPTY : GW_COPY_FRESH;
	return err;
}

/* --- other old bits --- */

static void forget_changes(struct gw_copy *c)
{
	free(c->at);
	free(c->old_bits);
	free(c->new_bits);
	free(c->slices);
	c->at = NULL;
	c->old_bits = c->new_bits = c->slices = NULL;
	c->changes = 0;
	c->has_compared_checksum = 0;
}

void gw_copy_assume_unchanged(struct gw_copy *c)
{
	gw_elements_scatter(c->previous.bits, c->width, c->at, c->new_bits, c->changes);
	forget_changes(c);
	c->state = GW_COPY_UNSUMMED;
	c->published_in = c->previous.tag = 0;
}

/* Keeps the new bits, and puts `old` in the place of the copy. NULL stands for the new bits. */
static int replace_old_bits(struct gw_copy *c, const uint8_t *old, struct gw_share_worker *w)
{
	int err;

	gw_copy_assume_unchanged(c);
	err = old ? find_changes(c, NULL, old, c->previous.bits, NULL, w) : 0;
	if (old && !err)
		memcpy(c->previous.bits, old, c->elements * c->width);
	return err;
}

static int guess_from(const struct gw_checkpoint *checkpoint, const struct gw_tensor *t, struct gw_copy *c,
		      const struct gw_box *box, struct gw_share_worker *w)
{
	const struct gw_tensor *saved = gw_checkpoint_find(checkpoint, t->name);
	uint8_t *old;
	int err;

	if (!saved || saved->dtype != t->dtype || saved->bytes != t->bytes)
		return 0;
	old = malloc(c->elements * c->width);
	if (!old)
		return GW_ENOMEM;
	gw_box_gather(box, c->width, saved->p, 0, c->elements, old);
	err = replace_old_bits(c, old, w);
	free(old);
	return err;
}

/* --- fingerprints --- */

/* `print_change` is NULL unless a GPU has found it. */
static int sum_changes(struct gw_copy *c, const struct gw_box *box, const struct gw_tiling *tiling,
		       const uint64_t *print_change)
{
	enum { STEP = 512 };
	const int is_side_by_side = c->changes && tiling->by_rows && tiling->rows > 1 && tiling->slices > 1;
	uint64_t elements[STEP];

	if (is_side_by_side && !c->slices && !(c->slices = malloc(c->changes)))
		return GW_ENOMEM;
	for (unsigned lane = 0; lane < 2; lane++)
		c->prints[2 + lane] = c->prints[lane] + (print_change ? print_change[lane] : 0);
	c->new_checksum = c->checksum;
	for (size_t first = 0; first < c->changes; first += STEP) {
		const size_t n = gw_min_u64(STEP, c->changes - first);
		const uint8_t *old = c->old_bits + first * c->width, *new_bits = c->new_bits + first * c->width;
		const uint32_t *at = c->at + first;

		for (size_t i = 0; i < n; i++)
			c->new_checksum +=
				gw_checksum_change(at[i], c->width, gw_element_load(old + i * c->width, c->width),
						   gw_element_load(new_bits + i * c->width, c->width));
		if (!print_change || is_side_by_side)
			gw_box_elements(box, 0, at, n, elements);
		if (!print_change)
			gw_print_update(c->prints + 2, c->width, elements, old, new_bits, n);
		for (size_t i = 0; is_side_by_side && i < n; i++) /* Slices are a power of two. */
			c->slices[first + i] =
				(uint8_t)(gw_div(elements[i], tiling->slice_cols) & (tiling->slices - 1));
	}
	return 0;
}

static int mark_damaged(struct gw_copy *c)
{
	c->state = GW_COPY_EMPTY;
	c->published_in = c->previous.tag = 0;
	return 0;
}

/* A damaged copy becomes empty. Only the first claims of a version can use the comparison's checksum, because later
 * ones may come much later. */
static int sum_copy(const struct gw_share *s, struct gw_copy *c, const struct gw_box *box)
{
	const uint64_t checksum =
		c->has_compared_checksum ? c->compared_checksum : gw_checksum(c->previous.bits, c->elements * c->width);

	c->has_compared_checksum = 0;
	if (c->state == GW_COPY_SUMMED && checksum != c->checksum)
		return mark_damaged(c);
	if (c->state != GW_COPY_SUMMED)
		gw_box_print(box, c->width, c->previous.bits, 0, c->prints);
	c->checksum = checksum;
	c->state = GW_COPY_SUMMED;
	return sum_changes(c, box, &s->tensors[c->tensor].row->tiling, NULL);
}

/* The changes that a GPU has found must lead to the checksum that it has computed of the new bits. */
static int sum_found(const struct gw_share *s, struct gw_copy *c, const struct gw_box *box)
{
	struct gw_found *found = &c->previous.found;
	const size_t most = gw_found_most(&c->previous, c->width);
	struct gw_found_changes changes = {0};
	int err;

	forget_changes(c);
	changes.at = c->at = malloc(most * sizeof *c->at);
	changes.old_bits = c->old_bits = malloc(most * c->width);
	changes.new_bits = c->new_bits = malloc(most * c->width);
	err = c->at && c->old_bits && c->new_bits ? gw_found_expand(&c->previous, c->width, &changes) : GW_ENOMEM;
	if (err == GW_ENOMEM)
		return err;
	found->units = NULL;
	if (err)
		return mark_damaged(c);
	c->changes = changes.n;
	c->is_unverified = !found->has_read_bits;
	err = sum_changes(c, box, &s->tensors[c->tensor].row->tiling,
			  c->previous.place.run ? found->print_change : NULL);
	return err || c->new_checksum == found->checksum ? err : mark_damaged(c);
}

struct summing {
	struct gw_share *share;
	const struct gw_checkpoint *checkpoint;
	struct gw_copy **parts;
};

static int sum_part(void *arg, size_t i, unsigned worker)
{
	const struct summing *job = arg;
	struct gw_share *s = job->share;
	struct gw_copy *c = job->parts[i];
	struct gw_box box;
	int err = 0;

	gw_copy_box(s, c, &box);
	if (c->previous.found.units)
		return sum_found(s, c, &box);
	if (c->state == GW_COPY_FRESH && job->checkpoint)
		err = guess_from(job->checkpoint, s->tensors[c->tensor].is, c, &box, &s->workers[worker]);
	return err ? err : sum_copy(s, c, &box);
}

static int check_copies(const struct gw_share *s, struct gw_diag *why)
{
	for (uint32_t i = 0; i < s->part_count; i++)
		if (s->parts[i]->state == GW_COPY_EMPTY)
			return gw_diag_set(
				why, GW_EDIGEST,
				"the rank's copy of the previous %s is damaged and will be replaced; publish this "
				"version again, and check the host's memory",
				s->tensors[s->parts[i]->tensor].is->name);
	return 0;
}

/* The encoder reads most copies anyway. Only if its tiles do not add up to them are they read again. */
static int verify_row(void *share, size_t i, unsigned worker)
{
	const struct gw_share *s = share;
	const struct gw_share_row *held = &s->rows[i];
	struct gw_copy *const *parts = s->parts + held->first_part;
	uint64_t difference = 0;

	(void)worker;
	for (uint32_t tile = 0; held->checksums && tile < s->diff.rows[i].tiling.count; tile++)
		difference += held->checksums[tile];
	for (uint32_t k = 0; k < held->parts; k++)
		difference -= parts[k]->checksum;
	for (struct gw_copy *const *c = parts; c < parts + held->parts; c++) {
		if ((*c)->is_unverified && (difference || !held->checksums) &&
		    gw_scan_sum((*c)->previous.bits, (*c)->previous.bytes) != (*c)->checksum)
			(void)mark_damaged(*c);
		(*c)->is_unverified = 0;
	}
	return 0;
}

int gw_share_verify(struct gw_share *s, struct gw_diag *why)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < s->part_count; i++)
		if (s->parts[i]->is_unverified)
			err = s->pool->run(s->pool, s->diff.row_count, verify_row, s);
	return err ? err : check_copies(s, why);
}

/* --- the plan --- */

static void forget_plan(struct gw_share *s)
{
	for (uint32_t i = 0; i < s->diff.row_count; i++)
		s->tensors[s->diff.rows[i].item].row = NULL;
	gw_diff_free(&s->diff);
	s->diff = (struct gw_diff){.pool = s->pool, .has_old_bits = 1};
	gw_arena_reset(&s->arena);
	gw_tile_decoder_free(s->decoder);
	s->decoder = NULL;
	gw_wr_free(&s->arriving);
	gw_wr_init(&s->arriving, SIZE_MAX / 2);
	s->part_count = 0;
	s->is_corrected = 0;
}

static int plan_part(struct gw_share *s, struct gw_copy *c)
{
	struct gw_share_tensor *t = &s->tensors[c->tensor];
	struct gw_share_row *held;
	int err = 0;

	if (!t->row) {
		s->rows[s->diff.row_count].first_part = s->part_count;
		t->row = &s->diff.rows[s->diff.row_count++];
		t->row->item = c->tensor;
		err = gw_diff_plan_row(&s->diff, t->row, t->is, t->is, t->axis);
	}
	held = &s->rows[t->row - s->diff.rows];
	held->parts++;
	held->covered += c->elements;
	s->parts[s->part_count++] = c;
	return err;
}

/* Numbers the parts that have elements, and writes the others. */
static int plan(struct gw_share *s, struct gw_batch_writer *w)
{
	const size_t rows = gw_min_u64(s->added, s->count);
	struct gw_box box;
	int err;

	forget_plan(s);
	s->parts = gw_arena_array(&s->arena, s->added, sizeof(struct gw_copy *));
	s->rows = gw_arena_array(&s->arena, rows, sizeof *s->rows);
	s->diff.rows = calloc(rows + 1, sizeof *s->diff.rows);
	err = s->parts && s->rows && s->diff.rows ? 0 : GW_ENOMEM;
	for (uint32_t i = 0; i < s->count; i++) {
		for (struct gw_copy *c = s->tensors[i].copies; !err && c; c = c->next) {
			if (c->put_in == s->version && c->elements) {
				err = plan_part(s, c);
			} else if (c->put_in == s->version) {
				gw_copy_box(s, c, &box);
				err = gw_batch_part(w, i, &box, NULL);
			}
		}
	}
	return err;
}

/* --- sending --- */

int gw_share_has_new_parts(const struct gw_share *s)
{
	return s->new_parts != 0;
}

/* The claims go out in rounds, so that the daemon hears from a rank that reads a slow checkpoint. */
int gw_share_claim(struct gw_share *s, const struct gw_checkpoint *checkpoint, struct gw_batch_writer *w,
		   struct gw_diag *why)
{
	struct gw_box box;
	int err = plan(s, w);

	for (uint32_t first = 0, end = 0; !err && first < s->part_count;) {
		for (uint64_t bytes = 0; end < s->part_count && bytes < CLAIMED_AT_ONCE_BYTES; end++)
			bytes += s->parts[end]->elements * s->parts[end]->width;
		err = s->pool->run(s->pool, end - first, sum_part, &(struct summing){s, checkpoint, s->parts + first});
		for (; !err && first < end; first++) {
			gw_copy_box(s, s->parts[first], &box);
			err = gw_batch_part(w, s->parts[first]->tensor, &box, s->parts[first]->prints);
		}
		if (!err)
			err = gw_batch_flush(w);
	}
	if (!check_copies(s, NULL))
		return err;
	/* The next attempt would otherwise fail too, if a copy that only the encoder checks is damaged as well. */
	return gw_share_verify(s, why);
}

int gw_copy_correct(struct gw_share *s, struct gw_copy *c, const uint8_t *old)
{
	const int err = replace_old_bits(c, old, s->workers);
	struct gw_box box;

	gw_copy_box(s, c, &box);
	return err ? err : sum_copy(s, c, &box);
}

int gw_share_is_current(const struct gw_share *s)
{
	for (uint32_t i = 0; i < s->part_count; i++)
		if (!is_current(s, s->parts[i]))
			return 0;
	return 1;
}

int gw_share_read_published(const struct gw_share *s, uint32_t tensor, const struct gw_box *box, uint8_t *bits)
{
	uint64_t covered = 0;
	struct gw_box held;

	for (const struct gw_copy *c = s->tensors[tensor].copies; c; c = c->next) {
		int is_inside = is_current(s, c);

		gw_copy_box(s, c, &held);
		for (unsigned i = 0; i < box->dims; i++)
			is_inside &= held.start[i] >= box->start[i] &&
				     held.start[i] + held.size[i] <= box->start[i] + box->size[i];
		if (is_inside)
			gw_box_scatter(&held, c->width, c->previous.bits, 0, c->elements, bits);
		covered += is_inside ? c->elements : 0;
	}
	return covered == box->elements;
}

int gw_share_send_plain(struct gw_share *s, int follows_own_version, struct gw_batch_writer *w, struct gw_diag *why)
{
	struct gw_box box;
	int err = plan(s, w);

	if (!err && !s->base)
		err = s->pool->run(s->pool, s->part_count, sum_part, &(struct summing){s, NULL, s->parts});
	if (!err && !s->base)
		err = gw_share_verify(s, why);
	for (uint32_t i = 0; !err && i < s->part_count; i++) {
		struct gw_copy *c = s->parts[i];
		const struct gw_tile_changes changes = {c->changes, c->at, NULL, c->new_bits};

		gw_copy_box(s, c, &box);
		err = gw_batch_part(w, c->tensor, &box, NULL);
		if (!err && (s->base || (follows_own_version && is_current(s, c))))
			err = gw_batch_changes(w, c->elements, c->width, &changes);
		else if (!err && !(err = replace_old_bits(c, NULL, NULL)))
			err = gw_batch_bits(w, c->elements, c->width, c->previous.bits);
	}
	return err;
}

/* --- the end of a version --- */

static int advance_part(void *arg, size_t i, unsigned worker)
{
	const struct gw_share *s = arg;
	struct gw_copy *c = s->parts[i];

	(void)worker;
	gw_elements_scatter(c->previous.bits, c->width, c->at, c->new_bits, c->changes);
	memcpy(c->prints, c->prints + 2, 2 * sizeof *c->prints);
	c->checksum = c->new_checksum;
	c->published_in = s->version;
	c->previous.tag = c->previous.found.tag;
	return 0;
}

static void end_copies(struct gw_share *s, struct gw_share_tensor *t, int drops_others)
{
	for (struct gw_copy **at = &t->copies, *c; (c = *at);) {
		forget_changes(c);
		c->previous.found = (struct gw_found){0};
		c->is_unverified = 0;
		if (c->state == GW_COPY_FRESH) /* The next version's checkpoint may still be the better guess. */
			c->state = GW_COPY_EMPTY;
		if (c->elements && c->state != GW_COPY_EMPTY && (c->put_in == s->version || !drops_others)) {
			at = &c->next;
		} else {
			*at = c->next;
			gw_slabs_give_back(&s->slabs, c->previous.slab);
			free(c);
		}
	}
}

void gw_share_end(struct gw_share *s, int is_published, int is_partial)
{
	if (is_published && !s->base) {
		(void)s->pool->run(s->pool, s->part_count, advance_part, s);
		s->published = s->version;
	}
	for (uint32_t i = 0; (s->added || is_published) && i < s->count; i++)
		end_copies(s, &s->tensors[i], is_published && (!is_partial || s->tensors[i].row));
	forget_plan(s);
	s->version++;
	s->added = s->new_parts = 0;
}

void gw_share_use_base(struct gw_share *s, const uint8_t *base, uint64_t bytes)
{
	for (uint32_t i = 0; base && !s->base && i < s->count; i++)
		end_copies(s, &s->tensors[i], 1);
	s->base = base;
	s->base_bytes = bytes;
}

void gw_share_free(struct gw_share *s)
{
	if (!s)
		return;
	forget_plan(s);
	s->version++;
	for (uint32_t i = 0; i < s->count; i++)
		end_copies(s, &s->tensors[i], 1);
	for (unsigned i = 0; s->workers && i < s->pool->width; i++) {
		gw_changes_buf_free(&s->workers[i].changes);
		gw_wr_free(&s->workers[i].bodies);
		free(s->workers[i].rounded);
	}
	free(s->workers);
	free(s->tensors);
	free(s);
}
