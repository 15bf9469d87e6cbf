/*
 * Keeps the chain from a publisher's newest anchor to its newest version intact (proto/STORE.md, "Damage").
 *
 * The store finds damage, and the swarm fetches the missing pieces, as on any host. A publisher may be the only host
 * that had them, so it also reads them from the mirror that it writes. If the pieces stop coming, it writes an anchor
 * from the base, if that is in memory. Publications wait meanwhile. A chain that is intact but wrong is replaced in the
 * same way. Everything here is called on the loop's thread.
 */
#ifndef GW_DAEMON_REPAIR_H
#define GW_DAEMON_REPAIR_H

#include "daemon/publish/publish.h"

struct gw_chain;
struct gw_repair;

/* Begins to watch the publisher's objects. */
int gw_repair_new(struct gw_repair **out, struct gw_publisher *p);
/* The workers must have ended. */
void gw_repair_free(struct gw_repair *r);

/* On a worker: reads the object's missing pieces from a struct gw_mirror_folder, if its dir is set. */
void gw_repair_fill_from_mirror(void *folder, struct gw_object *object);

/* Whether the base is being written as an anchor, so that nothing else may use it. r may be NULL. */
int gw_repair_has_base(const struct gw_repair *r);
/* Whether there is damage, and whether the last attempt to repair it has failed. */
enum gw_store_health gw_repair_store_health(const struct gw_repair *r);
/* The base now has all weights, so the next attempt need not wait. */
void gw_repair_retry(struct gw_repair *r);
/* Something has failed to read the chain. */
void gw_repair_survey_again(struct gw_repair *r);
/* Raises the alarm for a chain that is intact, but does not lead to its signed fingerprint. */
void gw_repair_refute(struct gw_repair *r, const struct gw_chain *chain, const char *reason);
/* Whether that alarm stands, which it does until the chain begins at another anchor. */
int gw_repair_is_refuted(const struct gw_repair *r);
/* What is damaged and what is being done about it, or an empty text. */
const char *gw_repair_trouble(const struct gw_repair *r);

#endif
