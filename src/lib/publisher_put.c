/* What a publisher knows of the base, and a part held against it. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "lib/publisher.h"

enum { SHAPE_TEXT = 96 };

/* --- the base --- */

/* But those of that turn. */
static void drop_copies(struct godwit_publisher *p, uint64_t turn)
{
	for (uint32_t i = 0; i < p->listed; i++) {
		for (struct gw_put_copy **at = &p->tensors[i].copies, *c; (c = *at);) {
			if (c->turn == turn) {
				at = &c->next;
			} else {
				*at = c->next;
				free(c);
			}
		}
	}
}

void gw_put_forget_base(struct godwit_publisher *p)
{
	drop_copies(p, 0);
	gw_arena_reset(&p->list);
	(void)gw_shm_unmap(&p->base);
	p->base_id = p->count = p->listed = 0;
}

int gw_put_take_base(struct godwit_publisher *p, const struct gw_m_pub_begun *m, int fd)
{
	if (m->base == p->base_id && (p->base.p || !p->local)) {
		drop_copies(p, memcmp(m->manifest, p->manifest, sizeof p->manifest) ? 0 : p->published_turn);
		return 0;
	}
	gw_put_forget_base(p);
	p->tensors = gw_arena_array(&p->list, m->tensors, sizeof *p->tensors);
	if (!p->tensors)
		return GW_ENOMEM;
	p->count = m->tensors;
	p->base_id = m->base;
	return p->local ? gw_shm_map(fd, m->base_bytes, 0, &p->base) : 0;
}

static int take_tensor(struct godwit_publisher *p, const struct gw_r_pub_tensor *row, struct gw_put_tensor *out)
{
	const char *dtype = gw_dtype_name((enum gw_dtype)row->dtype);
	uint64_t *shape = gw_arena_alloc(&p->list, row->shape.n);
	struct gw_tensor t = {.name = gw_arena_copy(&p->list, row->name.p, row->name.n),
			      .shape = shape,
			      .rank = (uint8_t)(row->shape.n / 8),
			      .dtype = row->dtype};

	if (!shape || !t.name)
		return GW_ENOMEM;
	for (size_t i = 0; i < t.rank; i++)
		shape[i] = gw_le64(row->shape.p + 8 * i);
	if (!dtype || gw_tensor_bytes((enum gw_dtype)t.dtype, t.rank, shape, &t.bytes) ||
	    (p->local && (row->offset > p->base.n || t.bytes > p->base.n - row->offset)))
		return GW_EMALFORMED;
	t.p = p->local ? p->base.p + row->offset : NULL;
	out->is = t;
	out->shown = (struct godwit_part){sizeof out->shown, t.name, dtype, t.rank, shape, NULL, NULL, t.bytes, NULL};
	return 0;
}

int gw_put_take_tensors(struct godwit_publisher *p, const struct gw_m_pub_tensors *m)
{
	int err = m->rows.n && m->rows.n <= p->count - p->listed ? 0 : GW_EMALFORMED;

	for (size_t i = 0; !err && i < m->rows.n; i++) {
		err = take_tensor(p, &m->rows.v[i], &p->tensors[p->listed]);
		p->listed += !err;
	}
	return err;
}

static int by_name(const void *name, const void *tensor)
{
	return strcmp(name, ((const struct gw_put_tensor *)tensor)->is.name);
}

struct gw_put_tensor *gw_put_find(const struct godwit_publisher *p, const char *name)
{
	return p->listed ? bsearch(name, p->tensors, p->listed, sizeof *p->tensors, by_name) : NULL;
}

/* --- parts --- */

static int box_of(struct gw_box *b, const struct gw_tensor *t, const struct godwit_part *part)
{
	int whole = 1;

	gw_box_whole(b, t);
	if (part->dims != t->rank)
		return GW_EINVAL;
	for (unsigned i = 0; i < t->rank; i++)
		whole &= part->shape[i] == t->shape[i] && (!part->start || !part->start[i]);
	if (whole || !part->start)
		return whole ? 0 : GW_EINVAL;
	for (unsigned i = 0; i < t->rank; i++) {
		unsigned halves = t->dtype == GW_DT_F4 && i + 1 == t->rank;

		if ((t->shape[i] | part->start[i] | part->shape[i]) & halves)
			return GW_EINVAL;
		b->start[i] = part->start[i] >> halves;
		b->size[i] = part->shape[i] >> halves;
	}
	return gw_box_settle(b);
}

static const char *shape_text(char out[SHAPE_TEXT], unsigned dims, const uint64_t *v)
{
	int n = sprintf(out, "[");

	for (unsigned i = 0; i < dims && n < SHAPE_TEXT - 24; i++)
		n += sprintf(out + n, "%s%llu", i ? ", " : "", (unsigned long long)v[i]);
	(void)sprintf(out + n, "]");
	return out;
}

static int misfit(struct godwit_publisher *p, const struct godwit_part *is, const struct godwit_part *part)
{
	char text[3][SHAPE_TEXT];

	return gw_diag_set(&p->why, GW_EINVAL,
			   "%s is %s %s in the checkpoint, which does not match the %s %s%s%s (%llu bytes) that was "
			   "passed to put()",
			   is->name, is->dtype, shape_text(text[0], is->dims, is->shape), part->dtype,
			   shape_text(text[1], part->dims, part->shape), part->start ? " at " : "",
			   part->start ? shape_text(text[2], part->dims, part->start) : "",
			   (unsigned long long)part->bytes);
}

/* Without memory for a copy all bits travel. */
static void use_copy(struct godwit_publisher *p, struct gw_put_tensor *t, struct gw_batch_part *b)
{
	struct gw_put_copy *c = t->copies;

	while (c && gw_box_compare(b->box, c->ranges) != GW_BOX_SAME)
		c = c->next;
	b->known = c != NULL;
	if (!c) {
		c = malloc(sizeof *c + 2 * sizeof *c->ranges * b->box->dims + b->box->elements * b->width);
		if (!c)
			return;
		gw_box_ranges(b->box, c->ranges);
		c->bits = (uint8_t *)(c->ranges + 2 * b->box->dims);
		c->next = t->copies;
		t->copies = c;
	}
	c->turn = p->turn;
	b->copy = c->bits;
}

int gw_put_locate(struct godwit_publisher *p, const struct godwit_part *part, struct gw_put_target *out)
{
	struct gw_put_tensor *t = gw_put_find(p, part->name);
	struct gw_batch_part b = {.box = &out->box, .bits = part->bits};

	if (!t)
		return gw_diag_set(&p->why, GW_ENOENT,
				   "the checkpoint has no tensor %s; to change the set of tensors, publish a "
				   "checkpoint directory",
				   part->name);
	b.tensor = (uint32_t)(t - p->tensors);
	b.width = gw_dtype_width((enum gw_dtype)t->is.dtype);
	b.base = t->is.p;
	if (strcmp(part->dtype, t->shown.dtype) || box_of(&out->box, &t->is, part) ||
	    part->bytes != out->box.elements * b.width)
		return misfit(p, &t->shown, part);
	if (!p->local && out->box.elements)
		use_copy(p, t, &b);
	out->part = b;
	return 0;
}

int gw_put_stored(struct godwit_publisher *p, const struct godwit_part *part)
{
	struct gw_put_band band = {0};
	int err = gw_put_locate(p, part, &band.values);

	return err ? err : gw_put_queue(p, &band);
}
