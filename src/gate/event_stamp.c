#include "gate/event_stamp.h"

#include <inttypes.h>
#include <string.h>

#include "base/num.h"

enum { BLOCK_BYTES = 128 };

void gw_event_stamp_init(struct gw_event_stamp *s)
{
	*s = (struct gw_event_stamp){.recent = (uint64_t)'\n' << 56};
}

/* These are the ends of a finish_reason or stop_reason that is not null, and the middles of the event types
 * response.completed and response.incomplete. A false match only makes the stamps begin earlier. */
static uint8_t marks_finish(uint64_t recent)
{
	return recent == gw_le64("eason\":\"") || recent == gw_le64("eason\":{") || recent == gw_le64("e.comple") ||
	       recent == gw_le64("e.incomp");
}

/* Skips blocks in which no line, object or mark can end, as in token ids and base64, apart from their last bytes. */
static size_t skip_plain_blocks(struct gw_bytes data, size_t from)
{
	size_t at = from;

	for (; data.n - at >= BLOCK_BYTES; at += BLOCK_BYTES) {
		/* The way back passes over spaces, so a long run of them would take quadratic time. */
		uint8_t matters = !memcmp(data.p + at, "  ", 2);

		/* Compilers turn this loop into vector instructions. */
		for (size_t i = 0; i < BLOCK_BYTES; i++) {
			const uint8_t c = data.p[at + i];

			matters |= (uint8_t)((c <= '\r') | (c == '"') | (c == '.') | (c >= '{'));
		}
		if (matters)
			break;
	}
	for (size_t recent = 0; at > from && recent < sizeof(uint64_t);)
		recent += data.p[--at] != ' ';
	return at;
}

struct gw_bytes gw_event_stamp_pass(struct gw_event_stamp *s, struct gw_bytes data, int is_last,
				    const struct gw_admit_span *span, struct gw_wr *out)
{
	struct gw_event_stamp now = *s;
	size_t copied = 0;

	for (size_t i = 0; i < data.n; i++) {
		uint8_t c;

		if (i % BLOCK_BYTES == 0 && !memchr(&(uint64_t){now.recent}, '.', sizeof now.recent))
			i = skip_plain_blocks(data, i);
		c = data.p[i] == '\r' ? '\n' : data.p[i];
		if (now.holds_brace && c == '\n')
			gw_wr_print(out, ",\"weight_version_start\":%" PRIu64 ",\"weight_version_end\":%" PRIu64,
				    span->start, span->end);
		if (now.holds_brace)
			gw_wr_u8(out, '}');
		now.holds_brace = now.has_finished && now.is_in_object && c == '}' && now.recent >> 56 != '{';
		if (now.holds_brace) {
			gw_wr_bytes(out, data.p + copied, i - copied);
			copied = i + 1;
		}
		if (c != ' ')
			now.recent = now.recent >> 8 | (uint64_t)c << 56;
		now.is_in_object = c != '\n' && (now.is_in_object || now.recent >> 8 == gw_le64("\ndata:{"));
		now.has_finished |= marks_finish(now.recent);
	}
	*s = now;
	if (is_last && now.holds_brace)
		gw_wr_u8(out, '}');
	if (!copied && !out->n)
		return data;
	if (copied < data.n)
		gw_wr_bytes(out, data.p + copied, data.n - copied);
	return (struct gw_bytes){out->p, out->n};
}
