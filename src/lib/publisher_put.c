/* What a publisher knows of the base, and a part held against it. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/num.h"
#include "lib/publisher.h"

enum { SHAPE_TEXT = 96 };

/* --- the base --- */

void gw_put_forget_base(struct godwit_publisher *p)
{
	gw_share_free(p->share);
	gw_arena_reset(&p->list);
	(void)gw_shm_unmap(&p->base);
	p->share = NULL;
	p->layout = p->count = p->listed = 0;
}

/* With small pages, the faults of a new copy would block the trainer for longer than the copying does. */
static void ask_for_huge_pages(struct gw_slab *slab)
{
	(void)madvise(slab->bits, slab->bytes, MADV_HUGEPAGE);
}

static int begin_list(struct godwit_publisher *p, uint32_t count, uint64_t layout)
{
	gw_put_forget_base(p);
	p->tensors = gw_arena_array(&p->list, count, sizeof *p->tensors);
	if (!p->tensors || gw_share_new(&p->share, count, gw_put_pool(p)))
		return GW_ENOMEM;
	*gw_share_slabs(p->share) = (struct gw_slabs){.on_made = ask_for_huge_pages, .on_freeing = gw_put_gpu_unpin, .ctx = p};
	p->count = count;
	p->layout = layout;
	return 0;
}

/* Only the pages of this rank's scales are ever touched. */
static int reserve_base(struct godwit_publisher *p, uint64_t bytes)
{
	void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);

	if (memory == MAP_FAILED)
		return GW_ENOMEM;
	(void)madvise(memory, bytes, MADV_NOHUGEPAGE);
	p->base = (struct gw_shm){.p = memory, .n = bytes};
	return 0;
}

/* The copies outlive the daemon and its base, as long as the tensors stay the same. */
int gw_put_take_base(struct godwit_publisher *p, const struct gw_m_pub_begun *m, int fd)
{
	const uint64_t layout = m->layout ? m->layout : m->base;
	const int needs_base = p->info.keep_scales || p->version.is_shared;
	int err = p->share && layout == p->layout ? 0 : begin_list(p, m->tensors, layout);

	if (m->base != p->base_id || !needs_base)
		(void)gw_shm_unmap(&p->base);
	p->base_id = m->base;
	if (!err && needs_base && !p->base.p && m->base_bytes)
		err = p->address.is_local ? gw_shm_map(fd, m->base_bytes, 0, &p->base) : reserve_base(p, m->base_bytes);
	if (!err)
		gw_share_use_base(p->share, p->version.is_shared ? p->base.p : NULL, p->base.n);
	return err;
}

static int take_tensor(struct godwit_publisher *p, const struct gw_r_pub_tensor *row, struct gw_put_tensor *out)
{
	const char *dtype = gw_dtype_name((enum gw_dtype)row->dtype);
	uint64_t *shape = gw_arena_alloc(&p->list, row->shape.n);
	struct gw_tensor t = {.name = gw_arena_copy(&p->list, row->name.p, row->name.n),
			      .shape = shape,
			      .rank = (uint8_t)(row->shape.n / 8),
			      .offset = row->offset,
			      .dtype = row->dtype};
	int is_mapped;

	if (!shape || !t.name)
		return GW_ENOMEM;
	for (size_t i = 0; i < t.rank; i++)
		shape[i] = gw_le64(row->shape.p + 8 * i);
	is_mapped = p->info.keep_scales && gw_batch_is_scale(t.name);
	if (!dtype || gw_tensor_bytes((enum gw_dtype)t.dtype, t.rank, shape, &t.bytes) ||
	    (is_mapped && t.bytes && (row->offset > p->base.n || t.bytes > p->base.n - row->offset)))
		return GW_EMALFORMED;
	out->is = t;
	out->axis = row->axis;
	out->shown = (struct godwit_part){sizeof out->shown, t.name, dtype, t.rank, shape, NULL, NULL, t.bytes, NULL};
	return gw_share_describe(p->share, p->listed, &out->is, row->axis, row->companion, is_mapped);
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

uint32_t gw_put_slices(const struct gw_put_tensor *t, unsigned axis)
{
	struct gw_tiling tiling;

	return axis != t->axis || gw_tiling_init(&tiling, (enum gw_dtype)t->is.dtype, t->is.rank, t->is.shape, axis)
		       ? 1
		       : tiling.slices;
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

int gw_put_misfit(struct godwit_publisher *p, const struct godwit_part *is, const struct godwit_part *part)
{
	char text[3][SHAPE_TEXT];

	return gw_diag_set(
		&p->why, GW_EINVAL,
		"%s is %s %s in the checkpoint, which does not match the %s %s%s%s (%llu bytes) that was "
		"passed to put(); %s. For another model or format, save it and give that as the checkpoint of a new "
		"run name",
		is->name, is->dtype, shape_text(text[0], is->dims, is->shape), part->dtype,
		shape_text(text[1], part->dims, part->shape), part->start ? " at " : "",
		part->start ? shape_text(text[2], part->dims, part->start) : "", (unsigned long long)part->bytes,
		part->bytes ? "cast it, remove any padding, or pass where a shard starts"
			    : "if that is a placeholder, as under ZeRO-3, gather the parameter first");
}

/* The name that has most in common with it at its two ends. */
static const char *closest_name(const struct godwit_publisher *p, const char *name)
{
	const char *closest = "";

	for (size_t i = 0, most = 0, n = strlen(name); i < p->listed; i++) {
		char weight[GW_FORMAT_NAME_MAX];
		const char *other = gw_format_weight_name(p->tensors[i].is.name, weight);
		size_t m = strlen(other), head = 0, tail = 0;

		while (name[head] && name[head] == other[head])
			head++;
		while (head + tail < gw_min_u64(n, m) && name[n - 1 - tail] == other[m - 1 - tail])
			tail++;
		closest = !i || head + tail > most ? p->tensors[i].is.name : closest;
		most = gw_max_u64(most, head + tail);
	}
	return closest;
}

int gw_put_locate(struct godwit_publisher *p, const struct godwit_part *part, struct gw_put_target *out)
{
	struct gw_put_tensor *t = gw_put_find(p, part->name);
	struct gw_box box;
	int err;

	if (!t && gw_format_is_draft(part->name))
		return gw_diag_set(&p->why, GW_ENOENT,
				   "the checkpoint has no tensor %s; begin the run with a checkpoint that "
				   "`python3 -m godwit.add_draft` has made from the policy and this draft model",
				   part->name);
	if (!t)
		return gw_diag_set(
			&p->why, GW_ENOENT,
			"the checkpoint has no tensor %s, even without wrappers, under the usual other prefixes, as "
			"experts "
			"or quantised in a known layout; the closest is %s. Put it as the checkpoint stores it, or "
			"leave it out. To add tensors, save the model and give that as the checkpoint of a new run "
			"name",
			part->name, closest_name(p, part->name));
	if (strcmp(part->dtype, t->shown.dtype) || box_of(&box, &t->is, part) ||
	    part->bytes != box.elements * gw_dtype_width((enum gw_dtype)t->is.dtype))
		return gw_put_misfit(p, &t->shown, part);
	*out = (struct gw_put_target){.tensor = (uint32_t)(t - p->tensors), .bytes = part->bytes, .bits = part->bits};
	err = gw_share_add(p->share, out->tensor, &box, &out->copy);
	return err == GW_ELIMIT ? gw_diag_set(&p->why, err, "%s is too large to be put at once; put it in slices", part->name) : err;
}

int gw_put_find_old(struct godwit_publisher *p, const struct gw_put_tensor *t, const uint64_t *start, const uint64_t *shape,
		    uint64_t *offset, uint64_t *bytes)
{
	const struct godwit_part slice = {.dims = t->is.rank, .shape = start ? shape : t->is.shape, .start = start};
	const unsigned width = gw_dtype_width((enum gw_dtype)t->is.dtype);
	struct gw_box box;
	uint64_t first, run;
	const int err = box_of(&box, &t->is, &slice);

	*offset = *bytes = 0;
	if (err || p->address.is_local || !box.elements ||
	    (gw_put_follows_own_version(p) &&
	     gw_share_read_published(p->share, (uint32_t)(t - p->tensors), &box, p->base.p + t->is.offset)))
		return err;
	first = gw_box_element(&box, 0, &run);
	*offset = t->is.offset + first * width;
	*bytes = (gw_box_element(&box, box.elements - 1, &run) + 1 - first) * width;
	return 0;
}

int gw_put_stored(struct godwit_publisher *p, const struct godwit_part *part)
{
	struct gw_put_band band = {.is_on_gpu = p->gpu.has_parts};
	int err = gw_put_locate(p, part, &band.values);

	return err ? err : gw_put_queue(p, &band);
}
