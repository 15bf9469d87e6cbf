/* Tracks the other hosts of this host's island, keeps links to them, and passes their messages on to island/island.h. */
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/log.h"
#include "node/inner.h"

enum { LINK_TIMER = 2 };
#define LINK_RETRY GW_MESH_SECOND
/* A host that says good-bye most often comes back at once, and its engine computes all the while. */
#define LEFT_FOR (10 * GW_MESH_SECOND)

static void set_timer(struct gw_actions *out, uint64_t which, uint64_t at_ns)
{
	struct gw_action *a = gw_actions_add(out, GW_ACT_TIMER);

	a->at_ns = at_ns;
	a->key = GW_KEY(GW_KEY_ENGINE, which);
}

static struct gw_action *tell_island(enum gw_action_kind kind, const struct gw_islander *h, struct gw_actions *out)
{
	struct gw_action *a = gw_actions_add(out, kind);

	a->data = (struct gw_bytes){gw_arena_copy(&out->arena, h->id, sizeof h->id), sizeof h->id};
	if (!a->data.p)
		out->err = GW_ENOMEM;
	return a;
}

/* --- its hosts, and the links to them --- */

static struct gw_islander *find(struct gw_node *n, gw_host host)
{
	for (size_t i = 0; i < n->island.count; i++)
		if (n->island.v[i].host == host)
			return &n->island.v[i];
	return NULL;
}

/* Who may not serve with engines may not say anything to an island either (trust/role.def): it would be waited for in vain. */
static int is_of_island(const struct gw_node *n, const struct gw_roster_entry *e)
{
	const char *own = gw_roster_at(gw_mesh_roster(n->mesh), GW_HOST_SELF)->record->island;

	return own[0] && e && e->host != GW_HOST_SELF && e->region == 0 && e->record->roles & GW_ROLE_ISLAND &&
	       !strcmp(e->record->island, own);
}

static void dial(struct gw_node *n, struct gw_islander *h, uint64_t now, struct gw_actions *out)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(n->mesh), h->host);

	if (h->asked || !e || (!e->linked && !gw_roster_dialable(gw_mesh_roster(n->mesh), e)))
		return;
	h->asked = 1;
	h->retry_ns = now + LINK_RETRY;
	gw_actions_add(out, GW_ACT_CONNECT)->host = h->host;
}

static void leave(struct gw_node *n, struct gw_islander *h, struct gw_actions *out)
{
	if (h->asked)
		gw_actions_add(out, GW_ACT_DISCONNECT)->host = h->host;
	(void)tell_island(GW_ACT_PEER_DOWN, h, out);
	*h = n->island.v[--n->island.count];
}

static void on_up(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(n->mesh), ev->host);
	struct gw_islander *h = find(n, ev->host);

	if (!is_of_island(n, e)) {
		if (h)
			leave(n, h, out);
		return;
	}
	if (!h && n->island.count == GW_NODE_PEERS_MAX)
		return; /* flip has been told of more than it takes, and stands still */
	if (!h) {
		h = &n->island.v[n->island.count++];
		*h = (struct gw_islander){.host = ev->host};
		memcpy(h->id, e->record->identity, sizeof h->id);
		if (n->island.count == GW_NODE_PEERS_MAX) {
			struct gw_action *act = gw_actions_add(out, GW_ACT_LOG);

			act->log = GW_LOGGED(island_too_large);
			act->host = ev->host;
		}
	}
	h->left_ns = 0;
	dial(n, h, ev->now_ns, out);
	(void)tell_island(GW_ACT_PEER_UP, h, out);
}

static void on_down(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(n->mesh), ev->host);
	struct gw_islander *h = find(n, ev->host);

	if (!h)
		return;
	if (e && e->state == GW_MEMBER_LEFT) {
		h->left_ns = ev->now_ns + LEFT_FOR;
		set_timer(out, LINK_TIMER, h->left_ns);
	} else {
		leave(n, h, out);
	}
}

static void on_link(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_islander *h = find(n, ev->host);

	if (!h)
		return;
	if (ev->kind == GW_EV_LINK_UP && !h->left_ns) {
		dial(n, h, ev->now_ns, out); /* so that it outlives the wish of who opened it */
		(void)tell_island(GW_ACT_PEER_UP, h, out); /* what was said before may be lost */
	} else if (ev->kind == GW_EV_LINK_DOWN) {
		h->asked = 0;
		h->retry_ns = ev->now_ns + LINK_RETRY;
		set_timer(out, LINK_TIMER, h->retry_ns);
	}
}

static void on_link_timer(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	for (size_t i = n->island.count; i > 0; i--) {
		struct gw_islander *h = &n->island.v[i - 1];

		if (h->left_ns && h->left_ns <= ev->now_ns)
			leave(n, h, out);
		else if (!h->left_ns && h->retry_ns <= ev->now_ns)
			dial(n, h, ev->now_ns, out);
	}
}

/* --- the step --- */

static void on_msg(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	const struct gw_islander *h = find(n, ev->host);

	if (h)
		tell_island(GW_ACT_PEER_MSG, h, out)->event.msg = ev->msg;
}

void gw_node_island_step(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	switch (ev->kind) {
	case GW_EV_MEMBER_UP: on_up(n, ev, out); break;
	case GW_EV_MEMBER_DOWN: on_down(n, ev, out); break;
	case GW_EV_LINK_UP:
	case GW_EV_LINK_DOWN: on_link(n, ev, out); break;
	case GW_EV_MSG: on_msg(n, ev, out); break;
	case GW_EV_TIMER: on_link_timer(n, ev, out); break;
	default: break;
	}
}
