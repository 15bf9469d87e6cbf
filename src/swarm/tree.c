/*
 * By which regions a stripe travels: a tree from a publisher's region over all others, another one for each stripe, which
 * all hosts compute alike from the regions that have members, their names and costs. All objects travel by the same trees,
 * so that owners find the links of the last version still there.
 *
 * The publisher's region gives each stripe to one other, that one to FIRST_BRANCHES, every other to at most BRANCHES: so
 * thirty regions are three borders deep, with no place left over, and none has many copies of a piece to send. Who is near to
 * the root comes first; of equals, who passes on the least in the trees of the stripes before: so each region passes on as
 * much as it takes in (SplitStream: Castro and others, SOSP 2003), and none of them holds up all others. A star would ask the
 * publisher's border for as many copies as there are regions, a chain would take a round trip for each of them.
 */
#include "swarm/inner.h"

enum { FIRST_BRANCHES = 7, BRANCHES = 3, SILENCES = 3 };

struct place {
	uint32_t region, cost; /* from the root */
	uint16_t passes_on;    /* in this tree and those before */
	uint16_t parent;       /* place in the line */
	uint8_t room, borders; /* branches left */
};

static int comes_first(const struct place *a, const struct place *b)
{
	return a->cost != b->cost ? a->cost < b->cost : a->passes_on < b->passes_on;
}

/* Each region of the line goes below the nearest that has a branch left, of equals below the first. */
static void put_below(const struct gw_swarm *s, struct place *line, size_t i)
{
	uint32_t best = UINT32_MAX;
	size_t at = 0, k;

	for (k = 0; k < i; k++) {
		uint32_t cost;

		if (!line[k].room)
			continue;
		cost = gw_swarm_agreed_cost(s, line[i].region, line[k].region);
		if (cost >= best)
			continue;
		best = cost;
		at = k;
	}
	line[at].room--;
	line[at].passes_on++;
	line[i].parent = (uint16_t)at;
	line[i].borders = (uint8_t)(line[at].borders + 1);
}

/* line[0] is the root; the others are in the order of the tree before. */
static void plant_one(const struct gw_swarm *s, struct place *line, size_t n, struct tree *t, uint8_t root)
{
	size_t i, k;

	for (i = 1; i < n; i++) {
		struct place p = line[i];

		for (k = i; k > 1 && comes_first(&p, &line[k - 1]); k--)
			line[k] = line[k - 1];
		line[k] = p;
		line[k].room = BRANCHES;
	}
	line[0].room = 1;
	line[1].room = FIRST_BRANCHES;
	for (i = 1; i < n; i++) {
		put_below(s, line, i);
		if (line[i].region != 0)
			continue;
		t->parents[root] = (uint16_t)line[line[i].parent].region;
		t->depth = line[i].borders > t->depth ? line[i].borders : t->depth;
	}
}

static void plant(struct gw_swarm *s, uint32_t region, uint8_t root)
{
	struct place line[GW_SWARM_REGIONS_MAX + 1] = {{.region = region}};
	size_t n = 1;
	uint32_t i;

	for (i = 0; i < s->named; i++) {
		uint32_t r = s->by_name[i];

		if (r != region && (r == 0 || s->regions[r].n))
			line[n++] = (struct place){.region = r, .cost = gw_swarm_agreed_cost(s, region, r)};
	}
	for (i = 0; i < GW_SWARM_STRIPES; i++)
		plant_one(s, line, n, &s->trees[i], root);
}

void gw_swarm_trees_plant(struct gw_swarm *s)
{
	uint32_t roots[ROOTS_MAX], n = 0, i;

	if (s->trees_view == s->regions_view)
		return;
	s->trees_view = s->regions_view;
	memset(s->trees, 0, sizeof s->trees);
	for (i = 1; i < s->region_count && n <= ROOTS_MAX; i++) {
		if (!s->regions[i].publishes)
			continue;
		if (n < ROOTS_MAX)
			roots[n] = i;
		n++;
	}
	s->roots = (uint8_t)(n > ROOTS_MAX ? 0 : n); /* of too many none is worth looking at first */
	for (i = 0; i < s->roots; i++)
		plant(s, roots[i], (uint8_t)i);
}

/* Each region leaves it to those before it to notice first that nothing comes. */
int gw_swarm_tree_is_late(const struct gw_swarm *s, const struct object *o, uint32_t stripe)
{
	return s->now >= gw_max_u64(gw_swarm_stripe_heard(s, o, stripe), o->claimed_ns) +
				 SILENCES * s->cfg.silence_ns * gw_max_u64(s->trees[stripe].depth, 1);
}

uint64_t gw_swarm_stripes_late(const struct gw_swarm *s, const struct object *o)
{
	uint64_t mask = 0;
	uint32_t i;

	for (i = 0; i < GW_SWARM_STRIPES; i++)
		if (gw_swarm_tree_is_late(s, o, i))
			mask |= 1ull << i;
	return mask;
}

int gw_swarm_tree_has(const struct gw_swarm *s, uint32_t stripe, uint32_t region)
{
	uint8_t k;

	for (k = 0; k < s->roots; k++)
		if (s->trees[stripe].parents[k] == region)
			return 1;
	return 0;
}
