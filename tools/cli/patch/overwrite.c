#include "tools/cli/patch/overwrite.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/publish.h"
#include "base/rng.h"

/* Replaces the shard's read-only mapping with a copy-on-write mapping at the same address. */
static int map_privately(const struct gw_checkpoint *c, const struct gw_shard *s, struct gw_diag *why)
{
	const char *top = gw_checkpoint_path(c);
	char *path = gw_checkpoint_is_file(c) ? strdup(top) : gw_path_join(top, s->name);
	const int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
	int err = 0;

	if (fd < 0 || mmap((void *)s->p, s->bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_FIXED | MAP_NORESERVE, fd,
			   0) == MAP_FAILED)
		err = gw_diag_set(why, GW_EIO, "%s: cannot map %s: %s", top, s->name, strerror(errno));
	if (fd >= 0)
		(void)close(fd);
	free(path);
	return err;
}

static int read_scatter(json_t *item, json_int_t *one_in, json_int_t *seed)
{
	return json_is_object(item) && !json_unpack(item, "{s:I, s:I}", "one_in", one_in, "seed", seed) && *one_in > 0;
}

/* Changes one element in each block of the tensor. Its lowest three bits never become all zeros or all ones, so no
 * number becomes zero or NaN. */
static void scatter(uint8_t *row, unsigned width, uint64_t first, uint64_t count, uint64_t one_in, uint64_t seed)
{
	for (uint64_t block = first - first % one_in; block < first + count; block += one_in) {
		const uint64_t at = block + gw_splitmix64(&(uint64_t){block ^ seed << 48}) % one_in - first;

		if (at < count)
			row[at * width] = (uint8_t)(row[at * width] + (row[at * width] & 6 ? -1 : 1));
	}
}

const uint8_t *overwrite_scattered(void *ctx, int is_new, const struct gw_tensor *t, const struct gw_tile_rect *tile,
				   const uint8_t *bits, uint8_t *room)
{
	const json_t *items = json_object_get(((json_t **)ctx)[is_new], t->name);
	const unsigned width = gw_dtype_width((enum gw_dtype)t->dtype);
	json_int_t one_in, seed;

	for (size_t i = 0; i < json_array_size(items); i++) {
		if (!read_scatter(json_array_get(items, i), &one_in, &seed))
			continue;
		bits = memmove(room, bits, tile->rows * tile->cols * width);
		for (uint64_t row = 0; row < tile->rows; row++)
			scatter(room + row * tile->cols * width, width,
				(tile->row0 + row) * tile->tensor_cols + tile->col0, tile->cols, (uint64_t)one_in,
				(uint64_t)seed);
	}
	return bits;
}

static int overwrite_tensor(const struct gw_tensor *t, const json_t *pairs)
{
	for (size_t i = 0; i < json_array_size(pairs); i++) {
		uint8_t bytes[64];
		const char *hex;
		json_int_t at, one_in, seed;
		size_t n;

		if (read_scatter(json_array_get(pairs, i), &one_in, &seed))
			continue;
		if (json_unpack(json_array_get(pairs, i), "[Is!]", &at, &hex))
			return GW_EINVAL;
		n = strlen(hex) / 2;
		if (n > sizeof bytes || gw_unhex(bytes, n, hex) || at < 0 || (uint64_t)at + n > t->bytes)
			return GW_EINVAL;
		memcpy((uint8_t *)t->p + at, bytes, n);
	}
	return json_is_array(pairs) ? 0 : GW_EINVAL;
}

int overwrite_in_memory(const struct gw_checkpoint *c, const char *file, json_t **out, struct gw_diag *why)
{
	json_error_t error;
	json_t *all = json_load_file(file, JSON_REJECT_DUPLICATES, &error);
	int err = json_is_object(all) ? 0
				      : gw_diag_set(why, GW_EINVAL, "--overwrite %s: %s", file,
						    all ? "expected a JSON object" : error.text);

	for (uint32_t i = 0; !err && i < gw_checkpoint_shards(c); i++)
		err = map_privately(c, gw_checkpoint_shard(c, i), why);
	for (void *it = json_object_iter(all); !err && it; it = json_object_iter_next(all, it)) {
		const struct gw_tensor *t = gw_checkpoint_find(c, json_object_iter_key(it));

		if (!t || overwrite_tensor(t, json_object_iter_value(it)))
			err = gw_diag_set(why, GW_EINVAL, "--overwrite %s: %s: %s", file, json_object_iter_key(it),
					  t ? "expected pairs of an offset and up to 64 bytes that lie in the tensor, "
					      "or objects with one_in and seed"
					    : "the checkpoint has no such tensor");
	}
	*out = all;
	return err;
}
