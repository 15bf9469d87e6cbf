/*
 * Adds the version bounds to the last events of a stream, for clients that drop comments (proto/GATE.md, "Replies").
 *
 * Earlier events get none, because OpenAI's client copies the first event's members into the reply that it assembles,
 * where an end that has since moved would be false.
 */
#ifndef GW_GATE_EVENT_STAMP_H
#define GW_GATE_EVENT_STAMP_H

#include "base/buf.h"
#include "gate/admit.h"
#include "wire/msg.h"

struct gw_event_stamp {
	uint64_t recent;      /* The last eight bytes apart from spaces, in little-endian order. */
	uint8_t is_in_object; /* The line began with "data: {". */
	uint8_t has_finished; /* An event has given the reason why a generation ended. */
	uint8_t holds_brace;  /* The last byte was a closing brace, and has not been passed on. */
};

void gw_event_stamp_init(struct gw_event_stamp *s);
/* Returns what is to be sent for the stream's next bytes: those themselves, or the content of `out`, which must be
 * empty. The caller checks out->err. */
struct gw_bytes gw_event_stamp_pass(struct gw_event_stamp *s, struct gw_bytes data, int is_last,
				    const struct gw_admit_span *span, struct gw_wr *out);

#endif
