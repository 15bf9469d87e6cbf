/* Compares a directory with what the run was published from (sources.h). The rules are in proto/PUBLISH.md. */
#ifndef GW_DAEMON_PUBLISH_RECOGNISE_H
#define GW_DAEMON_PUBLISH_RECOGNISE_H

#include "daemon/publish/sources.h"
#include "wire/source_match.h"

struct gw_recognise_request {
	const char *path;
	const char *step;    /* a watcher's name for it; empty to compare it with the run's first checkpoint */
	const char *adapter; /* of a step, or empty */
	uint64_t version;    /* of a step */
};

struct gw_recognition {
	int err; /* The directory cannot be read. */
	enum gw_source_match match;
	struct gw_diag why; /* for an error, and for a checkpoint that is not the run's first */
};

/* Unless this fails, `done` is called later, on the loop's thread. */
int gw_publisher_recognise(struct gw_publisher *p, const struct gw_recognise_request *request,
			   void (*done)(void *ctx, const struct gw_recognition *result), void *ctx);

/* Compares a checkpoint with a run's origin, on a worker. If it is the same, the origin gets its stamp. */
void gw_recognise_origin(const struct gw_workspace *ws, const char *path, struct gw_source *origin,
			 struct gw_recognition *out);

#endif
