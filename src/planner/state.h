/* What the files of the planner share. */
#ifndef GW_PLANNER_STATE_H
#define GW_PLANNER_STATE_H

#include "planner/disk.h"

/* An object that nobody sends costs more than any chain of others. */
#define UNAVAILABLE_COST (1ull << 56)
/* A patch that does not fit the disk costs more than any chain that does, and such an anchor more than those patches.
 */
#define OVERSIZE_COST (1ull << 44)
#define OVERSIZE_ANCHOR_COST (1ull << 55)

struct planner {
	const struct gw_planner_facts *facts;
	struct gw_planner_plan *plan;
	struct graph *graph;
	struct gw_planner_chain scratch;	      /* It has room for all objects, like the plan's chains. */
	int is_far_behind;			      /* The chain exceeds the window. */
	int stream_lacks_files, stream_lacks_patches; /* The chain begins with a stream, which is in that state. */
};

/* Where the chains of a search may begin, and what they may use. */
struct search {
	struct gw_planner_version start;
	enum {
		NO_ANCHOR,
		NEWER_ANCHOR, /* one that is later than `start`, and not retired */
		ANY_ANCHOR,   /* also a retired one, if it is stored */
		ONE_ANCHOR,
	} anchors;
	size_t anchor; /* for ONE_ANCHOR */
	int only_complete;
	enum { FOR_OTHERS, FOR_ENGINES, FOR_DIRECTORY } purpose; /* It says what has to fit the disk. */
};

/* The version has the run 0 if the search has reached no version of the current run. */
struct destination {
	struct gw_planner_version version;
	uint64_t cost;
};

static inline const struct gw_planner_object *object_at(const struct planner *p, size_t index)
{
	return &p->facts->objects[index];
}

static inline int is_complete(const struct planner *p, size_t index)
{
	return object_at(p, index)->copy == GW_PLANNER_COMPLETE;
}

static inline uint64_t missing_bytes(const struct planner *p, size_t index)
{
	return object_at(p, index)->bytes - object_at(p, index)->stored_bytes;
}

static inline int is_current(struct gw_planner_version version)
{
	return version.run == GW_PLANNER_CURRENT_RUN;
}

static inline int reaches(struct destination destination, uint64_t number)
{
	return is_current(destination.version) && destination.version.number >= number;
}

/* The order of earlier runs is not known. */
static inline int is_later(struct gw_planner_version a, struct gw_planner_version b)
{
	return is_current(a) && (!is_current(b) || a.number > b.number);
}

static inline int has_own_directory(const struct gw_planner_disk *disk)
{
	return disk->directory.run && !disk->state.current_is_base;
}

static inline int must_link_base(const struct gw_planner_disk *disk)
{
	return disk->base.run && gw_planner_uses_base(disk) && !disk->state.is_checking_base &&
	       !disk->state.has_linked_base;
}

/* A stored object also has a piece table and a few small files. */
static inline uint64_t footprint(uint64_t bytes)
{
	return bytes + bytes / 1024 + (20 << 10);
}

/* sizes.c. The capacity is the room beside the current directory, and is negative on a disk that is overfull. */
int64_t gw_planner_capacity(const struct gw_planner_disk *disk);
/* What a job writes when it applies so many patches of that total size to the directory. */
uint64_t gw_planner_update_bytes(const struct gw_planner_disk *disk, int is_in_place, size_t count, uint64_t bytes);
/* A larger backlog is applied without waiting for serve.disk_every. */
uint64_t gw_planner_backlog_limit(const struct gw_planner_disk *disk);
/* By how much the allowance is too small to make use of this object, even if everything else gives way. */
uint64_t gw_planner_shortfall(const struct gw_planner_disk *disk, const struct gw_planner_object *o, int for_directory);
/* Whether this is an anchor whose room to be unpacked has gone since its fetch began. An engine can still stream it. */
int gw_planner_is_only_streamed(const struct gw_planner_disk *disk, const struct gw_planner_object *o);

/* graph.c. The last four functions describe the latest search, which leaves out the objects that will be built. */
struct graph *gw_planner_graph_new(const struct gw_planner_facts *facts);
void gw_planner_graph_free(struct graph *graph);
void gw_planner_search(struct planner *p, struct search search);
struct destination gw_planner_farthest(const struct planner *p);
uint64_t gw_planner_cost(const struct planner *p, struct gw_planner_version to);
/* Whether a chain of the search may continue, or begin, with this object. */
int gw_planner_may_take(const struct planner *p, size_t index);
/* Appends the cheapest chain to that version, or nothing if there is none. */
void gw_planner_trace(const struct planner *p, struct gw_planner_version to, struct gw_planner_chain *chain);

/* build.c */
int gw_planner_may_rebuild(const struct gw_planner_facts *facts);
void gw_planner_choose_builds(struct planner *p);

/* stream.c. The first may replace the plan's chain, and the second needs that and the backlog. */
void gw_planner_keep_to_stream(struct planner *p);
void gw_planner_offer_stream(struct planner *p);

/* chain.c */
void gw_planner_choose_chain(struct planner *p);

/* backlog.c */
void gw_planner_choose_backlog(struct planner *p);

/* keep.c */
void gw_planner_choose_kept(struct planner *p);

/* evict.c. The spare objects may take `room_bytes` at most. */
int gw_planner_evict_spares(const struct gw_planner_host *host, struct gw_planner_use *uses, int64_t room_bytes);

#endif
