/* Checks the old bits that ranks have guessed, and writes their corrections (proto/PUBLISH.md, "Old bits"). */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/diff/fold_inside.h"
#include "patch/element.h"

/* So many tensors are corrected at a time that they make this share of the model, or this many bytes. */
enum { WINDOW_SHARE = 64, WINDOW_BYTES_MIN = 4 << 20 };

static int prints_equal(const uint64_t a[2], const uint64_t b[2])
{
	return a[0] == b[0] && a[1] == b[1];
}

/* Adds up the claimed fingerprints. Returns 0 if the claims do not cover the tensor yet, or replicas differ. */
static int sum_claims(const struct gw_assembly *a, uint32_t tensor, int of_new_bits, uint64_t sum[2])
{
	sum[0] = sum[1] = 0;
	for (const struct gw_assembly_part *p = a->tensors[tensor].parts; p; p = p->next) {
		const uint64_t *print = of_new_bits ? p->new_print : p->old_print;

		if (!a->ranks[p->rank].owns_tiles ||
		    !prints_equal(print, of_new_bits ? p->first->new_print : p->first->old_print))
			return 0;
		for (int k = 0; p == p->first && k < 2; k++)
			sum[k] += print[k];
	}
	return a->tensors[tensor].covered == a->diff.rows[tensor].elements;
}

static enum gw_correction judge_claims(const struct gw_assembly *a, uint32_t tensor)
{
	uint64_t sum[2];

	if (sum_claims(a, tensor, 0, sum) && prints_equal(sum, a->base->prints[tensor]))
		return GW_CORRECTION_NONE;
	return sum_claims(a, tensor, 1, sum) && prints_equal(sum, a->base->prints[tensor]) ? GW_CORRECTION_BITS
											   : GW_CORRECTION_PENDING;
}

void gw_assembly_ask_corrections(struct gw_assembly *a, uint32_t rank)
{
	a->ranks[rank].wants_corrections = 1;
}

/* The window begins with the rank that is furthest behind, so that ranks catch up and then share each read. */
int gw_assembly_plan_corrections(struct gw_assembly *a)
{
	const uint64_t most = gw_max_u64(a->base->bytes / WINDOW_SHARE, WINDOW_BYTES_MIN);
	uint32_t i = a->base->count;
	uint64_t bytes = 0;

	for (const struct gw_assembly_rank *k = a->ranks; k < a->ranks + a->rank_count; k++)
		if (k->wants_corrections && gw_assembly_claim(k, k->corrected))
			i = (uint32_t)gw_min_u64(i, gw_assembly_claim(k, k->corrected)->tensor);
	for (a->window_first = i; i < a->base->count && bytes < most; i++) {
		const enum gw_correction verdict = judge_claims(a, i);
		uint64_t pending = 0;
		struct gw_box box;

		for (struct gw_assembly_part *p = a->tensors[i].parts; p; p = p->next) {
			if (p->correction != GW_CORRECTION_UNKNOWN || !a->ranks[p->rank].wants_corrections)
				continue;
			p->correction = verdict;
			gw_box_of_ranges(&box, &a->base->tensors[i], p->ranges);
			if (verdict == GW_CORRECTION_PENDING)
				pending += box.elements * gw_tensor_width(&a->base->tensors[i]);
		}
		bytes += pending ? gw_max_u64(pending, a->base->tensors[i].bytes) : 0;
	}
	a->window_end = i;
	return bytes != 0;
}

/* --- ranks that hold an earlier version decode the patches since then --- */

/* Takes a tensor's fingerprint back over one patch. Returns 0 unless the patch codes the tensor as the ranks do. */
static int undo_patch(const struct gw_patch *pt, const struct gw_diff_row *r, uint64_t print[2])
{
	const struct gw_patch_tensor *t = r ? gw_patch_find(pt, r->new_->name) : NULL;

	if (!t)
		return 1;
	memcpy(print, t->print_old, sizeof t->print_old);
	return t->kind == GW_TENSOR_CHANGED && t->axis == r->axis &&
	       (!t->companion || (r->companion && !strcmp(t->companion->name, r->companion->new_->name)));
}

/* Returns after how many patches the chain has the ranks' new bits of a tensor and its scales, or 0. */
static uint32_t find_held_version(const struct gw_assembly *a, const struct gw_chain *c, const struct gw_diff_row *r)
{
	const struct gw_diff_row *rows[2] = {r, r->companion};
	uint64_t held[2][2] = {{0}}, stored[2][2] = {{0}};

	for (int i = 0; i < 2 && rows[i]; i++) {
		if (!sum_claims(a, rows[i]->item, 1, held[i]))
			return 0;
		memcpy(stored[i], a->base->prints[rows[i]->item], sizeof stored[i]);
	}
	for (uint32_t k = c->n; k-- > 1;) {
		if (!undo_patch(c->patches[k].pt, r, stored[0]) || !undo_patch(c->patches[k].pt, rows[1], stored[1]))
			return 0;
		if (!memcmp(held, stored, sizeof held))
			return k;
	}
	return 0;
}

/* A rank's claims of one tensor follow each other, so `first` stands for all of them. */
static uint64_t elements_held(const struct gw_assembly *a, const struct gw_assembly_part *first,
			      const struct gw_tile_rect *rect)
{
	const struct gw_diff_row *r = &a->diff.rows[first->tensor];
	const struct gw_assembly_part *p = first;
	struct gw_box_overlap overlap;
	uint64_t elements = 0;
	struct gw_box box;

	for (; p && p->tensor == first->tensor; p = gw_assembly_claim(&a->ranks[p->rank], p->claim + 1)) {
		gw_box_of_ranges(&box, r->new_, p->ranges);
		elements += gw_box_overlap(&box, box.dims == r->new_->rank ? r->axis : 0, rect, &overlap);
	}
	return elements;
}

static struct gw_assembly_part *first_claim(const struct gw_assembly *a, uint32_t rank, uint32_t tensor)
{
	struct gw_assembly_part *first = NULL;

	for (struct gw_assembly_part *p = a->tensors[tensor].parts; p; p = p->next)
		first = p->rank == rank ? p : first;
	return first;
}

/* Writes a patch's bodies for the rank's parts. Returns 0 if the rank lacks some of the bits that they depend on. */
static int write_bodies(const struct gw_assembly *a, const struct gw_assembly_part *first, const struct gw_patch *pt,
			int are_scales, struct gw_wr *w)
{
	const struct gw_patch_tensor *t = gw_patch_find(pt, a->base->tensors[first->tensor].name);
	struct gw_tile_rect rect;

	if (!t)
		return 1;
	gw_wr_u8(w, are_scales ? GW_BODIES_OF_SCALES : t->companion ? GW_BODIES_AFTER_SCALES : GW_BODIES_ALONE);
	gw_wr_u8(w, pt->model[t->dtype] != NULL);
	if (pt->model[t->dtype])
		gw_model_write(pt->model[t->dtype], w);
	for (uint32_t tile = 0; tile < t->tiles; tile++) {
		const uint64_t bytes = t->tile_at[tile + 1] - t->tile_at[tile];
		uint64_t held;

		gw_tiling_rect(&t->tiling, tile, &rect);
		held = elements_held(a, first, &rect);
		if (!bytes || (!held && !are_scales))
			continue;
		if (held < rect.rows * rect.cols)
			return 0;
		gw_wr_u32(w, (uint32_t)bytes);
		gw_wr_u32(w, tile);
		gw_wr_bytes(w, pt->p + t->tile_at[tile], bytes);
	}
	gw_wr_u32(w, 0);
	return !w->err;
}

static void correct_by_patches(struct gw_assembly *a, const struct gw_chain *c, uint32_t k,
			       struct gw_assembly_part *first)
{
	const struct gw_diff_row *companion = a->diff.rows[first->tensor].companion;
	const struct gw_assembly_part *scales = companion ? first_claim(a, first->rank, companion->item) : NULL;
	int can_decode = !companion || scales;
	struct gw_wr w;

	gw_wr_init(&w, SIZE_MAX / 2);
	for (; can_decode && k < c->n; k++)
		can_decode = (!scales || write_bodies(a, scales, c->patches[k].pt, 1, &w)) &&
			     write_bodies(a, first, c->patches[k].pt, 0, &w);
	if (!can_decode) {
		gw_wr_free(&w);
		return;
	}
	for (struct gw_assembly_part *p = a->tensors[first->tensor].parts; p; p = p->next)
		if (p->rank == first->rank)
			p->correction = p == first ? GW_CORRECTION_PATCHES : GW_CORRECTION_NONE;
	first->data = w.p;
	first->data_bytes = w.n;
	a->base->has_forwarded_patches = 1;
}

/* --- for the others, the daemon reads the tensor --- */

/* Replaces the part's old bits with their differences from the `earlier` tensor, if those take less room. */
static void keep_differences(struct gw_assembly_part *p, const struct gw_box *box, unsigned width,
			     const uint8_t *earlier, struct gw_changes_buf *found)
{
	struct gw_wr w;

	gw_wr_init(&w, p->data_bytes);
	for (uint64_t at = 0, n; !w.err && at < box->elements; at += n) {
		size_t count;

		n = gw_min_u64(GW_BATCH_STRETCH, box->elements - at);
		count = gw_box_scan(box, width, earlier, at, n, p->data + at * width, found, 0, (uint32_t)at);
		for (size_t i = 0; i < count; i++) {
			gw_wr_u32(&w, found->at[i]);
			gw_wr_bytes(&w, found->new_bits + i * width, width);
		}
	}
	free(w.err ? w.p : p->data);
	if (w.err)
		return;
	p->correction = GW_CORRECTION_CHANGES;
	p->data = w.p;
	p->data_bytes = w.n;
}

static int correct_by_bits(struct gw_assembly *a, struct gw_assembly_part *p, const uint8_t *old,
			   const uint8_t *earlier, unsigned worker)
{
	const unsigned width = gw_tensor_width(&a->base->tensors[p->tensor]);
	uint64_t print[2];
	struct gw_box box;

	gw_box_of_ranges(&box, &a->base->tensors[p->tensor], p->ranges);
	gw_box_print(&box, width, old, 1, print);
	p->correction = prints_equal(print, p->old_print) ? GW_CORRECTION_NONE : GW_CORRECTION_BITS;
	if (p->correction == GW_CORRECTION_NONE || prints_equal(print, p->new_print))
		return 0;
	p->data_bytes = box.elements * width;
	p->data = malloc(p->data_bytes);
	if (!p->data)
		return GW_ENOMEM;
	gw_box_gather(&box, width, old, 0, box.elements, p->data);
	if (earlier)
		gw_box_print(&box, width, earlier, 1, print);
	if (prints_equal(print, p->new_print))
		keep_differences(p, &box, width, earlier, &a->diff.workers[worker].changes);
	return 0;
}

/* The ranks may hold the version after `held` patches, unless that is 0. */
static int read_and_correct(struct gw_assembly *a, struct gw_chain *c, uint32_t i, uint32_t held, unsigned worker)
{
	const struct gw_tensor *t = &a->base->tensors[i];
	uint8_t *old = NULL, *earlier = NULL;
	const uint8_t *unused;
	uint64_t bytes = 0;
	int err = 0;

	if (gw_image_is_whole(a->base) && !gw_image_has_lost(a->base, i))
		a->tensors[i].was_corrected_from_memory = 1;
	else
		err = (old = malloc(t->bytes)) ? gw_image_read_tensor(a->base, c, i, old) : GW_ENOMEM;
	if (!err && held && gw_chain_tensor(c, t->name, held, &earlier, &unused, &bytes))
		bytes = 0;
	for (struct gw_assembly_part *p = a->tensors[i].parts; !err && p; p = p->next)
		if (p->correction == GW_CORRECTION_PENDING)
			err = correct_by_bits(a, p, old ? old : t->p, bytes == t->bytes ? earlier : NULL, worker);
	free(earlier);
	free(old);
	return err;
}

static int has_pending_part(const struct gw_assembly_part *p)
{
	while (p && p->correction != GW_CORRECTION_PENDING)
		p = p->next;
	return p != NULL;
}

static int correct_tensor(void *assembly, struct gw_chain *c, uint32_t task, unsigned worker)
{
	struct gw_assembly *a = assembly;
	const uint32_t i = a->window_first + task;
	struct gw_assembly_part *parts = a->tensors[i].parts;
	uint32_t held = has_pending_part(parts) ? find_held_version(a, c, &a->diff.rows[i]) : 0;

	for (struct gw_assembly_part *p = parts; p && held && a->may_forward_patches; p = p->next)
		if (p->correction == GW_CORRECTION_PENDING && p == first_claim(a, p->rank, i))
			correct_by_patches(a, c, held, p);
	if (!held && a->steps_back && a->steps_back < c->n)
		held = c->n - (uint32_t)a->steps_back;
	return has_pending_part(parts) ? read_and_correct(a, c, i, held, worker) : 0;
}

int gw_assembly_make_corrections(struct gw_assembly *a, const struct gw_image_source *from, uint64_t steps_back,
				 struct gw_diag *why)
{
	assert(!from->base && (from->count || gw_image_is_whole(a->base)));
	a->steps_back = steps_back;
	return gw_image_source_run(from, a->diff.pool, a->window_end - a->window_first, correct_tensor, a, why);
}

/* --- sending them --- */

static void drop_correction(struct gw_assembly_part *p)
{
	free(p->data);
	p->data = NULL;
	p->data_bytes = 0;
}

size_t gw_assembly_next_corrections(struct gw_assembly *a, uint32_t rank, uint8_t out[GW_OLD_BITS_MAX])
{
	struct gw_assembly_rank *k = &a->ranks[rank];
	struct gw_assembly_part *p;
	size_t n = 0;

	while (n + 16 <= GW_OLD_BITS_MAX && (p = gw_assembly_claim(k, k->corrected)) &&
	       p->correction <= GW_CORRECTION_NONE) {
		const size_t bytes = gw_min_u64(p->data_bytes - k->corrected_bytes, GW_OLD_BITS_MAX - n - 8);
		const int is_last = k->corrected_bytes + bytes == p->data_bytes;

		if (p->correction != GW_CORRECTION_NONE) {
			const uint32_t kind = is_last || !p->correction ? p->correction : GW_CORRECTION_CONTINUED;

			gw_put_le32(out + n, k->corrected | kind << GW_CORRECTION_SHIFT);
			gw_put_le32(out + n + 4, (uint32_t)bytes);
			if (bytes)
				memcpy(out + n + 8, p->data + k->corrected_bytes, bytes);
			n += 8 + bytes;
		}
		k->corrected_bytes = is_last ? 0 : k->corrected_bytes + bytes;
		k->corrected += (uint32_t)is_last;
		if (is_last)
			drop_correction(p);
	}
	return n;
}

int gw_assembly_is_corrected(const struct gw_assembly *a, uint32_t rank)
{
	return !gw_assembly_claim(&a->ranks[rank], a->ranks[rank].corrected);
}

void gw_assembly_forget_corrections(struct gw_assembly_rank *k)
{
	struct gw_assembly_part *p;

	for (uint32_t i = 0; k->wants_corrections && (p = gw_assembly_claim(k, i)); i++) {
		drop_correction(p);
		p->correction = GW_CORRECTION_UNKNOWN;
	}
	k->corrected_bytes = k->corrected = 0;
	k->wants_corrections = 0;
}
