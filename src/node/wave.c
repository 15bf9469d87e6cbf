/*
 * Others' health queries on their way through this host: waves (Chang, "Echo algorithms", 1982) over the standing
 * links. Each host passes the question on once, answers to where it came from, and hands on what comes back, gathered
 * for a moment. Nobody waits for the branches below: the asker counts (health.c).
 */
#include <stdlib.h>

#include "base/map.h"
#include "node/inner.h"

#define WAY_BACK_FOR (3 * GW_MESH_SECOND) /* as long as an asker of any release waits */
enum { HOPS_MAX = 32, RELAYED_MAX = GW_MEMBERS_MAX * GW_NODE_POLICIES_MAX };
/* Shares of GW_NODE_WAVES_MAX. At its fastest pace a daemon begins 64 queries while the way back is kept. */
enum { OF_ORIGIN_MAX = 80, OF_PARENT_MAX = 160, EVERYWHERE_MAX = GW_NODE_WAVES_MAX / 2 };

struct gw_wave {
	struct gw_wave *next;
	uint8_t origin[GW_IDENTITY_BYTES];
	uint64_t number, end_ns;
	gw_host parent, asker; /* origins that are no members here are all GW_HOST_NONE */
	int everywhere;
	struct gw_kept_status *batch; /* the last first */
	size_t count, bytes, relayed;
};

void gw_waves_forget(struct gw_node *n, uint64_t now_ns)
{
	for (struct gw_wave **at = &n->waves, *w; (w = *at);) {
		if (now_ns < w->end_ns) {
			at = &w->next;
			continue;
		}
		*at = w->next;
		n->wave_count--;
		gw_status_free(w->batch);
		free(w);
	}
}

static struct gw_wave *find(const struct gw_node *n, const uint8_t origin[GW_IDENTITY_BYTES], uint64_t number)
{
	struct gw_wave *w = n->waves;

	while (w && (w->number != number || memcmp(w->origin, origin, GW_IDENTITY_BYTES)))
		w = w->next;
	return w;
}

/* --- answers --- */

static void hand_on(struct gw_wave *w, struct gw_actions *out)
{
	struct gw_m_status_reply *r;

	if (!w->count)
		return;
	r = &gw_actions_send(out, w->parent, GW_MSG_status_reply)->u.status_reply;
	memcpy(r->origin, w->origin, sizeof r->origin);
	r->query = w->number;
	r->hosts.n = w->count;
	r->hosts.v = gw_arena_array(&out->arena, w->count, sizeof *r->hosts.v);
	for (const struct gw_kept_status *k = w->batch; k; k = k->next)
		if (!r->hosts.v || gw_status_copy(&r->hosts.v[--w->count], &k->r, &out->arena))
			out->err = GW_ENOMEM;
	gw_status_free(w->batch);
	w->batch = NULL;
	w->count = w->bytes = 0;
}

void gw_waves_flush(struct gw_node *n, struct gw_actions *out)
{
	for (struct gw_wave *w = n->waves; w; w = w->next)
		hand_on(w, out);
}

static void gather(struct gw_wave *w, const struct gw_r_host_status *v, size_t count, struct gw_actions *out)
{
	for (size_t i = 0; i < count && w->relayed < RELAYED_MAX; i++, w->relayed++) {
		if (gw_status_keep(&w->batch, &v[i])) {
			out->err = GW_ENOMEM;
			return;
		}
		w->bytes += gw_record_extra(&v[i]);
		if (++w->count == GW_RECORD_BATCH || w->bytes >= GW_RECORD_BATCH_BYTES)
			hand_on(w, out);
	}
}

void gw_wave_answered(struct gw_node *n, const struct gw_m_status_reply *r, struct gw_actions *out)
{
	struct gw_wave *w = find(n, r->origin, r->query);

	if (!w)
		return;
	gather(w, r->hosts.v, r->hosts.n, out);
	gw_health_soon(n, out);
}

/* --- questions --- */

size_t gw_wave_bit(const struct gw_m_status_gather *q, const uint8_t identity[GW_IDENTITY_BYTES])
{
	return (size_t)(gw_siphash13(q->query, 0, identity, GW_IDENTITY_BYTES) % (q->wanted.n * 8));
}

static int is_wanted(const struct gw_node *n, const struct gw_m_status_gather *q)
{
	size_t bit = q->wanted.n ? gw_wave_bit(q, gw_node_self(n)->identity) : 0;

	return !q->wanted.n || (q->wanted.p[bit / 8] >> bit % 8 & 1);
}

void gw_wave_send(gw_host to, enum gw_msg_type type, const struct gw_m_status_gather *q, struct gw_actions *out)
{
	struct gw_msg *m = gw_actions_send(out, to, type);
	struct gw_m_status_gather copy = *q;

	copy.wanted.p = gw_arena_copy(&out->arena, q->wanted.p, q->wanted.n);
	copy.policy.p = gw_arena_copy(&out->arena, q->policy.p, q->policy.n);
	if (!copy.wanted.p || !copy.policy.p)
		out->err = GW_ENOMEM;
	if (type == GW_MSG_status_gather) {
		m->u.status_gather = copy;
		return;
	}
	m->u.status_request = (struct gw_m_status_request){.query = q->query, .hops = q->hops, .wanted = copy.wanted};
	memcpy(m->u.status_request.origin, q->origin, sizeof q->origin);
}

void gw_wave_spread(const struct gw_node *n, enum gw_msg_type type, const struct gw_m_status_gather *q, gw_host except,
		    struct gw_actions *out)
{
	gw_host v[GW_MESH_LINKS_MAX];
	size_t count = gw_mesh_neighbours(n->mesh, v, GW_MESH_LINKS_MAX);

	for (size_t i = 0; i < count; i++)
		if (v[i] != except && (q->everywhere || !gw_roster_at(gw_mesh_roster(n->mesh), v[i])->region))
			gw_wave_send(v[i], type, q, out);
}

static struct gw_m_status_gather question_of(const struct gw_msg *m)
{
	const struct gw_m_status_request *r = &m->u.status_request;
	struct gw_m_status_gather q;

	if (m->type == GW_MSG_status_gather)
		return m->u.status_gather;
	q = (struct gw_m_status_gather){.query = r->query, .hops = r->hops, .wanted = r->wanted, .everywhere = 1};
	memcpy(q.origin, r->origin, sizeof q.origin);
	return q;
}

/* An origin can be forged. So waves over all borders count apart: no flood of them stops a query's first round. */
static int has_room(const struct gw_node *n, const struct gw_wave *fresh)
{
	size_t of_kind = 0, of_origin = 0, of_parent = 0;

	for (const struct gw_wave *w = n->waves; w; w = w->next) {
		if (w->everywhere != fresh->everywhere)
			continue;
		of_kind++;
		of_origin += w->asker == fresh->asker;
		of_parent += w->parent == fresh->parent;
	}
	return n->wave_count < GW_NODE_WAVES_MAX && of_origin < OF_ORIGIN_MAX && of_parent < OF_PARENT_MAX &&
	       (!fresh->everywhere || of_kind < EVERYWHERE_MAX);
}

void gw_wave_asked(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_m_status_gather q = question_of(ev->msg);
	struct gw_wave w = {.number = q.query, .end_ns = ev->now_ns + WAY_BACK_FOR, .parent = ev->host}, *kept;
	const struct gw_roster_entry *asker = gw_roster_find(gw_mesh_roster(n->mesh), q.origin);
	struct gw_r_host_status own[GW_NODE_POLICIES_MAX];

	gw_waves_forget(n, ev->now_ns);
	if (find(n, q.origin, q.query) || q.hops >= HOPS_MAX || !gw_roster_at(gw_mesh_roster(n->mesh), ev->host) ||
	    !memcmp(q.origin, gw_node_self(n)->identity, sizeof q.origin))
		return;
	memcpy(w.origin, q.origin, sizeof w.origin);
	w.asker = asker ? asker->host : GW_HOST_NONE;
	w.everywhere = q.everywhere;
	if (is_wanted(n, &q))
		gather(&w, own, gw_status_answer(n, &q, ev->wall_ns, &out->arena, own), out);
	kept = has_room(n, &w) ? malloc(sizeof *kept) : NULL;
	if (!kept || !q.hops) /* the asker measures the round trip by it */
		hand_on(&w, out);
	if (!kept)
		return;
	w.next = n->waves;
	*(n->waves = kept) = w;
	n->wave_count++;
	q.hops++;
	gw_wave_spread(n, ev->msg->type, &q, ev->host, out);
	if (w.count)
		gw_health_soon(n, out);
}
