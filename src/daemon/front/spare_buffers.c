#include "daemon/front/spare_buffers.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"

static struct gw_spare_buffer remove_at(struct gw_spare_buffers *spares, size_t i)
{
	const struct gw_spare_buffer spare = spares->by_age[i];

	assert(i < spares->count && spare.bytes <= spares->bytes);
	spares->bytes -= spare.bytes;
	spares->count--;
	memmove(&spares->by_age[i], &spares->by_age[i + 1], (spares->count - i) * sizeof spare);
	return spare;
}

void gw_spare_buffers_put(struct gw_spare_buffers *spares, struct gw_gate_bytes *buffer, uint64_t now_ns)
{
	if (buffer->n < GW_SPARE_BYTES_MIN) {
		gw_gate_bytes_free(buffer);
		return;
	}
	if (spares->count == GW_SPARE_BUFFERS_MAX)
		free(remove_at(spares, 0).p);
	spares->by_age[spares->count++] = (struct gw_spare_buffer){buffer->p, buffer->n, now_ns};
	spares->bytes += buffer->n;
	*buffer = (struct gw_gate_bytes){0};
}

/* Returns the index of the buffer that is nearest in size, or the count. A buffer is cut to the size of its new reply,
 * so one of more than twice that size would lose more pages than it saves. */
static size_t find_nearest(const struct gw_spare_buffers *spares, size_t bytes)
{
	size_t nearest = spares->count, least_difference = bytes;

	for (size_t i = 0; i < spares->count; i++) {
		const size_t size = spares->by_age[i].bytes, difference = size > bytes ? size - bytes : bytes - size;

		if (difference <= least_difference) {
			nearest = i;
			least_difference = difference;
		}
	}
	return nearest;
}

size_t gw_spare_buffers_take(struct gw_spare_buffers *spares, struct gw_gate_bytes *buffer, size_t bytes)
{
	const size_t i = bytes < GW_SPARE_BYTES_MIN ? spares->count : find_nearest(spares, bytes);
	const struct gw_spare_buffer spare = i < spares->count ? remove_at(spares, i) : (struct gw_spare_buffer){0};

	assert(!buffer->p && !buffer->n && bytes);
	buffer->p = realloc(spare.p, bytes);
	if (!buffer->p) {
		free(spare.p);
		return 0;
	}
	buffer->cap = bytes;
	return gw_min_u64(spare.bytes, bytes);
}

void gw_spare_buffers_trim(struct gw_spare_buffers *spares, uint64_t limit_bytes, uint64_t now_ns)
{
	while (spares->count &&
	       (spares->bytes > limit_bytes || now_ns - spares->by_age[0].since_ns >= GW_SPARE_LASTS_NS))
		free(remove_at(spares, 0).p);
}
