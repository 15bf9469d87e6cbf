/*
 * The bulletin board: the newest head and the manifests of every run that this host has heard of, spread by
 * flooding over the standing links and healed by anti-entropy; and the cheapest way from the version that is
 * served to the newest one. A pure state machine, see wire/step.h; formats of what it carries: trust/manifest.h.
 *
 * Flooding: what comes in is known by the digest of its signed bytes. Known ones are dropped unread; new ones go to a worker
 * (VERIFY_HEAD, VERIFY_MANIFEST) before anything in them is believed or passed on. A head whose counters trust/freshness.h
 * accepts is persisted (slot "board"), then sent to every link but those that sent it here. This host's own head is sent first.
 * A head with lower counters than seen is refused, counted and logged, and its sender gets the newer one.
 *
 * Hundreds of hosts have a thousand links over their border, and a head on each would be more than a small patch. So each host
 * says how many others its region has, its company, or 0 while it has a link to none of them; again when that has halved or doubled.
 * A head crosses a link with a chance of 8 in the size of the smaller of the two regions: each region gets about 32 copies, and none
 * once in e^32 times. A few hosts that reach each other but not the rest of their region may have to wait for a comparison.
 *
 * A head is passed on when the manifest that it names is here, and takes it along to whoever does not have it: over 4 KiB only
 * inside the region, from who publishes it to one host of each region, and out of a large region over about four links. Who hears from
 * another region gives its neighbours 30 ms to bring it before asking there. All else that a head reaches is asked for: the
 * listed anchors, skips and adapters; whatever `previous` leads back to, `retain` steps and as far as the newest anchor, or the skip from
 * there; and what leads from an older anchor to the next one. The rest goes, so that a run can have any number of versions. What
 * leads on from the version that this host is at stays longer, as far as it is here.
 *
 * Every digest_interval one link, at random, is told which heads are known here (the comparison goes both ways); at once, but
 * at most once a second, where a version is SOUGHT. That is one line a policy, 64 at most; hash buckets are for members (mesh/roster.h).
 *
 * Planning: after every change the board asks the planner (planner/planner.h) what to fetch, build and keep. It passes the answer on
 * as WANT for the swarm, REBUILD for the owner, and PATH for the island when the first object of the chain is complete. What is
 * staged counts as the host's position, so that the next patch can be staged on top of it. An object that failed to stage is
 * avoided for stage_retry.
 *
 * An object that no head refers to any more stays while this host is fetching it, or another host has asked for a piece of it
 * within a minute. So do the patches that lead on from it, within the policy's share.
 *
 * A publisher that says two things: two manifests that contradict each other, or two heads for one place, are both refused
 * (contradict.c), and sent on to all links, since they are the proof. A new link gets what proofs there are.
 *
 * A publisher keeps its own objects as well, for as long as past versions need them and the disk has room (archive.h).
 *
 * The planner also evicts objects, whose manifests stay known. The owner finds its next directory job in gw_board_disk_plan.
 *
 * Bridges (proto/MANIFEST.md) are edges from the base, or from a version of an earlier run, to the version of an anchor. What is
 * here of such a run stays while a bridge from it is reached, so a path may begin there (bridges.c). No host fetches an anchor
 * while a host of its region offers to build it from the base (supply.c). A run may begin with a bridge, and list no anchor at first.
 *
 * START: feed it after new(). Feed MANIFEST with host GW_HOST_SELF for every object in the store, then, as always,
 * what the VERIFY actions ask for; the heads found in the persisted slot come back as VERIFY_HEAD of GW_HOST_SELF. With more
 * objects than GW_BOARD_LOOSE_MAX wait for those heads, and feed what is missing first.
 *
 * A policy whose head has expired for longer than freshness_floor gives its place to a new one, with all its objects, unless this
 * host names it in `follows` or holds a version of it. Its counters are not missed: a host without any refuses such heads.
 *
 * Limits: 64 policies with one run each at a time; 4096 manifests (of 32 KiB: 128 MiB at most; usual are 600 bytes) of which
 * 256 not yet reached from a head; of each policy its share of them, at most 1024 steps; 1024 links; 256 verifications under
 * way; 2048 ids remembered as refused; 64 manifests asked for at a time; 128 KiB of answers to one request.
 */
#ifndef GW_BOARD_BOARD_H
#define GW_BOARD_BOARD_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "base/err.h"
#include "planner/disk.h"
#include "trust/manifest.h"
#include "wire/step.h"

enum {
	GW_BOARD_POLICIES_MAX = 64,
	GW_BOARD_MANIFESTS_MAX = 4096,
	GW_BOARD_STEPS_MAX = 1024, /* of one policy, and no more than its share of all */
	GW_BOARD_LOOSE_MAX = 256,
	GW_BOARD_LINKS_MAX = 1024,
	GW_BOARD_VERIFY_MAX = 256,
	GW_BOARD_REFUSED_MAX = 2048,
	GW_BOARD_ASKS_MAX = 64,
	GW_BOARD_SLOT_MAX = 60 * 1024, /* bytes that PERSIST may carry */
	GW_FOLLOWS_MAX = 500,	       /* characters of such a list */
};

struct gw_board;

/* Zero in a field takes the value named. */
struct gw_board_config {
	uint64_t seed;
	struct gw_bytes persisted;   /* the slot "board" as stored; empty on a fresh host. Copied. */
	uint64_t freshness_floor_ns; /* 24 h: how long expired a head may be for a host without counters */
	uint64_t digest_interval_ns; /* 10 s */
	uint64_t ask_timeout_ns;     /* 2 s: then another link is asked for a manifest */
	uint64_t stage_retry_ns;     /* 60 s */
	const char *follows;	     /* the policies whose versions this host fetches for itself, with commas; NULL or none: all. Copied. */
	const char *serves;	     /* the policy of this host's engines, and of BASE and DISK; may be NULL. Copied. */
	uint64_t self;		     /* the first 8 bytes of this host's identity */
	int expects_held;	     /* this host has no way before SERVED or HELD: what it has may need no anchor */
	uint32_t retain;	     /* 320: steps behind the newest that are kept in any case */
	const char *publishes;	     /* the policies that this host publishes, with commas; may be NULL. Not copied. */
	int (*is_pinned)(void *ctx, const struct gw_digest *object); /* whether the owner is reading it; may be NULL */
	int (*is_preserved)(void *ctx, const struct gw_digest *object); /* whether a kept version needs it; may be NULL */
	void *ctx;
};

/* The number is GW_VERSION_NONE for no version at all. */
struct gw_run_version {
	uint8_t run[GW_RUN_BYTES];
	uint64_t number;
};

static inline struct gw_run_version gw_run_version_of(const uint8_t run[GW_RUN_BYTES], uint64_t number)
{
	struct gw_run_version version = {.number = number};

	memcpy(version.run, run, GW_RUN_BYTES);
	return version;
}

static inline int gw_run_version_is(struct gw_run_version version, const uint8_t run[GW_RUN_BYTES], uint64_t number)
{
	return version.number == number && !memcmp(version.run, run, GW_RUN_BYTES);
}

/* The objects of a stream (proto/STREAM.md), in the order in which they apply. */
struct gw_board_stream {
	struct gw_digest objects[GW_PLANNER_JOB_OBJECTS_MAX];
	size_t count;
};

/* The data of the event DISK, and the answer to it. planner/disk.h explains the fields. */
struct gw_board_disk {
	struct gw_disk_state state;
	struct gw_run_version directory, base, reload;
	struct gw_digest anchor; /* that the island wants unpacked, or zero */
	struct gw_board_stream stream;	      /* the open one, which has no objects if there is none */
	struct gw_run_version stream_version; /* at its end */
};

struct gw_board_disk_plan {
	struct gw_disk_plan plan;
	struct gw_digest anchor, backlog[GW_PLANNER_JOB_OBJECTS_MAX];
	size_t backlog_count; /* Only the complete patches at its start are listed. */
	uint64_t model_bytes, allowance_bytes;
	int uses_base;
	struct gw_board_stream offer;
	int offers_stream, is_stream_stranded;
};

/* GW_EMALFORMED with a message where the persisted slot is damaged: counters must not be lost silently. */
int gw_board_new(struct gw_board **out, const struct gw_board_config *cfg, struct gw_diag *why);
void gw_board_free(struct gw_board *b);

/* Takes START, TIMER, MSG (piece_get too), LINK_UP, LINK_DOWN, MEMBER_UP, MEMBER_DOWN, MEMBER_FORGOTTEN,
 * HEAD, MANIFEST, REFUSED, OBJECT_OPEN,
 * PIECE_OK, OBJECT_WHOLE, SERVED, HELD, STAGED, STAGE_FAILED, BASE, DISK, SOUGHT, KEEP, TRIM, COLLECT, NOWHERE, REBUILT; ignores the rest.
 * GW_ENOMEM: the actions must be dropped and the process should restart. */
int gw_board_step(struct gw_board *b, const struct gw_event *ev, struct gw_actions *out);

struct gw_board_policy {
	const char *policy;
	const uint8_t *run;	    /* 16 bytes */
	const struct gw_head *head; /* NULL while none is known */
	int stale;		    /* the head is expired, or there is none */
	uint64_t served;	    /* versions, or GW_VERSION_NONE */
	uint64_t fetched;	    /* the newest version for which a whole path is here */
	uint32_t steps;		    /* left on the path; 0 when there is none or nothing to do */
	uint64_t path_bytes;	    /* still to be fetched for it when it was chosen */
	int no_path;		    /* the newest cannot be reached with the manifests known */
	int lost;		    /* nothing leads on from what this host is at: the way begins at an anchor, perhaps older */
	int goes_back_to_base;	    /* The same, but it begins at the base, because no anchor fits. */
	uint64_t build_ns;	    /* While the host waits for an anchor to be built in its region: how long that may take. */
	const struct gw_digest *front; /* the first incomplete object of the chain, or zero */
	uint64_t contradicted;	    /* the newest version for which two contents are signed, or GW_VERSION_NONE */
	int followed;		    /* by a host of this region, this one included, within the last hour */
};

const struct gw_board_disk_plan *gw_board_disk_plan(const struct gw_board *b);
/* The size of the tensors of that policy's model, or 0 while it is unknown. */
uint64_t gw_board_model_bytes(const struct gw_board *b, const char *policy);
size_t gw_board_policy_count(const struct gw_board *b);
/* The i-th in order of first mention. Pointers hold until the next step. */
void gw_board_policy(const struct gw_board *b, size_t i, uint64_t wall_ns, struct gw_board_policy *out);
/* Of that policy; NULL while there is none, or two were signed for its place. */
const struct gw_head *gw_board_head(const struct gw_board *b, const char *policy);

/* NULL where it is not known; *raw (may be NULL) its signed bytes. Both hold until the next step. */
const struct gw_manifest *gw_board_manifest(const struct gw_board *b, const struct gw_digest *id, struct gw_bytes *raw);
/* The run of the version that a patch starts from. That is its own run, unless it is a bridge. NULL for a bridge whose source
 * is unknown or does not fit it. Holds until the next step. */
const uint8_t *gw_board_from_run(const struct gw_board *b, const struct gw_manifest *m);
/* Whether the policy's head lists no anchor yet, and the object may be needed to derive one. */
int gw_board_leads_to_first_anchor(const struct gw_board *b, const struct gw_manifest *m);
/* Whether this host needs the object itself, to reach the newest version. */
int gw_board_is_on_way(const struct gw_board *b, const struct gw_digest *id);
/* Whether this host has a version of the current run, and needs the object next. That is never so while an engine starts
 * from a stream, whose objects cannot be exchanged for others. */
int gw_board_is_front_of_catch_up(const struct gw_board *b, const struct gw_manifest *m);
/* The index of the policy whose next version is waiting for pieces of this object, or SIZE_MAX. */
size_t gw_board_policy_advanced_by(const struct gw_board *b, const struct gw_digest *id);
/* The first object on the path to that policy's newest version, even if it is incomplete; or NULL. */
const struct gw_manifest *gw_board_next_step(const struct gw_board *b, const char *policy);
/* The manifest of that run that ends in this version: a transition rather than a skip or an anchor. */
const struct gw_manifest *gw_board_version(const struct gw_board *b, const uint8_t run[16], uint64_t version);
/* Of a policy are kept: as much of the shelf as of every other, its anchors and skips aside. */
uint32_t gw_board_steps_max(const struct gw_board *b);
/* Walks all manifests: *at starts at 0, NULL ends. */
const struct gw_manifest *gw_board_next(const struct gw_board *b, size_t *at, struct gw_bytes *raw);

/* Whether a head of the persisted slot is still being verified. */
int gw_board_is_starting(const struct gw_board *b);
/* Whether a manifest that a head leads to is still being asked for or verified. */
int gw_board_awaits_manifests(const struct gw_board *b);
/* The i-th manifest that a head leads to and that is not here, then of each policy the next on the way back to this host's
 * version; NULL beyond the last. Holds until the next step. */
const struct gw_digest *gw_board_missing(const struct gw_board *b, size_t i);

/* An object that takes room in this host's store. */
struct gw_board_stored {
	const struct gw_manifest *manifest;
	int whole, needed; /* needed: on this host's way, kept for newcomers, or part of a kept version */
	int is_readable;   /* It is complete as far as is known, and is not contradicted. */
};
/* Walks them: *at starts at 0; 0 ends. */
int gw_board_stored(const struct gw_board *b, size_t *at, struct gw_board_stored *out);

/* Since new(); monotonic. */
struct gw_board_counts {
	uint64_t heads_rolled_back, heads_refused;
	uint64_t manifests_accepted, manifests_unasked;
};
void gw_board_counts(const struct gw_board *b, struct gw_board_counts *out);

#endif
