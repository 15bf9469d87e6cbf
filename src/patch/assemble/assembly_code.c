/* From the spool to the patch, and into the image. */
#include <stdlib.h>
#include <string.h>

#include "patch/ahead.h"
#include "patch/assemble/assembly_inside.h"
#include "patch/element.h"

enum { TILES_MAX = 1024, TILES_A_WORKER = 64 }; /* coded in one go; while ranks still put */

/* --- the source of the diff --- */

static int both_sides(void *ctx, const struct gw_diff_row *r, uint32_t tile, unsigned worker, struct gw_diff_room *room,
		      const uint8_t **old, const uint8_t **new_bits)
{
	struct gw_assembly *a = ctx;
	struct gw_diff_worker *w = &a->diff.workers[worker];
	unsigned width = gw_tensor_width(r->old);
	struct gw_tile_rect rect;
	size_t n;
	int err = gw_spool_read(a, r, tile, w, &n);

	gw_tiling_rect(&r->tiling, tile, &rect);
	*old = *new_bits = gw_tile_gather(r->old->p, width, &rect, room->old);
	if (err || !n)
		return err;
	*new_bits = memcpy(room->new_bits, *old, rect.rows * rect.cols * width);
	for (size_t i = 0; i < n; i++)
		gw_element_store(room->new_bits + (size_t)w->changes.at[i] * width, width,
				 gw_element_load(w->changes.new_bits + i * width, width));
	return 0;
}

static int coded_before(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint8_t *body, struct gw_diff_coded *out)
{
	struct gw_assembly *a = ctx;
	const struct gw_assembly_tile *t = &a->tensors[r->item].tiles[tile];

	*out = t->coded;
	return gw_scratch_read(&a->bodies, body, out->size, t->body_at, t->body_sum);
}

void gw_assembly_join(struct gw_assembly *a)
{
	a->source = (struct gw_diff_source){.ctx = a, .tile = both_sides};
	a->diff.source = &a->source;
	a->diff.coded = coded_before;
}

/* --- tiles --- */

/* Whether changes, as they came, are what a comparison would find: places rise and bits differ. */
static int add_old_bits(struct gw_changes_buf *c, size_t n, const uint8_t *old, unsigned width)
{
	int good = 1;

	for (size_t i = 0; i < n; i++) {
		uint64_t bits = gw_element_load(old + (size_t)c->at[i] * width, width);

		gw_element_store(c->old_bits + i * width, width, bits);
		good &= bits != gw_element_load(c->new_bits + i * width, width) && (!i || c->at[i] > c->at[i - 1]);
	}
	return good;
}

/* The usual tile is coded from its changes alone; else its new bits are made and compared, as in any diff. */
static int make_body(struct gw_assembly *a, const struct gw_diff_row *r, uint32_t tile, unsigned worker,
		     struct gw_diff_tile *t, size_t *size)
{
	struct gw_diff_worker *w = &a->diff.workers[worker];
	const struct gw_model *m = a->diff.model[r->old->dtype];
	size_t bytes = t->rect.rows * t->rect.cols * t->width;
	int err;

	t->changes = (struct gw_tile_changes){0, w->changes.at, w->changes.old_bits, w->changes.new_bits};
	err = gw_spool_read(a, r, tile, w, &t->changes.n);
	if (err || !t->changes.n)
		return err;
	if (add_old_bits(&w->changes, t->changes.n, t->old, t->width))
		*size = gw_body_pack_sparse(w->packer, m, &t->changes, t->old, bytes, t->width, w->body);
	if (*size)
		return 0;
	err = gw_diff_look(&a->diff, r, tile, worker, t);
	if (err || !t->changes.n)
		return err;
	return gw_body_pack_tile(w->packer, m, &t->changes, t->old, t->new_bits, NULL, bytes, t->width, w->body, size);
}

/* The sum of words of 8 bytes. */
static uint64_t checksum_of(const uint8_t *p, size_t n)
{
	uint64_t lanes[8] = {0}, sum = 0;
	size_t at = 0;

	for (; at + sizeof lanes <= n; at += sizeof lanes) {
		gw_ask_ahead(p, at / sizeof lanes);
#pragma GCC unroll 8
		for (size_t k = 0; k < 8; k++)
			lanes[k] += gw_le64(p + at + 8 * k);
	}
	for (; at < n; at++)
		sum += (uint64_t)p[at] << at % 8 * 8;
	for (size_t k = 0; k < 8; k++)
		sum += lanes[k];
	return sum;
}

/* A fingerprint may cost more than the coding. That of the version before stands while a plain checksum says that the
 * tile is as it was left. out->checksum comes as that of the old bits. */
static void sum_tile(const struct gw_diff_tile *t, const struct gw_assembly_tile *before, struct gw_assembly_tile *out)
{
	const struct gw_tile_changes *c = &t->changes;
	uint64_t sum = out->checksum;

	if (before && before->checksum == sum)
		memcpy(out->coded.print_old, before->coded.print_new, sizeof out->coded.print_old);
	else
		gw_diff_sum_old(t, out->coded.print_old);
	gw_diff_sum_new(t, out->coded.print_old, out->coded.print_new);
	for (size_t i = 0, at = 0; i < c->n; i++, at += t->width)
		sum += (gw_element_load(c->new_bits + at, t->width) - gw_element_load(c->old_bits + at, t->width))
		       << c->at[i] * t->width % 8 * 8;
	out->checksum = sum;
}

static int code_tile(struct gw_assembly *a, const struct gw_diff_row *r, uint32_t tile, unsigned worker)
{
	struct gw_assembly_tile *kept = &a->tensors[r->item].tiles[tile];
	struct gw_diff_worker *w = &a->diff.workers[worker];
	struct gw_diff_tile t = {.width = gw_tensor_width(r->old)};
	size_t size = 0;
	int err;

	gw_tiling_rect(&r->tiling, tile, &t.rect);
	t.old = gw_tile_gather(r->old->p, t.width, &t.rect, w->room.old);
	kept->checksum = checksum_of(t.old, t.rect.rows * t.rect.cols * t.width); /* first: it fills the cache */
	err = make_body(a, r, tile, worker, &t, &size);
	if (err)
		return err;
	sum_tile(&t, a->base->tiles ? &a->base->tiles[kept - a->tiles] : NULL, kept);
	kept->coded.size = (uint32_t)size;
	kept->coded.changed = (uint32_t)t.changes.n;
	err = gw_scratch_append(&a->bodies, w->body, size, &kept->body_at);
	kept->body_sum = gw_scratch_sum(&a->bodies, w->body, size, kept->body_at);
	return err;
}

struct coding {
	struct gw_assembly *a;
	uint32_t row[TILES_MAX], tile[TILES_MAX];
	size_t n;
	atomic_size_t next;
};

static int code_lane(void *arg, size_t lane, unsigned worker)
{
	struct coding *c = arg;
	int err = 0;

	(void)lane;
	for (size_t i; !err && (i = atomic_fetch_add(&c->next, 1)) < c->n;)
		err = code_tile(c->a, &c->a->diff.rows[c->row[i]], c->tile[i], worker);
	return err;
}

static int code_some(struct gw_assembly *a, unsigned workers, size_t most, struct gw_diag *why)
{
	struct coding c = {.a = a};
	int err;

	while (c.n < most && gw_assembly_can_code(a)) {
		const struct gw_diff_row *r = &a->diff.rows[a->complete[a->next]];

		if (r->companion || a->next_tile == r->tiling.count) { /* its scales may come last: left to the pass */
			a->next++;
			a->next_tile = 0;
		} else {
			c.row[c.n] = r->item;
			c.tile[c.n++] = a->next_tile++;
		}
	}
	err = a->diff.pool->run(a->diff.pool, workers, code_lane, &c);
	if (!err)
		return 0;
	a->next = a->next_tile = 0;
	return gw_diag_set(why, err, "cannot write encoded tensors to %s: %s", a->bodies.path, gw_err_text(err));
}

int gw_assembly_can_code(struct gw_assembly *a)
{
	return a->base->has_learned && a->next < atomic_load(&a->ready);
}

int gw_assembly_code(struct gw_assembly *a, unsigned workers, struct gw_diag *why)
{
	return code_some(a, workers, gw_min_u64(TILES_MAX, (uint64_t)TILES_A_WORKER * workers), why);
}

/* --- models --- */

static int models_fit(const struct gw_assembly *a)
{
	uint64_t all = 0, off = 0;

	for (unsigned k = 0; k < GW_PATCH_DTYPES; k++) {
		uint64_t now = a->changes[k], then = a->base->learned[k], by = now > then ? now - then : then - now;

		if (now && !a->diff.model[k] && by > then / 4) /* its tiles would travel whole */
			return 0;
		all += now;
		off += by;
	}
	return a->base->has_learned && off <= all / 4;
}

/* What was coded by other models is worth nothing after it. */
static int learn(struct gw_assembly *a)
{
	int err;

	for (unsigned k = 0; k < GW_PATCH_DTYPES; k++) {
		gw_model_free(a->diff.model[k]);
		a->diff.model[k] = NULL;
	}
	err = gw_diff_learn(&a->diff);
	memcpy(a->base->kept.model, a->diff.model, sizeof a->diff.model);
	memcpy(a->base->learned, a->changes, sizeof a->changes);
	a->base->has_learned = a->has_learned = !err;
	a->next = a->next_tile = 0;
	a->bodies.end = 0;
	return err;
}

/* --- the end --- */

/* What a pass that failed has summed. */
static void forget_pass(struct gw_diff *d)
{
	d->report = (struct gw_diff_report){.elements = d->report.elements, .bytes = d->report.bytes};
	for (struct gw_diff_row *r = d->rows; r < d->rows + d->row_count; r++)
		r->changed = r->print_old[0] = r->print_old[1] = r->print_new[0] = r->print_new[1] = 0;
}

static int write_file(struct gw_assembly *a, const char *path)
{
	struct gw_file *f;
	int err = gw_fs_open(a->fs, path, GW_OPEN_WRITE | GW_OPEN_CREATE, &f);

	if (err)
		return err;
	forget_pass(&a->diff);
	err = gw_diff_write(&a->diff, a->fs, f);
	if (!err) /* a longer one may have been there */
		err = gw_fs_resize(a->fs, f, a->diff.report.patch_bytes);
	gw_fs_close(a->fs, f);
	return err;
}

int gw_assembly_write(struct gw_assembly *a, const char *path, struct gw_diff_report *report, struct gw_diag *why)
{
	int err = models_fit(a) ? 0 : learn(a);

	while (!err && gw_assembly_can_code(a))
		err = code_some(a, a->diff.pool->width, TILES_MAX, why);
	if (!err)
		err = write_file(a, path);
	*report = a->diff.report;
	return err ? gw_diag_set(why, err, "cannot write %s: %s", path, gw_err_text(err)) : 0;
}

static int advance_tensor(void *arg, size_t i, unsigned worker)
{
	struct gw_assembly *a = arg;
	const struct gw_diff_row *r = &a->diff.rows[i];
	struct gw_diff_worker *w = &a->diff.workers[worker];
	uint8_t *bits = a->base->memory + r->old->offset;
	unsigned width = gw_tensor_width(r->old);
	int err = 0;

	for (uint32_t tile = 0; !err && tile < r->tiling.count; tile++) {
		struct gw_tile_rect rect;
		size_t n;

		gw_tiling_rect(&r->tiling, tile, &rect);
		err = gw_spool_read(a, r, tile, w, &n);
		for (size_t k = 0; !err && k < n; k++)
			gw_element_store(bits + gw_tile_element(&rect, w->changes.at[k]) * width, width,
					 gw_element_load(w->changes.new_bits + k * width, width));
	}
	return err;
}

int gw_assembly_advance(struct gw_assembly *a)
{
	int err = a->has_learned ? 0 : learn(a);

	free(a->base->tiles);
	a->base->tiles = a->tiles;
	a->tiles = NULL;
	return err ? err : a->diff.pool->run(a->diff.pool, a->diff.row_count, advance_tensor, a);
}
