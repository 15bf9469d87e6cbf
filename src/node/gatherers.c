/* Who is asked to gather a region's answers, and the links that are opened for it. */
#include <stdlib.h>

#include "node/inner.h"

#define KEEP_LINK (60 * GW_MESH_SECOND) /* who asks once often asks again */

struct gw_dialled {
	struct gw_dialled *next;
	gw_host host;
	uint64_t until_ns;
};

/* A link spares a handshake; among equals chance decides, so that one that fails is not asked every time. */
static uint64_t merit_of(struct gw_node *n, const struct gw_roster_entry *e)
{
	if (!e || !e->region || e->state != GW_MEMBER_ALIVE || (!e->linked && !gw_roster_dialable(gw_mesh_roster(n->mesh), e)))
		return 0;
	return (uint64_t)e->linked << 63 | gw_rng_u64(&n->rng) >> 1 | 1;
}

void gw_gatherers_choose(struct gw_node *n, struct gw_gatherer *by_region)
{
	const struct gw_roster *r = gw_mesh_roster(n->mesh);

	for (gw_host h = 1; h < r->n; h++) {
		const struct gw_roster_entry *e = gw_roster_at(r, h);
		uint64_t merit = merit_of(n, e);

		if (merit && by_region[e->region].needed && merit > by_region[e->region].merit) {
			by_region[e->region].merit = merit;
			by_region[e->region].host = h;
		}
	}
}

int gw_gatherers_link(struct gw_node *n, gw_host host, struct gw_actions *out)
{
	int linked = gw_roster_at(gw_mesh_roster(n->mesh), host)->linked;
	struct gw_dialled *d = n->dialled;

	while (d && d->host != host)
		d = d->next;
	if (!d && !linked && (d = malloc(sizeof *d))) {
		*d = (struct gw_dialled){.next = n->dialled, .host = host};
		n->dialled = d;
	}
	if (d)
		d->until_ns = n->now_ns + KEEP_LINK;
	if (d && !linked)
		gw_actions_add(out, GW_ACT_CONNECT)->host = host;
	return linked;
}

void gw_gatherers_release(struct gw_node *n, struct gw_actions *out)
{
	for (struct gw_dialled **at = &n->dialled, *d; (d = *at);) {
		if (out && n->now_ns < d->until_ns) {
			at = &d->next;
			continue;
		}
		if (out)
			gw_actions_add(out, GW_ACT_DISCONNECT)->host = d->host;
		*at = d->next;
		free(d);
	}
}
