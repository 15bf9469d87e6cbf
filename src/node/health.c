/* This host's own health queries: rounds of waves until all have answered (proto/HEALTH.md). */
#include <stdio.h>
#include <stdlib.h>

#include "base/num.h"
#include "node/inner.h"
#include "report/report.h"
#include "trust/role.h"

#define MS (GW_MESH_SECOND / 1000)
#define MOMENT (5 * MS)
#define QUIET (100 * MS) /* while answers flow, asking again would only add to the queues */

enum { BY_REGION, EVERYWHERE, ONCE_MORE, ROUNDS };
static const uint64_t round_at[ROUNDS] = {0, 600 * MS, 1100 * MS};

enum { KEPT_MAX = 32 << 20, WANTED_MIN = 64, WANTED_MAX = 512, UNANSWERED_MAX = 64 };
#define REDIAL_NS (30 * GW_MESH_SECOND)

struct gw_query {
	uint64_t key;			    /* of the event */
	struct gw_m_status_gather question; /* of the round under way, whose number is first + round */
	char policy[GW_POLICY_NAME_MAX + 1], host[GW_MEMBER_TEXT_MAX + 1];
	uint8_t wanted[WANTED_MAX];
	uint64_t first, began_ns, began_wall_ns, heard_ns;
	unsigned round;
	struct gw_gatherer *gatherers; /* by region */
	struct gw_kept_status **of;    /* by handle; who joins meanwhile is left out */
	uint32_t regions, handles;
	size_t records, bytes;
};

static void query_free(struct gw_query *q)
{
	if (!q)
		return;
	for (gw_host h = 0; q->of && h < q->handles; h++)
		gw_status_free(q->of[h]);
	free(q->of);
	free(q->gatherers);
	free(q);
}

void gw_health_free(struct gw_node *n)
{
	for (size_t i = 0; i < GW_NODE_QUERIES_MAX; i++)
		query_free(n->queries[i]);
	gw_waves_forget(n, UINT64_MAX);
	gw_gatherers_release(n, NULL);
}

void gw_health_soon(struct gw_node *n, struct gw_actions *out)
{
	struct gw_action *a;

	if (n->health_timer)
		return;
	n->health_timer = 1;
	a = gw_actions_add(out, GW_ACT_TIMER);
	a->at_ns = n->now_ns + MOMENT;
	a->key = GW_KEY(GW_KEY_NODE, HEALTH_KEY);
}

/* The member, where the query is about it. */
static const struct gw_roster_entry *subject(const struct gw_node *n, const struct gw_query *q, gw_host h)
{
	const struct gw_roster_entry *e = h < q->handles ? gw_roster_at(gw_mesh_roster(n->mesh), h) : NULL;

	if (!e || e->out || (e->state == GW_MEMBER_LEFT && h != GW_HOST_SELF))
		return NULL;
	return !q->host[0] || !strcmp(q->host, e->record->name) ? e : NULL;
}

/* The next from *h on that is waited for. */
static const struct gw_roster_entry *missing(const struct gw_node *n, const struct gw_query *q, gw_host *h)
{
	for (const struct gw_roster_entry *e; *h < q->handles; ++*h)
		if (!q->of[*h] && (e = subject(n, q, *h)) && gw_roster_is_in(e))
			return e;
	return NULL;
}

/* --- answers --- */

/* It read its clock between question and answer. */
static int64_t clock_ahead(uint64_t its_ns, uint64_t asked_ns, uint64_t answered_ns)
{
	if (its_ns > answered_ns)
		return (int64_t)(its_ns - answered_ns);
	return its_ns && its_ns < asked_ns ? (int64_t)(its_ns - asked_ns) : 0;
}

static int is_new(const struct gw_kept_status *k, const struct gw_r_host_status *r)
{
	for (size_t count = 1; k; k = k->next, count++)
		if (count == GW_NODE_POLICIES_MAX || !gw_text_order(k->r.policy, r->policy))
			return 0;
	return 1;
}

static void collect(struct gw_node *n, struct gw_query *q, const struct gw_r_host_status *r, uint64_t wall_ns)
{
	const struct gw_roster_entry *e = gw_roster_find(gw_mesh_roster(n->mesh), r->identity);
	size_t bytes = sizeof(struct gw_kept_status) + gw_record_extra(r);

	if (!e || !subject(n, q, e->host) || !gw_record_answered(r) || !is_new(q->of[e->host], r) ||
	    q->bytes + bytes > KEPT_MAX || gw_status_keep(&q->of[e->host], r))
		return;
	q->of[e->host]->r.clock_ahead_ns = clock_ahead(r->wall_ns, q->began_wall_ns, wall_ns);
	q->records++;
	q->bytes += bytes;
	q->heard_ns = n->now_ns;
}

static struct gw_gatherer *as_gatherer(const struct gw_query *q, gw_host host, uint32_t region)
{
	return q && host && region < q->regions && q->gatherers[region].host == host ? &q->gatherers[region] : NULL;
}

static void answered(struct gw_node *n, struct gw_query *q, const struct gw_event *ev)
{
	const struct gw_m_status_reply *r = &ev->msg->u.status_reply;
	struct gw_gatherer *g = as_gatherer(q, ev->host, ev->region);

	if (!q || r->query - q->first > q->round)
		return;
	if (g && g->asked_ns && !g->rtt_ns && r->query == q->first)
		g->rtt_ns = ev->now_ns - g->asked_ns;
	for (size_t i = 0; i < r->hosts.n; i++)
		collect(n, q, &r->hosts.v[i], ev->wall_ns);
}

/* A publisher that has left is not listed, so the hosts that it has left behind would look healthy. */
static int have_publishers_left(const struct gw_roster *roster)
{
	int has_any = 0;

	for (gw_host h = 0; h < roster->n; h++) {
		const struct gw_roster_entry *e = gw_roster_at(roster, h);

		if (!e || e->out || !gw_role_may(e->record->roles, GW_RIGHT_PUBLISH))
			continue;
		if (e->state != GW_MEMBER_LEFT || h == GW_HOST_SELF)
			return 0;
		has_any = 1;
	}
	return has_any;
}

static void mark_cut_off(struct gw_r_host_status *r)
{
	const bool is_starting = gw_record_is_engine_down(r) && gw_record_trouble(r) == GW_TROUBLE_NO_ENGINE;

	if (gw_trouble_is_unhealthy(r->trouble) && !is_starting)
		return;
	if (is_starting) { /* Only the code that is replaced here has told askers that the host does not serve. */
		r->state = GW_HOST_WAITING;
		r->served = -1;
	}
	r->trouble = GW_TROUBLE_CUT_OFF;
	r->last_error = gw_text_of("");
}

/* Names are those of the signed member record, whatever the answer says. */
static void list(const struct gw_node *n, const struct gw_query *q, const struct gw_roster_entry *e,
		 struct gw_r_host_status r, struct gw_m_status_reply *reply, struct gw_actions *out)
{
	const struct gw_gatherer *g = as_gatherer(q, e->host, e->region);
	char words[GW_RECORD_ERROR_MAX + 1];

	gw_trouble_mark_clone(n, e->host, &r, words);
	if (e->host == GW_HOST_SELF && r.for_engines && have_publishers_left(gw_mesh_roster(n->mesh)))
		mark_cut_off(&r);
	gw_status_name(&r, e->record);
	r.linked = e->linked;
	r.rtt_ns = g ? g->rtt_ns : 0;
	if (gw_status_copy(&reply->hosts.v[reply->hosts.n++], &r, &out->arena))
		out->err = GW_ENOMEM;
}

static struct gw_r_host_status absent(const struct gw_roster_entry *e)
{
	struct gw_r_host_status r = {.head = -1, .served = -1, .staged = -1, .fetched = -1};

	r.state = e->state == GW_MEMBER_SUSPECT ? GW_HOST_SUSPECT : GW_HOST_UNREACHABLE;
	r.trouble = e->state == GW_MEMBER_ALIVE ? GW_TROUBLE_SILENT : GW_TROUBLE_DOWN;
	if (r.trouble == GW_TROUBLE_DOWN && e->record->dial & GW_DIAL_RELAY)
		r.trouble = GW_TROUBLE_RELAY;
	return r;
}

/* A host's answer may not include the policy. */
static struct gw_r_host_status about_policy(const struct gw_query *q, const struct gw_kept_status *k)
{
	struct gw_r_host_status r = k->r;

	for (; k; k = k->next)
		if (!gw_text_order(k->r.policy, q->question.policy))
			return k->r;
	gw_record_drop_policy(&r);
	return r;
}

/* This host comes first, which is how a ledger knows whom to believe. */
static void deliver(const struct gw_node *n, const struct gw_query *q, struct gw_actions *out)
{
	size_t most = q->records + gw_roster_count(gw_mesh_roster(n->mesh));
	struct gw_r_host_status *v = gw_arena_array(&out->arena, most, sizeof *v);
	struct gw_action *a = gw_actions_add(out, GW_ACT_HEALTH);

	a->key = q->key;
	a->msg = v ? gw_arena_alloc(&out->arena, sizeof *a->msg) : NULL;
	if (!a->msg)
		return;
	*a->msg = (struct gw_msg){.type = GW_MSG_status_reply, .u.status_reply.hosts.v = v};
	for (gw_host h = 0; h < q->handles; h++) {
		const struct gw_roster_entry *e = subject(n, q, h);

		if (e && !q->of[h])
			list(n, q, e, absent(e), &a->msg->u.status_reply, out);
		else if (e && q->policy[0])
			list(n, q, e, about_policy(q, q->of[h]), &a->msg->u.status_reply, out);
		else
			for (const struct gw_kept_status *k = q->of[h]; e && k; k = k->next)
				list(n, q, e, k->r, &a->msg->u.status_reply, out);
	}
}

/* --- questions --- */

static void want_missing(const struct gw_node *n, struct gw_query *q)
{
	const struct gw_roster_entry *e;
	size_t bytes = WANTED_MIN;

	for (gw_host h = 0; bytes < WANTED_MAX && missing(n, q, &h); h++)
		bytes += 2;
	memset(q->wanted, 0, sizeof q->wanted);
	q->question.wanted = (struct gw_bytes){q->wanted, bytes};
	for (gw_host h = 0; (e = missing(n, q, &h)); h++) {
		size_t bit = gw_wave_bit(&q->question, e->record->identity);

		q->wanted[bit / 8] |= (uint8_t)(1u << bit % 8);
	}
}

static void ask_gatherer(const struct gw_node *n, struct gw_query *q, struct gw_gatherer *g, struct gw_actions *out)
{
	if (!g || g->asked_ns || q->round != BY_REGION)
		return;
	g->asked_ns = n->now_ns;
	gw_wave_send(g->host, GW_MSG_status_gather, &q->question, out);
}

static void scatter(struct gw_node *n, struct gw_query *q, struct gw_actions *out)
{
	const struct gw_roster_entry *e;

	if (q->host[0])
		want_missing(n, q);
	for (gw_host h = 0; (e = missing(n, q, &h)); h++)
		q->gatherers[e->region].needed = 1;
	if (q->gatherers[0].needed)
		gw_wave_spread(n, GW_MSG_status_gather, &q->question, GW_HOST_NONE, out);
	gw_gatherers_choose(n, q->gatherers);
	for (uint32_t i = 1; i < q->regions; i++)
		if (q->gatherers[i].host && gw_gatherers_link(n, q->gatherers[i].host, out))
			ask_gatherer(n, q, &q->gatherers[i], out);
}

static void ask_again(const struct gw_node *n, struct gw_query *q, struct gw_actions *out)
{
	q->question.query = q->first + ++q->round;
	q->question.everywhere = 1;
	q->heard_ns = n->now_ns;
	want_missing(n, q);
	gw_wave_spread(n, GW_MSG_status_gather, &q->question, GW_HOST_NONE, out);
}

static void set_question(const struct gw_node *n, struct gw_query *q, const struct gw_m_ctl_mesh *m)
{
	size_t hosts = 0;

	(void)snprintf(q->policy, sizeof q->policy, "%.*s", (int)m->policy.n, m->policy.n ? m->policy.p : "");
	(void)snprintf(q->host, sizeof q->host, "%.*s", (int)m->host.n, m->host.n ? m->host.p : "");
	for (gw_host h = 0; h < q->handles; h++)
		hosts += subject(n, q, h) != NULL;
	q->question.policy = gw_text_of(q->policy);
	q->question.last = (uint16_t)gw_report_last(m->last, hosts);
	q->question.has_version = m->has_version;
	q->question.version = m->version;
}

static struct gw_query *query_new(struct gw_node *n, const struct gw_event *ev)
{
	const struct gw_roster *r = gw_mesh_roster(n->mesh);
	struct gw_query *q = malloc(sizeof *q);

	if (!q)
		return NULL;
	*q = (struct gw_query){.key = ev->key, .began_ns = ev->now_ns, .began_wall_ns = ev->wall_ns};
	q->gatherers = calloc(q->regions = r->region_count, sizeof *q->gatherers);
	q->of = calloc(q->handles = r->n, sizeof *q->of);
	if (!q->gatherers || !q->of) {
		query_free(q);
		return NULL;
	}
	q->question.query = q->first = gw_rng_u64(&n->rng);
	memcpy(q->question.origin, gw_node_self(n)->identity, GW_IDENTITY_BYTES);
	if (ev->msg)
		set_question(n, q, &ev->msg->u.ctl_mesh);
	return q;
}

static void begin(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_r_host_status own[GW_NODE_POLICIES_MAX];
	struct gw_query *q = NULL;

	for (size_t i = 0; i < GW_NODE_QUERIES_MAX && !q; i++)
		if (!n->queries[i])
			q = n->queries[i] = query_new(n, ev);
	if (!q) {
		gw_actions_add(out, GW_ACT_HEALTH)->key = ev->key;
		return;
	}
	for (size_t i = gw_status_answer(n, &q->question, ev->wall_ns, &out->arena, own); i-- > 0;)
		collect(n, q, &own[i], ev->wall_ns);
	scatter(n, q, out);
	gw_health_soon(n, out);
}

/* Members need time to dial a host that has just started. If many are silent, the query has failed rather than they. */
static void report_unanswered(struct gw_node *n, const struct gw_query *q, struct gw_actions *out)
{
	size_t count = 0;

	for (gw_host h = 0; missing(n, q, &h); h++)
		count++;
	if (count > UNANSWERED_MAX || q->began_wall_ns < n->started_wall_ns + REDIAL_NS)
		return;
	for (gw_host h = 0; missing(n, q, &h); h++)
		if (gw_node_tell(n, &(struct gw_event){.kind = GW_EV_UNANSWERED, .host = h}, GW_KEY_NODE))
			out->err = GW_ENOMEM;
}

/* One answer a step: two might not fit its arena. */
static void tick(struct gw_node *n, struct gw_actions *out)
{
	n->health_timer = 0;
	gw_waves_flush(n, out);
	for (size_t i = 0; i < GW_NODE_QUERIES_MAX; i++) {
		struct gw_query *q = n->queries[i];
		gw_host h = 0;

		if (!q)
			continue;
		gw_health_soon(n, out);
		if (!missing(n, q, &h) || n->now_ns >= q->began_ns + GW_NODE_HEALTH_WAIT) {
			deliver(n, q, out);
			report_unanswered(n, q, out);
			query_free(q);
			n->queries[i] = NULL;
			return;
		}
		if (q->round + 1 < ROUNDS &&
		    n->now_ns >= gw_max_u64(q->began_ns + round_at[q->round + 1], q->heard_ns + QUIET))
			ask_again(n, q, out);
	}
}

static void hear(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	if (ev->msg->type != GW_MSG_status_reply)
		gw_wave_asked(n, ev, out);
	else if (memcmp(ev->msg->u.status_reply.origin, gw_node_self(n)->identity, GW_IDENTITY_BYTES))
		gw_wave_answered(n, &ev->msg->u.status_reply, out);
	else
		for (size_t i = 0; i < GW_NODE_QUERIES_MAX; i++)
			answered(n, n->queries[i], ev);
}

void gw_health_step(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	if (ev->kind == GW_EV_HEALTH) {
		begin(n, ev, out);
	} else if (ev->kind == GW_EV_MSG) {
		hear(n, ev, out);
	} else if (ev->kind == GW_EV_LINK_UP) {
		for (size_t i = 0; i < GW_NODE_QUERIES_MAX; i++)
			ask_gatherer(n, n->queries[i], as_gatherer(n->queries[i], ev->host, ev->region), out);
	} else if (ev->key == GW_KEY(GW_KEY_NODE, HEALTH_KEY)) {
		tick(n, out);
	} else {
		gw_gatherers_release(n, out);
		gw_progress_look(n, ev->wall_ns);
	}
}
