/* What the files of the planner share. */
#ifndef GW_PLANNER_STATE_H
#define GW_PLANNER_STATE_H

#include "planner/planner.h"

/* An object that nobody sends costs more than any chain of others. */
#define UNAVAILABLE_COST (1ull << 56)

struct planner {
	const struct gw_planner_facts *facts;
	struct gw_planner_plan *plan;
	struct graph *graph;
	struct gw_planner_chain scratch; /* It has room for all objects, like the plan's chains. */
	int is_far_behind;		 /* The chain exceeds the window. */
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

/* graph.c. The last three functions describe the latest search, which leaves out the objects that will be built. */
struct graph *gw_planner_graph_new(const struct gw_planner_facts *facts);
void gw_planner_graph_free(struct graph *graph);
void gw_planner_search(struct planner *p, struct search search);
struct destination gw_planner_farthest(const struct planner *p);
/* Whether a chain of the search may continue, or begin, with this object. */
int gw_planner_may_take(const struct planner *p, size_t index);
/* Appends the cheapest chain to that version, or nothing if there is none. */
void gw_planner_trace(const struct planner *p, struct gw_planner_version to, struct gw_planner_chain *chain);

/* build.c */
int gw_planner_may_rebuild(const struct gw_planner_facts *facts);
void gw_planner_choose_builds(struct planner *p);

/* chain.c */
void gw_planner_choose_chain(struct planner *p);

/* keep.c */
void gw_planner_choose_kept(struct planner *p);

#endif
