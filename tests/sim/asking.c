#include "asking.h"

#include <time.h>

#include "report/ledger.h"
#include "report/record.h"
#include "report/report.h"

static struct asking now;
static uint64_t began_ns;

static int is_health(const struct gw_action *a)
{
	return a->kind == GW_ACT_SEND && a->msg->type >= GW_MSG_status_request && a->msg->type <= GW_MSG_status_gather;
}

static int step(void *machine, const struct gw_event *ev, struct gw_actions *out)
{
	const int err = gw_node_step(machine, ev, out);

	for (size_t i = 0; i < out->n; i++)
		if (is_health(&out->v[i]))
			out->v[i].bulk = 1;
	return err;
}

static void make_document(struct sim *s, const struct gw_m_status_reply *reply)
{
	struct gw_report r = {.records = reply->hosts.v, .count = reply->hosts.n, .last = now.question.last};
	clock_t before = clock();
	struct gw_wr w;

	r.policy.policy = now.question.policy;
	memset(r.policy.run, 0x77, sizeof r.policy.run);
	gw_wr_init(&w, GW_REPORT_BYTES_MAX);
	SIM_CHECK(s, NULL, !(r.last ? gw_report_ledger(&r, &w) : gw_report_health(&r, &w)), "no document");
	now.document_s = (double)(clock() - before) / CLOCKS_PER_SEC;
	now.document_bytes = w.n;
	gw_wr_free(&w);
}

/* Who failed during the query (expected_dead) may have answered or not. */
static void judge(struct sim *s, const struct gw_m_status_reply *reply)
{
	now.took_ns = s->now_ns - began_ns;
	now.hosts = reply->hosts.n;
	for (size_t i = 0; i < reply->hosts.n; i++) {
		const struct gw_r_host_status *r = &reply->hosts.v[i];
		const struct sim_host *h = &s->hosts[sim_identity_index(r->identity)];
		int answered = gw_record_answered(r), cut = s->partitioned && s->group[h->index] != s->group[now.host];

		now.answered += answered != 0;
		now.serving += r->state == GW_HOST_SERVING;
		now.ledgers += r->ledger.n > 1;
		now.wrong += !h->expected_dead && answered != (h->running && !cut && h->frozen_until_ns <= s->now_ns);
		SIM_CHECK(s, h, !answered || (r->served == h->served && r->border_rx_bytes == h->rx_border),
			  "is said to serve %lld, with %llu bytes over borders", (long long)r->served,
			  (unsigned long long)r->border_rx_bytes);
	}
	make_document(s, reply);
}

static void dies(struct sim *s, void *host)
{
	struct sim_host *h = host;

	h->expected_dead = 1;
	sim_crash(s, h->index, 1);
}

static void sent(struct sim *s, struct sim_host *from, struct sim_host *to, const struct gw_msg *m)
{
	int border = from->region != to->region, is_reply = m->type == GW_MSG_status_reply;

	now.crossings += is_reply && border ? m->u.status_reply.hosts.n : 0;
	if (border && now.gatherers_die && now.gatherers_die % 2 == is_reply &&
	    (is_reply ? to : from)->index == now.host && (is_reply ? from : to)->running) {
		now.gatherers_die--;
		sim_call_at(s, s->now_ns, dies, is_reply ? from : to);
	}
}

static int act(struct sim *s, struct sim_host *h, const struct gw_action *a)
{
	if (a->kind == GW_ACT_HEALTH)
		judge(s, &a->msg->u.status_reply);
	else if (is_health(a))
		sent(s, h, &s->hosts[sim_index(h, s, a->host)], a->msg);
	return sim_node_ops.act(s, h, a);
}

const struct sim_ops *sim_asking_ops(void)
{
	static struct sim_ops ops;

	ops = sim_node_ops;
	ops.step = step;
	ops.act = act;
	return &ops;
}

void sim_asking_furnish(struct sim *s, unsigned versions)
{
	struct gw_r_host_status said = {.policy = gw_text_of("policy"),
					.engine = gw_text_of("vllm 0.11.0"),
					.ranks = 8,
					.staged = -1,
					.last_apply_ns = SECOND,
					.last_pause_ns = 20 * MS,
					.for_engines = 1};
	struct gw_ledger_entry e = {.policy = "policy", .is = {.patch_bytes = 500000000, .border_bytes = 8000000}};

	memset(e.is.run, 0x77, sizeof e.is.run);
	for (int i = 0; i < s->config.hosts; i++) {
		SIM_CHECK(s, NULL, !gw_node_report(sim_node(&s->hosts[i]), &said), "no report");
		for (e.is.version = 1000; e.is.version < 1000 + versions; e.is.version++) {
			e.is.published_ns = EPOCH_NS + e.is.version * SECOND;
			e.is.pause_ns = 20 * MS + gw_rng_below(&s->rng, 20 * MS);
			for (unsigned k = 0; k < GW_LEDGER_STEPS; k++)
				e.is.at_ns[k] = e.is.published_ns + k * 10 * SECOND + gw_rng_below(&s->rng, SECOND);
			SIM_CHECK(s, NULL, gw_ledger_add(gw_node_ledger(sim_node(&s->hosts[i])), &e), "no entry");
		}
	}
}

struct asking sim_ask(struct sim *s, struct asking a)
{
	struct gw_msg m = {.type = GW_MSG_ctl_mesh};
	struct gw_event ev = {.kind = GW_EV_HEALTH, .msg = &m};

	now = a;
	now.question.policy = gw_text_of("policy");
	m.u.ctl_mesh = now.question;
	began_ns = s->now_ns;
	sim_feed(s, a.host, &ev);
	while (!now.took_ns && s->now_ns < began_ns + 2 * SECOND)
		sim_run(s, 10 * MS);
	SIM_CHECK(s, &s->hosts[a.host], now.took_ns, "has no answer after 2 s");
	SIM_CHECK(s, &s->hosts[a.host], !now.wrong, "is wrong about %zu of %zu hosts", now.wrong, now.hosts);
	SIM_CHECK(s, NULL, a.question.host.n || now.hosts == (size_t)s->config.hosts, "%zu are listed", now.hosts);
	SIM_CHECK(s, NULL, !now.gatherers_die, "too few gatherers were asked");
	return now;
}
