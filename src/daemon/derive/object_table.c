#include "daemon/derive/object_table.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "trust/tensor_table.h"

enum { SECTION_TENSORS = 1024 };

/* The rows that one task writes. */
struct section {
	const struct gw_patch *patch;
	uint32_t first, end; /* among the patch's tensors */
	uint32_t rows;
	size_t bytes;
	uint8_t *place;
	const struct gw_patch_tensor *refused; /* or NULL */
};

static int measure_section(void *sections, size_t i, unsigned worker)
{
	struct section *s = (struct section *)sections + i;
	uint32_t rows = 0;
	size_t bytes = 0;

	(void)worker;
	for (uint32_t k = s->first; k < s->end; k++) {
		const struct gw_patch_tensor *t = gw_patch_tensor(s->patch, k);

		if (t->kind == GW_TENSOR_REMOVED)
			continue;
		rows++;
		bytes += gw_tensor_row_bytes(t->name, t->rank);
	}
	s->rows = rows;
	s->bytes = bytes;
	return 0;
}

static int add_row(struct gw_wr *w, const struct gw_patch_tensor *t)
{
	struct gw_tensor_row row = {.name = t->name,
				    .name_bytes = strlen(t->name),
				    .dtype = (uint16_t)t->dtype,
				    .rank = (uint8_t)t->rank,
				    .axis = (uint8_t)t->axis,
				    .print = {t->print_new[0], t->print_new[1]}};

	if (t->rank > GW_TENSOR_RANK_MAX)
		return GW_ELIMIT;
	memcpy(row.shape, t->shape, t->rank * sizeof row.shape[0]);
	return gw_tensor_table_add(w, &row);
}

static int write_section(void *sections, size_t i, unsigned worker)
{
	struct section *s = (struct section *)sections + i;
	struct gw_wr w = {.p = s->place, .cap = s->bytes, .max = s->bytes}; /* It is at its limit, so it never grows. */

	(void)worker;
	for (uint32_t k = s->first; k < s->end; k++) {
		const struct gw_patch_tensor *t = gw_patch_tensor(s->patch, k);
		const int err = t->kind == GW_TENSOR_REMOVED ? 0 : add_row(&w, t);

		if (err) {
			s->refused = t;
			return err;
		}
	}
	assert(w.n == s->bytes);
	return 0;
}

static int place_sections(struct section *sections, size_t count, struct gw_wr *out)
{
	uint32_t rows = 0;
	size_t bytes = 0;
	uint8_t *place;

	for (size_t i = 0; i < count; i++) {
		rows += sections[i].rows;
		bytes += sections[i].bytes;
	}
	gw_tensor_table_begin(out, rows);
	place = gw_wr_reserve(out, bytes);
	for (size_t i = 0; place && i < count; place += sections[i++].bytes)
		sections[i].place = place;
	return out->err;
}

static int explain(const struct section *sections, size_t count, int err, struct gw_diag *why)
{
	const struct gw_patch_tensor *t = NULL;

	for (size_t i = 0; !t && i < count; i++)
		t = sections[i].refused;
	if (!t)
		return gw_diag_set(why, err, "cannot make the tensor table: %s", gw_err_text(err));
	if (t->rank > GW_TENSOR_RANK_MAX)
		return gw_diag_set(why, err, "tensor %s has %u dimensions, but at most %d are supported", t->name,
				   t->rank, GW_TENSOR_RANK_MAX);
	return gw_diag_set(why, err, "tensor %s: %s", t->name, gw_err_text(err));
}

int gw_object_table_make(const struct gw_patch *patch, struct gw_pool *pool, struct gw_wr *out, struct gw_diag *why)
{
	struct gw_pool serial = gw_pool_serial();
	struct gw_patch_info info;
	struct section *sections;
	size_t count;
	int err;

	gw_patch_info(patch, &info);
	count = info.compact ? 0 : gw_div_up(info.tensors, SECTION_TENSORS); /* A compact patch needs no rows. */
	sections = calloc(count + 1, sizeof *sections);
	if (!sections)
		return GW_ENOMEM;
	for (size_t i = 0; i < count; i++)
		sections[i] = (struct section){.patch = patch,
					       .first = (uint32_t)(i * SECTION_TENSORS),
					       .end = (uint32_t)gw_min_u64((i + 1) * SECTION_TENSORS, info.tensors)};
	if (count < 2)
		pool = &serial;
	err = pool->run(pool, count, measure_section, sections);
	if (!err)
		err = place_sections(sections, count, out);
	if (!err)
		err = pool->run(pool, count, write_section, sections);
	if (err)
		err = explain(sections, count, err, why);
	free(sections);
	return err;
}
