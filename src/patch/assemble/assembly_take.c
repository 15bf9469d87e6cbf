/* Batches are read, and who put which part of a tensor is held against what the others did. */
#include <stdio.h>
#include <string.h>

#include "base/rng.h"
#include "patch/assemble/assembly_inside.h"
#include "patch/element.h"

enum { NAMED_MAX = 3 }; /* missing tensors in a message */

struct gw_assembly_part {
	struct gw_assembly_part *next;
	struct gw_assembly_part *first; /* of those with this box: its changes are kept, the others' only summed */
	struct gw_assembly_part *ended; /* in the first: one of them that has ended */
	uint64_t sum;
	uint32_t rank;
	uint64_t ranges[];
};

static const char *name_of(const struct gw_assembly *a, const struct gw_assembly_rank *k)
{
	return a->base->tensors[k->tensor].name;
}

/* --- parts --- */

static int place_part(struct gw_assembly *a, struct gw_assembly_rank *k, struct gw_assembly_part *p,
		      struct gw_diag *why)
{
	struct gw_assembly_tensor *t = &a->tensors[k->tensor];

	p->first = p;
	for (struct gw_assembly_part *o = t->parts; o; o = o->next) {
		enum gw_box_relation is = gw_box_compare(&k->box, o->ranges);

		if (is != GW_BOX_APART && o->rank == p->rank)
			return gw_diag_set(why, GW_EDUPLICATE, "rank %u sent %s twice", p->rank, name_of(a, k));
		if (is == GW_BOX_OVERLAPS)
			return gw_diag_set(why, GW_EDUPLICATE, "rank %u and rank %u sent overlapping slices of %s",
					   o->rank, p->rank, name_of(a, k));
		if (is == GW_BOX_SAME)
			p->first = o->first;
	}
	gw_box_ranges(&k->box, p->ranges);
	p->next = t->parts;
	t->parts = k->part = p;
	k->done = 0;
	return 0;
}

static int begin_part(struct gw_assembly *a, uint32_t rank, uint32_t tensor, struct gw_rd *r, struct gw_diag *why)
{
	struct gw_assembly_rank *k = &a->ranks[rank];
	struct gw_assembly_part *p;

	if (k->part || tensor >= a->base->count)
		return GW_EMALFORMED;
	k->tensor = tensor;
	gw_box_whole(&k->box, &a->base->tensors[tensor]);
	for (unsigned i = 0; i < k->box.dims; i++) {
		k->box.start[i] = gw_rd_u64(r);
		k->box.size[i] = gw_rd_u64(r);
	}
	if (r->err || gw_box_settle(&k->box))
		return GW_EMALFORMED;
	if (!k->box.elements)
		return 0;
	p = gw_arena_alloc(&a->arena, sizeof *p + 2 * sizeof *p->ranges * k->box.dims);
	if (!p)
		return GW_ELIMIT;
	p->rank = rank;
	return place_part(a, k, p, why);
}

static int end_part(struct gw_assembly *a, struct gw_assembly_rank *k, struct gw_diag *why)
{
	struct gw_assembly_part *p = k->part, *other = p->first->ended;
	struct gw_assembly_tensor *t = &a->tensors[k->tensor];

	if (other && other->sum != p->sum)
		return gw_diag_set(why, GW_EFINGERPRINT, "rank %u and rank %u sent different values for %s", other->rank,
				   p->rank, name_of(a, k));
	p->first->ended = p;
	k->part = NULL;
	if (p->first != p)
		return 0;
	t->covered += k->box.elements;
	if (t->covered == a->diff.rows[k->tensor].elements)
		a->complete[a->complete_count++] = k->tensor;
	return 0;
}

/* --- stretches of their elements --- */

static const uint8_t *read_changes(struct gw_rd *r, uint32_t n, unsigned width, uint32_t *at, size_t *count)
{
	const uint8_t *places;

	*count = gw_rd_u32(r);
	places = *count <= n ? gw_rd_bytes(r, 4 * *count) : NULL;
	for (size_t i = 0; places && i < *count; i++) {
		at[i] = gw_le32(places + 4 * i);
		if (at[i] >= n || (i && at[i] <= at[i - 1]))
			return NULL;
	}
	return places ? gw_rd_bytes(r, *count * width) : NULL;
}

static const uint8_t *read_bits(struct gw_assembly *a, const struct gw_assembly_rank *k, struct gw_rd *r, uint32_t n,
				size_t *count)
{
	const struct gw_tensor *t = &a->base->tensors[k->tensor];
	const uint8_t *bits = gw_rd_bytes(r, (size_t)n * gw_tensor_width(t));

	if (!bits)
		return NULL;
	*count = gw_batch_scan(&a->record, &k->box, k->done, n, gw_tensor_width(t), t->p, bits);
	return a->record.new_bits;
}

static void find_elements(const struct gw_assembly_rank *k, const uint32_t *at, size_t count, uint64_t *elements)
{
	uint64_t end = 0, shift = 0, left; /* of the run at hand */

	for (size_t i = 0; i < count; i++) {
		if (at[i] >= end) {
			shift = gw_box_element(&k->box, k->done + at[i], &left) - at[i];
			end = at[i] + left;
		}
		elements[i] = shift + at[i];
	}
}

/* Equal for equal changes, however they were cut into records. Against faults, not malice: a rank may publish anyway.
 */
static uint64_t sum_of(const uint64_t *elements, const uint8_t *bits, size_t count, unsigned width)
{
	uint64_t sum = 0;

	for (size_t i = 0; i < count; i++) {
		uint64_t x = elements[i];

		x = gw_splitmix64(&x) ^ gw_element_load(bits + i * width, width);
		sum += gw_splitmix64(&x);
	}
	return sum;
}

static int take_stretch(struct gw_assembly *a, struct gw_assembly_rank *k, unsigned kind, uint32_t n, struct gw_rd *r,
			struct gw_diag *why)
{
	unsigned width = gw_tensor_width(&a->base->tensors[k->tensor]);
	const uint8_t *bits;
	size_t count = 0;
	int err;

	if (!n || n > GW_BATCH_STRETCH / width || n > k->box.elements - k->done)
		return GW_EMALFORMED;
	bits = kind == GW_BATCH_BITS ? read_bits(a, k, r, n, &count) : read_changes(r, n, width, a->record.at, &count);
	if (!bits)
		return GW_EMALFORMED;
	find_elements(k, a->record.at, count, a->spoolers->elements);
	if (a->rank_count > 1)
		k->part->sum += sum_of(a->spoolers->elements, bits, count, width);
	err = k->part->first == k->part ? gw_spool_add(a, a->spoolers, k->tensor, bits, count) : 0;
	k->done += n;
	return err || k->done < k->box.elements ? err : end_part(a, k, why);
}

static int take_record(struct gw_assembly *a, uint32_t rank, struct gw_rd *r, struct gw_diag *why)
{
	unsigned kind = gw_rd_u8(r);
	uint32_t number = gw_rd_u32(r);

	if (!r->err && kind == GW_BATCH_PART)
		return begin_part(a, rank, number, r, why);
	if (!r->err && a->ranks[rank].part && (kind == GW_BATCH_CHANGES || kind == GW_BATCH_BITS))
		return take_stretch(a, &a->ranks[rank], kind, number, r, why);
	return GW_EMALFORMED;
}

int gw_assembly_take(struct gw_assembly *a, uint32_t rank, const uint8_t *batch, size_t n, struct gw_diag *why)
{
	struct gw_rd r;
	int err = rank < a->rank_count && n <= GW_BATCH_MAX ? 0 : GW_ELIMIT;

	gw_rd_init(&r, batch, n);
	while (!err && gw_rd_left(&r))
		err = take_record(a, rank, &r, why);
	if (!err)
		err = gw_spool_flush(a, a->spoolers);
	if (err && gw_err_whose(err) == GW_WHOSE_HOST)
		return gw_diag_set(why, err, "cannot write %s: %s", a->spool.path, gw_err_text(err));
	if (err)
		return gw_diag_set(why, err, "cannot read a batch from rank %u, before byte %zu: %s",
				   rank, r.at, gw_err_text(err));
	return 0;
}

/* --- all of them --- */

static int name_missing(const struct gw_assembly *a, uint32_t from, struct gw_diag *why)
{
	uint32_t n = a->complete_count - from;
	char names[NAMED_MAX * 112] = "";

	for (uint32_t i = 0; i < n && i < NAMED_MAX; i++)
		(void)sprintf(names + strlen(names), "%s%.100s", i ? ", " : "",
			      a->base->tensors[a->complete[from + i]].name);
	return gw_diag_set(why, GW_ETRUNC,
			   "no rank sent %s%s (%u of %u tensors); name layers that the trainer never loads in `keep`, "
			   "or begin the version as partial",
			   names, n > NAMED_MAX ? " and more" : "", n, a->base->count);
}

int gw_assembly_has(const struct gw_assembly *a, uint32_t i)
{
	return a->tensors[i].covered != 0;
}

void gw_assembly_keep(struct gw_assembly *a, uint32_t i)
{
	if (a->tensors[i].covered < a->diff.rows[i].elements)
		a->complete[a->complete_count++] = i;
	a->tensors[i].covered = a->diff.rows[i].elements;
}

/* Tensors that are tiled in different ways cannot share their changes, and the tensor then counts as missing. */
void gw_assembly_tie(struct gw_assembly *a, uint32_t i, uint32_t twin)
{
	if (a->diff.rows[i].axis != a->diff.rows[twin].axis)
		return;
	memcpy(a->tensors[i].tiles, a->tensors[twin].tiles, a->diff.rows[i].tiling.count * sizeof *a->tiles);
	gw_assembly_keep(a, i);
}

int gw_assembly_check(struct gw_assembly *a, int partial, struct gw_diag *why)
{
	uint32_t put = a->complete_count;

	for (uint32_t i = 0; i < a->rank_count; i++)
		if (a->ranks[i].part)
			return gw_diag_set(why, GW_ETRUNC, "rank %u ended the version before it had sent all of %s", i,
					   name_of(a, &a->ranks[i]));
	for (uint32_t i = 0; i < a->base->count; i++) {
		unsigned long long have = a->tensors[i].covered, all = a->diff.rows[i].elements;

		if (have && have < all)
			return gw_diag_set(why, GW_ETRUNC,
					   "a slice of %s is missing: only %llu of its %llu elements were sent",
					   a->base->tensors[i].name, have, all);
		if (have < all)
			a->complete[a->complete_count++] = i;
	}
	return partial || put == a->complete_count ? 0 : name_missing(a, put, why);
}
