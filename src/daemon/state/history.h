/*
 * The node's ledger (report/ledger.h) in the log and in STATE/ledger, and its step records in STATE/steps. A worker writes
 * each file a moment after a change: no commit waits for it, and nothing that is served depends on it. On the loop's thread.
 */
#ifndef GW_DAEMON_HISTORY_H
#define GW_DAEMON_HISTORY_H

#include <stdint.h>

struct gw_env;
struct gw_history;
struct gw_stopwatch;

/* Reads the file; before the node starts. */
int gw_history_new(struct gw_history **out, const struct gw_env *env);
/* Writes what is left; after the workers, before the node. NULL is fine, here and below. */
void gw_history_free(struct gw_history *h);
/* After the ledger may have changed. */
void gw_history_look(struct gw_history *h);

/* Records the phases that this host's publication of a version has completed so far. */
void gw_history_published(const struct gw_env *env, const uint8_t run[16], uint64_t version, const struct gw_stopwatch *s);
/* The checkpoint of an anchor is written, so engines can load it. */
void gw_history_unpacked(const struct gw_env *env, const uint8_t run[16], uint64_t version);

#endif
