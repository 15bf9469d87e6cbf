/* Notices: passed on as they come, and compared with those of others. Who verifies and keeps them is the owner. */
#include <string.h>

#include "base/err.h"
#include "base/log.h"
#include "base/num.h"
#include "mesh/inner.h"

enum { ANSWER_MAX = 64 }; /* notices sent at once to one that lacks them; the rest comes with the next comparison */

static int seen(const struct gw_mesh *m, uint64_t id)
{
	for (size_t i = 0; i < NOTICES_SEEN; i++)
		if (m->notices_seen[i] == id)
			return 1;
	return 0;
}

static void send_notice(struct gw_bytes b, gw_host to, struct gw_actions *out)
{
	const uint8_t *copy = gw_arena_copy(&out->arena, b.p, b.n);

	if (copy)
		gw_actions_send(out, to, GW_MSG_notice)->u.notice.signed_bytes = (struct gw_bytes){copy, b.n};
	else
		out->err = GW_ENOMEM;
}

void gw_mesh_notice(struct gw_mesh *m, gw_host from, const struct gw_m_notice *n, uint64_t now, struct gw_actions *out)
{
	const struct gw_roster_entry *sender = gw_roster_at(&m->roster, from);
	uint64_t id = gw_notice_id(n->signed_bytes);
	struct gw_action *a;
	const uint8_t *copy;

	if (!m->notices || seen(m, id) || gw_notices_knows(m->notices, id) || gw_roster_notes(sender)->deaf_ns > now)
		return;
	copy = gw_arena_copy(&out->arena, n->signed_bytes.p, n->signed_bytes.n);
	if (!copy) {
		out->err = GW_ENOMEM;
		return;
	}
	a = gw_actions_add(out, GW_ACT_VERIFY_NOTICE);
	a->host = from;
	a->data = (struct gw_bytes){copy, n->signed_bytes.n};
	a->key = GW_KEY(GW_KEY_MESH, NOTICE_KEY);
}

void gw_mesh_notice_taken(struct gw_mesh *m, const struct gw_event *ev, struct gw_actions *out)
{
	uint64_t id = gw_notice_id(ev->raw);

	if (seen(m, id))
		return;
	m->notices_seen[m->notices_at++ % NOTICES_SEEN] = id;
	for (size_t i = 0; i < m->link_end; i++)
		if (gw_mesh_link_standing(&m->links[i]) && m->links[i].host != ev->host)
			send_notice(ev->raw, m->links[i].host, out);
}

/* --- anti-entropy --- */

uint64_t gw_mesh_notices_digest(const struct gw_mesh *m)
{
	return m->notices ? gw_notices_digest(m->notices) : 0;
}

void gw_mesh_list_notices(struct gw_mesh *m, gw_host to, int answer, struct gw_actions *out)
{
	size_t n = m->notices ? gw_notices_count(m->notices) : 0;
	struct gw_m_notice_list *l;
	uint8_t *ids;

	if (!m->notices)
		return;
	ids = gw_arena_alloc(&out->arena, 8 * n + 1);
	if (!ids) {
		out->err = GW_ENOMEM;
		return;
	}
	l = &gw_actions_send(out, to, GW_MSG_notice_list)->u.notice_list;
	for (size_t i = 0; i < n; i++) {
		uint64_t id;

		(void)gw_notices_at(m->notices, i, &id);
		gw_put_le64(ids + 8 * i, id);
	}
	l->root_version = gw_notices_root(m->notices)->version;
	l->ids = (struct gw_bytes){ids, 8 * n};
	l->answer = (uint8_t)answer;
}

/* Both lists are in order. Sends what theirs lacks; returns whether ours lacks some. */
static int merge(struct gw_mesh *m, gw_host from, const struct gw_m_notice_list *l, size_t sent, struct gw_actions *out)
{
	size_t theirs = l->ids.n / 8, j = 0;
	int lacks = 0;

	for (size_t i = 0; i < gw_notices_count(m->notices); i++) {
		struct gw_bytes b;
		uint64_t id;

		b = gw_notices_at(m->notices, i, &id);
		for (; j < theirs && gw_le64(l->ids.p + 8 * j) < id; j++)
			lacks = 1;
		if (j < theirs && gw_le64(l->ids.p + 8 * j) == id)
			j++;
		else if (sent++ < ANSWER_MAX)
			send_notice(b, from, out);
	}
	return lacks || j < theirs;
}

void gw_mesh_notices_listed(struct gw_mesh *m, gw_host from, const struct gw_m_notice_list *l, struct gw_actions *out)
{
	struct gw_bytes roots[ANSWER_MAX];
	size_t n;
	int lacks;

	if (!m->notices || l->ids.n % 8)
		return;
	/* Roots first: without them it may not believe the others. */
	n = gw_notices_roots(m->notices, l->root_version, roots, ANSWER_MAX);
	for (size_t i = 0; i < n; i++)
		send_notice(roots[i], from, out);
	lacks = merge(m, from, l, n, out);
	if (!l->answer && (lacks || l->root_version > gw_notices_root(m->notices)->version))
		gw_mesh_list_notices(m, from, 1, out);
}

/* --- who is out --- */

void gw_mesh_put_out(struct gw_mesh *m, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_roster_entry *e = gw_roster_find(&m->roster, ev->identity);
	struct gw_statement s = {.state = GW_MEMBER_LEFT};

	if (!e || e->host == GW_HOST_SELF || e->out)
		return;
	s.incarnation = e->incarnation;
	gw_mesh_note(out, GW_LOGGED(member_revoked), e->host);
	gw_mesh_apply(m, e, &s, GW_HOST_SELF, 0, ev->now_ns, out);
	e->out = 1;
	m->out_count++;
}

/* Not at once: the other machines still hear of its end. */
void gw_mesh_forget_out(struct gw_mesh *m, struct gw_actions *out)
{
	for (gw_host h = 1; m->out_count && h < m->roster.n; h++) {
		struct gw_roster_entry *e = gw_roster_at(&m->roster, h);

		if (!e || !e->out)
			continue;
		m->out_count--;
		gw_mesh_link_end(m, e);
		gw_mesh_forget(m, e, out);
	}
	m->out_count = 0;
}
