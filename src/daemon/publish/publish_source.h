/*
 * Reads the directory that a publication names (proto/FOLDERS.md). On a worker; messages go to result.why.
 */
#ifndef GW_DAEMON_PUBLISH_SOURCE_H
#define GW_DAEMON_PUBLISH_SOURCE_H

#include "daemon/publish/publish_job.h"
#include "patch/diff/diff.h"

/* Usually this writes the step from the base to `path`, and sets j->assembly, by which the base can move on. A whole
 * checkpoint that becomes an anchor is written to j->object.draft instead. Such a checkpoint, and one with other tensors than
 * the base has, has no assembly, and j->given replaces the base. A delta that was given no number sets j->to. */
int gw_source_diff(struct gw_publish_job *j, const char *path, struct gw_diff_report *report);

#endif
