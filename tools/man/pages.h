/* The manual pages as Markdown, for mkman and for `godwit help`. Their text is part of the program. */
#ifndef GW_TOOLS_MAN_PAGES_H
#define GW_TOOLS_MAN_PAGES_H

#include "tools/man/tables.h"

struct man_page {
	char name[64], summary[160];
	int section, is_format; /* the formats are the pages of proto/ */
	const struct cmd *cmd;	/* the command that the page describes, or NULL */
	const char *body, *end;
};

/* Moves to the next page, or from a zeroed one to the first. Returns 0 after the last. */
int man_next_page(struct man_page *p);
void man_write_page(FILE *to, const struct man_page *p);

#endif
