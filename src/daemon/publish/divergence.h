/*
 * Which tensors of a policy have become NaN or infinite (proto/PUBLISH.md, "NaN and infinity").
 *
 * The pass that encodes a version reports the tensors in which such values come or go, so nothing is read twice. What a
 * run's first version has is tolerated. The counts are kept in a file, so that a restart does not clear `health`.
 *
 * The publication that is under way uses it, on any thread. Only gw_divergence_trouble may be called at the same time.
 */
#ifndef GW_DAEMON_DIVERGENCE_H
#define GW_DAEMON_DIVERGENCE_H

#include "daemon/publish/publish_job.h"
#include "report/record.h"

struct gw_divergence;

/* Reads the file in `dir`, unless dir is NULL. `newest` is the manifest of the newest version. */
int gw_divergence_new(struct gw_divergence **out, struct gw_fs *fs, const char *dir, const struct gw_digest *newest);
void gw_divergence_free(struct gw_divergence *d);

/* Makes the diff that has these options report to d, and forgets what an earlier one reported. d may be NULL.
 * is_first: the diff is the anchor that begins a run. */
void gw_divergence_observe(struct gw_divergence *d, int is_first, struct gw_diff_options *opt);
/* After the diff: names the tensors in the job's note, or refuses the version with GW_EINVAL and sets j->diverged. */
int gw_divergence_check(struct gw_publish_job *j);
/* After the diff: whether the version is known to have no NaN or infinity at all. */
int gw_divergence_is_absent(const struct gw_divergence *d);
/* The job's version is published. */
void gw_divergence_commit(const struct gw_publish_job *j);

/* What `health` should say, on the loop's thread. */
enum gw_trouble gw_divergence_trouble(struct gw_divergence *d, struct gw_diag *text);

#endif
