/* Makes sure that engines can start from a version which has the files of a trainer's directory (proto/FOLDERS.md,
 * "Missing files"). It runs on a worker. */
#ifndef GW_DAEMON_PUBLISH_SOURCE_FILES_H
#define GW_DAEMON_PUBLISH_SOURCE_FILES_H

#include "daemon/publish/publish_job.h"

/* Adds to `given` the run's start-up files that it lacks, or refuses it. A single file becomes an export instead. */
int gw_source_complete_files(struct gw_publish_job *j, struct gw_checkpoint *given);

#endif
