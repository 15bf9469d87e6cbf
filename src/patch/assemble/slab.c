#include "patch/assemble/slab.h"

#include <assert.h>
#include <stdlib.h>

#include "base/num.h"

/* Pinning commits all of a slab, so a new one adds only this fraction to the others. */
enum { GROWTH = 16, GROWTH_MAX_BYTES = 256 << 20, LINE_BYTES = 64 };

struct gw_slab *gw_slab_new(uint64_t bytes)
{
	const uint64_t page = bytes >= GW_SLAB_HUGE_PAGE_BYTES ? GW_SLAB_HUGE_PAGE_BYTES : GW_SLAB_PAGE_BYTES;
	struct gw_slab *slab = calloc(1, sizeof *slab);

	if (!slab)
		return NULL;
	slab->bytes = gw_div_up(bytes + !bytes, page) * page;
	slab->bits = aligned_alloc(page, slab->bytes);
	if (slab->bits)
		return slab;
	free(slab);
	return NULL;
}

void gw_slab_free(struct gw_slab *slab)
{
	if (slab)
		free(slab->bits);
	free(slab);
}

uint8_t *gw_slabs_take(struct gw_slabs *s, uint64_t bytes, struct gw_slab **slab)
{
	bytes = gw_div_up(bytes, LINE_BYTES) * LINE_BYTES;
	*slab = s->newest;
	if (!*slab || (*slab)->bytes - (*slab)->used < bytes) {
		const uint64_t growth = gw_min_u64(s->bytes / GROWTH, GROWTH_MAX_BYTES);

		/* Parts of this size then leave no gap at its end. */
		*slab = gw_slab_new(bytes * gw_max_u64(growth / (bytes + !bytes), 1));
		if (!*slab)
			return NULL;
		s->newest = *slab;
		s->bytes += (*slab)->bytes;
		if (s->on_made)
			s->on_made(*slab);
	}
	(*slab)->users++;
	(*slab)->used += bytes;
	return (*slab)->bits + (*slab)->used - bytes;
}

void gw_slabs_give_back(struct gw_slabs *s, struct gw_slab *slab)
{
	assert(!slab || slab->users);
	if (!slab || --slab->users)
		return;
	if (s->on_freeing)
		s->on_freeing(s->ctx, slab);
	if (slab == s->newest)
		s->newest = NULL;
	s->bytes -= slab->bytes;
	gw_slab_free(slab);
}
