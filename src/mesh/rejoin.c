/* When a member asks at a join address for the other members' current addresses (proto/TRUST.md, "Rejoining"). */
#include "base/num.h"
#include "mesh/inner.h"

#define ALONE_PAUSE_MAX (5 * GW_MESH_SECOND)
#define APART_PAUSE_MAX (15 * GW_MESH_SECOND)
/* For each member. A whole fleet then stays below what one join socket accepts, and leaves room for new hosts. */
#define ALONE_PAUSE_EACH (GW_MESH_SECOND / 10)
#define APART_PAUSE_EACH (GW_MESH_SECOND / 2)
/* Hosts that are alone do not wait longer than this, however many they are: none of them can work until it is in. */
#define ALONE_PAUSE_LIMIT (60 * GW_MESH_SECOND)

enum { DOUBLINGS_MAX = 16 };

static int is_alone(const struct gw_mesh *m)
{
	gw_host any;

	return !gw_mesh_neighbours(m, &any, 1);
}

int gw_mesh_should_rejoin(const struct gw_mesh *m, const uint8_t *curve)
{
	const struct gw_roster_entry *e = curve ? gw_roster_find_curve(&m->roster, curve) : NULL;

	if (m->leaving)
		return 0;
	/* The address may lead to several hosts in turn, so that a fleet that has just started forms a group around
	 * each. */
	if (m->last_ns < m->young_ns && 2 * m->roster.in <= m->roster.count)
		return 1;
	/* A group of hosts that found each other may still be apart from the rest. Incarnation 0 means that nothing has
	 * been heard of the member since this host started. */
	return is_alone(m) || !e || e->state != GW_MEMBER_ALIVE || !e->incarnation;
}

uint64_t gw_mesh_rejoin_pause(const struct gw_mesh *m, unsigned attempts)
{
	const uint64_t members = gw_roster_count(&m->roster);
	const uint64_t most =
		is_alone(m) ? gw_min_u64(gw_max_u64(ALONE_PAUSE_MAX, members * ALONE_PAUSE_EACH), ALONE_PAUSE_LIMIT)
			    : gw_max_u64(APART_PAUSE_MAX, members * APART_PAUSE_EACH);

	return gw_min_u64(GW_MESH_SECOND << gw_min_u64(attempts, DOUBLINGS_MAX), most);
}
