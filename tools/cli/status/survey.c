#include "tools/cli/status/survey.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "io/os/clock.h"
#include "report/record.h"
#include "report/report.h"
#include "report/steps.h"
#include "tools/cli/control.h"
#include "wire/engine_notice.h"

enum { ANSWER_MS = 15000, TURN_MS = 60000, KEPT_MAX = 64 << 20 };

struct asking {
	struct args *a;
	struct control c;
	struct gw_report report;
	struct gw_arena texts;
	struct gw_wr records;
};

/* "a, b": as many as fit. */
static const char *names_of(char *buf, size_t cap, const struct gw_m_ctl_policy_states *p)
{
	size_t n = 0;

	buf[0] = 0;
	for (size_t i = 0; i < p->policies.n && n < cap; i++)
		n += (size_t)snprintf(buf + n, cap - n, "%s%.*s", i ? ", " : "", (int)p->policies.v[i].policy.n,
				      p->policies.v[i].policy.p);
	return buf;
}

/* The one that was asked for, or the only one; none before anything was published. */
static int choose_policy(const struct gw_m_ctl_policy_states *p, const char *asked, struct gw_r_policy_state *out,
			 struct gw_report_precisions *precisions, struct gw_diag *why)
{
	const size_t found =
		gw_precisions_choose(precisions, p->policies.v, p->policies.n, gw_text_of(asked ? asked : ""), out);
	char names[300];

	if (asked && !out->policy.n)
		return gw_diag_set(why, GW_ENOENT, "this host does not know the policy %s%s%s", asked,
				   p->policies.n ? "; known policies: " : "", names_of(names, sizeof names, p));
	if (found > 1)
		return gw_diag_set(why, GW_EINVAL,
				   "the mesh has several policies: name one with --policy (%s)",
				   names_of(names, sizeof names, p));
	return 0;
}

static int ask_policy(struct asking *s, const char *name)
{
	struct gw_msg q = {.type = GW_MSG_ctl_policies}, r;
	struct gw_text *policy = &s->report.policy.policy;
	int err = control_ask(&s->c, &q, GW_MSG_ctl_policy_states, ANSWER_MS, &r, &s->a->why);

	if (!err)
		err = choose_policy(&r.u.ctl_policy_states, name, &s->report.policy, &s->report.precisions, &s->a->why);
	if (!err && !(policy->p = gw_arena_copy(&s->texts, policy->p, policy->n)))
		err = GW_ENOMEM;
	return err;
}

static int keep(struct asking *s, struct gw_r_host_status r)
{
	void *room = gw_arena_alloc(&s->texts, gw_record_extra(&r));

	if (!room)
		return GW_ENOMEM;
	gw_record_move(&r, room);
	gw_wr_bytes(&s->records, &r, sizeof r);
	s->report.records = (void *)s->records.p;
	s->report.count++;
	return s->records.err;
}

static int ask_about(struct asking *s, const struct gw_m_ctl_mesh *question, struct gw_text policy, int only_engines)
{
	struct gw_msg q = {.type = GW_MSG_ctl_mesh, .u.ctl_mesh = *question}, r;
	int err;

	q.u.ctl_mesh.policy = policy;
	err = control_send(&s->c, &q, &s->a->why);
	for (int more = !err; more; more = !err && r.u.ctl_hosts.more) {
		err = control_next(&s->c, GW_MSG_ctl_hosts, TURN_MS, &r, &s->a->why);
		for (size_t i = 0; !err && i < r.u.ctl_hosts.hosts.n; i++)
			if (!only_engines || r.u.ctl_hosts.hosts.v[i].for_engines)
				err = keep(s, r.u.ctl_hosts.hosts.v[i]);
	}
	return err;
}

/* A host sends its ledger of one policy at a time. Step records cover all precisions already. */
static int ask_hosts(struct asking *s, const struct gw_m_ctl_mesh *q)
{
	const struct gw_report_precisions *p = &s->report.precisions;
	int err = ask_about(s, q, q->last ? gw_text_of(p->first) : gw_precisions_question(p), 0);

	for (size_t i = 0; !err && q->last && !s->report.history_query && i < p->count; i++)
		err = ask_about(s, q, gw_text_of(p->further[i]), 1);
	return err;
}

static int document(const struct gw_report *r, json_t **doc)
{
	struct gw_wr w;
	int err;

	gw_wr_init(&w, GW_REPORT_BYTES_MAX);
	err = gw_report_document(r, &w);
	if (!err && !(*doc = json_loadb((const char *)w.p, w.n, 0, NULL)))
		err = GW_ENOMEM;
	gw_wr_free(&w);
	return err;
}

int survey(struct args *a, struct gw_m_ctl_mesh q, int all, json_t **doc)
{
	struct asking s = {.a = a, .report = {.last = q.last, .all = all, .history_query = gw_history_query(q.has_version, q.version)}};
	int err = control_open(&s.c, arg_value(a, "run"), &a->why);

	*doc = NULL;
	if (err)
		return err;
	gw_arena_init(&s.texts, KEPT_MAX);
	gw_wr_init(&s.records, KEPT_MAX);
	err = ask_policy(&s, arg_value(a, "policy"));
	s.report.wall_ns = gw_clock_wall_ns();
	if (!err)
		err = ask_hosts(&s, &q);
	control_close(&s.c);
	if (!err)
		err = document(&s.report, doc);
	gw_wr_free(&s.records);
	gw_arena_reset(&s.texts);
	return err;
}

/* --- how much of an engine is verified --- */

/* Rounds down, and shows neither a part as 100 % nor a remainder as 0 %. */
static const char *share(char buf[24], double part, double rest)
{
	unsigned tenths = (unsigned)(part / (part + rest) * 1000);

	if (rest <= 0)
		return "100 %";
	if (!tenths)
		return "under 0.1 %";
	tenths = tenths > 999 ? 999 : tenths;
	(void)snprintf(buf, 24, "%u.%u %%", tenths / 10, tenths % 10);
	return buf;
}

int doc_pool(const json_t *host, char text[DOC_POOL_MAX])
{
	const json_t *pool = json_object_get(host, "pool");

	if (!json_is_object(pool))
		return 0;
	(void)snprintf(text, DOC_POOL_MAX, "%lld of %lld islands ready, %lld requests in flight, %lld waiting%s",
		       doc_int(pool, "ready_islands"), doc_int(pool, "islands"), doc_int(pool, "in_flight"),
		       doc_int(pool, "waiting"), doc_flag(pool, "paused") ? ", paused" : "");
	return 1;
}

int doc_shares(const json_t *o, char text[DOC_SHARES_MAX])
{
	const struct {
		double bytes;
		const char *handling;
	} parts[] = {
		{(double)doc_int(o, "bytes_in_place"), "verified in place"},
		{(double)doc_int(o, "bytes_by_loader"), "loaded by the engine from verified host copies"},
		{(double)doc_int(o, "bytes_unverified"), "not verified"},
	};
	double all = parts[0].bytes + parts[1].bytes + parts[2].bytes;
	const long long unused = doc_int(o, "bytes_unused");
	char percent[24], size[32];
	size_t n = 0;

	if (parts[0].bytes < 0 || parts[1].bytes < 0 || parts[2].bytes < 0)
		return 0;
	for (size_t i = 0; i < sizeof parts / sizeof *parts; i++)
		if (parts[i].bytes > 0)
			n += (size_t)snprintf(text + n, DOC_SHARES_MAX - n, "%s%s%s are %s", n ? "; " : "",
					      share(percent, parts[i].bytes, all - parts[i].bytes),
					      n ? "" : " of the bytes", parts[i].handling);
	if (unused > 0)
		n += (size_t)snprintf(text + n, DOC_SHARES_MAX - n, "%s%s of the checkpoint are not used here",
				      n ? "; another " : "", human_bytes(size, (uint64_t)unused));
	return n > 0;
}

const char *doc_error(const json_t *host)
{
	const char *error = doc_text(host, "last_error");

	return strncmp(error, doc_text(host, "notice"), strlen(error)) ? error : "";
}

void doc_add_engine(json_t *o, const struct gw_m_ctl_engine *e)
{
	static const char *const codes[] = {NULL, "engine_fallback", "engine_not_following", "engine_stopped"};
	const char *code = e->notice_kind < sizeof codes / sizeof *codes ? codes[e->notice_kind] : "other";
	const char *name = gw_engine_notice_name(gw_engine_notice_of(e->notice_kind, e->notice_code));
	char notice[512];

	(void)snprintf(notice, sizeof notice, "%.*s", (int)e->notice.n, e->notice.n ? e->notice.p : "");
	gw_report_clean(notice);
	json_object_set_new(o, "bytes_in_place", e->counts_bytes ? json_u64(e->bytes_in_place) : json_null());
	json_object_set_new(o, "bytes_by_loader", e->counts_bytes ? json_u64(e->bytes_by_loader) : json_null());
	json_object_set_new(o, "bytes_unverified", e->counts_bytes ? json_u64(e->bytes_unverified) : json_null());
	if (e->bytes_unused)
		json_object_set_new(o, "bytes_unused", json_u64(e->bytes_unused));
	json_object_set_new(o, "last_lost_ms", e->last_lost_ns ? json_real((double)e->last_lost_ns / 1e6) : json_null());
	json_object_set_new(o, "notice_code", code ? json_string(code) : json_null());
	json_object_set_new(o, "notice_name", name ? json_string(name) : json_null());
	json_object_set_new(o, "notice", notice[0] ? json_string(notice) : json_null());
}
