/*
 * Directories on this host that may hold a published version, described by their headers and small files alone. Only a
 * fingerprint can tell whether one really does (local.h). These functions read from disk, so call them on a worker.
 */
#ifndef GW_DAEMON_CANDIDATES_H
#define GW_DAEMON_CANDIDATES_H

#include <limits.h>

#include "base/file.h"

enum { GW_CANDIDATES_MAX = 8 };

struct gw_candidate {
	char path[PATH_MAX];
	uint64_t elements;
	uint64_t tag_ns; /* of its start-up files, as in an anchor's manifest */
	uint64_t stamp;	 /* changes whenever a shard is written, replaced or removed */
};

struct gw_candidates {
	struct gw_candidate v[GW_CANDIDATES_MAX];
	size_t n;
};

/* What the manifest of an anchor says about its model. A tag of 0 stands for any start-up files. */
struct gw_model_outline {
	uint64_t elements, tag_ns;
};

int gw_candidate_describe(struct gw_candidate *out, struct gw_fs *fs, const char *path, struct gw_diag *why);
int gw_candidate_fits(const struct gw_candidate *c, const struct gw_model_outline *model);

/* Finds the Hugging Face cache by the environment, as huggingface_hub does. Returns 0 if it holds no model. */
int gw_hub_cache(char path[PATH_MAX]);
/* Lists the snapshots in that cache that fit one of the models, with those of main branches first. Snapshots that share
 * their shards are listed once. If one has the right size but other start-up files, `near_miss` says so. */
void gw_hub_search(struct gw_candidates *out, struct gw_fs *fs, const struct gw_model_outline *models, size_t n,
		   struct gw_diag *near_miss);

#endif
