/*
 * The checkpoint folders that engines start from (daemon/rollout/folders.h), kept up on workers: made of anchors, and brought
 * forward by the steps since, which are held for it. One job at a time.
 */
#ifndef GW_DAEMON_UPKEEP_H
#define GW_DAEMON_UPKEEP_H

#include "daemon/rollout/folders.h"
#include "daemon/rollout/held.h"
#include "daemon/rollout/space.h"

enum { GW_UPKEEP_STEPS_MAX = 256 + 64 }; /* serve.disk_every, and what may be staged at once */

struct gw_upkeep;

struct gw_upkeep_hooks {
	void *ctx;
	/* The folder of an anchor is there, or why not. It is the callee's. */
	void (*made)(void *ctx, struct gw_held *anchor, int err, const char *text);
	/* CURRENT has reached or approached the version that gw_upkeep_load was asked for, or why not. */
	void (*ready)(void *ctx, const struct gw_digest *step, int err, const char *text);
	/* CURRENT has come or gone for another reason. */
	void (*changed)(void *ctx);
};

int gw_upkeep_new(struct gw_upkeep **out, const struct gw_env *env, struct gw_objects *objects,
		  struct gw_versions *versions, const struct gw_space *space, const struct gw_upkeep_hooks *hooks,
		  struct gw_diag *why);
/* May submit a job. From then on `u` must outlive the workers. */
int gw_upkeep_begin(struct gw_upkeep *u);
/* Lets go of what is held; before the workers end. */
void gw_upkeep_stop(struct gw_upkeep *u);
void gw_upkeep_free(struct gw_upkeep *u);
const struct gw_folders *gw_upkeep_folders(const struct gw_upkeep *u);
int gw_upkeep_busy(const struct gw_upkeep *u);
int gw_upkeep_is_changing_in_place(const struct gw_upkeep *u);
/* The progress of the checkpoint that is being written. */
const struct gw_meter *gw_upkeep_meter(const struct gw_upkeep *u);

/* Makes CURRENT lead to the base, which holds that version, or stops that if `base` is NULL. It does nothing while a job
 * runs or if nothing has changed, so call it again and again. */
void gw_upkeep_use_base(struct gw_upkeep *u, const char *base, const uint8_t run[16], uint64_t version);
/* The engines wait for this anchor. It is unpacked while it arrives (daemon/rollout/arrival.h). */
void gw_upkeep_expect(struct gw_upkeep *u, const struct gw_manifest *anchor);
/* On success the anchor is its own until `made`. anew: also where CURRENT names a newer version. */
int gw_upkeep_make(struct gw_upkeep *u, struct gw_held *anchor, int anew);
/* The engine serves what this step leads to. After serve.disk_every of them the folder follows. 0 where the step does not lead on
 * from those before: gw_upkeep_follow can mend that. */
int gw_upkeep_served(struct gw_upkeep *u, const struct gw_digest *step);
/* These steps were served, the first of which begins at what CURRENT names. */
void gw_upkeep_follow(struct gw_upkeep *u, const struct gw_digest *steps, size_t n);
/* No engine reads an older folder any more. */
void gw_upkeep_sweep(struct gw_upkeep *u);
/* Brings the folder over these steps, the first of which begins at what CURRENT names. 0 where it cannot follow, or not now.
 * If the served patches that are still open lead farther, it applies those instead. `n` may be 0. */
int gw_upkeep_load(struct gw_upkeep *u, const struct gw_digest *steps, size_t n);

/* All bits of a served tensor of the folder's version or of a later one, as far as the steps are held, for workers:
 * `take` and `give` on the loop's thread, and what is taken does not change meanwhile. NULL where there is no folder. */
struct gw_upkeep_bits;
struct gw_upkeep_bits *gw_upkeep_bits_take(struct gw_upkeep *u);
void gw_upkeep_bits_give(struct gw_upkeep_bits *b);
void gw_upkeep_bits(const struct gw_upkeep_bits *b, const uint8_t run[16], uint64_t version, const char *tensor,
		    void (*each)(void *arg, const void *p, uint64_t n), void *arg);

#endif
