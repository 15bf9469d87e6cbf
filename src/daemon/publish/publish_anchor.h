/*
 * An anchor that is requested in the middle of a run. If it were the only way to its version, every engine would have
 * to wait for the whole model to arrive, and then reload. So the version is published as a patch too, wherever that is
 * possible.
 */
#ifndef GW_DAEMON_PUBLISH_ANCHOR_H
#define GW_DAEMON_PUBLISH_ANCHOR_H

#include "daemon/derive/deriver.h"
#include "daemon/publish/publish_job.h"

/* Runs the job as gw_publish_job_run does. If `anchor` has a manifest afterwards, the job has made the patch and no
 * longer has j->anchor set, and `anchor` has made the anchor from it. Otherwise the job has made what it was asked for.
 */
int gw_publish_with_anchor(struct gw_publish_job *j, struct gw_derivation *anchor);

/* Turns the patch's result into the answer to the request for an anchor. */
void gw_publish_answer_with_anchor(struct gw_publish_result *r, const struct gw_derivation *anchor);

#endif
