/* Who leaves the table: mesh.h, "A full table". */
#include <string.h>

#include "mesh/inner.h"

void gw_mesh_forget(struct gw_mesh *m, struct gw_roster_entry *e, struct gw_actions *out)
{
	gw_actions_add(out, GW_ACT_MEMBER)->event = (struct gw_event){.kind = GW_EV_MEMBER_FORGOTTEN, .host = e->host};
	gw_mesh_clones_forget(m, e->host);
	gw_roster_forget(&m->roster, e);
}

int gw_mesh_is_full(const struct gw_mesh *m)
{
	return gw_roster_count(&m->roster) >= GW_MEMBERS_MAX;
}

/* When this host saw it go; 0 where that is long ago, or it was gone when this one first heard of it. */
static uint64_t went_ns(const struct gw_roster_entry *e, uint64_t now)
{
	uint64_t ns = gw_roster_notes(e)->gone_ns;

	return now < ns + GW_MESH_LONG_GONE ? ns : 0;
}

static int is_older(const struct gw_member_record *r, uint64_t stamp_ns, const uint8_t identity[GW_IDENTITY_BYTES])
{
	return r->stamp_ns != stamp_ns ? r->stamp_ns < stamp_ns : memcmp(r->identity, identity, GW_IDENTITY_BYTES) < 0;
}

/* `reached`: by region, whether any of its hosts is in. */
static int goes_before(const struct gw_roster_entry *a, const struct gw_roster_entry *b, const uint8_t *reached, uint64_t now)
{
	if (reached[a->region] != reached[b->region])
		return reached[a->region];
	if (went_ns(a, now) != went_ns(b, now))
		return went_ns(a, now) < went_ns(b, now);
	return is_older(a->record, b->record->stamp_ns, b->record->identity);
}

struct gw_roster_entry *gw_mesh_next_to_go(const struct gw_mesh *m, uint64_t now)
{
	struct gw_roster_entry *first = NULL, *e;
	uint8_t reached[GW_REGIONS_MAX] = {0};

	if (!gw_mesh_is_full(m))
		return NULL;
	for (gw_host h = 0; h < m->roster.n; h++)
		if ((e = gw_roster_at(&m->roster, h)) && gw_roster_is_in(e))
			reached[e->region] = 1;
	for (gw_host h = 1; h < m->roster.n; h++) {
		e = gw_roster_at(&m->roster, h);
		if (e && !gw_roster_is_in(e) && e->link < 0 && !e->linked && (!first || goes_before(e, first, reached, now)))
			first = e;
	}
	return first;
}

int gw_mesh_is_worth_a_place(const struct gw_mesh *m, const struct gw_roster_entry *next_to_go,
			     const struct gw_r_member_line *l, uint64_t now)
{
	if (!gw_mesh_is_full(m) || l->state < GW_MEMBER_DEAD)
		return 1;
	return next_to_go && !went_ns(next_to_go, now) && is_older(next_to_go->record, l->stamp, l->identity);
}
