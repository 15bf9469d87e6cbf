/*
 * What a publisher makes of the way from its newest anchor to a version, which its store always holds: one patch for
 * all of it, or the version's folder. So folders base-VERSION are a cache, and a version has none until somebody needs
 * it. Of the job, `previous` is the manifest that ends in the version. On workers; messages go to
 * result.why.
 */
#ifndef GW_DAEMON_PUBLISH_WAY_H
#define GW_DAEMON_PUBLISH_WAY_H

#include "daemon/publish/publish_job.h"
#include "patch/assemble/image.h"

/* The patch from the anchor's version to j->to. The anchor's folder is made if it is not there. `newest` is as
 * for gw_fold_with. */
int gw_way_fold(struct gw_publish_job *j, const struct gw_fold_newest *newest, const char *path,
		struct gw_diff_report *report);
/* Writes to j->draft the anchor of the version to which the patch file `step` leads from j->from, or
 * of j->to if step is NULL. */
int gw_way_anchor(struct gw_publish_job *j, const char *step, struct gw_diff_report *report);

/* The patch from `base`: over the stored patch `first` (or NULL), which ends in the anchor's version, and on as for
 * gw_way_anchor. */
int gw_way_fold_from(struct gw_publish_job *j, const struct gw_checkpoint *base, const struct gw_digest *first,
		     const char *step, const struct gw_diff_options *opt, const char *path);
/* Writes the patch of gw_fold_files for the anchor. */
int gw_way_files(struct gw_publish_job *j, const char *path);
/* Writes the anchor's version to a directory of the caller's. */
int gw_way_unpack(struct gw_publish_job *j, const char *folder);
/* A new name in j->dir that the next start sweeps; malloced. */
char *gw_way_scratch_path(const struct gw_publish_job *j);

/* Calls `read` with the sources of the version, the cheapest first, until it succeeds: the version's folder, the
 * anchor's folder and the patches since, and the anchor itself with those. A folder that is damaged is removed. */
int gw_way_read(struct gw_publish_job *j, uint64_t version,
		int (*read)(void *ctx, struct gw_publish_job *j, const struct gw_image_source *from), void *ctx);

/* Makes the version's folder, unless it is there: from the anchor's folder, or without that from the anchor itself. */
int gw_way_restore(struct gw_publish_job *j, uint64_t version);
/* The same; one that is there is held against what was published, and made anew where it differs. */
int gw_way_prove(struct gw_publish_job *j, uint64_t version);
/* Removes all folders of versions, each whole or not at all, and durably: a new run will use their names. */
int gw_way_clear(struct gw_publish_job *j);

#endif
