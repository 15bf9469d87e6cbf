/* The routes by which trainers report their waits and scalers ask what to do (proto/POOL.md, "Demand"). */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/utf8.h"
#include "daemon/pool/pool_call.h"
#include "gate/pick.h"
#include "pool/json_text.h"
#include "weights/json.h"

#define STEP_MAX_S 86400.0
#define LEFT_MAX_S 1e9 /* A later time limit is none. */

enum { ANSWER_MAX = GW_FLEET_ISLANDS_MAX * 1024 };

void gw_pool_report_step(struct gw_pool_call *call)
{
	const struct gw_bytes body = {call->client->held.p, call->client->held.n};
	const double step_s = gw_pick_real(gw_pick(body, "step_seconds"));
	const double waited_s = gw_pick_real(gw_pick(body, "waited_seconds"));

	if (!(step_s > 0 && step_s <= STEP_MAX_S && waited_s >= 0 && waited_s <= step_s)) {
		gw_call_fail(
			call, 400,
			"step_seconds must be above 0 and at most 86400, and waited_seconds from 0 to step_seconds");
		return;
	}
	if (!gw_pool_note_reported_wait(call, gw_pick(body, "adapter"), waited_s))
		return;
	gw_demand_report_step(&gw_island_pool_of(call->client)->fleet.demand, step_s, waited_s);
	gw_call_answer(call, 200, "{\"success\": true}");
}

/* --- answering --- */

static void write_text(struct gw_wr *w, const char *key, const char *text)
{
	gw_wr_print(w, "\"%s\": ", key);
	if (text && text[0])
		gw_json_write_string(w, text, strlen(text));
	else
		gw_wr_print(w, "null");
}

static void write_number(struct gw_wr *w, const char *key, int is_known, uint64_t number)
{
	if (is_known)
		gw_wr_print(w, ", \"%s\": %" PRIu64, key, number);
	else
		gw_wr_print(w, ", \"%s\": null", key);
}

static void write_fleet(struct gw_wr *w, const struct gw_island_pool *pool, const struct gw_fleet_cluster *c)
{
	const struct gw_fleet *f = &pool->fleet;

	gw_wr_print(w, ", \"fleet\": [");
	for (uint32_t i = 0, n = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];
		const uint64_t version = gw_fleet_work_of(f, island).version;
		const char *const texts[][2] = {
			{"island", island->name},
			{"state", gw_fleet_state_name(gw_fleet_state_of(island))},
			{"cluster", island->cluster ? island->cluster->share.name : NULL},
			{"node", island->node},
			{"precision", island->has_precision ? gw_pool_precision_name(pool, island->precision) : NULL},
			{"reason", gw_fleet_reason(island)}};

		if (c && island->cluster != c)
			continue;
		gw_wr_print(w, "%s", n++ ? ", " : "");
		for (size_t k = 0; k < sizeof texts / sizeof texts[0]; k++) {
			gw_wr_print(w, "%s", k ? ", " : "{");
			write_text(w, texts[k][0], texts[k][1]);
		}
		write_number(w, "version", version != GW_WANT_ANY, version);
		write_number(w, "seconds_left", island->deadline_ns != 0,
			     (island->deadline_ns - gw_min_u64(island->deadline_ns, f->now_ns)) / 1000000000);
		gw_wr_print(w, "}");
	}
	gw_wr_print(w, "]");
}

static int is_held(const struct gw_fleet_island *island)
{
	return island->hold_id && island->gates;
}

static int is_ready(const struct gw_fleet_island *island)
{
	return island->phase == GW_FLEET_SERVING && !island->hold_id;
}

static void write_name(struct gw_wr *w, uint32_t *n, const char *name)
{
	gw_wr_print(w, "%s", (*n)++ ? ", " : "");
	gw_json_write_string(w, name, strlen(name));
}

static void write_islands(struct gw_wr *w, const char *key, const struct gw_fleet *f, const struct gw_fleet_cluster *c,
			  int (*is_listed)(const struct gw_fleet_island *island))
{
	gw_wr_print(w, ", \"%s\": [", key);
	for (uint32_t i = 0, n = 0; i < f->island_n; i++)
		if ((!c || f->islands[i]->cluster == c) && is_listed(f->islands[i]))
			write_name(w, &n, f->islands[i]->name);
	gw_wr_print(w, "]");
}

static void write_orders(struct gw_wr *w, const struct gw_fleet *f, const struct gw_fleet_cluster *c)
{
	gw_wr_print(w, ", \"start\": %u", c->start);
	write_islands(w, "stop", f, c, gw_fleet_must_stop);
	gw_wr_print(w, ", \"avoid\": [");
	for (uint32_t i = 0, n = 0; i < c->node_n; i++)
		if (gw_fleet_avoids(f, &c->nodes[i]))
			write_name(w, &n, c->nodes[i].name);
	gw_wr_print(w, "]");
}

static void write_warnings(struct gw_wr *w, const struct gw_fleet *f, const struct gw_fleet_cluster *c)
{
	char text[GW_FLEET_TEXT_BYTES], clean[sizeof text];
	uint32_t n = 0;

	gw_wr_print(w, ", \"warnings\": [");
	for (int is_shortage = 0; is_shortage < 2; is_shortage++) {
		if (is_shortage ? !gw_fleet_describe_shortage(f, text) : !gw_fleet_describe_mismatch(f, c, text))
			continue;
		(void)gw_utf8_clean(clean, sizeof clean, text);
		write_name(w, &n, clean);
	}
	gw_wr_print(w, "]");
}

static void answer(struct gw_pool_call *call, const struct gw_fleet_cluster *c, int has_listed_jobs)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	struct gw_fleet *f = &pool->fleet;
	struct gw_wr w;

	pool->islands_changed = 1;
	if (gw_demand_is_warming_up(&f->demand) || pool->is_stopping) {
		gw_call_fail(call, 503, "the pool is starting or stopping; keep the islands that run, and ask again");
		return;
	}
	gw_fleet_answer(f, has_listed_jobs ? c : NULL);
	gw_wr_init(&w, ANSWER_MAX);
	gw_wr_print(&w, "{\"islands\": %u, \"total\": %u, ", c ? c->islands : f->wanted, f->wanted);
	write_text(&w, "reason", f->demand.reason);
	if (c)
		gw_wr_print(&w, ", \"replicas\": %u", c->replicas);
	write_islands(&w, "ready", f, c, is_ready);
	write_islands(&w, "held", f, c, is_held);
	if (c && has_listed_jobs)
		write_orders(&w, f, c);
	write_warnings(&w, f, c);
	write_fleet(&w, pool, c);
	gw_wr_print(&w, "}");
	gw_call_answer_with(call, 200, &w);
}

/* --- reading --- */

/* Returns 0 unless the query is empty, or has a cluster, its maximum and perhaps its order. */
static int read_query(const char *query, struct gw_demand_cluster *c)
{
	int has_max = 0, n = 0;
	char digits[8];

	if (strlen(query) < 2)
		return 1;
	for (; *query == '?' || *query == '&'; query += 1 + n) {
		if (sscanf(query + 1, "max=%6[0-9]%n", digits, &n) == 1) {
			c->max = (uint32_t)strtoul(digits, NULL, 10);
			has_max = 1;
		} else if (sscanf(query + 1, "order=%6[0-9]%n", digits, &n) == 1) {
			c->order = (uint32_t)strtoul(digits, NULL, 10);
		} else if (sscanf(query + 1, "cluster=%61[A-Za-z0-9._-]%n", c->name, &n) != 1) {
			return 0;
		}
	}
	return !*query && has_max && c->name[0];
}

/* Returns 0 if it has refused the call. */
static int find_cluster(struct gw_pool_call *call, int needs_one, struct gw_fleet_cluster **c)
{
	struct gw_demand_cluster asked = {0};

	if (read_query(call->query, &asked) && (asked.name[0] || !needs_one)) {
		*c = gw_fleet_note_scaler(&gw_island_pool_of(call->client)->fleet, asked.name[0] ? asked.name : NULL,
					  asked.max, asked.order, gw_call_now_ns(call));
		if (*c || !asked.name[0])
			return 1;
	}
	gw_call_fail(
		call, 400,
		"the query must be cluster=NAME&max=N, optionally with &order=N, for at most 64 clusters, or for GET "
		"empty; a name has letters, digits, '.', '_' and '-'");
	return 0;
}

void gw_pool_answer_demand(struct gw_pool_call *call)
{
	struct gw_fleet_cluster *c;

	if (find_cluster(call, 0, &c))
		answer(call, c, 0);
}

static int read_job(struct gw_bytes json, struct gw_fleet_job *job)
{
	static const char *const states[] = {[GW_FLEET_JOB_QUEUED] = "queued",
					     [GW_FLEET_JOB_RUNNING] = "running",
					     [GW_FLEET_JOB_ENDING] = "ending",
					     [GW_FLEET_JOB_FAILED] = "failed"};
	const struct gw_bytes node = gw_pick(json, "node"), left = gw_pick(json, "seconds_left");
	const double left_s = left.n ? gw_pick_real(left) : LEFT_MAX_S;
	char state[16];

	*job = (struct gw_fleet_job){.left_ns = UINT64_MAX};
	(void)gw_pick_text(gw_pick(json, "state"), state, sizeof state);
	for (enum gw_fleet_job_state s = GW_FLEET_JOB_QUEUED; s <= GW_FLEET_JOB_FAILED; s++)
		job->state = strcmp(state, states[s]) ? job->state : s;
	if (left_s < LEFT_MAX_S)
		job->left_ns = left_s > 0 ? (uint64_t)(left_s * 1e9) : 0;
	if (!job->state || isnan(left_s) || (node.n && !gw_pick_text(node, job->node, sizeof job->node)))
		return 0;
	return gw_pick_text(gw_pick(json, "island"), job->island, sizeof job->island) && job->island[0];
}

/* Returns 0 unless the list is valid. */
static int read_jobs(struct gw_bytes list, struct gw_fleet_job *jobs, size_t *n)
{
	if (!list.n || list.p[0] != '[')
		return 0;
	for (struct gw_bytes element = {0}; gw_next_element(list, &element); ++*n)
		if (*n == GW_FLEET_ISLANDS_MAX || !read_job(element, &jobs[*n]))
			return 0;
	return 1;
}

void gw_pool_take_jobs(struct gw_pool_call *call)
{
	struct gw_fleet_job *jobs = malloc(GW_FLEET_ISLANDS_MAX * sizeof *jobs);
	struct gw_fleet_cluster *c;
	size_t n = 0;

	if (!jobs) {
		gw_front_gone(call->client);
	} else if (!gw_pick_is_object(gw_call_body(call)) ||
		   !read_jobs(gw_pick(gw_call_body(call), "jobs"), jobs, &n)) {
		gw_call_fail(call, 400,
			     "the body must list at most 4096 jobs, each with an island, a state (queued, running, "
			     "ending or "
			     "failed), and optionally a node and seconds_left; names have at most 63 bytes");
	} else if (find_cluster(call, 1, &c)) {
		if (gw_fleet_note_jobs(&gw_island_pool_of(call->client)->fleet, c, jobs, n))
			gw_call_fail(call, 503, "the pool's table of islands is full");
		else
			answer(call, c, 1);
	}
	free(jobs);
}
