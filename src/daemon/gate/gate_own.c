/* The gate's own routes: proto/GATE.md, "Routes of the gate itself". */
#include <string.h>

#include "daemon/gate/gate_inside.h"

static void ready(struct gw_front_client *c)
{
	struct gw_admit_action no = {.kind = GW_AA_REFUSE, .target = GW_WANT_ANY};
	struct gw_want any;
	struct gw_admit_view view;

	gw_want_any(&any);
	if (!gw_gate_rules_would(gate_of(c), &any, &no)) {
		gw_wr_print(&c->front->text, "HTTP/1.1 200 OK\r\n");
		gw_front_ok(c, "text/plain", "ready\n", 6);
		return;
	}
	gw_gate_view_for(c, &view);
	gw_refusal_write(&c->front->text, &no, &view, 503, 0, c->close);
	gw_front_answer(c);
}

void gw_gate_own_admitted(struct gw_front_client *c)
{
	struct gw_admit_span span;
	struct gw_admit_view view;

	gw_gate_view_for(c, &view);
	memcpy(span.run, view.run, sizeof span.run);
	span.start = view.low;
	span.end = view.high;
	gw_wr_print(&c->front->text, "HTTP/1.1 200 OK\r\n");
	gw_policy_headers(&c->front->text, &span, view.newest);
	gw_front_ok(c, "text/plain", "", 0);
}

/* A balancer passes its client's wait time on, but needs its answer at once, so a probe waits only if it asks to. */
static int hold_probe(struct gw_front_client *c, const struct gw_http_head *h)
{
	static const char query[] = "?hold=1";

	if (!c->body.done || !memmem(h->target.p, h->target.n, query, strlen(query)) || gw_gate_rules_ask(c))
		return 0;
	c->stage = GW_GATE_BUSY;
	c->deadline_ns = GW_GATE_NEVER;
	return 1;
}

static void admit(struct gw_front_client *c, const struct gw_http_head *h)
{
	unsigned deny = gw_front_denied_with(h->target);
	struct gw_admit_action no;
	struct gw_admit_view view;

	c->want.spans_precisions = (uint8_t)gw_run_names_are_known(&c->front->run_names);
	if (!gw_gate_rules_would(gate_of(c), &c->want, &no)) {
		gw_gate_own_admitted(c);
	} else if (!hold_probe(c, h)) {
		gw_gate_view_for(c, &view);
		gw_front_log(c, gw_denial_text(no.refusal, view.down));
		gw_refusal_write(&c->front->text, &no, &view, gate_of(c)->cfg.unmet_status, deny, c->close);
		gw_front_answer(c);
	}
}

static void metrics(struct gw_front_client *c)
{
	struct gw_scrape s;

	gw_scrape_begin(&s);
	gw_gate_metrics(gate_of(c), &s, NULL);
	gw_front_metrics(c, &s, (struct gw_bytes){0});
}

void gw_gate_own(struct gw_front_client *c, const struct gw_http_head *head)
{
	c->close |= !c->body.done;
	switch (c->route) {
	case GW_ROUTE_READYZ:
		ready(c);
		break;
	case GW_ROUTE_ADMIT:
		admit(c, head);
		break;
	case GW_ROUTE_METRICS:
		metrics(c);
		break;
	default:
		gw_front_alive(c);
		break;
	}
}
