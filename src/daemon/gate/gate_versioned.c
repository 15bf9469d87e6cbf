/* Requests that may say which version they accept: held until they are whole, put to the rules, and edited for the
 * engine. */
#include <stdio.h>

#include "daemon/gate/gate_inside.h"

void gw_gate_versioned_begin(struct gw_gate_client *c, const struct gw_http_head *h)
{
	uint64_t max = c->g->cfg.body_max_bytes;

	if (h->body == GW_BODY_LENGTH && h->length > max) {
		gw_gate_request_fail(c, GW_ANSWER_BODY_MAX, NULL);
		return;
	}
	gw_wr_init(&c->held, max);
	if (h->body == GW_BODY_LENGTH && gw_wr_reserve(&c->held, h->length))
		c->held.n = 0; /* grown once, and touched as it comes */
	c->stage = GW_GATE_HOLD;
}

int gw_gate_versioned_hold(struct gw_gate_client *c, struct gw_bytes data)
{
	struct gw_gate *g = c->g;

	if (atomic_load_explicit(&g->held_bytes, memory_order_relaxed) + data.n > g->cfg.body_budget_bytes)
		return GW_EAGAIN;
	gw_wr_bytes(&c->held, data.p, data.n);
	c->held_bytes += data.n;
	gw_gate_count(&g->held_bytes, data.n);
	return c->held.err;
}

void gw_gate_versioned_refused(struct gw_gate_client *c, const struct gw_admit_action *no)
{
	struct gw_admit_view view;

	gw_gate_view(c->g, &view);
	c->is_refused = no->refusal != GW_REFUSE_FULL;
	c->close |= c->g->drained != 0; /* a balancer of connections sends the next one elsewhere */
	gw_gate_request_log(c, gw_denial_text(no->refusal, view.down));
	gw_refusal_write(&c->g->text, no, &view, c->g->cfg.unmet_status, 0, c->close);
	gw_gate_client_answer(c);
}

void gw_gate_versioned_ask(struct gw_gate_client *c)
{
	static const struct gw_admit_action full = {
		.kind = GW_AA_REFUSE, .refusal = GW_REFUSE_FULL, .target = GW_WANT_ANY, .retry_ns = 1000000000};
	const char *salt = gw_engine_kind_salt(c->g->cfg.kind);
	struct gw_diag why = {""};
	int err = gw_splice_scan(&c->splice, c->held.p, c->held.n, salt, &why);

	if (!err && c->splice.version.from < c->splice.version.to)
		err = gw_want_json(&c->want, c->held.p + c->splice.version.from,
				   c->splice.version.to - c->splice.version.from, &why);
	if (err) {
		gw_gate_request_fail(c, GW_ANSWER_WORDS, why.text);
		return;
	}
	if (gw_gate_adapter_take(c))
		return;
	gw_gate_abort_note(c);
	if (c->is_of_pool)
		c->want.wait_ns = 0; /* It waits at the pool, where any island may take it. */
	c->stage = GW_GATE_BUSY;
	c->deadline_ns = GW_GATE_NEVER; /* the machine's */
	if (gw_gate_rules_ask(c)) {
		gw_gate_count(&c->g->refused[GW_REFUSE_FULL], 1);
		gw_gate_versioned_refused(c, &full);
	}
}

/* The engine's cache is split by what computed it. */
void gw_gate_versioned_admitted(struct gw_gate_client *c)
{
	struct gw_admit_span span;
	struct gw_splice_edit edit;
	char line[64], name[40];
	int err;

	gw_gate_rules_span(c, &span);
	(void)snprintf(name, sizeof name, "%02x%02x%02x%02x:%llu", span.run[0], span.run[1], span.run[2], span.run[3],
		       (unsigned long long)span.start);
	gw_splice_edit(&edit, &c->splice, c->held.p, c->held.n, gw_engine_kind_salt(c->g->cfg.kind), name);
	err = gw_gate_bytes_add(
		&c->request, line,
		(size_t)snprintf(line, sizeof line, "Content-Length: %llu\r\n\r\n", (unsigned long long)edit.bytes));
	for (size_t i = 0; i < edit.part_n && !err; i++)
		err = gw_gate_bytes_add(&c->request, edit.parts[i].p, edit.parts[i].n);
	gw_wr_free(&c->held);
	if (err)
		gw_gate_client_gone(c);
	else
		gw_gate_engine_push(c);
}

void gw_gate_versioned_ended(struct gw_gate_client *c)
{
	struct gw_admit_span span;

	gw_gate_rules_span(c, &span);
	if (!c->begun) {
		gw_gate_request_fail(c, GW_ANSWER_ENDED, NULL);
		return;
	}
	gw_gate_request_log(c, "the request's weight version was replaced before the response was complete");
	if (c->stamp.kind == GW_STAMP_EVENTS) {
		gw_ended_event(&c->g->text, &span);
		gw_gate_client_event(c);
	}
	if (c->engine)
		gw_gate_engine_release(c->engine, 0);
	gw_gate_client_cut(c);
}
