#include "engine/tile_request.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"

void *gw_buffer_grow(void *buffer, size_t bytes)
{
	struct gw_buffer *b = buffer;
	void *p = bytes > b->bytes ? realloc(b->p, 2 * bytes) : b->p;

	if (p && bytes > b->bytes)
		*b = (struct gw_buffer){p, 2 * bytes};
	return p;
}

static int discard_kept(const struct gw_rank_mem *m)
{
	return m->dev.ops->keep(m->dev.dev, &(struct gw_dev_keeping){0}, NULL, 0, m->mem, m->segments,
				(struct gw_list_mem){NULL, NULL}, NULL);
}

void gw_tile_device_begin_keeping(struct gw_tile_device *d, uint32_t seed)
{
	d->can_keep = d->rank->dev.ops->keep && !discard_kept(d->rank);
	d->last_name = seed;
}

void gw_tile_device_end(struct gw_tile_device *d, int has_failed)
{
	const struct gw_rank_mem *m = d->rank;

	if (has_failed && d->kept_name)
		(void)discard_kept(m);
	if (d->was_asked)
		(void)m->dev.ops->read(m->dev.dev, NULL, 0, m->mem, m->segments);
}

int gw_tile_request_reserve(struct gw_tile_request *r)
{
	return gw_buffer_grow(&r->tiles, r->n * sizeof(struct gw_dev_tile)) &&
	       gw_buffer_grow(&r->kept, r->n * sizeof(struct gw_dev_kept_tile));
}

void gw_tile_request_put(struct gw_tile_request *r, uint32_t number, const struct tile_job *j,
			 const struct gw_dev_window *copy)
{
	struct gw_dev_tile *tiles = r->tiles.p;
	struct gw_dev_kept_tile *kept = r->kept.p;
	const struct gw_tile_rect *rect = &j->tile.rect;

	assert(r->way == GW_TILE_FETCH ? !copy : j->step_count == 1);
	assert(number + j->step_count <= r->n);
	for (uint32_t k = 0; k < j->step_count; k++)
		tiles[number + k] = j->steps[k].dev;
	if (copy)
		tiles[number].w = *copy;
	kept[number] = (struct gw_dev_kept_tile){.first = gw_tile_element(rect, 0),
						 .tensor_cols = rect->tensor_cols,
						 .cols = (uint32_t)rect->cols,
						 .base = j->steps->base};
}

/* A device that refuses is most likely full, so it is not asked again. */
static int keep(struct gw_tile_request *r, struct gw_list_mem out)
{
	struct gw_tile_device *d = r->device;
	const struct gw_rank_mem *m = d->rank;
	struct gw_dev_keeping keeping = {.after = d->kept_name, .tiles = r->kept.p};

	if (d->has_refused)
		return 0;
	d->last_name += d->last_name == UINT32_MAX ? 2 : 1;
	keeping.name = d->last_name;
	if (r->way == GW_TILE_KEEP)
		out.grow = NULL;
	d->has_refused = m->dev.ops->keep(m->dev.dev, &keeping, r->tiles.p, r->n, m->mem, m->segments, out, &r->answer);
	if (!d->has_refused)
		d->kept_name = keeping.name;
	return !d->has_refused;
}

static int link_runs(struct gw_tile_request *r)
{
	uint32_t *links = gw_buffer_grow(&r->links, ((size_t)r->n + r->answer->run_count) * sizeof *links);
	const struct gw_dev_tile *tiles = r->tiles.p;
	struct gw_list_part run;

	if (!links)
		return 0;
	memset(links, 0xff, r->n * sizeof *links);
	for (uint32_t i = r->answer->run_count; i--;)
		if (!gw_list_part(r->answer, i, &run) && run.segment < r->n && run.width == tiles->w.width) {
			links[r->n + i] = links[run.segment];
			links[run.segment] = i;
		}
	return 1;
}

void gw_tile_request_send(struct gw_tile_request *r)
{
	const struct gw_rank_mem *m = r->device->rank;
	const struct gw_list_mem out = {&r->list, gw_buffer_grow};

	r->answer = NULL;
	r->is_answered = 0;
	if (!r->n)
		return;
	r->device->was_asked = 1;
	if (r->way == GW_TILE_FETCH)
		r->is_answered =
			!m->dev.ops->decode(m->dev.dev, r->tiles.p, r->n, m->mem, m->segments, out, &r->answer);
	else
		r->is_answered = keep(r, out);
}

void gw_tile_request_receive(struct gw_tile_request *r)
{
	if (r->n && r->way != GW_TILE_FETCH && !r->is_answered)
		r->device->can_keep = 0;
	if (!r->is_answered || (r->answer && !link_runs(r)))
		r->answer = NULL;
}

int gw_tile_request_changes(const struct gw_tile_request *r, uint32_t number, struct change_block *out,
			    struct gw_arena *arena)
{
	const struct gw_dev_tile *tile = (struct gw_dev_tile *)r->tiles.p + number;
	const uint32_t *links = r->links.p;
	struct gw_list_part run;
	size_t count = 0;

	if (!r->answer || tile->failed)
		return 0;
	for (uint32_t i = links[number]; !gw_list_part(r->answer, i, &run); i = links[r->n + i])
		count += run.count;
	if (count > GW_TILE_ELEMENTS_MAX || gw_change_block_begin(out, count, tile->w.width, arena))
		return 0;
	for (uint32_t i = links[number]; !gw_list_part(r->answer, i, &run); i = links[r->n + i]) {
		uint32_t *at = gw_change_block_add(out, run.old_bits, run.new_bits, run.count, run.width);
		uint32_t place = (uint32_t)run.base / run.width;

#pragma GCC unroll 4
		for (size_t k = 0, n = run.count; k < n; k++)
			at[k] = place += gw_le16(run.gaps + 2 * k);
	}
	return 1;
}

const struct gw_dev_kept_tile *gw_tile_request_kept(const struct gw_tile_request *r, uint32_t number)
{
	const struct gw_dev_tile *tiles = r->tiles.p;

	return r->is_answered && r->way != GW_TILE_FETCH && !tiles[number].failed
		       ? (struct gw_dev_kept_tile *)r->kept.p + number
		       : NULL;
}

void gw_tile_request_free(struct gw_tile_request *r)
{
	free(r->tiles.p);
	free(r->kept.p);
	free(r->list.p);
	free(r->links.p);
}
