/*
 * The planner: a pure function from what a host knows, stores and serves of one policy to what it should fetch, build
 * and keep. planner/disk.h then fits the plans of all policies to the disk. proto/STORE.md has the rules for users.
 *
 * Versions are the nodes of a graph, and objects are its edges. The host's *chain* is the series of objects that brings
 * its engines to the newest version for the fewest bytes. The first object of it that is incomplete is the *front*.
 *
 * Invariants, which tests/unit/layers/planner checks on random inputs:
 *
 * 1. The chain is connected and has only usable objects. It begins at the engines' position, at an anchor, or at the
 *    fallback. It is the cheapest to the newest version that can be reached, unless invariant 4 forbids that.
 * 2. A patch is more urgent than every later patch of the chain. The front is fetched, and at most GW_PLANNER_WINDOW
 *    objects of the chain are fetched at once, so a peer that ignores urgency cannot starve it either. Only the
 *    sources of an anchor that a host is waiting for are exempt: the bridge from the base always, and any other one if
 *    the front is unavailable.
 * 3. Whatever is fetched for other hosts is less urgent than the chain. It waits while the chain exceeds the window and
 *    can advance, unless it is the source of an anchor that a host is waiting for.
 * 4. A front that has begun to arrive is abandoned for a larger one at most once before a front is complete. So a host
 *    advances on any link, however quickly new anchors and cumulative patches appear.
 * 5. The engines go back to an older version only if no usable objects that anybody sends lead from their position to
 *    the newest version. If manifests are missing, or only the senders of the current run's objects, these first get
 *    GW_PLANNER_PATIENCE_NS to appear.
 * 6. An object is built only from complete objects, and is not fetched meanwhile. Nothing that is needed is deleted.
 *
 * Invariants 7 to 9 are in disk.h. This one is checked by examples:
 *
 * 10. While an engine starts from a stream, the chain begins with the stream's objects, whatever else appears, or else
 *    the plan says that the stream is stranded. Its anchor's files come first, then its patches, and then the anchor's
 *    tensors, which the engine loads as they arrive.
 */
#ifndef GW_PLANNER_PLANNER_H
#define GW_PLANNER_PLANNER_H

#include <stddef.h>
#include <stdint.h>

enum { GW_PLANNER_WINDOW = 8 };
#define GW_PLANNER_PATIENCE_NS 60000000000ull
#define GW_PLANNER_NO_OBJECT SIZE_MAX
#define GW_PLANNER_CURRENT_RUN UINT32_MAX

/* The run is GW_PLANNER_CURRENT_RUN, any other number for an earlier run, or 0 for no version at all. */
struct gw_planner_version {
	uint32_t run;
	uint64_t number;
};

/* A cumulative patch is a GW_PLANNER_PATCH. */
enum gw_planner_kind { GW_PLANNER_PATCH, GW_PLANNER_ANCHOR, GW_PLANNER_BRIDGE, GW_PLANNER_ADAPTER };
/* An unexamined object was found in the store, which has yet to say how much of it is there. */
enum gw_planner_copy { GW_PLANNER_ABSENT, GW_PLANNER_UNEXAMINED, GW_PLANNER_PARTIAL, GW_PLANNER_COMPLETE };
enum gw_planner_attempt { GW_PLANNER_NOT_TRIED, GW_PLANNER_BUILDING, GW_PLANNER_BUILT, GW_PLANNER_BUILD_FAILED };

struct gw_planner_object {
	enum gw_planner_kind kind;
	struct gw_planner_version from, to; /* An anchor is from no version. */
	uint64_t bytes, stored_bytes;	    /* at most 2^42 */
	uint64_t created_ns;
	enum gw_planner_copy copy;
	enum gw_planner_attempt build;
	unsigned is_usable : 1;	     /* It is not contradicted, and has not just failed to apply. */
	unsigned is_retired : 1;     /* The head refers to it only through a bridge. */
	unsigned is_listed : 1;	     /* The head names it as an anchor, a bridge, a cumulative patch or an adapter. */
	unsigned is_unavailable : 1; /* Nobody has sent any of it for a long time. */
	unsigned is_in_demand : 1;   /* This host is fetching it, or another one is fetching it from here. */
	unsigned was_wanted : 1;     /* The previous plan gave it an urgency. */
	unsigned was_front : 1;
	/* These describe a stored object: */
	unsigned is_pinned : 1;	       /* The daemon has it open, or has published it and may have the only copy. */
	unsigned is_announced : 1;     /* The island was last told to stage it. */
	unsigned is_being_sent : 1;    /* Another host has fetched a part of it within a minute. */
	unsigned is_preserved : 1;     /* A user keeps a version that needs it. It is also pinned. */
	unsigned is_published : 1;     /* This host has published it, and keeps past versions while it has room. */
	unsigned is_archived : 1;      /* It is stored only for those: no head refers to it any more. */
	unsigned is_superseded : 1;    /* It is such an object or an unlisted anchor, and no past version needs it. */
	unsigned must_be_unpacked : 1; /* The island has asked for this anchor's directory. */
	/* These describe an anchor in this host's region: */
	unsigned is_promised : 1;  /* A host that has the base will build it on request, or a bridge may yet appear. */
	unsigned is_supplied : 1;  /* A host stores it. */
	unsigned is_requested : 1; /* A host is waiting for it. */
	unsigned is_idle : 1;	   /* No host has requested or fetched it for minutes. */
};

/* Building is suspended after its result has differed from the publisher's object. */
enum gw_planner_building { GW_PLANNER_UNDECIDED, GW_PLANNER_NEVER_BUILDS, GW_PLANNER_SUSPENDED, GW_PLANNER_BUILDS };

/* What one plan passes on to the next. It is zero at first. */
struct gw_planner_memory {
	uint64_t give_up_ns; /* when the position will count as a dead end, or 0 if it leads on */
	int has_given_up;
	struct gw_planner_version position; /* to which these two refer */
	int has_abandoned_front;
};

struct gw_planner_chain {
	size_t *objects; /* in the order in which they apply */
	size_t length;
};

struct gw_planner_facts {
	const struct gw_planner_object *objects; /* Everything else refers to an object by its index here. */
	size_t count;
	const struct gw_planner_disk *disk; /* NULL unless this host serves the policy */
	uint64_t now_ns, newest;
	struct gw_planner_memory memory;
	struct gw_planner_version position; /* what the engines hold or have staged */
	struct gw_planner_version fallback; /* the base, if the disk has no room for an anchor */
	struct gw_planner_chain stream;	    /* It leads to disk->stream, but lacks objects that the head has dropped. */
	size_t anchor, cumulative;	    /* the newest anchor, and the cumulative patch from there */
	size_t from_base; /* the bridge from this host's base to that anchor, or the anchor if they are equal */
	enum gw_planner_building building;
	unsigned follows : 1, has_engines : 1, is_serving : 1, is_position_staged : 1, keeps_for_newcomers : 1;
	unsigned is_position_unknown : 1;  /* The host is about to find out, and may need no anchor. */
	unsigned lacks_patches : 1;	   /* Manifests of the current run are still missing. */
	unsigned lacks_bridges : 1;	   /* Those of bridges and earlier runs are. */
	unsigned anchor_continues_run : 1; /* The newest anchor begins a run, and a bridge leads there. */
	unsigned is_supplier : 1;	   /* This host has promised to build anchors for its region. */
	unsigned is_building : 1;	   /* A host builds one object at a time, of all policies. */
};

/* What to do with one object. */
struct gw_planner_use {
	uint64_t urgency;     /* The largest is fetched first, and 0 is not fetched. It rarely changes between plans. */
	unsigned is_own : 1;  /* This host's engines need it. */
	unsigned is_kept : 1; /* Other hosts need it. */
	unsigned is_source : 1;	    /* It is being built, or something will be built from it. */
	unsigned will_be_built : 1; /* It is not fetched because this host or its region will build it. */
	unsigned is_backlog : 1;    /* The checkpoint directory needs it. */
	unsigned has_room : 1;	    /* The disk's plan has counted it, so it is not spare. */
	unsigned is_deleted : 1;
	unsigned bypasses_window : 1; /* It is in the chain, but is fetched early as a source. */
};

enum gw_planner_start { GW_PLANNER_FROM_POSITION, GW_PLANNER_FROM_OLDER_ANCHOR, GW_PLANNER_FROM_FALLBACK };

struct gw_planner_plan {
	struct gw_planner_use *uses; /* one for each object */
	struct gw_planner_chain chain;
	enum gw_planner_start start; /* A chain from the position may also begin with a newer anchor. */
	size_t front;
	uint64_t missing_bytes;		  /* of the chain */
	int falls_short;		  /* No chain to the newest version is known. */
	struct gw_planner_version stored; /* the newest version of the current run that needs no fetching */
	int awaits_anchor;    /* The host cannot go on until it, or its region, has built the newest anchor. */
	size_t build;	      /* the object to build now */
	int builds_from_base; /* Otherwise its first source is an anchor. */
	struct gw_planner_chain sources;
	struct gw_planner_chain backlog; /* It brings the checkpoint directory forward. */
	enum { GW_PLANNER_UPDATE_LATER, GW_PLANNER_UPDATE_DUE, GW_PLANNER_UPDATE_AWAITED } update;
	int is_directory_stranded; /* It is behind, and no backlog can be had. */
	/* A stream could be made of these objects, which begin at the directory or with an anchor. They are the first
	 * ones of `chain` or of `backlog`. */
	struct gw_planner_chain offer;
	int offers_stream, is_stream_stranded;
	struct gw_planner_memory memory;
};

/* Returns GW_ENOMEM or 0. In both cases the plan must be freed. */
int gw_planner_make_plan(const struct gw_planner_facts *facts, struct gw_planner_plan *plan);
void gw_planner_free_plan(struct gw_planner_plan *plan);

#endif
