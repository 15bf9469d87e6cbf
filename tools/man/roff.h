/* Writes manual pages in man(7) macros, from the Markdown that proto/ and this folder are written in. */
#ifndef GW_TOOLS_MAN_ROFF_H
#define GW_TOOLS_MAN_ROFF_H

#include <stdio.h>

struct roff {
	FILE *to;
	int column;
	int code, strong, italic; /* marks that are open */
	int fresh;		  /* nothing stands under the last heading yet */
};

void roff_macro(struct roff *r, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
/* Running text, in which `code` and **strong** are bold and *emphasis* is italic. */
void roff_text(struct roff *r, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
/* One line as it is. */
void roff_literal(struct roff *r, const char *line);
void roff_paragraph(struct roff *r);
/* Depth 1 is a section. */
void roff_heading(struct roff *r, int depth, const char *title);
/* Begins an entry of a list, with that tag. */
void roff_item(struct roff *r, const char *fmt, ...) __attribute__((format(printf, 2, 3)));

/* Headings, paragraphs, lists, indented code, and tables, which become lists, since terminals are narrow. For a line
 * "@name", `insert` is called. The text is cut up. */
void roff_markdown(struct roff *r, char *text, void (*insert)(struct roff *r, const char *name));

#endif
