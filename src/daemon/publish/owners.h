/*
 * Remembers which job owns the run and each adapter, so that two jobs never publish in turns (proto/PUBLISH.md, "Two
 * jobs"). The machine of src/publish refuses the ranks of an earlier job, and this refuses its directories. It runs on
 * the loop, in the first precision.
 */
#ifndef GW_DAEMON_PUBLISH_OWNERS_H
#define GW_DAEMON_PUBLISH_OWNERS_H

#include "daemon/publish/publish.h"

enum { GW_WRITERS_KEPT = 128 };

/* A job that has published the run or an adapter. Names that differ only in the N of STEM-vN count as one adapter. */
struct gw_writer {
	uint64_t subject, job;	  /* hashes; 0 in an unused entry */
	uint64_t step, stride;	  /* of its last publication, or GW_NO_VERSION, and how much that had risen */
	uint64_t abandoned_step;  /* from which it last went back, or 0 */
	uint64_t refused_step;	  /* the highest that was refused since, or that one */
	uint64_t may_be_operator; /* It is a command that names no job. */
	uint64_t replaced_ns;	  /* since the epoch; 0 for the owner */
};

struct gw_owners {
	struct gw_run_owner run;
	uint64_t unproven_script;		   /* It has published once from the owner's directory. */
	struct gw_writer writers[GW_WRITERS_KEPT]; /* the most recent first */
};

void gw_owners_load(struct gw_publisher *p);
/* Hashes the job's name, or else the directory into which it writes its steps. */
uint64_t gw_owners_job_of(const struct gw_publish_request *request);
/* Refuses a directory from a job that another has replaced. */
int gw_owners_check(struct gw_publisher *p, const struct gw_publish_request *request, struct gw_diag *why);
/* A call to unload names no job, so this refuses one that a replaced job may have aimed at its own adapter. */
int gw_owners_check_unload(const struct gw_publisher *p, const char *name, struct gw_diag *why);
/* The request's version or adapter has been recorded. */
void gw_owners_note_version(struct gw_publisher *p, const struct gw_publish_request *request,
			    const struct gw_publish_job *j, int may_owner_live);
void gw_owners_note_adapter(struct gw_publisher *p, const struct gw_publish_request *request);
/* Lets the replaced jobs publish that adapter again, or the run if it is NULL. */
void gw_owners_forgive(struct gw_publisher *p, const char *adapter);

#endif
