/*
 * From the folder that a publication names to its patch: proto/FOLDERS.md. Exports and deltas are laid over the base,
 * so that the version keeps the base's files. On a worker; messages go to result.why.
 */
#ifndef GW_DAEMON_PUBLISH_SOURCE_H
#define GW_DAEMON_PUBLISH_SOURCE_H

#include "daemon/publish/publish_job.h"
#include "patch/diff/diff.h"

/* Writes the patch to path. *base, if set, is the caller's to close, after an error too. A delta that was given no
 * number sets j->to. */
int gw_source_diff(struct gw_publish_job *j, struct gw_checkpoint **base, const char *path,
		   struct gw_diff_report *report);

/* Opens the base's files, except for second copies of its weights, which would keep their old bits. */
int gw_source_open_base(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, struct gw_diag *why);

#endif
