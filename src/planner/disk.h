/*
 * The planner's second half divides a host's disk among the plans of all its policies. It decides what is fetched, what
 * is evicted, and the next job on the checkpoint directories (proto/STORE.md, "The disk").
 *
 * Invariants on a host that only serves, which tests/unit/layers/planner checks on random inputs:
 *
 * 7. If the plan writes anything, its peak fits the allowance: all that stays, all that is fetched or built, and the
 *    job's files.
 * 8. No pinned object is evicted. No directory is removed or changed while an engine is loading.
 * 9. What the engines need next is stored, fetched or written, or else the plan says what it is waiting for.
 */
#ifndef GW_PLANNER_DISK_H
#define GW_PLANNER_DISK_H

#include "planner/planner.h"

enum { GW_PLANNER_JOB_OBJECTS_MAX = 320 };

enum gw_directory_job {
	GW_DIRECTORY_NO_JOB,
	GW_DIRECTORY_LINK,   /* Point CURRENT at the base. */
	GW_DIRECTORY_UNLINK, /* Remove the link to a base that is gone. */
	GW_DIRECTORY_UNPACK, /* Write an anchor's directory beside the current one. */
	GW_DIRECTORY_COPY,   /* Write a new directory from the current one and patches. */
	GW_DIRECTORY_FINISH, /* Complete an update in place that an earlier daemon has begun. */
	/* Only the remaining jobs remove or change an intact directory, which would disturb a loading engine. */
	GW_DIRECTORY_REMOVE_OLD, /* Remove all but the current directory. */
	GW_DIRECTORY_REMOVE_ALL,
	GW_DIRECTORY_REPLACE, /* Remove all directories, and then unpack an anchor. */
	GW_DIRECTORY_UPDATE_IN_PLACE,
};

/* What the daemon measures and knows. All of it is zero until the first measurement. */
struct gw_disk_state {
	uint64_t allowance_bytes;
	uint64_t current_bytes, old_bytes; /* of the checkpoint directories, before the running job began */
	uint64_t other_bytes;		   /* of all files that are neither objects nor checkpoints */
	uint64_t job_bytes;		   /* that were planned for the running job */
	uint64_t failed_ns;		   /* when the last job failed, or 0 if it has succeeded */
	uint64_t update_every;		   /* serve.disk_every */
	enum gw_directory_job running_job;
	unsigned only_serves : 1; /* A publisher or a relay is never refused what it needs. */
	unsigned current_is_base : 1, is_unfinished : 1;
	unsigned has_old : 1, is_old_unused : 1; /* It is unused if an engine has been verified since the last job. */
	unsigned is_engine_loading : 1;
	unsigned is_checking_base : 1, has_linked_base : 1; /* A base is linked once, even if CURRENT moves on. */
	unsigned has_engine : 1;       /* The position is that of an attached engine, or such an engine has none. */
	unsigned streams : 1;	       /* Engines start from streams, so an anchor need not be unpacked for them. */
	unsigned has_stream_files : 1; /* The open stream has its directory, so its engine can start. */
	unsigned is_start_awaited : 1; /* An engine is waiting to start. */
	unsigned may_go_back : 1;      /* The anchor to unpack may replace a newer directory. */
};

struct gw_planner_disk {
	struct gw_disk_state state;
	uint64_t model_bytes;
	struct gw_planner_version directory, base;
	struct gw_planner_version reload; /* An engine is waiting for a directory of this version or a later one. */
	struct gw_planner_version stream; /* An engine is starting from a stream of this version. */
	int goes_back; /* The engines have passed the version of their hold, and need exactly that as `reload`. */
};

struct gw_planner_host {
	const struct gw_planner_disk *disk;
	const struct gw_planner_object *objects; /* Those of the served policy come first, so its indexes hold here. */
	size_t count;
	const struct gw_planner_plan *served; /* It is all zeros if that policy has no plan. */
	size_t build;			      /* the object that some policy's plan would build now */
	uint64_t now_ns, store_limit_bytes;   /* The limit is limits.disk. */
	unsigned is_serving : 1, is_building : 1;
	unsigned trims : 1;   /* It is time to bring the spare objects back within their limits. */
	unsigned is_full : 1; /* A write has just failed for lack of space. */
};

enum gw_disk_wait {
	GW_DISK_NO_WAIT,
	GW_DISK_WAITS_FOR_JOB, /* or for pinned objects to be released, or for the end of a backoff */
	GW_DISK_WAITS_FOR_ENGINE,
	GW_DISK_LACKS_PATCHES, /* Nothing that fits and is available brings the directory forward. */
	GW_DISK_LACKS_ROOM_TO_RELOAD,
	GW_DISK_LACKS_ROOM_TO_FETCH,
};

struct gw_disk_plan {
	enum gw_directory_job job;
	uint64_t job_bytes; /* the most that it adds to the disk */
	size_t anchor;	    /* The job unpacks this object, or else it may be unpacked while it arrives. */
	int may_go_back;    /* That anchor may replace a newer directory. */
	size_t patch_count; /* The job applies so many of the backlog's first objects. */
	enum { GW_DISK_BUILDS_LATER, GW_DISK_BUILDS_NOW, GW_DISK_CANNOT_BUILD } building;
	enum gw_disk_wait wait;
	uint64_t needed_bytes; /* the allowance that would end a lack of room */
};

/* `uses` comes from the policies' plans, and gets the final urgencies and evictions. Returns GW_ENOMEM or 0. */
int gw_planner_plan_disk(const struct gw_planner_host *host, struct gw_planner_use *uses, struct gw_disk_plan *plan);

/* Whether the host starts its engines from its base, and needs no directory of its own. */
int gw_planner_uses_base(const struct gw_planner_disk *disk);
/* The allowance with which a host begins to fetch. */
uint64_t gw_planner_least_bytes(uint64_t model_bytes, int uses_base);
/* A host with a small disk keeps and builds nothing for other hosts. */
int gw_planner_is_small(const struct gw_planner_disk *disk);
/* The base's version if no anchor fits, and otherwise no version. */
struct gw_planner_version gw_planner_fallback(const struct gw_planner_disk *disk);
/* Whether a publisher may begin to derive an anchor, or a bridge to one, of about that size. */
int gw_planner_may_derive(uint64_t free_bytes, uint64_t anchor_bytes);
/* Whether a publisher may keep a chain that begins with an anchor or an adapter of that size. `room_bytes` is what
 * would be left to it: the free space, and the objects that are not kept. */
int gw_planner_may_preserve(uint64_t room_bytes, uint64_t first_bytes);

#endif
