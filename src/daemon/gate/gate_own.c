/* The gate's own routes: proto/GATE.md, "Routes of the gate itself". */
#include <string.h>

#include "daemon/pool/island_pool.h"
#include "daemon/gate/gate_inside.h"

void gw_gate_own_ok(struct gw_gate_client *c, const char *type, const char *body, size_t n)
{
	struct gw_wr *w = &c->g->text;

	gw_wr_print(w, "Content-Type: %s\r\nContent-Length: %zu\r\n%s\r\n", type, n,
		    c->close ? "Connection: close\r\n"
		    : c->old ? "Connection: keep-alive\r\n"
			     : "");
	gw_wr_bytes(w, body, n);
	gw_gate_client_answer(c);
}

static void ready(struct gw_gate_client *c)
{
	struct gw_admit_action no = {.kind = GW_AA_REFUSE, .target = GW_WANT_ANY};
	struct gw_want any;
	struct gw_admit_view view;

	gw_want_any(&any);
	if (!gw_gate_rules_would(c->g, &any, &no)) {
		gw_wr_print(&c->g->text, "HTTP/1.1 200 OK\r\n");
		gw_gate_own_ok(c, "text/plain", "ready\n", 6);
		return;
	}
	gw_gate_view(c->g, &view);
	gw_refusal_write(&c->g->text, &no, &view, 503, 0, c->close);
	gw_gate_client_answer(c);
}

/* "?deny=403": for those who know no other refusal. */
unsigned gw_gate_denied_with(struct gw_http_text target)
{
	const char *query = memchr(target.p, '?', target.n);
	size_t n = query ? target.n - (size_t)(query + 1 - target.p) : 0;

	return query && n == 8 && !memcmp(query + 1, "deny=403", 8) ? 403 : 0;
}

static void admit(struct gw_gate_client *c, const struct gw_http_head *h)
{
	unsigned deny = gw_gate_denied_with(h->target);
	struct gw_admit_action no;
	struct gw_admit_span span;
	struct gw_admit_view view;

	if (gw_gate_rules_would(c->g, &c->want, &no)) {
		gw_gate_view(c->g, &view);
		gw_gate_request_log(c, gw_denial_text(no.refusal, view.down));
		gw_refusal_write(&c->g->text, &no, &view, c->g->cfg.unmet_status, deny, c->close);
		gw_gate_client_answer(c);
		return;
	}
	gw_gate_view(c->g, &view);
	memcpy(span.run, view.run, sizeof span.run);
	span.start = view.low;
	span.end = view.high;
	gw_wr_print(&c->g->text, "HTTP/1.1 200 OK\r\n");
	gw_policy_headers(&c->g->text, &span, view.newest);
	gw_gate_own_ok(c, "text/plain", "", 0);
}

static void metrics(struct gw_gate_client *c)
{
	struct gw_scrape s;
	struct gw_wr body;

	gw_wr_init(&body, GW_METRICS_TEXT_MAX);
	gw_scrape_begin(&s);
	if (c->g->endpoint)
		gw_endpoint_metrics(c->g, &s);
	else
		gw_gate_metrics(c->g, &s, NULL);
	gw_scrape_end(&s, &body);
	c->g->text.err = body.err;
	gw_wr_print(&c->g->text, "HTTP/1.1 200 OK\r\n");
	gw_gate_own_ok(c, GW_METRICS_TYPE, (const char *)body.p, body.n);
	gw_wr_free(&body);
}

void gw_gate_own(struct gw_gate_client *c, const struct gw_http_head *head)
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
		gw_wr_print(&c->g->text, "HTTP/1.1 200 OK\r\n");
		gw_gate_own_ok(c, "text/plain", "alive\n", 6);
		break;
	}
}
