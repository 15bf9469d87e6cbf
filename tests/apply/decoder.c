#include "decoder.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "engine/map.h"
#include "patch/codec/coder.h"
#include "patch/diff/scan.h"

/* The bits that the tile was coded against. */
static int gather_tile(const struct gw_dev_tile *t, const struct gw_dev_mem *mem, uint32_t segments, uint8_t *old)
{
	const unsigned width = t->w.width;
	int err = gw_dev_tile_check(t, mem, segments, &(struct gw_dev_shapes){{{0}}});

	assert(!err);
	if (!t->part_count && !t->follows)
		err = gw_device_cpu().ops->gather(NULL, &t->w, mem, segments, old);
	for (uint32_t i = 0; i < t->part_count; i++)
		for (uint64_t row = 0; !err && row < t->parts[i].w.rows; row++) {
			const struct gw_dev_part *p = &t->parts[i];
			const struct gw_dev_window line = gw_window_part(&p->w, row, 1, 0, p->w.cols);

			err = gw_device_cpu().ops->gather(NULL, &line, mem, segments, old + (p->at + row * p->pitch) * width);
		}
	for (size_t i = 0; i < (size_t)t->flip_count * width; i++)
		old[(size_t)t->flip_at[i / width] * width + i % width] ^= t->flips[i];
	return err;
}

static int decode_tile(uint8_t *old, struct gw_dev_tile *t, const struct gw_dev_mem *mem,
		       uint32_t segments, struct gw_list_build *list, uint32_t tile)
{
	uint32_t n = (uint32_t)(t->w.rows * t->w.cols);
	struct gw_changes_buf b;
	struct gw_coder *coder;
	uint64_t *at, hot[GW_TILE_ELEMENTS_MAX / 64];
	size_t changes;
	int err;

	assert(old && !gw_coder_new(&coder) && !gw_changes_buf_init(&b));
	err = gather_tile(t, mem, segments, old);
	if (!err)
		err = gw_tile_uncode(coder, t->model, t->payload, t->bytes, old, n, gw_dev_tile_hot(t, hot), b.at, b.old_bits, b.new_bits,
				     &changes);
	at = err ? NULL : calloc(changes, sizeof *at);
	for (size_t i = 0; at && i < changes; i++) {
		at[i] = (uint64_t)b.at[i] * t->w.width;
		memcpy(old + at[i], b.new_bits + i * t->w.width, t->w.width);
	}
	if (at)
		assert(!gw_list_add(list, tile, t->w.width, at, b.old_bits, b.new_bits, changes));
	free(at);
	gw_changes_buf_free(&b);
	gw_coder_free(coder);
	return err;
}

static int decode(void *dev, struct gw_dev_tile *tiles, uint32_t n,
		  const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		  const struct gw_list_header **changes)
{
	static const uint8_t run[16];
	uint8_t *old = malloc(8 * GW_TILE_ELEMENTS_MAX);
	struct gw_list_build *list;

	assert(!gw_list_build_new(&list, out, run, 0, 0, 1u << 30));
	for (uint32_t i = 0; i < n; i++) {
		tiles[i].failed = (tiles[i].follows ? tiles[i - 1].failed || i % 64 == 7 : i % 8 == 7) ||
				  decode_tile(old, &tiles[i], mem, segments, list, i);
		if (!tiles[i].failed)
			__atomic_fetch_add((uint64_t *)dev, 1, __ATOMIC_RELAXED);
	}
	assert(!gw_list_finish(list, changes, NULL));
	gw_list_build_free(list);
	free(old);
	return 0;
}

static int check(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		 struct gw_list_found *found)
{
	(void)dev;
	return gw_device_cpu().ops->check(NULL, list, mem, segments, found);
}

static int write(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		 int flags, struct gw_list_found *found)
{
	(void)dev;
	return gw_device_cpu().ops->write(NULL, list, mem, segments, flags, found);
}

static int read_many(void *dev, struct gw_dev_read *reads, size_t n, const struct gw_dev_mem *mem, uint32_t segments)
{
	int err = 0;

	(void)dev;
	for (struct gw_dev_read *r = reads; n && !err && r < reads + n; r++) {
		r->lane[0] = r->lane[1] = 0;
		err = r->bits ? gw_device_cpu().ops->gather(NULL, &r->w, mem, segments, r->bits)
			      : gw_device_cpu().ops->print(NULL, &r->w, mem, segments, r->lane);
	}
	return err;
}

static int print(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		 uint64_t lane[2])
{
	(void)dev;
	return gw_device_cpu().ops->print(NULL, w, mem, segments, lane);
}

static int gather(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments, void *out)
{
	assert(dev);
	__atomic_fetch_add((uint64_t *)dev + 1, 1, __ATOMIC_RELAXED);
	return gw_device_cpu().ops->gather(NULL, w, mem, segments, out);
}

static const struct gw_device_ops ops = {"decoder", check, write, print, gather, decode, NULL, read_many, NULL, NULL};

struct gw_device decoder_device(uint64_t *decoded)
{
	return (struct gw_device){&ops, decoded};
}
