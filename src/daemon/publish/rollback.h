/*
 * A rollback rewinds the run to a stored version, and leaves the trainer alone (proto/PUBLISH.md, "Rolling back").
 *
 * The trainer's last version is then *abandoned*. Its next one is still encoded against that, because deltas, partial
 * versions and the ranks' copies all refer to it, and the patch is rebased on the newest version afterwards. The store
 * may evict the old run, so the rollback saves the patch from the newest version to the abandoned one in a file. That
 * file's name is all the state there is (proto/STORE.md, "abandoned").
 */
#ifndef GW_DAEMON_PUBLISH_ROLLBACK_H
#define GW_DAEMON_PUBLISH_ROLLBACK_H

#include <limits.h>

#include "daemon/derive/chain.h"

#define GW_ABANDONED_PREFIX "abandoned-"

struct gw_publisher;
struct gw_publish_job;
struct gw_publish_request;

/* A zeroed one is none. */
struct gw_abandoned_version {
	uint64_t number;
	struct gw_digest manifest; /* that ended in it; the store may no longer have it */
	char path[PATH_MAX];	   /* of the patch that leads to it */
};

/* What a job needs to roll one precision back. */
struct gw_rollback {
	struct gw_chain target;		       /* to the stored version, unless that has to be converted */
	struct gw_chain trainers;	       /* to the trainer's last version */
	struct gw_abandoned_version abandoned; /* once the rollback is recorded */
};

/* --- on the loop's thread --- */

/* Fills in p->abandoned at the start. */
int gw_abandoned_version_load(struct gw_publisher *p);
/* The chain to the version that the trainer's version `number` follows. */
struct gw_chain gw_publisher_chain_before(const struct gw_publisher *p, uint64_t number);
/* Prepares a job whose `run` and `to` are decided. Free `r->target` afterwards, also after an error. */
int gw_rollback_plan(struct gw_rollback *r, const struct gw_publisher *p, const struct gw_publish_request *request,
		     struct gw_publish_job *j);

/* --- on a worker --- */

/* Writes the patch to the abandoned version. The file `path` is the rollback's own patch. */
int gw_rollback_save_abandoned(struct gw_publish_job *j, const char *path);
/* Removes that file for good. It does nothing for none. */
void gw_abandoned_version_remove(const struct gw_abandoned_version *a, const struct gw_workspace *ws);

#endif
