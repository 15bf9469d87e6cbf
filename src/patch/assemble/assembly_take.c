/* Batches are read, and who put which part of a tensor is held against what the others did. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/element.h"
#include "patch/fingerprint.h"

enum { PARTS_BYTES = 512 << 20 }; /* for remembering who put what, which is some millions of parts */
enum { NAMED_MAX = 3 }; /* missing tensors in a message */
enum { STRETCHES_PER_WORKER = 512, QUEUE_BATCHES_MIN = 4 }; /* of a round of the pool; of the queue's room */

/* A record of changes or bits, which has been checked. */
struct gw_assembly_stretch {
	struct gw_assembly_part *part;
	uint64_t first;		      /* element of the part; for a claim, the number of a tile instead */
	const uint8_t *places, *bits; /* in the queue; a record of bits has no places */
	uint32_t n, changes;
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

	if (k->part || (k->owns_tiles && tensor < k->tensor && k->claims.n))
		return GW_EMALFORMED;
	k->tensor = tensor;
	gw_box_whole(&k->box, &a->base->tensors[tensor]);
	for (unsigned i = 0; i < k->box.dims; i++) {
		k->box.start[i] = gw_rd_u64(r);
		k->box.size[i] = gw_rd_u64(r);
	}
	if (r->err || gw_box_settle(&k->box))
		return GW_EMALFORMED;
	a->tensors[tensor].is_required |= k->box.dims == 2 && !k->box.size[0] && !k->box.size[1];
	if (!k->box.elements)
		return 0;
	p = gw_arena_alloc(&k->parts, sizeof *p + 2 * sizeof *p->ranges * k->box.dims);
	if (!p)
		return GW_ENOMEM;
	p->rank = rank;
	p->tensor = tensor;
	p->claim = (uint32_t)(k->claims.n / sizeof(void *));
	p->correction = GW_CORRECTION_UNKNOWN;
	return place_part(a, k, p, why);
}

static void end_part(struct gw_assembly *a, struct gw_assembly_rank *k)
{
	struct gw_assembly_tensor *t = &a->tensors[k->tensor];

	t->is_claimed |= k->owns_tiles;
	t->has_plain_parts |= !k->owns_tiles;
	t->covered += k->part->first == k->part ? k->box.elements : 0;
	k->part = NULL;
}

static int take_claim(struct gw_assembly *a, uint32_t rank, uint32_t tensor, struct gw_rd *r, struct gw_diag *why)
{
	struct gw_assembly_rank *k = &a->ranks[rank];
	const int err = begin_part(a, rank, tensor, r, why);
	struct gw_assembly_part *p = k->part;

	if (err || !p)
		return err ? err : GW_EMALFORMED;
	for (int i = 0; i < 4; i++)
		(i < 2 ? p->old_print : p->new_print)[i % 2] = gw_rd_u64(r);
	gw_wr_bytes(&k->claims, &p, sizeof(void *));
	end_part(a, k);
	return r->err ? GW_EMALFORMED : k->claims.err;
}

void gw_assembly_expect_claims(struct gw_assembly *a, uint32_t rank, int owns_tiles)
{
	a->ranks[rank].owns_tiles = owns_tiles;
	gw_wr_init(&a->ranks[rank].claims, SIZE_MAX / 2);
}

void gw_assembly_begin_pass(struct gw_assembly *a, uint32_t rank, enum gw_batch_pass pass)
{
	a->ranks[rank].pass = pass;
	a->ranks[rank].coded.size = 0;
	if (pass == GW_PASS_CLAIMS)
		gw_assembly_forget_corrections(&a->ranks[rank]);
}

/* --- stretches of their elements, on the workers --- */

/* Replicas are compared by their fingerprints. */
static void add_to_print(struct gw_assembly_part *p, const struct gw_tensor *t, const uint64_t *elements,
			 const uint8_t *bits, size_t count, uint8_t *room)
{
	const unsigned width = gw_tensor_width(t);
	uint64_t change[2] = {0, 0};

	for (size_t i = 0; i < count; i++)
		gw_element_store(room + i * width, width, gw_element_load(t->p + elements[i] * width, width));
	gw_print_update(change, width, elements, room, bits, count);
	for (int k = 0; k < 2; k++)
		(void)__atomic_fetch_add(&p->new_print[k], change[k], __ATOMIC_RELAXED);
}

static int sort_stretch(void *arg, size_t i, unsigned worker)
{
	struct gw_assembly *a = arg;
	const struct gw_assembly_stretch *s = &a->queue.stretches[i];
	const struct gw_tensor *t = &a->base->tensors[s->part->tensor];
	struct gw_changes_buf *found = &a->diff.workers[worker].changes;
	struct gw_spooler *spooler = &a->spoolers[worker];
	const uint8_t *bits = s->places ? s->bits : found->new_bits;
	size_t count = s->changes;
	struct gw_tile_rect rect;
	struct gw_box box;

	for (size_t k = 0; k < s->changes; k++)
		found->at[k] = gw_le32(s->places + 4 * k);
	if (a->ranks[s->part->rank].owns_tiles) {
		gw_tiling_rect(&a->diff.rows[s->part->tensor].tiling, (uint32_t)s->first, &rect);
		gw_tile_elements(&rect, found->at, count, spooler->elements);
	} else {
		gw_box_of_ranges(&box, t, s->part->ranges);
		if (!s->places)
			count = gw_box_scan(&box, gw_tensor_width(t), t->p, s->first, s->n, s->bits, found, 0, 0);
		gw_box_elements(&box, s->first, found->at, count, spooler->elements);
		if (a->rank_count > 1)
			add_to_print(s->part, t, spooler->elements, bits, count, found->old_bits);
	}
	return s->part->first == s->part ? gw_spool_add(a, spooler, s->part->tensor, bits, count) : 0;
}

int gw_assembly_drain(struct gw_assembly *a, struct gw_diag *why)
{
	struct gw_assembly_queue *q = &a->queue;
	int err = q->count ? a->diff.pool->run(a->diff.pool, q->count, sort_stretch, a) : 0;

	q->count = 0;
	/* A full disk is reported while the ranks can still be stopped. */
	for (unsigned i = 0; !err && a->spool.end > a->spool.memory_bytes && i < a->diff.pool->width; i++)
		err = gw_spool_flush(a, &a->spoolers[i]);
	return err ? gw_diag_set(why, err, "cannot write %s: %s", a->spool.path, gw_err_text(err)) : 0;
}

/* --- batches --- */

static int places_rise(const uint8_t *places, size_t count, uint32_t n)
{
	int good = !count || gw_le32(places + 4 * (count - 1)) < n;

	for (size_t i = 1; i < count; i++)
		good &= gw_le32(places + 4 * i) > gw_le32(places + 4 * (i - 1));
	return good;
}

/* Reads the rest of the record, and queues it. */
static int queue_stretch(struct gw_assembly *a, struct gw_assembly_stretch s, int has_places, int is_own, struct gw_rd *r,
			 struct gw_diag *why)
{
	const struct gw_tensor *t = &a->base->tensors[s.part->tensor];

	if (has_places) {
		s.changes = gw_rd_u32(r);
		s.places = s.changes <= s.n ? gw_rd_bytes(r, 4 * (size_t)s.changes) : NULL;
		if (!s.places || !places_rise(s.places, s.changes, s.n))
			return GW_EMALFORMED;
	}
	s.bits = gw_rd_bytes(r, (size_t)(s.places ? s.changes : s.n) * gw_tensor_width(t));
	if (!s.bits)
		return GW_EMALFORMED;
	if (s.changes || !s.places)
		a->queue.stretches[a->queue.count++] = s;
	a->own_changes[t->dtype] += !is_own ? 0 : s.places ? s.changes : s.n;
	return a->queue.count == a->queue.most ? gw_assembly_drain(a, why) : 0;
}

static int take_stretch(struct gw_assembly *a, struct gw_assembly_rank *k, unsigned kind, uint32_t n, struct gw_rd *r,
			struct gw_diag *why)
{
	const struct gw_assembly_stretch s = {.part = k->part, .first = k->done, .n = n};

	if (!k->part || !n || n > GW_BATCH_STRETCH / gw_tensor_width(&a->base->tensors[k->tensor]) ||
	    n > k->box.elements - k->done)
		return GW_EMALFORMED;
	k->done += n;
	if (k->done == k->box.elements)
		end_part(a, k);
	return queue_stretch(a, s, kind == GW_BATCH_CHANGES, 1, r, why);
}

static int take_tile_changes(struct gw_assembly *a, struct gw_assembly_part *p, struct gw_rd *r, struct gw_diag *why)
{
	const uint32_t tile = gw_rd_u32(r);
	const int is_left = !gw_rd_u8(r);
	struct gw_tile_rect rect;

	if (r->err || !p || tile >= a->diff.rows[p->tensor].tiling.count)
		return GW_EMALFORMED;
	gw_tiling_rect(&a->diff.rows[p->tensor].tiling, tile, &rect);
	a->tensors[p->tensor].tiles[tile].is_left |= is_left;
	a->tensors[p->tensor].has_left_tiles |= is_left;
	return queue_stretch(a, (struct gw_assembly_stretch){.part = p, .first = tile, .n = (uint32_t)(rect.rows * rect.cols)},
			     1, is_left, r, why);
}

static int take_record(struct gw_assembly *a, uint32_t rank, struct gw_rd *r, struct gw_diag *why)
{
	struct gw_assembly_rank *k = &a->ranks[rank];
	const unsigned kind = gw_rd_u8(r);
	const uint32_t number = gw_rd_u32(r);
	const enum gw_batch_pass pass = kind <= GW_BATCH_CLAIM	    ? GW_PASS_CLAIMS
					: kind <= GW_BATCH_PROPOSAL || kind == GW_BATCH_OLD_BITS ? GW_PASS_PROPOSALS
								    : GW_PASS_BODIES;
	int err;

	if (r->err || pass != k->pass || (kind != GW_BATCH_PART && k->owns_tiles != (kind >= GW_BATCH_CLAIM)))
		return GW_EMALFORMED;
	switch (kind) {
	case GW_BATCH_PART:
	case GW_BATCH_CLAIM:
		if (number >= a->base->count)
			return GW_EMALFORMED;
		gw_assembly_lock(&a->tensors[number].locked);
		err = kind == GW_BATCH_CLAIM ? take_claim(a, rank, number, r, why) : begin_part(a, rank, number, r, why);
		atomic_store_explicit(&a->tensors[number].locked, 0, memory_order_release);
		return !err && k->owns_tiles && k->part ? GW_EMALFORMED : err;
	case GW_BATCH_CHANGES:
	case GW_BATCH_BITS:
		return take_stretch(a, k, kind, number, r, why);
	case GW_BATCH_TILE_CHANGES:
		return take_tile_changes(a, gw_assembly_claim(k, number), r, why);
	case GW_BATCH_OLD_BITS:
		return gw_assembly_take_old_bits(a, gw_assembly_claim(k, number), r);
	case GW_BATCH_PROPOSAL:
		return gw_assembly_take_proposal(a, rank, number, r);
	case GW_BATCH_TILE:
		return gw_assembly_take_tile(a, k, number, r);
	case GW_BATCH_BODY:
		return gw_assembly_take_body(a, k, number, r, why);
	default:
		return GW_EMALFORMED;
	}
}

/* Afterwards the queue has room for n more bytes. */
static int make_room(struct gw_assembly *a, size_t n, struct gw_diag *why)
{
	struct gw_assembly_queue *q = &a->queue;
	int err;

	if (!q->batches) {
		q->room = gw_max_u64(a->diff.pool->width, QUEUE_BATCHES_MIN) * GW_BATCH_MAX;
		q->most = (size_t)a->diff.pool->width * STRETCHES_PER_WORKER;
		q->batches = malloc(q->room);
		q->stretches = calloc(q->most, sizeof *q->stretches);
	}
	if (!q->batches || !q->stretches)
		return GW_ENOMEM;
	err = n > q->room - q->bytes ? gw_assembly_drain(a, why) : 0;
	if (!q->count)
		q->bytes = 0;
	return err;
}

int gw_assembly_take(struct gw_assembly *a, uint32_t rank, const uint8_t *batch, size_t n, struct gw_diag *why)
{
	const struct gw_assembly_rank *k = rank < a->rank_count ? &a->ranks[rank] : NULL;
	const int is_queued = k && (!k->owns_tiles || k->pass == GW_PASS_PROPOSALS);
	const size_t parts_bytes = k ? k->parts.used : 0;
	int err = !k || n > GW_BATCH_MAX ? GW_ELIMIT : is_queued ? make_room(a, n, why) : 0;
	struct gw_rd r;

	gw_rd_init(&r, batch, n);
	if (!err && n && is_queued) {
		gw_rd_init(&r, memcpy(a->queue.batches + a->queue.bytes, batch, n), n);
		a->queue.bytes += n;
	}
	while (!err && gw_rd_left(&r))
		err = take_record(a, rank, &r, why);
	if (!err)
		a->parts_bytes += k->parts.used - parts_bytes;
	if (!err && a->parts_bytes > PARTS_BYTES)
		err = GW_ELIMIT;
	if (!err && is_queued && a->queue.bytes > a->spool.memory_bytes)
		err = gw_assembly_drain(a, why);
	return err ? gw_diag_set(why, err, "cannot read a batch from rank %u, before byte %zu: %s", rank, r.at,
				 gw_err_text(err))
		   : 0;
}

/* --- all of them --- */

int gw_assembly_has(const struct gw_assembly *a, uint32_t i)
{
	return a->tensors[i].parts != NULL;
}

void gw_assembly_keep(struct gw_assembly *a, uint32_t i)
{
	a->tensors[i].covered = a->diff.rows[i].elements;
}

/* Tensors that are tiled in different ways cannot share their changes. Nor can they share a rank's bodies if those depend
 * on scales, which are not tied. The tensor then counts as missing, also in a partial version. */
void gw_assembly_tie(struct gw_assembly *a, uint32_t i, uint32_t twin)
{
	const struct gw_diff_row *own = &a->diff.rows[i], *other = &a->diff.rows[twin];

	if (own->axis != other->axis || (a->tensors[twin].is_claimed && (own->companion || other->companion))) {
		a->tensors[i].is_required = 1;
		return;
	}
	a->tensors[i].twin = twin + 1;
	a->has_ties = 1;
	gw_assembly_keep(a, i);
}

void gw_assembly_copy_ties(struct gw_assembly *a)
{
	for (uint32_t i = 0; a->has_ties && i < a->base->count; i++) {
		struct gw_assembly_tensor *t = &a->tensors[i];

		if (!t->twin)
			continue;
		memcpy(t->tiles, a->tensors[t->twin - 1].tiles, a->diff.rows[i].tiling.count * sizeof *a->tiles);
		t->has_left_tiles = a->tensors[t->twin - 1].has_left_tiles;
	}
}

int gw_assembly_check(struct gw_assembly *a, int partial, struct gw_diag *why)
{
	char names[NAMED_MAX * 112] = "";
	uint32_t missing = 0;
	int err = gw_assembly_drain(a, why);

	if (err || (err = gw_pool_ranges(a->diff.pool, a->base->count, gw_assembly_sum_prints, a)))
		return err;
	for (uint32_t i = 0; i < a->rank_count; i++)
		if (a->ranks[i].part)
			return gw_diag_set(why, GW_ETRUNC, "rank %u ended the version before it had sent all of %s", i,
					   name_of(a, &a->ranks[i]));
	for (uint32_t i = 0; i < a->base->count; i++) {
		unsigned long long have = a->tensors[i].covered, all = a->diff.rows[i].elements;
		const struct gw_assembly_part *odd = a->tensors[i].odd_replica;

		if (have && have < all)
			return gw_diag_set(why, GW_ETRUNC,
					   "a slice of %s is missing: only %llu of its %llu elements were sent",
					   a->base->tensors[i].name, have, all);
		if (partial && have < all && a->tensors[i].is_required)
			return gw_diag_set(why, GW_ETRUNC,
					   "a rank has a tensor that is tied to %s, but no rank sent that; put it too",
					   a->base->tensors[i].name);
		if (have < all && missing++ < NAMED_MAX)
			(void)sprintf(names + strlen(names), "%s%.100s", names[0] ? ", " : "", a->base->tensors[i].name);
		if (odd)
			return gw_diag_set(why, GW_EFINGERPRINT, "rank %u and rank %u sent different values for %s",
					   odd->first->rank, odd->rank, a->base->tensors[i].name);
	}
	if (partial || !missing)
		return 0;
	return gw_diag_set(why, GW_ETRUNC,
			   "no rank sent %s%s (%u of %u tensors); name layers that the trainer never loads in `keep`, "
			   "or begin the version as partial",
			   names, missing > NAMED_MAX ? " and more" : "", missing, a->base->count);
}
