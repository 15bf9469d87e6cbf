/*
 * The parts of a repair (repair.h) that run on a worker. The job describes the chain from the anchor `start`, over the
 * cumulative patch `skip`, to version `to`, whose manifest is `previous`.
 */
#ifndef GW_DAEMON_REPAIR_WORK_H
#define GW_DAEMON_REPAIR_WORK_H

#include "daemon/publish/publish_job.h"
#include "daemon/publish/publish_mirror.h"

struct gw_damage {
	uint64_t pieces;     /* that the chain lacks; an object that is gone counts as one */
	struct gw_digest id; /* the oldest object that lacks any */
	uint64_t to;	     /* its version */
	int is_growing;	     /* A damaged object is still being audited. */
};

/* Finds what the chain lacks, after taking what it can from the mirror, which may be NULL. */
int gw_repair_survey(struct gw_publish_job *j, const struct gw_mirror_folder *mirror, struct gw_damage *out);
/* Writes the base as an anchor of version `to`, which j->signed_bytes then describes. If the chain's anchor is of that
 * version, a second one might contradict it. Its missing pieces are filled in instead, and nothing is signed. */
int gw_repair_from_base(struct gw_publish_job *j, const struct gw_damage *damage);

#endif
