/* The members that a start begins with. */
#include "base/num.h"
#include "mesh/inner.h"
#include "trust/role.h"

#define KEEP_EACH (GW_MESH_SECOND / 100)
#define KEEP_MOST (30 * GW_MESH_SECOND)

/* A host that is alone looks for all others at its next start, except for those that only served and have left. They
 * would soon be reported as dead. */
static enum gw_member_state kind_of(const struct gw_roster_entry *e, int is_alone)
{
	const int has_retired = e->state == GW_MEMBER_LEFT && (e->record->roles & GW_ROLE_ISLAND) &&
				!(e->record->roles & (GW_ROLE_SEED | GW_ROLE_JOIN));

	return gw_roster_is_in(e) || (is_alone && !has_retired) ? GW_MEMBER_ALIVE : e->state;
}

static size_t list(const struct gw_roster *r, enum gw_member_state kind, int is_alone, struct gw_member_record **v,
		   size_t max)
{
	size_t n = 0;

	for (gw_host h = 1; h < r->n && n < max; h++)
		if (gw_roster_at(r, h) && kind_of(gw_roster_at(r, h), is_alone) == kind)
			v[n++] = gw_roster_at(r, h)->record;
	return n;
}

struct gw_mesh_kinds gw_mesh_known(const struct gw_mesh *m, struct gw_member_record **v, size_t max)
{
	const int is_alone = !list(&m->roster, GW_MEMBER_ALIVE, 0, v, max);
	struct gw_mesh_kinds k;

	k.in = list(&m->roster, GW_MEMBER_ALIVE, is_alone, v, max);
	k.dead = list(&m->roster, GW_MEMBER_DEAD, is_alone, v + k.in, max - k.in);
	k.left = list(&m->roster, GW_MEMBER_LEFT, is_alone, v + k.in + k.dead, max - k.in - k.dead);
	return k;
}

uint64_t gw_mesh_keep_at(uint64_t kept_ns, size_t n)
{
	return kept_ns + gw_min_u64(n * KEEP_EACH, KEEP_MOST);
}
