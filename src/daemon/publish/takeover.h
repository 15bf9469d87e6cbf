/* Notices a job that takes over a policy which another still uses (proto/PUBLISH.md, "Two jobs"). It runs on the loop.
 */
#ifndef GW_DAEMON_PUBLISH_TAKEOVER_H
#define GW_DAEMON_PUBLISH_TAKEOVER_H

#include "daemon/publish/publish_job.h"
#include "daemon/publish/publish_record.h"

/* The pool's update calls name no run, so a job is known by where it writes its versions, and by their numbers. */
struct gw_job_trace {
	uint64_t writer; /* gw_takeover_writer of its last publication, or 0 */
	uint64_t version, stride;
};

struct gw_takeover {
	struct {
		struct gw_job_trace current, replaced;
		uint64_t was_renamed, was_in_use; /* the run, when it was replaced */
		uint64_t refused;		  /* the last update of the replaced job that was refused, or 0 */
	} saved;				  /* in the slot "jobs-POLICY", in this machine's byte order */
	int must_save;
	char replaced_name[GW_RUN_NAME_MAX + 1];
	uint64_t replaced_newest;
	struct gw_diag text; /* for `health`, until until_ns */
	uint64_t until_ns;
	unsigned untold; /* how many more publications get the text as a warning */

	const _Atomic uint64_t *pool_requests; /* NULL without a pool */
};

void gw_takeover_load(struct gw_publisher *p);
/* Call it after each publication. A failure is made up for after the next. */
void gw_takeover_save(struct gw_publisher *p);
/* Returns a number for the job that makes the request, or 0 for a command, which any job's script may run. */
uint64_t gw_takeover_writer(const struct gw_publish_request *req);
/* Tells the log and `health`, and warns that many of the next publications. */
void gw_takeover_report(struct gw_publisher *p, const char *evidence, unsigned jobs_to_tell);
/* Refuses the next update of a job whose run has been replaced, or reports it if it says that it resumes. */
int gw_takeover_check(struct gw_publisher *p, const struct gw_publish_request *req, struct gw_diag *why);
/* The job's version has just been recorded, in the place of `before`. */
void gw_takeover_observe(struct gw_publisher *p, struct gw_publish_job *j, const struct gw_publish_record *before);

#endif
