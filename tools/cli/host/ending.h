/* The signals that end a command: the first lets requests finish, and the second stops it at once. */
#ifndef GW_TOOLS_HOST_ENDING_H
#define GW_TOOLS_HOST_ENDING_H

/* From now on SIGINT, SIGTERM and SIGHUP only interrupt waits. Under nohup, SIGHUP stays ignored. */
void ending_catch(void);
int ending_is_caught(void);
/* Counts as the first signal, unless one has come. */
void ending_begin(int signo);
/* Returns the first signal, or 0. */
int ending_signal(void);
/* Whether a second signal has come. */
int ending_is_urgent(void);

#endif
