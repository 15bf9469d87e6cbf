/*
 * Gives an adapter its name back in a reply (proto/ADAPTERS.md, "At the gate").
 *
 * The engine knows only the label, and repeats it as `model` in a reply and in each event of a stream. A client that
 * used that for its next request would be refused as soon as the next version is loaded. Generated text is never
 * changed, because its quotes are escaped.
 */
#ifndef GW_GATE_REPLY_NAME_H
#define GW_GATE_REPLY_NAME_H

#include "base/buf.h"
#include "wire/msg.h"

struct gw_reply_name;

/* `name` is what the request had in the label's place, in its own spelling. Returns NULL without memory. Use free. */
struct gw_reply_name *gw_reply_name_new(const char *label, struct gw_bytes name);
/* Returns what is to be sent for the reply's next bytes: those themselves, or the content of `out`, which must be
 * empty. The caller checks out->err. */
struct gw_bytes gw_reply_name_pass(struct gw_reply_name *r, struct gw_bytes data, bool is_last, struct gw_wr *out);

#endif
