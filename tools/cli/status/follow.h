/* Shows the progress that daemons report (proto/HEALTH.md, "Progress") as the bar of tools/cli/cmd.h. */
#ifndef GW_TOOLS_FOLLOW_H
#define GW_TOOLS_FOLLOW_H

/* Asks the daemon in that socket directory (NULL for the default) what it is working on, and redraws the bar. It draws
 * nothing if stderr is no terminal, and erases the bar if the daemon is idle, old or away. Call progress_end() before
 * printing anything. */
void follow_draw(const char *run);
/* The same for one policy, or for any if that is NULL or empty. */
void follow_policy(const char *run, const char *policy);
/* The same, but only for a publication. */
void follow_publication(const char *run, const char *policy);

#endif
