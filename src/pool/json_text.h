/* Walks JSON as text, so that values can be copied with the spelling that the engine or the client gave them. */
#ifndef GW_POOL_JSON_TEXT_H
#define GW_POOL_JSON_TEXT_H

#include <string.h>

#include "base/buf.h"
#include "gate/skim.h"
#include "wire/msg.h"

/* Begins to read a text. It does not clear the reader's stack, which the functions here do not use. */
static inline void gw_walk(struct gw_skim *r, struct gw_bytes text)
{
	r->p = text.p;
	r->n = text.n;
	r->at = 0;
	r->what = NULL;
}

/* Moves to the value of the next member of an object. Begin at its '{' with an empty name. Returns 0 at its end. */
int gw_next_member(struct gw_skim *r, struct gw_bytes *name);
/* Skips a value and returns it. It is empty if it is cut short. Within it, only quotes and brackets are looked at. */
struct gw_bytes gw_next_value(struct gw_skim *r);
/* Moves to the next element of a list. Begin with an empty element. Returns 0 at its end, and for any other value. */
int gw_next_element(struct gw_bytes list, struct gw_bytes *element);
/* The number of bytes at the beginning of both that are equal. */
size_t gw_common_prefix(const uint8_t *a, const uint8_t *b, size_t max);

static inline struct gw_bytes gw_written(const struct gw_wr *w)
{
	return (struct gw_bytes){w->p, w->n};
}

static inline void gw_append(struct gw_wr *w, struct gw_bytes b)
{
	if (b.n)
		gw_wr_bytes(w, b.p, b.n);
}

static inline int gw_bytes_begin(struct gw_bytes b, const char *text)
{
	return b.n && b.n >= strlen(text) && !memcmp(b.p, text, strlen(text));
}

static inline int gw_bytes_are(struct gw_bytes b, const char *text)
{
	return b.n == strlen(text) && gw_bytes_begin(b, text);
}

/* Skips the empty lines before an event. A gate's error event begins with two. */
struct gw_bytes gw_without_empty_lines(struct gw_bytes event);
/* What is between the brackets or quotes. It is empty for any other value. */
struct gw_bytes gw_inside(struct gw_bytes value);
void gw_append_number(struct gw_wr *out, uint64_t n);
/* Appends the UTF-8 of what stands between the quotes of a string. An invalid string sets the writer's error. */
void gw_unescape(struct gw_wr *out, struct gw_bytes escaped);
uint64_t gw_count_characters(struct gw_bytes utf8);
int gw_is_ascii(struct gw_bytes utf8);
/* Returns 0 for anything but a whole number. */
uint64_t gw_number_of(struct gw_bytes value);

#endif
