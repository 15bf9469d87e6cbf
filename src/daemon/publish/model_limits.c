#include "daemon/publish/model_limits.h"

#include <string.h>

#include "base/num.h"
#include "patch/codec/patch.h"
#include "trust/manifest.h"
#include "trust/tensor_table.h"

/* Upper bounds from proto/PATCH.md. */
enum {
	TABLES_FIXED = 1 << 20, /* the header, the models and the rows of the files */
	ROW_FIXED = 64,		/* a tensor's row without its name, shape and lengths */
	VARINT_MAX = 10,
	LENGTH_MAX = 3, /* the length of a body that is shorter than 2 MiB */
	BODY_EXTRA = 5,
	SLICES_MAX = 16,
	TILE_LEAST = GW_TILE_ELEMENTS_MAX / 3, /* elements of the average tile, if a slice has several */
};

struct sizes {
	uint64_t tensor_table, patch_tables, bodies;
};

static void add_bodies(struct sizes *s, uint64_t bytes, uint64_t count)
{
	s->patch_tables += count * LENGTH_MAX;
	s->bodies += bytes + count * BODY_EXTRA;
}

/* A tensor travels in tiles or in chunks. */
static void add_tensor(struct sizes *s, const struct gw_tensor *t)
{
	const uint64_t elements = t->bytes / gw_dtype_width((enum gw_dtype)t->dtype);

	s->patch_tables += ROW_FIXED + strlen(t->name) + (uint64_t)t->rank * VARINT_MAX;
	add_bodies(s, t->bytes,
		   gw_max_u64(gw_min_u64(elements, SLICES_MAX) + elements / TILE_LEAST, t->bytes / GW_PATCH_CHUNK + 1));
}

static void add_file(struct sizes *s, uint64_t bytes)
{
	add_bodies(s, bytes, bytes / GW_PATCH_CHUNK + 1);
}

static struct sizes measure(const struct gw_checkpoint *c)
{
	struct sizes s = {GW_TENSOR_TABLE_HEADER, TABLES_FIXED, 0};

	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(c, i);

		s.tensor_table += gw_tensor_row_bytes(t->name, t->rank);
		add_tensor(&s, t);
	}
	for (uint32_t i = 0; i < gw_checkpoint_shards(c); i++) {
		const struct gw_shard *shard = gw_checkpoint_shard(c, i);
		size_t header;

		(void)gw_safetensors_header(shard->header, &header);
		add_file(&s, header);
		for (uint32_t k = 0; k < shard->carried_count; k++)
			add_tensor(&s, &shard->carried[k]);
	}
	for (uint32_t i = 0; i < gw_checkpoint_others(c); i++)
		add_file(&s, gw_checkpoint_other(c, i)->bytes);
	return s;
}

static int within(const struct gw_checkpoint *c, const char *what, uint64_t amount, const char *unit, uint64_t limit,
		  struct gw_diag *why)
{
	if (amount <= limit)
		return 0;
	return gw_diag_set(why, GW_ELIMIT, "cannot publish %s: %s %llu %s, but the limit is %llu",
			   gw_checkpoint_path(c), what, (unsigned long long)amount, unit, (unsigned long long)limit);
}

int gw_model_limits_check(const struct gw_checkpoint *c, struct gw_diag *why)
{
	const struct sizes s = measure(c);
	int err = within(c, "it has", gw_checkpoint_tensors(c), "tensors", GW_TENSOR_ROWS_MAX, why);

	if (!err)
		err = within(c, "its anchor may take", s.tensor_table + s.patch_tables + s.bodies, "bytes",
			     GW_OBJECT_MAX_BYTES, why);
	if (!err)
		err = within(c, "the table of its tensors' names and shapes takes", s.tensor_table, "bytes",
			     GW_TENSOR_TABLE_MAX, why);
	if (!err)
		err = within(c, "the tables of its patches may take", s.patch_tables, "bytes", GW_PATCH_TABLES_MAX,
			     why);
	return err;
}
