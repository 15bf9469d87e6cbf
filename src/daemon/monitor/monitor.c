#include "daemon/monitor/monitor.h"

#include <config.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/monitor/monitored.h"
#include "daemon/state/identity.h"
#include "daemon/monitor/metrics_host.h"
#include "daemon/monitor/page.h"
#include "daemon/rollout/service.h"
#include "daemon/net/surveys.h"
#include "daemon/monitor/web.h"
#include "io/os/clock.h"
#include "report/report.h"
#include "report/steps.h"

#define TIMEOUT_NS 30000000000ull
#define KEEP_MIN_NS 2000000000ull

enum { DOCUMENTS_MAX = 12 };

enum kind { HEALTH, LEDGER, STEPS, KINDS };

/* What the mesh is being asked, or has answered a moment ago; else free. */
struct document {
	struct gw_monitor *monitor;
	char policy[GW_POLICY_NAME_MAX + 1];
	enum kind kind;
	int asked;
	struct gw_web_reply *reply;
	struct gw_timer expiry;
};

struct gw_monitor {
	const struct gw_monitored *host;
	struct gw_web *web;
	uint64_t started_ns, queries;
	char page_policy[GW_PAGE_POLICY_BYTES];
	struct document documents[DOCUMENTS_MAX];
};

/* --- about the mesh: one query for all viewers --- */

static void forget(void *document)
{
	struct document *d = document;

	gw_web_reply_free(d->reply);
	d->reply = NULL;
}

static struct gw_web_reply *failure(int err)
{
	return err == GW_ENOENT ? gw_web_reply_text(404, "this host does not know the requested policy")
				: gw_web_reply_text(503, gw_err_text(err));
}

static void answered(void *document, int err, struct gw_bytes json)
{
	struct document *d = document;
	const struct gw_env *env = d->monitor->host->env;
	uint64_t now_ns = gw_loop_now_ns(env->loop);
	/* A page's three documents take half of the queries that the mesh can bear; the rest is for tools. */
	uint64_t keep_ns = 2 * KINDS * gw_report_pace_ns(gw_roster_count(gw_mesh_roster(gw_node_mesh(env->node))));

	d->asked = 0;
	d->reply = err ? failure(err) : gw_web_reply_new(200, "application/json");
	if (!err && d->reply) {
		d->reply->made_ns = now_ns;
		gw_wr_bytes(&d->reply->body, json.p, json.n);
	}
	gw_web_answer_parked(d->monitor->web, d, d->reply);
	if (err || !d->reply || gw_timer_set(env->loop, &d->expiry, now_ns + gw_max_u64(keep_ns, KEEP_MIN_NS)))
		forget(d);
}

static void ask(struct document *d)
{
	struct gw_m_ctl_mesh q = {.policy = {d->policy, strlen(d->policy)}, .last = d->kind == LEDGER ? GW_REPORT_LAST : 0};
	int err;

	if (d->kind == STEPS)
		q = gw_history_question(q.policy, GW_STEPS_QUERY);
	err = gw_surveys_document(d->monitor->host->surveys, &q, answered, d);
	d->asked = 1;
	if (err)
		answered(d, err, (struct gw_bytes){0});
	else
		d->monitor->queries++;
}

/* That document, or a free one made into it; NULL where all are in use. */
static struct document *find(struct gw_monitor *m, const char *policy, enum kind kind)
{
	struct document *spare = NULL;

	for (struct document *d = m->documents; d < m->documents + DOCUMENTS_MAX; d++) {
		if (!d->asked && !d->reply)
			spare = d;
		else if (d->kind == kind && !strcmp(d->policy, policy))
			return d;
	}
	if (spare) {
		*spare = (struct document){
			.monitor = m, .kind = kind, .expiry = {.fire = forget, .ctx = spare}};
		memcpy(spare->policy, policy, sizeof spare->policy);
	}
	return spare;
}

/* Names of policies have nothing in them that a URL would encode. */
static void policy_in(const char *query, char out[GW_POLICY_NAME_MAX + 1])
{
	static const char key[] = "policy=";

	for (size_t n, key_n = sizeof key - 1; *query; query += n + (query[n] == '&')) {
		n = strcspn(query, "&");
		if (!strncmp(query, key, key_n))
			(void)snprintf(out, GW_POLICY_NAME_MAX + 1, "%.*s", (int)(n - key_n), query + key_n);
	}
}

static void document(struct gw_monitor *m, struct gw_web_client *c, const char *query, enum kind kind)
{
	char policy[GW_POLICY_NAME_MAX + 1] = "";
	struct document *d;

	policy_in(query, policy);
	d = find(m, policy, kind);
	if (!d || d->reply) {
		gw_web_answer(c, d ? gw_web_reply_hold(d->reply) : failure(GW_EAGAIN));
		return;
	}
	gw_web_park(c, d);
	if (!d->asked)
		ask(d);
}

/* --- about this host --- */

static void page(struct gw_monitor *m, struct gw_web_reply *r)
{
	r->policy = m->page_policy;
	gw_wr_bytes(&r->body, gw_page_text, strlen((const char *)gw_page_text));
}

static void metrics(struct gw_monitor *m, struct gw_web_reply *r)
{
	struct gw_scrape s;

	gw_scrape_begin(&s);
	gw_metrics_host(m->host, &s);
	gw_scrape_real(&s, GW_M_process_start_time_seconds, GW_NO_LABELS, (double)m->started_ns / 1e9);
	gw_scrape_u64(&s, GW_M_godwit_monitor_queries_total, GW_NO_LABELS, m->queries);
	gw_scrape_end(&s, &r->body);
}

static void live(struct gw_monitor *m, struct gw_web_reply *r)
{
	(void)m;
	gw_wr_print(&r->body, "alive\n");
}

static void ready(struct gw_monitor *m, struct gw_web_reply *r)
{
	if (gw_service_ready(m->host->rollout, &r->body))
		gw_wr_print(&r->body, "ready\n");
	else
		r->status = 503;
}

/* These names passed gw_name_ok: nothing in them needs an escape. */
static void host(struct gw_monitor *m, struct gw_web_reply *r)
{
	const struct gw_board *board = gw_node_board(m->host->env->node);

	gw_wr_print(&r->body, "{\"name\": \"%s\", \"release\": \"%s\", \"policies\": [", m->host->identity->member.name,
		    PACKAGE_VERSION);
	for (size_t i = 0, n = 0; i < gw_board_policy_count(board); i++) {
		struct gw_board_policy p;

		gw_board_policy(board, i, gw_clock_wall_ns(), &p);
		if (p.head)
			gw_wr_print(&r->body, "%s\"%s\"", n++ ? ", " : "", p.policy);
	}
	gw_wr_print(&r->body, "]}\n");
}

static struct gw_web_reply *local(struct gw_monitor *m, const char *path)
{
	static const struct {
		const char *path, *type;
		void (*write)(struct gw_monitor *m, struct gw_web_reply *r);
	} routes[] = {
		{"/", "text/html; charset=utf-8", page},  {"/metrics", GW_METRICS_TYPE, metrics},
		{"/livez", "text/plain", live},		  {"/readyz", "text/plain", ready},
		{"/host.json", "application/json", host},
	};

	for (size_t i = 0; i < sizeof routes / sizeof routes[0]; i++) {
		struct gw_web_reply *r;

		if (strcmp(path, routes[i].path))
			continue;
		r = gw_web_reply_new(200, routes[i].type);
		if (r)
			routes[i].write(m, r);
		return r;
	}
	return gw_web_reply_text(404,
				 "not found; this port serves /, /metrics, /livez, /readyz, /health.json, "
				 "/ledger.json, /steps.json and /host.json");
}

static void request(void *monitor, struct gw_web_client *c, const char *path, const char *query)
{
	static const char *const paths[KINDS] = {[HEALTH] = "/health.json", [LEDGER] = "/ledger.json", [STEPS] = "/steps.json"};
	enum kind kind = HEALTH;

	while (kind < KINDS && strcmp(path, paths[kind]))
		kind++;
	if (kind < KINDS)
		document(monitor, c, query, kind);
	else
		gw_web_answer(c, local(monitor, path));
}

/* --- life --- */

/* Several daemons on one machine share the default: that must not keep any from starting. */
static int not_open(const struct gw_config *cfg, int err, const char *text, struct gw_diag *why)
{
	struct gw_config defaults;

	gw_config_defaults(&defaults);
	if (strcmp(cfg->monitor_listen, defaults.monitor_listen))
		return gw_diag_set(why, err,
				   "monitor.listen: cannot listen on %s: %s; set another address, or an empty one to "
				   "disable the port",
				   cfg->monitor_listen, text);
	GW_LOG(monitor_missing, "address", cfg->monitor_listen, "error", text, NULL);
	return 0;
}

int gw_monitor_new(struct gw_monitor **out, const struct gw_monitored *host, struct gw_diag *why)
{
	struct gw_web_config web = {.listen = host->env->cfg->monitor_listen, .timeout_ns = TIMEOUT_NS, .request = request};
	struct gw_diag refused = {""};
	struct gw_monitor *m;
	int err;

	*out = NULL;
	if (!web.listen[0])
		return 0;
	web.ctx = m = calloc(1, sizeof *m);
	err = m ? gw_web_new(&m->web, host->env->loop, &web, &refused) : GW_ENOMEM;
	if (err) {
		free(m);
		return not_open(host->env->cfg, err, refused.text[0] ? refused.text : gw_err_text(err), why);
	}
	m->host = host;
	m->started_ns = gw_clock_wall_ns();
	gw_page_policy(m->page_policy);
	GW_LOG(monitor_open, "address", web.listen, NULL);
	*out = m;
	return 0;
}

void gw_monitor_free(struct gw_monitor *m)
{
	if (!m)
		return;
	gw_web_free(m->web);
	for (struct document *d = m->documents; d < m->documents + DOCUMENTS_MAX; d++) {
		gw_surveys_cancel(m->host->surveys, d);
		gw_timer_stop(m->host->env->loop, &d->expiry);
		forget(d);
	}
	free(m);
}
