/*
 * The versions that users keep, with the objects that they need (proto/STORE.md, "Past versions"). The list is in the
 * slot `kept`. It names every object, so that a daemon knows what to spare before it has read any manifest.
 *
 * The objects form a forest, in which each patch's parent is the object before it in its chain. All functions run on
 * the loop's thread, and those that only read accept NULL.
 */
#ifndef GW_DAEMON_STATE_KEPT_H
#define GW_DAEMON_STATE_KEPT_H

#include "board/archive.h"
#include "daemon/state/slots.h"

enum { GW_KEPT_OBJECTS_MAX = 768 }; /* This leaves the run a quarter of the objects that a store may have. */

struct gw_kept;

/* A damaged slot is an error, since the daemon would otherwise delete what it was told to keep. */
int gw_kept_open(struct gw_kept **out, struct gw_slots *slots, struct gw_diag *why);
void gw_kept_free(struct gw_kept *k);

int gw_kept_has(const struct gw_kept *k, const struct gw_digest *object);
size_t gw_kept_count(const struct gw_kept *k);
uint64_t gw_kept_bytes(const struct gw_kept *k);
/* Lists the last object of each kept version. Begin with *at = 0. Returns NULL after the last one. */
const struct gw_digest *gw_kept_next_version(const struct gw_kept *k, size_t *at);

/* Keeps the version's chain, durably. An adapter is a chain of one object. After an error nothing has changed. */
int gw_kept_add(struct gw_kept *k, const struct gw_archive_version *version, struct gw_diag *why);
/* Releases the version that ends in this object, or all versions if it is NULL. That must work on a full disk, so it
 * takes effect at once, and is saved as soon as possible. */
void gw_kept_release(struct gw_kept *k, const struct gw_digest *object);

/* If `err` is GW_ENOSPACE and anything is kept, adds that to the message. */
void gw_kept_explain(const struct gw_kept *k, int err, struct gw_diag *why);

#endif
