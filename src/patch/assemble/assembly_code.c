/* From the spool to the patch. */
#include <stdlib.h>
#include <string.h>

#include "patch/ahead.h"
#include "patch/assemble/assembly_inside.h"
#include "patch/element.h"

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
static void sum_tile(const struct gw_diff_tile *t, const struct gw_assembly_tile *before, struct gw_assembly_tile *out,
		     struct gw_diff_coded *coded)
{
	const struct gw_tile_changes *c = &t->changes;
	uint64_t sum = out->checksum;

	if (before && before->checksum == sum)
		memcpy(coded->print_old, before->print, sizeof coded->print_old);
	else
		gw_diff_sum_old(t, coded->print_old);
	gw_diff_sum_new(t, coded->print_old, coded->print_new);
	memcpy(out->print, coded->print_new, sizeof out->print);
	for (size_t i = 0, at = 0; i < c->n; i++, at += t->width)
		sum += (gw_element_load(c->new_bits + at, t->width) - gw_element_load(c->old_bits + at, t->width))
		       << c->at[i] * t->width % 8 * 8;
	out->checksum = sum;
}

static int code_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile, unsigned worker, struct gw_diff_coded *out)
{
	struct gw_assembly *a = ctx;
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
	sum_tile(&t, a->base->tiles ? &a->base->tiles[kept - a->tiles] : NULL, kept, out);
	out->size = (uint32_t)size;
	out->changes = t.changes;
	return 0;
}

void gw_assembly_join(struct gw_assembly *a)
{
	a->source = (struct gw_diff_source){.ctx = a, .tile = both_sides};
	a->diff.source = &a->source;
	a->diff.coded = code_tile;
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
	int err = 0;

	gw_progress_expect(gw_diff_watch(&a->diff), a->base->bytes);
	for (unsigned i = 0; !err && i < a->diff.pool->width; i++)
		err = gw_spool_flush(a, &a->spoolers[i]);
	if (!err && !a->has_learned)
		err = gw_diff_learn(&a->diff);
	a->has_learned = !err;
	if (!err)
		err = write_file(a, path);
	*report = a->diff.report;
	return err ? gw_diag_set(why, err, "cannot write %s: %s", path, gw_err_text(err)) : 0;
}
