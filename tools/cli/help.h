/* `godwit --help`, `godwit help`, and what is said about a command that does not exist. The functions return exit
 * codes. */
#ifndef GW_TOOLS_CLI_HELP_H
#define GW_TOOLS_CLI_HELP_H

#include <stdio.h>

int help_overview(FILE *to, int code);
/* `godwit help [WORD [NEXT]]`. */
int help_topic(const char *word, const char *next);
/* Words that are no command: a family alone, with or without --help, or a mistake. `next` may be NULL. */
int help_no_command(const char *word, const char *next);

#endif
