/* The tables of the code as Markdown for the manual pages. */
#ifndef GW_TOOLS_MAN_TABLES_H
#define GW_TOOLS_MAN_TABLES_H

#include <stdio.h>

#include "tools/cli/cmd.h"

/* A format string for one entry of a definition list. In its text, MAN_BREAK begins a new line. */
#define MAN_ENTRY(term, text) "\n" term "\n: " text "\n\n"
#define MAN_BREAK "\\\n  "

/* What a line "@name" stands for; an unknown name ends the program. */
void man_table(FILE *to, const char *name);
void man_options(FILE *to, const struct opt *opts);
/* "godwit-mesh-init" of "mesh init", "godwit-patch" of "PATCH.md". */
const char *man_name(char out[64], const char *of);

#endif
