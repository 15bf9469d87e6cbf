/* Walks JSON as text, so that values can be copied with the spelling that the engine or the client gave them. */
#ifndef GW_POOL_JSON_TEXT_H
#define GW_POOL_JSON_TEXT_H

#include "base/buf.h"
#include "gate/skim.h"
#include "wire/msg.h"

/* Moves to the value of the next member of an object. Begin at its '{' with an empty name. Returns 0 at its end. */
int gw_next_member(struct gw_skim *r, struct gw_bytes *name);
/* Skips a value and returns it. It is empty after an error. */
struct gw_bytes gw_next_value(struct gw_skim *r);
/* Moves to the next element of a list. Begin with an empty element. Returns 0 at its end, and for any other value. */
int gw_next_element(struct gw_bytes list, struct gw_bytes *element);

static inline struct gw_bytes gw_written(const struct gw_wr *w)
{
	return (struct gw_bytes){w->p, w->n};
}

static inline void gw_append(struct gw_wr *w, struct gw_bytes b)
{
	gw_wr_bytes(w, b.p, b.n);
}

/* Skips the empty lines before an event. A gate's error event begins with two. */
struct gw_bytes gw_without_empty_lines(struct gw_bytes event);
int gw_bytes_begin(struct gw_bytes b, const char *text);
int gw_bytes_are(struct gw_bytes b, const char *text);
/* What is between the brackets or quotes. It is empty for any other value. */
struct gw_bytes gw_inside(struct gw_bytes value);
/* Counts the elements of a list of numbers. */
uint64_t gw_count_numbers(struct gw_bytes list);
/* Appends the UTF-8 of what stands between the quotes of a string. An invalid string sets the writer's error. */
void gw_unescape(struct gw_wr *out, struct gw_bytes escaped);
uint64_t gw_count_characters(struct gw_bytes utf8);
int gw_is_ascii(struct gw_bytes utf8);
/* Returns 0 for anything but a whole number. */
uint64_t gw_number_of(struct gw_bytes value);

#endif
