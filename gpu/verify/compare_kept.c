/* Has the backend keep a batch's changes, in two requests, and commits and undoes them. One tile has the wrong base. */
#include <stdlib.h>
#include <string.h>

#include "gpu/verify/tile_batch.h"
#include "patch/codec/body.h"
#include "patch/device/layout_units.h"
#include "patch/element.h"
#include "patch/fingerprint.h"

enum { FIRST_NAME = 7, LAST_NAME = 8, WRONG_BASE = 2 /* the number of that tile */ };

struct keeping {
	struct gw_tile_batch *b;
	struct gw_comparison *c;
	struct gw_dev_kept_tile kept[GW_BATCH_TILES];
	uint8_t *before[GW_BATCH_TILES]; /* each tile's segment */
	uint64_t changes;
};

static int has_right_sums(const struct keeping *k, uint32_t number)
{
	const struct gw_tile_changes *changes = &k->b->t[number].changes;
	const struct gw_dev_kept_tile *kept = &k->kept[number];
	const size_t width = k->b->width;
	uint64_t lane[2] = {0, 0};

	for (size_t i = 0; i < changes->n; i++) {
		const uint64_t element =
			kept->first + changes->at[i] / kept->cols * kept->tensor_cols + changes->at[i] % kept->cols;

		gw_print_update(lane, k->b->width, &element, changes->old_bits + i * width,
				changes->new_bits + i * width, 1);
	}
	return kept->changes == changes->n && !memcmp(lane, kept->lane, sizeof lane);
}

static int keep(struct keeping *k, uint32_t from, uint32_t to, uint32_t after, uint32_t name)
{
	struct gw_tile_batch *b = k->b;

	return k->c->dev.ops->keep(k->c->dev.dev, &(struct gw_dev_keeping){after, name, k->kept + from},
				   b->given + from, to - from, b->copy, b->n, (struct gw_list_mem){NULL, NULL}, NULL);
}

static void keep_all(struct keeping *k)
{
	struct gw_comparison *c = k->c;
	struct gw_tile_batch *b = k->b;

	c->doing = "keeping changes";
	for (uint32_t i = 0; i < b->n; i++) {
		const uint32_t cols = (uint32_t)b->given[i].w.cols;

		k->kept[i] =
			(struct gw_dev_kept_tile){.first = gw_rng_below(&c->r, 1ull << 40),
						  .tensor_cols = cols + gw_rng_below(&c->r, 3000),
						  .cols = cols,
						  .base = gw_body_base(&b->t[i].changes, b->width) ^ (i == WRONG_BASE)};
	}
	if (!gw_compare_done(c, keep(k, 0, 1, 0, FIRST_NAME)) ||
	    !gw_compare_same(c, keep(k, 1, b->n, LAST_NAME, FIRST_NAME) == GW_ESTATE) ||
	    !gw_compare_done(c, keep(k, 1, b->n, FIRST_NAME, LAST_NAME)))
		return;
	for (uint32_t i = 0; i < b->n; i++) {
		const int failed = b->given[i].failed;

		(void)gw_compare_same(c, i == WRONG_BASE ? failed : failed || has_right_sums(k, i));
		k->changes += failed ? 0 : k->kept[i].changes;
		b->coded += i != WRONG_BASE;
		b->left += i != WRONG_BASE && failed && b->t[i].changes.n <= GW_BATCH_FEW_CHANGES;
	}
}

static void store_changes(const struct gw_tile_batch *b, uint32_t number, uint8_t *segment)
{
	const struct gw_tile_changes *changes = &b->t[number].changes;
	const struct gw_dev_window *w = &b->given[number].w;

	for (size_t i = 0; i < changes->n; i++) {
		const uint64_t at = changes->at[i], bits = gw_element_load(changes->new_bits + i * b->width, b->width);

		if (!w->layout)
			gw_element_store(segment + gw_batch_offset(w, at), b->width, bits);
		for (unsigned p = 0; w->layout && p < w->layout->parts; p++)
			gw_layout_store(w->layout, segment + w->base,
					gw_layout_unit(w->layout, at / w->cols, at % w->cols, p),
					gw_layout_cut(w->layout, bits, p) ^ w->layout->xor_bits);
	}
}

/* Whole segments are compared, so that a stray store shows. */
static void compare_memory(const struct keeping *k, int is_written)
{
	const struct gw_scratch *scratch = k->c->scratch;

	for (uint32_t i = 0; !k->c->err && i < k->b->n; i++) {
		const size_t bytes = k->b->copy[i].bytes;
		uint8_t *expected = malloc(2 * bytes);

		if (gw_compare_done(k->c,
				    expected ? scratch->get(scratch->ctx, expected + bytes, k->b->copy[i].addr, bytes)
					     : GW_ENOMEM) &&
		    expected) {
			memcpy(expected, k->before[i], bytes);
			if (is_written && !k->b->given[i].failed)
				store_changes(k->b, i, expected);
			(void)gw_compare_same(k->c, !memcmp(expected, expected + bytes, bytes));
		}
		free(expected);
	}
}

static int has_found(const struct gw_list_found *found, uint64_t old_n, uint64_t new_n)
{
	return found->old_n == old_n && found->new_n == new_n && !found->neither_n;
}

static void commit_and_undo(const struct keeping *k)
{
	struct gw_list_header list = {
		.magic = "GWLIST1", .kept = FIRST_NAME, .bytes = sizeof list, .runs_at = sizeof list};
	const struct gw_device_ops *ops = k->c->dev.ops;
	const struct gw_tile_batch *b = k->b;
	struct gw_comparison *c = k->c;
	static const int writes[] = {GW_WRITE_SWAPS | GW_WRITE_NEW, 0, GW_WRITE_NEW, GW_WRITE_SWAPS};
	struct gw_list_found found;

	c->doing = "checking kept changes";
	(void)gw_compare_same(c, ops->write(c->dev.dev, &list, b->copy, b->n, 1, &found) == GW_ESTATE);
	list.kept = LAST_NAME;
	if (gw_compare_done(c, ops->check(c->dev.dev, &list, b->copy, b->n, &found)))
		(void)gw_compare_same(c, has_found(&found, k->changes, 0));
	for (int i = 0; !c->err && i < (c->plan.is_brief ? 2 : 4); i++) {
		const int to_new = writes[i] & GW_WRITE_NEW;

		c->doing = "writing kept changes";
		if (gw_compare_done(c, ops->write(c->dev.dev, &list, b->copy, b->n, writes[i], &found)))
			(void)gw_compare_same(c, has_found(&found, to_new ? 0 : k->changes, to_new ? k->changes : 0));
		compare_memory(k, to_new);
	}
	ops->rest(c->dev.dev);
}

void gw_compare_kept(struct gw_tile_batch *b)
{
	struct keeping k = {.b = b, .c = b->c};
	const struct gw_scratch *scratch = b->c->scratch;

	for (uint32_t i = 0; !k.c->err && i < b->n; i++) {
		k.before[i] = malloc(b->copy[i].bytes);
		(void)gw_compare_done(
			k.c, k.before[i] ? scratch->get(scratch->ctx, k.before[i], b->copy[i].addr, b->copy[i].bytes)
					 : GW_ENOMEM);
	}
	if (!k.c->err)
		keep_all(&k);
	if (!k.c->err)
		commit_and_undo(&k);
	(void)gw_compare_done(k.c, keep(&k, 0, 0, 0, 0));
	for (uint32_t i = 0; i < b->n; i++)
		free(k.before[i]);
}
