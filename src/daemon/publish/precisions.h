/*
 * Keeps the further precisions of a policy in step with the first (proto/PUBLISH.md, "Precisions"). Each has a
 * publisher of its own. The first decides numbers and runs, and the others only ever publish its newest version.
 */
#ifndef GW_DAEMON_PUBLISH_PRECISIONS_H
#define GW_DAEMON_PUBLISH_PRECISIONS_H

#include "daemon/publish/publish_job.h"

/* Whether a further precision has begun with the same checkpoint as the first, is in its run, and has its newest
 * version. */
int gw_precision_has_origin(const struct gw_publisher *p);
int gw_precision_has_run(const struct gw_publisher *p);
int gw_precision_is_current(const struct gw_publisher *p);

/* Whether the newest version is the run's first checkpoint. */
int gw_publisher_is_at_origin(const struct gw_publisher *p);
/* Whether that is so, and a further precision does not have it, as after a crash between two precisions. */
int gw_precisions_lack_beginning(const struct gw_publisher *first);

/* Replies are stamped with the name of the first precision, so this refuses a run's checkpoint that belies it. */
int gw_precision_check_name(const char *name, const struct gw_checkpoint *c, struct gw_diag *why);

/* For a job on a worker, while the first publisher waits: writes the precision's first checkpoint to j->source.
 * `stamp` is that with which the run's first checkpoint was recognised, or 0 if it was not. If that checkpoint is
 * unusable, the version of the first publisher's job `newest` takes its place and sets j->to, unless `newest` is NULL.
 */
int gw_precision_project_origin(const struct gw_publisher *p, uint64_t stamp, struct gw_publish_job *newest,
				struct gw_publish_job *j);

#endif
