/*
 * Remembers which job owns the run and each adapter, so that two jobs never publish in turns (proto/PUBLISH.md, "Two
 * jobs"). The machine of src/publish refuses the ranks of an earlier job. This runs on the loop, in the first
 * precision.
 */
#ifndef GW_DAEMON_PUBLISH_OWNERS_H
#define GW_DAEMON_PUBLISH_OWNERS_H

#include "daemon/publish/publish.h"

enum { GW_ADAPTER_WRITERS_KEPT = 128 };

/* A job that has published an adapter. Names that differ only in the N of STEM-vN count as one adapter. */
struct gw_adapter_writer {
	uint64_t adapter, job; /* hashes; 0 in an unused entry */
	uint64_t step;	       /* of its last publication, or GW_NO_VERSION */
	uint64_t is_replaced;
};

struct gw_owners {
	struct gw_run_owner run;
	struct gw_adapter_writer writers[GW_ADAPTER_WRITERS_KEPT]; /* the most recent first */
};

void gw_owners_load(struct gw_publisher *p);
/* The request's version has been recorded. */
void gw_owners_note_version(struct gw_publisher *p, const struct gw_publish_request *request, int is_new_run);
/* Refuses an adapter from a job that another has replaced. */
int gw_owners_check_adapter(struct gw_publisher *p, const struct gw_publish_request *request, struct gw_diag *why);
void gw_owners_note_adapter(struct gw_publisher *p, const struct gw_publish_request *request);

#endif
