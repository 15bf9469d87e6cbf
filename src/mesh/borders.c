/* Which links across a border bring news: mesh.h, "Borders". */
#include "base/num.h"
#include "mesh/inner.h"

enum {
	SHELTER = 2,	 /* neighbours in the region */
	UNREACHED = 3,	 /* dials into it that fail in a row: those neighbours may be cut off with this host */
};

/* An idle link is pinged up to two ticks after GW_MESH_QUIET. */
#define SHELTER_LASTS (HEARD_LATELY + GW_MESH_TICK)
/* Longer than it takes to notice that the shelter is gone, and to say so. */
#define MARK_EVERY (SHELTER_LASTS + 2 * GW_MESH_TICK)

int gw_mesh_is_sheltered(const struct gw_mesh *m, uint64_t now)
{
	unsigned heard = 0;

	for (size_t i = 0; i < m->link_end && heard < SHELTER; i++) {
		const struct gw_mesh_link *l = &m->links[i];

		heard += gw_mesh_link_standing(l) && now < l->spoke_ns + SHELTER_LASTS &&
			 gw_roster_at(&m->roster, l->host)->region == 0;
	}
	return heard == SHELTER && m->near_fails < UNREACHED;
}

/* Beyond a border, and none of the few from whom a sheltered host takes news all the same.
 * The lot is the low half of the rendezvous weight, of which picking has favoured only the high one. It stays the same, so
 * few links change sides while a region grows or shrinks. */
static int is_redundant(const struct gw_mesh *m, const struct gw_roster_entry *e)
{
	uint64_t hosts = gw_min_u64(m->roster.regions[0].gateways, m->roster.regions[e->region].gateways);

	return e->region != 0 && m->roster.in > GW_MESH_MANY && gw_roster_is_in(e) &&
	       (e->score & 0xffff) * hosts >> 16 >= GW_MESH_ENVOYS;
}

int gw_mesh_can_spare(const struct gw_mesh *m, gw_host host, uint64_t now)
{
	return is_redundant(m, gw_roster_at(&m->roster, host)) && gw_mesh_is_sheltered(m, now);
}

void gw_mesh_spare(struct gw_mesh *m, struct gw_mesh_link *l, int spare, uint64_t now, struct gw_actions *out)
{
	if (l->spare && !spare) { /* it has heard nothing for some seconds before it noticed */
		l->sent_seq = gw_min_u64(l->sent_seq, m->marks[0]);
		l->next_seq = 0;
		gw_mesh_flush_soon(m, now, out);
	}
	l->spare = (uint8_t)spare;
}

void gw_mesh_borders_tick(struct gw_mesh *m, uint64_t now)
{
	int sheltered = m->roster.in > GW_MESH_MANY && gw_mesh_is_sheltered(m, now);

	if (now >= m->mark_ns) {
		m->mark_ns = now + MARK_EVERY;
		m->marks[0] = m->marks[1];
		m->marks[1] = m->roster.news_seq;
	}
	for (size_t i = 0; i < m->link_end; i++) {
		struct gw_mesh_link *l = &m->links[i];
		int spared = sheltered && gw_mesh_link_standing(l) && is_redundant(m, gw_roster_at(&m->roster, l->host));

		m->neighbours_dirty |= spared != l->spared;
		l->spared = (uint8_t)spared;
	}
}
