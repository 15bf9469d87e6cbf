#include "daemon/surveys.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/num.h"
#include "daemon/core.h"
#include "daemon/requests.h"
#include "io/os/clock.h"
#include "report/record.h"
#include "report/report.h"

enum { ASKS_MAX = 96 };

struct ask {
	struct ask *next;
	struct gw_m_ctl_mesh q;
	char policy[GW_POLICY_NAME_MAX + 1], host[GW_MEMBER_TEXT_MAX + 1];
	uint64_t key; /* of the query that answers it; 0 while it waits for one */
	gw_surveys_records *records;
	gw_surveys_json *json;
	void *ctx;
};

struct gw_surveys {
	struct gw_core *core;
	struct ask *asks; /* the oldest first */
	struct gw_timer timer;
	uint64_t last_key, paid_ns; /* when the queries so far would all have begun, at the steady pace */
	unsigned running;
};

static int same(const struct ask *a, const struct ask *b)
{
	return !strcmp(a->policy, b->policy) && !strcmp(a->host, b->host) && a->q.last == b->q.last &&
	       a->q.has_version == b->q.has_version && a->q.version == b->q.version;
}

static void begin(struct gw_surveys *s, struct ask *first)
{
	struct gw_msg m = {.type = GW_MSG_ctl_mesh, .u.ctl_mesh = first->q};
	struct gw_event ev = {.kind = GW_EV_HEALTH, .key = ++s->last_key, .msg = &m};

	for (struct ask *a = first; a; a = a->next)
		if (!a->key && same(a, first))
			a->key = ev.key;
	s->running++;
	gw_core_put(s->core, &ev);
}

static struct ask **with_key(struct gw_surveys *s, uint64_t key)
{
	struct ask **at = &s->asks;

	while (*at && (*at)->key != key)
		at = &(*at)->next;
	return at;
}

static void go_on(void *surveys)
{
	struct gw_surveys *s = surveys;
	uint64_t pace_ns = gw_report_pace_ns(gw_roster_count(gw_mesh_roster(gw_node_mesh(s->core->node))));
	uint64_t now = gw_loop_now_ns(s->core->loop), burst_ns = (GW_NODE_QUERIES_MAX - 1) * pace_ns;

	for (struct ask *a; s->running < GW_NODE_QUERIES_MAX && (a = *with_key(s, 0));) {
		if (s->paid_ns > now + burst_ns) {
			(void)gw_timer_set(s->core->loop, &s->timer, s->paid_ns - burst_ns);
			return;
		}
		s->paid_ns = gw_max_u64(s->paid_ns, now) + pace_ns;
		begin(s, a);
	}
}

static int wake(struct gw_surveys *s)
{
	return gw_timer_set(s->core->loop, &s->timer, gw_loop_now_ns(s->core->loop));
}

static void own(struct gw_text *t, char *room, size_t cap)
{
	(void)snprintf(room, cap, "%.*s", (int)t->n, t->n ? t->p : "");
	*t = gw_text_of(room);
}

static int add(struct gw_surveys *s, const struct ask *given)
{
	struct ask **at = &s->asks, *a;

	for (size_t n = 1; *at; at = &(*at)->next)
		if (++n > ASKS_MAX)
			return GW_EAGAIN;
	if (wake(s) || !(a = malloc(sizeof *a)))
		return GW_ENOMEM;
	*a = *given;
	own(&a->q.policy, a->policy, sizeof a->policy);
	own(&a->q.host, a->host, sizeof a->host);
	*at = a;
	return 0;
}

int gw_surveys_ask(struct gw_surveys *s, const struct gw_m_ctl_mesh *q, gw_surveys_records *answer, void *ctx)
{
	return add(s, &(struct ask){.q = *q, .records = answer, .ctx = ctx});
}

/* --- documents --- */

/* Without a name: the first. 0 where there is none. */
static int find_policy(const struct gw_surveys *s, struct gw_text name, struct gw_r_policy_state *out)
{
	const struct gw_board *board = gw_node_board(s->core->node);
	struct gw_board_policy p;

	for (size_t i = 0; i < gw_board_policy_count(board); i++) {
		gw_board_policy(board, i, gw_clock_wall_ns(), &p);
		if (!name.n || !gw_text_order(name, gw_text_of(p.policy))) {
			gw_requests_policy(&p, out);
			return 1;
		}
	}
	return 0;
}

int gw_surveys_document(struct gw_surveys *s, const struct gw_m_ctl_mesh *q, gw_surveys_json *answer, void *ctx)
{
	struct ask a = {.q = *q, .json = answer, .ctx = ctx};
	struct gw_r_policy_state p;

	if ((!q->policy.n && find_policy(s, gw_text_of(s->core->cfg->serve_policy), &p)) ||
	    find_policy(s, q->policy, &p))
		a.q.policy = p.policy;
	else if (q->policy.n)
		return GW_ENOENT;
	return add(s, &a);
}

static void document(const struct gw_surveys *s, const struct ask *a, const struct gw_m_status_reply *reply)
{
	struct gw_report r = {.wall_ns = gw_clock_wall_ns(), .last = a->q.last};
	struct gw_wr w;
	int err = GW_ENOMEM;

	gw_wr_init(&w, GW_REPORT_BYTES_MAX);
	if (a->q.policy.n)
		(void)find_policy(s, a->q.policy, &r.policy);
	if (reply) {
		r.records = reply->hosts.v;
		r.count = reply->hosts.n;
		err = r.last ? gw_report_ledger(&r, &w) : gw_report_health(&r, &w);
	}
	a->json(a->ctx, err, (struct gw_bytes){w.p, err ? 0 : w.n});
	gw_wr_free(&w);
}

/* Who is answered may ask or cancel, so the list is searched anew each time. */
void gw_surveys_answered(struct gw_surveys *s, const struct gw_action *act)
{
	const struct gw_m_status_reply *reply = act->msg ? &act->msg->u.status_reply : NULL;

	for (struct ask **at, *a; (a = *(at = with_key(s, act->key))); free(a)) {
		*at = a->next;
		if (a->json)
			document(s, a, reply);
		else
			a->records(a->ctx, reply);
	}
	s->running--;
	(void)wake(s);
}

/* --- life --- */

void gw_surveys_cancel(struct gw_surveys *s, const void *ctx)
{
	for (struct ask **at = &s->asks, *a; (a = *at);) {
		if (a->ctx != ctx) {
			at = &a->next;
			continue;
		}
		*at = a->next;
		free(a);
	}
}

int gw_surveys_new(struct gw_surveys **out, struct gw_core *core)
{
	struct gw_surveys *s = malloc(sizeof *s);

	if (!s)
		return GW_ENOMEM;
	*s = (struct gw_surveys){.core = core, .timer = {.fire = go_on, .ctx = s}};
	*out = s;
	return 0;
}

void gw_surveys_free(struct gw_surveys *s)
{
	if (!s)
		return;
	gw_timer_stop(s->core->loop, &s->timer);
	while (s->asks)
		gw_surveys_cancel(s, s->asks->ctx);
	free(s);
}
