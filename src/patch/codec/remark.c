/* What a user should know about a patch that is valid, but probably not what was intended. */
#include <stdio.h>

#include "patch/codec/patch.h"

/* Below this size, the share of other files in a patch does not matter. */
enum { NOTABLE_BYTES = 16 * 1024 };

static uint64_t coded_bytes(const struct gw_patch_blob *b)
{
	return b->chunks ? b->at[b->chunks] - b->at[0] : 0;
}

/* The bytes of the patch that carry the file, apart from the header of a shard and the weights that it serves. */
static uint64_t other_bytes(const struct gw_patch_file *f)
{
	uint64_t sum = f->kind == GW_PATCH_OTHER && f->fresh ? coded_bytes(&f->blob) : 0;

	for (uint32_t i = 0; i < f->carried_count; i++)
		if (f->carried[i].fresh)
			sum += coded_bytes(&f->carried[i].blob);
	return sum;
}

void gw_patch_remark(const struct gw_patch *pt, char *out, size_t cap)
{
	const struct gw_patch_file *largest = NULL;
	struct gw_patch_info info;
	uint64_t sum = 0;

	gw_patch_info(pt, &info);
	for (uint32_t i = 0; i < info.files; i++) {
		const struct gw_patch_file *f = gw_patch_file(pt, i);

		sum += other_bytes(f);
		if (!largest || other_bytes(f) > other_bytes(largest))
			largest = f;
	}
	out[0] = 0;
	if (info.anchor)
		return;
	if (!info.tensors)
		(void)snprintf(out, cap, "no weight has changed");
	else if (largest && sum >= NOTABLE_BYTES && sum > info.file_bytes / 2)
		(void)snprintf(out, cap, "%.0f %% of the patch is not served weights; the largest other part is %s",
			       100.0 * (double)sum / (double)info.file_bytes, largest->name);
}
