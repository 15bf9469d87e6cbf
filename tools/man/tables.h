/* The tables of the code as parts of manual pages. */
#ifndef GW_TOOLS_MAN_TABLES_H
#define GW_TOOLS_MAN_TABLES_H

#include "tools/cli/cmd.h"
#include "tools/man/roff.h"

/* What a line "@name" stands for; an unknown name ends the program. */
void man_table(struct roff *r, const char *name);
void man_options(struct roff *r, const struct opt *opts);
/* "godwit-mesh-init" of "mesh init", "godwit-patch" of "PATCH.md". */
const char *man_name(char out[64], const char *of);

#endif
