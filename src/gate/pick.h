/* Picks single members out of the small JSON objects of control calls. */
#ifndef GW_GATE_PICK_H
#define GW_GATE_PICK_H

#include "wire/msg.h"

/* Whether the bytes are one JSON object. No bytes count as an empty one. */
int gw_pick_is_object(struct gw_bytes json);
/* Returns the value of the last top-level member of that name. It is empty if there is none, or if it is null. */
struct gw_bytes gw_pick(struct gw_bytes json, const char *name);
/* Decodes a string. Returns 0, and writes "", for any other value, and for a string that is too long or has control
 * characters. */
int gw_pick_text(struct gw_bytes value, char *out, size_t cap);
/* Reads a whole number below 2^63, which may be in quotes. Returns 0 for anything else. */
int gw_pick_number(struct gw_bytes value, uint64_t *out);

/* Both engines read requests by Pydantic's lax rules, in which 1 and "yes" are true, and 5.0 and " 5" are 5. */
/* Returns NaN for anything but a number. */
double gw_pick_real(struct gw_bytes value);
/* Reads a whole number that is not negative. Returns 0 for anything else. */
int gw_pick_count(struct gw_bytes value, uint64_t *out);
/* Returns -1 for anything but a boolean. */
int gw_pick_boolean(struct gw_bytes value);
int gw_pick_is_true(struct gw_bytes value);

#endif
