/* The machine of island/flip.h among the others: it knows hosts by identity, and wants links to all of its island. */
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "node/inner.h"

enum { FLIP_TIMER = 1, LINK_TIMER = 2 };
#define LINK_RETRY GW_MESH_SECOND
/* A host that says good-bye most often comes back at once, and its engine computes all the while. */
#define LEFT_FOR (10 * GW_MESH_SECOND)

static struct gw_flip_event event(const struct gw_event *ev, enum gw_flip_event_kind kind, const uint8_t *host)
{
	return (struct gw_flip_event){.kind = kind, .now_ns = ev->now_ns, .host = host};
}

static void set_timer(struct gw_actions *out, uint64_t which, uint64_t at_ns)
{
	struct gw_action *a = gw_actions_add(out, GW_ACT_TIMER);

	a->at_ns = at_ns;
	a->key = GW_KEY(GW_KEY_ENGINE, which);
}

/* --- what flip tells --- */

static void send(struct gw_node *n, const struct gw_flip_action *a, struct gw_actions *out)
{
	const struct gw_roster_entry *e = gw_roster_find(gw_mesh_roster(n->mesh), a->host);
	struct gw_msg *m;

	if (!e)
		return;
	m = gw_actions_send(out, e->host, a->msg.type);
	*m = a->msg;
	if (m->type == GW_MSG_island_propose)
		m->u.island_propose.members.v = gw_arena_copy(&out->arena, a->msg.u.island_propose.members.v,
							      a->msg.u.island_propose.members.n * sizeof *m->u.island_propose.members.v);
	if (m->type == GW_MSG_island_propose && !m->u.island_propose.members.v)
		out->err = GW_ENOMEM;
}

static void pass_on(const struct gw_flip_action *a, struct gw_actions *out)
{
	struct gw_action *act = gw_actions_add(out, a->kind == GW_FA_PERSIST ? GW_ACT_PERSIST : GW_ACT_FLIP);

	if (a->kind == GW_FA_PERSIST) {
		act->slot = "island";
		act->data = (struct gw_bytes){gw_arena_copy(&out->arena, a->data.p, a->data.n), a->data.n};
	} else {
		act->flip = gw_arena_copy(&out->arena, a, sizeof *a);
	}
	if (a->kind == GW_FA_PERSIST ? !act->data.p : !act->flip)
		out->err = GW_ENOMEM;
}

static void step(struct gw_node *n, const struct gw_flip_event *ev, struct gw_actions *out)
{
	struct gw_flip_actions *told = &n->island.told;

	told->n = 0;
	if (gw_flip_step(n->island.flip, ev, told))
		out->err = GW_ENOMEM;
	for (size_t i = 0; i < told->n && !out->err; i++)
		if (told->v[i].kind == GW_FA_SEND)
			send(n, &told->v[i], out);
		else if (told->v[i].kind == GW_FA_TIMER)
			set_timer(out, FLIP_TIMER, told->v[i].at_ns);
		else
			pass_on(&told->v[i], out);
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

	if (h->asked || !e || (!e->linked && !gw_roster_dialable(e)))
		return;
	h->asked = 1;
	h->retry_ns = now + LINK_RETRY;
	gw_actions_add(out, GW_ACT_CONNECT)->host = h->host;
}

static void leave(struct gw_node *n, struct gw_islander *h, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_flip_event down = event(ev, GW_FE_HOST_DOWN, h->id);

	if (h->asked)
		gw_actions_add(out, GW_ACT_DISCONNECT)->host = h->host;
	step(n, &down, out);
	*h = n->island.v[--n->island.count];
}

static void on_up(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(n->mesh), ev->host);
	struct gw_islander *h = find(n, ev->host);
	struct gw_flip_event up;

	if (!is_of_island(n, e)) {
		if (h)
			leave(n, h, ev, out);
		return;
	}
	if (!h && n->island.count == GW_FLIP_HOSTS_MAX + 1)
		return; /* flip has been told of more than it takes, and stands still */
	if (!h) {
		h = &n->island.v[n->island.count++];
		*h = (struct gw_islander){.host = ev->host};
		memcpy(h->id, e->record->identity, sizeof h->id);
	}
	h->left_ns = 0;
	dial(n, h, ev->now_ns, out);
	up = event(ev, GW_FE_HOST_UP, h->id);
	step(n, &up, out);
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
		leave(n, h, ev, out);
	}
}

static void on_link(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_islander *h = find(n, ev->host);

	if (!h)
		return;
	if (ev->kind == GW_EV_LINK_UP && !h->left_ns) {
		struct gw_flip_event up = event(ev, GW_FE_HOST_UP, h->id);

		dial(n, h, ev->now_ns, out); /* so that it outlives the wish of who opened it */
		step(n, &up, out);           /* what was said before may be lost */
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
			leave(n, h, ev, out);
		else if (!h->left_ns && h->retry_ns <= ev->now_ns)
			dial(n, h, ev->now_ns, out);
	}
}

/* --- the step --- */

static void on_msg(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	const struct gw_islander *h = find(n, ev->host);
	struct gw_flip_event msg;

	if (!h)
		return;
	msg = event(ev, GW_FE_MSG, h->id);
	msg.msg = ev->msg;
	step(n, &msg, out);
}

void gw_node_island_step(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_flip_event given;

	switch (ev->kind) {
	case GW_EV_MEMBER_UP: on_up(n, ev, out); break;
	case GW_EV_MEMBER_DOWN: on_down(n, ev, out); break;
	case GW_EV_LINK_UP:
	case GW_EV_LINK_DOWN: on_link(n, ev, out); break;
	case GW_EV_MSG: on_msg(n, ev, out); break;
	case GW_EV_FLIP:
		given = *ev->flip;
		given.now_ns = ev->now_ns;
		step(n, &given, out);
		break;
	case GW_EV_TIMER:
		given = event(ev, GW_FE_TIMER, NULL);
		if (ev->key == GW_KEY(GW_KEY_ENGINE, FLIP_TIMER))
			step(n, &given, out);
		else
			on_link_timer(n, ev, out);
		break;
	default: break;
	}
}

int gw_node_island_new(struct gw_node *n, const struct gw_flip_config *config, struct gw_diag *why)
{
	struct gw_flip_config c = *config;

	memcpy(c.self, gw_roster_at(gw_mesh_roster(n->mesh), GW_HOST_SELF)->record->identity, sizeof c.self);
	return gw_flip_new(&n->island.flip, &c, why);
}

void gw_node_island_free(struct gw_node *n)
{
	gw_flip_free(n->island.flip);
	free(n->island.told.v);
}
