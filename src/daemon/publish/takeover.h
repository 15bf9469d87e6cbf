/* Reports a job that takes over a policy which another still uses (proto/PUBLISH.md, "Two jobs"). It runs on the loop.
 */
#ifndef GW_DAEMON_PUBLISH_TAKEOVER_H
#define GW_DAEMON_PUBLISH_TAKEOVER_H

#include "daemon/publish/publish_job.h"
#include "daemon/publish/publish_record.h"

struct gw_takeover {
	char replaced_name[GW_RUN_NAME_MAX + 1];
	uint64_t replaced_newest;
	int is_run_unused;   /* The owner has published only to an earlier run. */
	struct gw_diag text; /* for `health`, until until_ns */
	uint64_t until_ns;
	unsigned untold; /* how many more publications get the text as a warning */

	const _Atomic uint64_t *pool_requests; /* NULL without a pool */
};

/* Tells the log and `health`, and warns that many of the next publications. */
void gw_takeover_report(struct gw_publisher *p, const char *evidence, unsigned jobs_to_tell);
/* The job's version has just been recorded, in the place of `before`. Returns whether it has ended a run whose job may
 * still be alive. */
int gw_takeover_observe(struct gw_publisher *p, struct gw_publish_job *j, const struct gw_publish_record *before);

#endif
