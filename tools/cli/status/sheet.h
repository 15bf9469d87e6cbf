/*
 * Text for people, fitted to where it goes. On a terminal paragraphs are wrapped, tables give up their least important
 * columns and name them, and there is colour unless NO_COLOR is set. Elsewhere nothing is left out, unless there is a
 * limit. Texts hold no control characters.
 */
#ifndef GW_TOOLS_SHEET_H
#define GW_TOOLS_SHEET_H

#include <jansson.h>

#include "base/buf.h"

/* Parameters of ECMA-48's SGR. */
enum ink { INK_PLAIN = 0, INK_BOLD = 1, INK_BAD = 31, INK_GOOD = 32, INK_NOTE = 33 };

struct column {
	const char *title;
	int numbers; /* to the right */
	int spare;   /* the highest goes first where room is short; 0 stays */
};

struct sheet {
	struct gw_wr text, cells;
	size_t width, height; /* SIZE_MAX: no limit */
	int colour, is_piped;
};

/* Whether standard output understands escape sequences. */
int sheet_on_terminal(void);
/* For standard output as it is now. */
void sheet_begin(struct sheet *s);
/* Output that goes to no terminal is fitted to so many columns too. */
void sheet_limit(struct sheet *s, size_t width);
/* Prints and frees it. */
int sheet_print(struct sheet *s);
void sheet_free(struct sheet *s);

void sheet_say(struct sheet *s, enum ink ink, size_t indent, const char *format, ...)
	__attribute__((format(printf, 4, 5)));
/* Shows what a host has said. Only a terminal wraps it, so that a search of a log finds the whole message. */
void sheet_quote(struct sheet *s, const char *host, const char *label, const char *text);
void sheet_gap(struct sheet *s);

/* Cells, row by row; an empty one is "-". The next three show a member of a document, which may be null. */
void sheet_cell(struct sheet *s, enum ink ink, const char *format, ...) __attribute__((format(printf, 3, 4)));
void sheet_text(struct sheet *s, const json_t *o, const char *key);
void sheet_number(struct sheet *s, const json_t *o, const char *key);
void sheet_bytes(struct sheet *s, const json_t *o, const char *key);
/* The member is in nanoseconds since the epoch, and is shown in UTC. 0 is not known. */
void sheet_time(struct sheet *s, const json_t *o, const char *key);
/* Makes a table of the cells so far. At most 24 columns, and one without a title behind them. */
void sheet_table(struct sheet *s, const struct column *columns);
/* The same, without the columns in which every cell is empty. */
void sheet_table_of_known(struct sheet *s, const struct column *columns);

#endif
