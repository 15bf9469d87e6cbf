/* Answers the hosts that join, or return, through this host's join socket. */
#include <string.h>

#include "daemon/net/links_inside.h"
#include "daemon/net/verify.h"
#include "daemon/state/members.h"
#include "trust/join.h"

enum { REPLY_MEMBERS = 32, ROOTS = 8 };

static void tell_mesh(struct gw_links *l, const struct gw_member *m, struct gw_bytes record)
{
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE, .raw = record};

	if (gw_verify_record(m, record, &ev.record))
		return;
	gw_links_admit(l, m);
	gw_env_post(l->env, &ev);
	gw_member_record_unref(ev.record);
}

int gw_links_learn(struct gw_links *l, struct gw_bytes record, struct gw_member *m)
{
	const struct gw_notices *notices = l->identity->notices;
	int err = gw_member_open(gw_notices_root(notices), gw_clock_wall_ns(), record.p, record.n, m, NULL);
	struct gw_standing s;

	if (err)
		return err;
	s = gw_standing_of(m);
	err = gw_notices_allow(notices, &s, NULL);
	if (!err && memcmp(m->identity, l->identity->member.identity, sizeof m->identity))
		tell_mesh(l, m, record);
	return err;
}

/* A member that this host knows already needs no token: it could send the same record over any link. */
static int is_returning(const struct gw_links *l, const struct gw_m_join_request *req, const uint8_t curve[GW_NET_KEY])
{
	return req->root_version &&
	       (gw_map_get(&l->by_curve, curve, GW_NET_KEY) || !memcmp(curve, l->identity->member.curve, GW_NET_KEY));
}

/* This host, then members that are in, those of the newcomer's region first. */
static void list_members(struct gw_links *l, const char *region, struct gw_arena *arena, struct gw_m_join_reply *reply)
{
	const struct gw_roster *r = gw_mesh_roster(gw_node_mesh(l->env->node));
	const struct gw_identity *id = l->identity;

	reply->members.v = gw_arena_array(arena, REPLY_MEMBERS, sizeof reply->members.v[0]);
	if (!reply->members.v)
		return;
	reply->members.v[reply->members.n++].signed_bytes = (struct gw_bytes){id->member_bytes, id->member_n};
	for (int far = 0; far <= 1; far++)
		for (gw_host h = 1; h < r->n && reply->members.n < REPLY_MEMBERS; h++) {
			const struct gw_roster_entry *e = gw_roster_at(r, h);

			if (e && gw_roster_is_in(e) && e->record && (strcmp(e->record->region, region) != 0) == far)
				reply->members.v[reply->members.n++].signed_bytes = e->record->raw;
		}
}

static int on_rejoin(struct gw_links *l, const uint8_t curve[GW_NET_KEY], const struct gw_m_join_request *req,
		     struct gw_arena *arena, struct gw_m_join_reply *reply, struct gw_diag *why)
{
	const struct peer *p = gw_map_get(&l->by_curve, curve, GW_NET_KEY);
	const uint8_t *known = p ? p->identity : l->identity->member.identity;
	struct gw_member m;
	int err = gw_member_open(gw_notices_root(l->identity->notices), gw_clock_wall_ns(), req->member.p,
				 req->member.n, &m, why);

	if (!err && (memcmp(m.identity, known, sizeof m.identity) || memcmp(m.curve, curve, sizeof m.curve)))
		err = gw_diag_set(why, GW_EUNTRUSTED,
				  "the member record is not that of the host with this connection's key");
	if (!err)
		err = gw_links_learn(l, req->member, &m);
	if (!err)
		list_members(l, m.region, arena, reply);
	return err;
}

int gw_links_on_join(void *ctx, const uint8_t curve[GW_NET_KEY], const struct gw_m_join_request *req,
		     struct gw_arena *arena, struct gw_m_join_reply *reply, struct gw_diag *why)
{
	struct gw_links *l = ctx;
	const struct gw_identity *id = l->identity;
	struct gw_bytes roots[ROOTS];
	struct gw_standing s;
	struct gw_digest pin;
	struct gw_member m;
	int err;

	if (is_returning(l, req, curve))
		return on_rejoin(l, curve, req, arena, reply, why);
	err = gw_join_check(gw_notices_root(id->notices), gw_clock_wall_ns(), req, &m, why);
	if (!err) {
		s = gw_standing_of(&m);
		err = gw_notices_allow_join(id->notices, &s, why);
	}
	if (!err && memcmp(m.curve, curve, sizeof m.curve))
		err = gw_diag_set(why, GW_EUNTRUSTED,
				  "the transport key in the member record is not the key of this connection");
	if (err)
		return err;
	memcpy(pin.b, req->root, sizeof pin.b);
	reply->roots.v = gw_arena_array(arena, ROOTS, sizeof reply->roots.v[0]);
	if (!reply->roots.v)
		return GW_ENOMEM;
	/* Those beyond it will hear like any member. */
	reply->roots.n = gw_notices_roots_from(id->notices, &pin, roots, ROOTS);
	for (size_t i = 0; i < reply->roots.n; i++)
		reply->roots.v[i].signed_bytes = roots[i];
	if (!reply->roots.n)
		return gw_diag_set(why, GW_EUNTRUSTED,
				   "the join token pins a root record that this host does not know; the token is for "
				   "another mesh, or is too old");
	/* First: what is listed points into records, and a host that joins again has its own replaced here. */
	tell_mesh(l, &m, req->member);
	/* Before it hears that it is in: should this host start again, it must know the newcomer. Where there are more
	 * members than the reply lists, others know it by then, and it soon knows others. */
	if (gw_roster_count(gw_mesh_roster(gw_node_mesh(l->env->node))) <= REPLY_MEMBERS)
		err = gw_members_keep(l->members, why);
	if (err)
		return gw_diag_wrap(why, err, "cannot save the new member's record");
	list_members(l, m.region, arena, reply);
	GW_LOG(host_joined, "host", m.name, "region", m.region, NULL);
	return 0;
}
