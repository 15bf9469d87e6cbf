/*
 * What a run was published from: the checkpoint that it began with, and the directories of a watcher's steps. With it
 * the daemon recognises another model under a known run name, and a step that a trainer has written again.
 *
 * A directory is known by the fingerprint of its tensors as they were saved. A stamp of its files' inodes, sizes and
 * times saves reading them while they are untouched. Stamps are compared only for equality, and a difference only leads
 * to a look at the content. The table lasts as long as the run's name, and is stored in the slot "sources-POLICY"
 * (proto/STORE.md).
 */
#ifndef GW_DAEMON_PUBLISH_SOURCES_H
#define GW_DAEMON_PUBLISH_SOURCES_H

#include "daemon/publish/publish_job.h"
#include "daemon/publish/publish_record.h"

enum { GW_SOURCES_STEPS_MAX = 1536 };

struct gw_source {
	/* Of a step, gw_source_key. Of the origin, a digest of the files that engines read at their start, or 0. */
	uint64_t key;
	uint64_t stamp;
	uint64_t fingerprint[2];
	uint64_t predecessor; /* half of the fingerprint of the version that a step followed */
};

struct gw_sources {
	char run_name[GW_RUN_NAME_MAX + 1];
	int has_origin;
	uint64_t origin_version;
	struct gw_source origin;
	uint32_t count;
	struct gw_source steps[GW_SOURCES_STEPS_MAX]; /* oldest first */
};

/* --- the table, on the loop's thread --- */

/* Leaves the table empty if none is stored for a run of that name. */
void gw_sources_load(struct gw_sources *s, struct gw_store *store, const char *policy, const char *run_name);
/* A failure is only logged, because the version is published by then. */
void gw_sources_save(const struct gw_sources *s, struct gw_store *store, const char *policy);
uint64_t gw_source_key(const char *step, const char *adapter, uint64_t version);
const struct gw_source *gw_sources_find(const struct gw_sources *s, uint64_t key);
/* Replaces the step with the same key, or the oldest one if the table is full, and saves the table. */
void gw_sources_add(struct gw_sources *s, const struct gw_source *step, struct gw_store *store, const char *policy);

/* --- directories, on a worker --- */

/* Reads all tensors. */
int gw_source_fingerprint(const struct gw_workspace *ws, const char *path, uint64_t out[2], struct gw_diag *why);
/* Computes an origin's key. */
int gw_source_files(struct gw_fs *fs, const char *path, uint64_t *out, struct gw_diag *why);
/* Completes `out` for a directory that the job has published. Its stamp must be from before the job read it. */
void gw_source_describe(const struct gw_publish_job *j, const char *path, struct gw_source *out);

#endif
