#include "daemon/net/surveys.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/num.h"
#include "daemon/common/env.h"
#include "io/os/clock.h"
#include "report/record.h"
#include "report/report.h"
#include "report/steps.h"

enum { ASKS_MAX = 96, KEPT_MAX = 64 << 20 };

struct ask {
	struct ask *next;
	struct gw_m_ctl_mesh q;
	char policy[GW_POLICY_NAME_MAX + 1], host[GW_MEMBER_TEXT_MAX + 1];
	char subject[GW_POLICY_NAME_MAX + 1]; /* the policy of a document, whose question may cover several */
	uint64_t key; /* of the query that answers it; 0 while it waits for one */
	gw_surveys_records *records;
	gw_surveys_json *json;
	void *ctx;

	/* Of a ledger that takes a query for each precision: */
	struct gw_report_precisions precisions;
	size_t further_asked;
	struct gw_wr kept; /* the records of the queries so far */
	struct gw_arena texts;
};

static void ask_free(struct ask *a)
{
	gw_wr_free(&a->kept);
	gw_arena_reset(&a->texts);
	free(a);
}

struct gw_surveys {
	const struct gw_env *env;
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
	gw_env_post(s->env, &ev);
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
	uint64_t pace_ns = gw_report_pace_ns(gw_roster_count(gw_mesh_roster(gw_node_mesh(s->env->node))));
	uint64_t now = gw_loop_now_ns(s->env->loop), burst_ns = (GW_NODE_QUERIES_MAX - 1) * pace_ns;

	for (struct ask *a; s->running < GW_NODE_QUERIES_MAX && (a = *with_key(s, 0));) {
		if (s->paid_ns > now + burst_ns) {
			(void)gw_timer_set(s->env->loop, &s->timer, s->paid_ns - burst_ns);
			return;
		}
		s->paid_ns = gw_max_u64(s->paid_ns, now) + pace_ns;
		begin(s, a);
	}
}

static int wake(struct gw_surveys *s)
{
	return gw_timer_set(s->env->loop, &s->timer, gw_loop_now_ns(s->env->loop));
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
	gw_wr_init(&a->kept, KEPT_MAX);
	gw_arena_init(&a->texts, KEPT_MAX);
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

void gw_surveys_policy_state(const struct gw_board_policy *b, struct gw_r_policy_state *s)
{
	memset(s, 0, sizeof *s);
	s->policy = gw_text_of(b->policy);
	memcpy(s->run, b->run, sizeof s->run);
	s->newest = b->head ? gw_head_available(b->head) : GW_VERSION_NONE;
	s->sequence = b->head ? b->head->sequence : 0;
	s->created_ns = b->head ? b->head->created_ns : 0;
	s->expires_ns = b->head ? b->head->expires_ns : 0;
	s->stale = (uint8_t)(b->stale != 0);
	s->served = b->served;
	s->fetched = b->fetched;
	s->steps = b->steps;
	s->path_bytes = b->path_bytes;
	s->no_path = (uint8_t)(b->no_path != 0);
}

static const struct gw_r_policy_state *find_policy(const struct gw_r_policy_state *known, size_t n, struct gw_text name)
{
	for (size_t i = 0; i < n; i++)
		if (!gw_text_order(name, known[i].policy))
			return &known[i];
	return NULL;
}

/* Sets the report's policy and its precisions. Without a name it takes the policy that this host serves, or else the
 * first that it knows, and in either case all precisions. Returns 0 if there is none. */
static int choose_policy(const struct gw_surveys *s, struct gw_text name, struct gw_report *r)
{
	const struct gw_board *board = gw_node_board(s->env->node);
	const size_t n = gw_min_u64(gw_board_policy_count(board), GW_BOARD_POLICIES_MAX);
	struct gw_r_policy_state known[GW_BOARD_POLICIES_MAX];
	struct gw_board_policy p;

	for (size_t i = 0; i < n; i++) {
		gw_board_policy(board, i, gw_clock_wall_ns(), &p);
		gw_surveys_policy_state(&p, &known[i]);
	}
	if (!name.n && n) {
		const struct gw_r_policy_state *served = find_policy(known, n, gw_text_of(s->env->cfg->serve_policy));

		name = gw_precisions_first(known, n, served ? served : known)->policy;
	}
	if (!gw_precisions_choose(&r->precisions, known, n, name, &r->policy))
		return 0;
	r->policy.policy = gw_text_of(r->precisions.first);
	return 1;
}

int gw_surveys_ask_all_precisions(struct gw_surveys *s, const struct gw_m_ctl_mesh *q, gw_surveys_records *answer, void *ctx)
{
	struct gw_report r = {0};

	(void)choose_policy(s, q->policy, &r);
	return add(s, &(struct ask){.q = *q, .records = answer, .ctx = ctx, .precisions = r.precisions});
}

int gw_surveys_document(struct gw_surveys *s, const struct gw_m_ctl_mesh *q, gw_surveys_json *answer, void *ctx)
{
	struct ask a = {.q = *q, .json = answer, .ctx = ctx};
	struct gw_report r = {.last = q->last};

	if (!choose_policy(s, q->policy, &r) && q->policy.n)
		return GW_ENOENT;
	memcpy(a.subject, r.precisions.first, sizeof a.subject);
	a.q.policy = q->last ? gw_text_of(r.precisions.first) : gw_precisions_question(&r.precisions);
	if (q->last && !gw_history_query(q->has_version, q->version))
		a.precisions = r.precisions;
	return add(s, &a);
}

/* A document is written on a worker: that of a large mesh would hold up the loop, and with it an engine's pause. */
struct writing {
	struct gw_job job;
	struct gw_surveys *surveys;
	uint64_t key; /* of its ask, which may be cancelled meanwhile */
	struct gw_report report;
	struct gw_wr json;
	struct gw_r_host_status records[]; /* and after them what they point to */
};

static int write_document(struct gw_job *job, unsigned worker)
{
	struct writing *w = (struct writing *)(void *)job;

	(void)worker;
	return gw_report_document(&w->report, &w->json);
}

static void written(struct gw_job *job, int err)
{
	struct writing *w = (struct writing *)(void *)job;
	struct ask **at = with_key(w->surveys, w->key), *a = *at;

	if (a) {
		*at = a->next;
		a->json(a->ctx, err, (struct gw_bytes){w->json.p, err ? 0 : w->json.n});
		ask_free(a);
	}
	gw_wr_free(&w->json);
	free(w);
}

static struct writing *writing_new(const struct gw_r_host_status *v, size_t n)
{
	size_t at = sizeof(struct writing) + n * sizeof *v, bytes = at;
	struct writing *w;

	for (size_t i = 0; i < n; i++)
		bytes += gw_record_extra(&v[i]);
	if (!(w = calloc(1, bytes)))
		return NULL;
	for (size_t i = 0; i < n; at += gw_record_extra(&v[i++])) {
		w->records[i] = v[i];
		gw_record_move(&w->records[i], (char *)w + at);
	}
	w->job = (struct gw_job){.work = write_document, .done = written};
	w->report = (struct gw_report){.wall_ns = gw_clock_wall_ns(), .records = w->records, .count = n};
	gw_wr_init(&w->json, GW_REPORT_BYTES_MAX);
	return w;
}

static int begin_document(struct gw_surveys *s, struct ask *a, const struct gw_m_status_reply *reply)
{
	struct writing *w = reply ? writing_new(reply->hosts.v, reply->hosts.n) : NULL;
	int err;

	if (!w)
		return GW_ENOMEM;
	w->surveys = s;
	w->key = a->key = ++s->last_key;
	w->report.last = a->q.last;
	w->report.history_query = gw_history_query(a->q.has_version, a->q.version);
	if (a->subject[0])
		(void)choose_policy(s, gw_text_of(a->subject), &w->report);
	if (a->q.policy.n && !a->q.last) /* A precision may have appeared since the question was put. */
		w->report.precisions.count = 0;
	if ((err = gw_workers_submit(s->env->workers, &w->job)))
		free(w);
	return err;
}

static int keep(struct ask *a, const struct gw_m_status_reply *reply)
{
	for (size_t i = 0; i < reply->hosts.n; i++) {
		struct gw_r_host_status r = reply->hosts.v[i];
		void *room;

		if (a->json && a->further_asked && !r.for_engines)
			continue;
		if (!(room = gw_arena_alloc(&a->texts, gw_record_extra(&r))))
			return GW_ENOMEM;
		gw_record_move(&r, room);
		gw_wr_bytes(&a->kept, &r, sizeof r);
	}
	return a->kept.err;
}

/* Returns 1 if the ask waits for another query. Otherwise it makes *reply all that the ask has got. */
static int ask_next_precision(struct ask *a, const struct gw_m_status_reply **reply, struct gw_m_status_reply *room)
{
	if (!a->precisions.count || !*reply)
		return 0;
	if (keep(a, *reply)) {
		*reply = NULL;
		return 0;
	}
	if (a->further_asked == a->precisions.count) {
		*room = (struct gw_m_status_reply){.hosts = {(void *)a->kept.p, a->kept.n / sizeof *room->hosts.v}};
		*reply = room;
		return 0;
	}
	a->q.policy = gw_text_of(a->precisions.further[a->further_asked++]);
	own(&a->q.policy, a->policy, sizeof a->policy);
	a->key = 0;
	return 1;
}

/* Who is answered may ask or cancel, so the list is searched anew each time. */
void gw_surveys_answered(struct gw_surveys *s, const struct gw_action *act)
{
	for (struct ask **at, *a; (a = *(at = with_key(s, act->key)));) {
		const struct gw_m_status_reply *reply = act->msg ? &act->msg->u.status_reply : NULL;
		struct gw_m_status_reply all;
		int err;

		if (ask_next_precision(a, &reply, &all))
			continue;
		err = a->json ? begin_document(s, a, reply) : 0;
		if (a->json && !err)
			continue;
		*at = a->next;
		if (a->json)
			a->json(a->ctx, err, (struct gw_bytes){0});
		else
			a->records(a->ctx, reply);
		ask_free(a);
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
		ask_free(a);
	}
}

int gw_surveys_new(struct gw_surveys **out, const struct gw_env *env)
{
	struct gw_surveys *s = malloc(sizeof *s);

	if (!s)
		return GW_ENOMEM;
	*s = (struct gw_surveys){.env = env, .timer = {.fire = go_on, .ctx = s}};
	*out = s;
	return 0;
}

void gw_surveys_free(struct gw_surveys *s)
{
	if (!s)
		return;
	gw_timer_stop(s->env->loop, &s->timer);
	while (s->asks)
		gw_surveys_cancel(s, s->asks->ctx);
	free(s);
}
