/* Batches are read, and who put which part of a tensor is held against what the others did. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/rng.h"
#include "patch/assemble/assembly_inside.h"
#include "patch/element.h"

enum { NAMED_MAX = 3 }; /* missing tensors in a message */
enum { STRETCHES_PER_WORKER = 512, QUEUE_BATCHES_MIN = 4 }; /* of a round of the pool; of the queue's room */

struct gw_assembly_part {
	struct gw_assembly_part *next;
	struct gw_assembly_part *first; /* of those with this box: its changes are kept, the others' only summed */
	struct gw_assembly_part *ended; /* in the first: one of them that has ended */
	struct gw_assembly_part *twin, *next_copy; /* in the queue's copies: the one that had ended before it */
	_Atomic uint64_t sum;
	uint32_t rank, tensor;
	uint64_t ranges[];
};

/* A record of changes or bits, which has been checked. */
struct gw_assembly_stretch {
	struct gw_assembly_part *part;
	uint64_t first;		      /* element of the part */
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
	a->tensors[tensor].is_required |= k->box.dims == 2 && !k->box.size[0] && !k->box.size[1];
	if (!k->box.elements)
		return 0;
	p = gw_arena_alloc(&a->arena, sizeof *p + 2 * sizeof *p->ranges * k->box.dims);
	if (!p)
		return GW_ELIMIT;
	p->rank = rank;
	p->tensor = tensor;
	return place_part(a, k, p, why);
}

static void end_part(struct gw_assembly *a, struct gw_assembly_rank *k)
{
	struct gw_assembly_part *p = k->part;
	struct gw_assembly_tensor *t = &a->tensors[k->tensor];

	p->twin = p->first->ended;
	if (p->twin) {
		p->next_copy = a->queue.copies;
		a->queue.copies = p;
	}
	p->first->ended = p;
	k->part = NULL;
	if (p->first != p)
		return;
	t->covered += k->box.elements;
	if (t->covered == a->diff.rows[k->tensor].elements)
		a->complete[a->complete_count++] = k->tensor;
}

/* --- stretches of their elements, on the workers --- */

static void find_elements(const struct gw_box *box, uint64_t first, const uint32_t *at, size_t count, uint64_t *elements)
{
	uint64_t end = 0, shift = 0, left; /* of the run at hand */

	for (size_t i = 0; i < count; i++) {
		if (at[i] >= end) {
			shift = gw_box_element(box, first + at[i], &left) - at[i];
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

static int sort_stretch(void *arg, size_t i, unsigned worker)
{
	struct gw_assembly *a = arg;
	const struct gw_assembly_stretch *s = &a->queue.stretches[i];
	const struct gw_tensor *t = &a->base->tensors[s->part->tensor];
	struct gw_changes_buf *found = &a->diff.workers[worker].changes;
	struct gw_spooler *spooler = &a->spoolers[worker];
	const uint8_t *bits = s->places ? s->bits : found->new_bits;
	unsigned width = gw_tensor_width(t);
	size_t count = s->changes;
	struct gw_box box;

	gw_box_of_ranges(&box, t, s->part->ranges);
	for (size_t k = 0; k < s->changes; k++)
		found->at[k] = gw_le32(s->places + 4 * k);
	if (!s->places)
		count = gw_batch_scan(found, &box, s->first, s->n, width, t->p, s->bits);
	find_elements(&box, s->first, found->at, count, spooler->elements);
	if (a->rank_count > 1)
		s->part->sum += sum_of(spooler->elements, bits, count, width);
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
	if (err)
		return gw_diag_set(why, err, "cannot write %s: %s", a->spool.path, gw_err_text(err));
	for (const struct gw_assembly_part *p; (p = q->copies); q->copies = p->next_copy)
		if (p->sum != p->twin->sum)
			return gw_diag_set(why, GW_EFINGERPRINT, "rank %u and rank %u sent different values for %s",
					   p->twin->rank, p->rank, a->base->tensors[p->tensor].name);
	return 0;
}

/* --- batches --- */

static int places_rise(const uint8_t *places, size_t count, uint32_t n)
{
	int good = !count || gw_le32(places + 4 * (count - 1)) < n;

	for (size_t i = 1; i < count; i++)
		good &= gw_le32(places + 4 * i) > gw_le32(places + 4 * (i - 1));
	return good;
}

static int take_stretch(struct gw_assembly *a, struct gw_assembly_rank *k, unsigned kind, uint32_t n, struct gw_rd *r,
			struct gw_diag *why)
{
	unsigned width = gw_tensor_width(&a->base->tensors[k->tensor]);
	struct gw_assembly_stretch s = {.part = k->part, .first = k->done, .n = n};

	if (!n || n > GW_BATCH_STRETCH / width || n > k->box.elements - k->done)
		return GW_EMALFORMED;
	if (kind == GW_BATCH_CHANGES) {
		s.changes = gw_rd_u32(r);
		s.places = s.changes <= n ? gw_rd_bytes(r, 4 * (size_t)s.changes) : NULL;
		if (!s.places || !places_rise(s.places, s.changes, n))
			return GW_EMALFORMED;
	}
	s.bits = gw_rd_bytes(r, (size_t)(s.places ? s.changes : n) * width);
	if (!s.bits)
		return GW_EMALFORMED;
	if (s.changes || !s.places)
		a->queue.stretches[a->queue.count++] = s;
	k->done += n;
	if (k->done == k->box.elements)
		end_part(a, k);
	return a->queue.count == a->queue.most ? gw_assembly_drain(a, why) : 0;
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
	struct gw_rd r = {0};
	int err = rank < a->rank_count && n <= GW_BATCH_MAX ? make_room(a, n, why) : GW_ELIMIT;

	if (!err && n) {
		gw_rd_init(&r, memcpy(a->queue.batches + a->queue.bytes, batch, n), n);
		a->queue.bytes += n;
	}
	while (!err && gw_rd_left(&r))
		err = take_record(a, rank, &r, why);
	if (!err && a->queue.bytes > a->spool.memory_bytes)
		err = gw_assembly_drain(a, why);
	return err ? gw_diag_set(why, err, "cannot read a batch from rank %u, before byte %zu: %s", rank, r.at,
				 gw_err_text(err))
		   : 0;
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

int gw_assembly_is_complete(const struct gw_assembly *a)
{
	return a->complete_count == a->base->count;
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
	int err = gw_assembly_drain(a, why);

	if (err)
		return err;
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
		if (partial && have < all && a->tensors[i].is_required)
			return gw_diag_set(why, GW_ETRUNC,
					   "a rank has a tensor that is tied to %s, but no rank sent that; put it too",
					   a->base->tensors[i].name);
		if (have < all)
			a->complete[a->complete_count++] = i;
	}
	return partial || put == a->complete_count ? 0 : name_missing(a, put, why);
}
