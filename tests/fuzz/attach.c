/*
 * What the ranks of an engine declare: refused, or a plan in which every element of a mapped tensor has one counted
 * owner, whose place leads back to it, and every further copy lies within its owner. The input is messages, each behind
 * its length (u16). Those of the engine's second rank follow after an eng_attach; counts there, and who says hello, are
 * put right here.
 */
#include "fuzz.h"

#include <assert.h>
#include <string.h>

#include "engine/alias.h"
#include "engine/decl.h"
#include "engine/map.h"
#include "wire/codec.h"

const char fuzz_name[] = "attach";

enum { RANKS = 2, ELEMENTS_MAX = 1024 };

static void say_hello(struct gw_decl *d, uint32_t rank, uint8_t apply)
{
	struct gw_m_eng_hello hello = {.protocol = 1, .rank = rank, .ranks = RANKS, .apply = apply};

	assert(!gw_decl_hello(d, &hello, NULL));
}

/* As it came: it counts only where nothing was said before. */
static void hear_hello(const struct gw_m_eng_hello *m)
{
	struct gw_decl *d;

	assert(!gw_decl_new(&d));
	if (!gw_decl_hello(d, m, NULL))
		assert(gw_decl_info(d)->rank < gw_decl_info(d)->ranks && gw_decl_hello(d, m, NULL) == GW_ESTATE);
	gw_decl_free(d);
}

static int end(struct gw_decl *d)
{
	struct gw_m_eng_attach m = {
		.segments = d->info.segments,
		.tensors = (uint32_t)d->tensor_n,
		.maps = (uint32_t)d->map_n,
		.opaques = (uint32_t)d->opaque_n,
		.tables = (uint32_t)d->table_n,
		.layouts = (uint32_t)d->layout_n,
	};

	return gw_decl_end(d, &m, NULL);
}

static int hear(struct gw_decl *d, const struct gw_msg *m)
{
	switch (m->type) {
	case GW_MSG_eng_hello:
		hear_hello(&m->u.eng_hello);
		return 0;
	case GW_MSG_eng_segment:
		return gw_decl_segment(d, &m->u.eng_segment, NULL);
	case GW_MSG_eng_tensors:
		return gw_decl_tensors(d, &m->u.eng_tensors, NULL);
	case GW_MSG_eng_table:
		return gw_decl_table(d, &m->u.eng_table, NULL);
	case GW_MSG_eng_layouts:
		return gw_decl_layouts(d, &m->u.eng_layouts, NULL);
	case GW_MSG_eng_maps:
		return gw_decl_maps(d, &m->u.eng_maps, NULL);
	case GW_MSG_eng_opaques:
		return gw_decl_opaques(d, &m->u.eng_opaques, NULL);
	case GW_MSG_eng_attach:
		(void)gw_decl_end(d, &m->u.eng_attach, NULL);
		return d->info.ended ? 0 : end(d);
	default:
		return GW_EMALFORMED;
	}
}

/* --- the plan --- */

static uint64_t element_of(const struct gw_dev_window *w, uint64_t i)
{
	return (w->row0 + i / w->cols) * w->tensor_cols + w->col0 + i % w->cols;
}

/* What a place would hold for some bits of an element is read as these bits. */
static void check_bits(const struct gw_dev_window *w, uint64_t bits, unsigned part)
{
	uint64_t place, back, mask;

	if (w->width < 8)
		bits &= ((uint64_t)1 << 8 * w->width) - 1;
	place = bits;
	if (!w->layout || !gw_layout_encode(w->layout, gw_layout_cut(w->layout, bits, part), &place))
		assert(!gw_window_decode(w, place, part, &back, &mask) && back == (bits & mask));
	(void)gw_window_decode(w, bits, part, &back, &mask);
}

static void check_place(const struct gw_dev_window *w, uint64_t element)
{
	unsigned record = gw_window_record(w);
	uint64_t first, last;

	gw_window_bytes(w, &first, &last);
	for (unsigned part = 0; part < gw_window_parts(w); part++) {
		uint64_t at, back;
		unsigned back_part;

		assert(gw_window_place(w, element, part, &at));
		assert(gw_list_byte(record, at) >= first && gw_list_byte(record, at) <= last);
		assert(gw_window_element(w, at, &back, &back_part, NULL) && back == element && back_part == part);
		check_bits(w, element * 0x3f80123456789abd, part);
	}
}

/* Along each axis: all coordinates at once as one by one. */
static void check_layout(const struct gw_dev_window *w)
{
	static uint64_t run[16 * ELEMENTS_MAX];
	const struct gw_layout *l = w->layout;

	for (unsigned axis = 0; axis < 2; axis++) {
		unsigned parts = l->parts_axis == axis ? l->parts : 1;
		uint64_t n = axis ? w->cols : w->rows;

		gw_layout_axis_run(l, axis, w->from[axis], n, run);
		for (uint64_t i = 0; i < n * parts; i++)
			assert(run[i] == gw_layout_axis(l, axis, w->from[axis] + i / parts, (unsigned)(i % parts)));
	}
}

static void check_tensor(const struct gw_plan_tensor *t)
{
	static uint8_t owned[ELEMENTS_MAX];

	if (t->opaque || t->elements > ELEMENTS_MAX)
		return;
	memset(owned, 0, sizeof owned);
	for (size_t i = 0; i < t->part_n; i++) {
		const struct gw_plan_window *p = &t->parts[i];

		if (p->w.layout)
			check_layout(&p->w);
		assert(p->owner < (int64_t)t->part_n && (p->owner < 0 || t->parts[p->owner].owner < 0));
		for (uint64_t e = 0; e < p->w.rows * p->w.cols; e++) {
			uint64_t element = element_of(&p->w, e);

			assert(element < t->elements);
			check_place(&p->w, element);
			if (p->owner < 0)
				assert(!owned[element]++);
			else
				check_place(&t->parts[p->owner].w, element);
		}
	}
	assert(!t->elements || memchr(owned, 0, t->elements) == NULL);
}

static void check_plan(struct gw_decl *const d[RANKS])
{
	struct gw_refusal no;
	struct gw_plan *plan;

	if (gw_plan_new(&plan, (const struct gw_decl *const *)d, RANKS, &no))
		return;
	for (uint32_t i = 0; i < gw_plan_tensors(plan); i++) {
		const struct gw_plan_tensor *t = gw_plan_tensor(plan, i);

		assert(gw_plan_find(plan, t->name) == t);
		check_tensor(t);
	}
	gw_plan_free(plan);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_decl *d[RANKS];
	uint8_t apply = n && p[0] & 1 ? 2 : 1;
	uint32_t rank = 0;
	struct gw_rd r;
	int err = 0;

	for (uint32_t i = 0; i < RANKS; i++) {
		assert(!gw_decl_new(&d[i]));
		say_hello(d[i], i, apply);
	}
	gw_rd_init(&r, p, n);
	(void)gw_rd_u8(&r);
	while (!err && gw_rd_left(&r) && rank < RANKS) {
		size_t len = gw_rd_u16(&r);
		struct gw_arena arena;
		struct gw_msg m;

		len = len < gw_rd_left(&r) ? len : gw_rd_left(&r);
		gw_arena_init(&arena, 1 << 20);
		err = gw_msg_decode(gw_rd_bytes(&r, len), len, &arena, &m);
		if (!err)
			err = hear(d[rank], &m);
		gw_arena_reset(&arena);
		rank += (uint32_t)d[rank]->info.ended;
	}
	for (; !err && rank < RANKS; rank++)
		err = end(d[rank]);
	if (!err)
		check_plan(d);
	for (uint32_t i = 0; i < RANKS; i++)
		gw_decl_free(d[i]);
	return 0;
}
