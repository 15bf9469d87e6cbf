/* Plain text of 80 columns, for `godwit help`. */
#ifndef GW_TOOLS_MAN_RENDER_H
#define GW_TOOLS_MAN_RENDER_H

#include <stdio.h>

/* Prints the Markdown of a manual page, and overwrites it in doing so. */
void render_markdown(FILE *to, char *text);
/* Prints a name and its description in two columns. */
void render_row(FILE *to, const char *name, const char *description);

#endif
