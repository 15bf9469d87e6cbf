/* Requests that may say which version they accept: held until they are whole, put to the rules, and edited for the
 * engine. */
#include <stdio.h>
#include <string.h>

#include "daemon/gate/gate_inside.h"
#include "gate/pick.h"

void gw_gate_versioned_refused(struct gw_front_client *c, const struct gw_admit_action *no)
{
	struct gw_admit_view view;

	gw_gate_view_for(c, &view);
	gated(c)->is_refused = no->refusal != GW_REFUSE_FULL;
	c->close |= gate_of(c)->drained != 0; /* a balancer of connections sends the next one elsewhere */
	gw_front_log(c, gw_denial_text(no->refusal, view.down));
	gw_refusal_write(&c->front->text, no, &view, gate_of(c)->cfg.unmet_status, 0, c->close);
	gw_front_answer(c);
}

static void submit(struct gw_front_client *c)
{
	static const struct gw_admit_action full = {
		.kind = GW_AA_REFUSE, .refusal = GW_REFUSE_FULL, .target = GW_WANT_ANY, .retry_ns = 1000000000};

	gw_gate_abandoned_read_request(c);
	if (c->is_of_pool)
		c->want.wait_ns = 0; /* It waits at the pool, where any island may take it. */
	if (gw_gate_rules_ask(c)) {
		gw_gate_count(&gate_of(c)->refused[GW_REFUSE_FULL], 1);
		gw_gate_versioned_refused(c, &full);
	}
}

/* vLLM's prefill server adds RUN:VERSION to the parameters that a router passes on to the decode server. The request
 * needs that run, and no earlier version, so that its bounds can begin with the prefill's. */
static int follow_prefill(struct gw_front_client *c, struct gw_diag *why)
{
	static const char member[] = "godwit_version";
	const struct gw_bytes body = {c->held.p, c->held.n};
	char label[64], accept[80], *colon;

	if (!memmem(body.p, body.n, member, strlen(member)) ||
	    !gw_pick_text(gw_pick(gw_pick(body, "kv_transfer_params"), member), label, sizeof label))
		return 0;
	colon = strchr(label, ':');
	if (!colon || !gw_pick_digits(colon + 1, strlen(colon + 1), GW_WANT_ANY - 1, &gated(c)->cache_since))
		return gw_diag_set(why, GW_EMALFORMED, "%s in kv_transfer_params must be RUN:VERSION", member);
	*colon = 0;
	(void)snprintf(accept, sizeof accept, "run=%s, min=%s", label, colon + 1);
	return gw_want_header(&c->want, accept, strlen(accept), why);
}

/* Whether the request's keys and values were computed with an older version than it accepts. */
static int has_outdated_prefill(struct gw_front_client *c)
{
	const uint64_t version = gated(c)->cache_since;
	struct gw_gate *g = gate_of(c);
	struct gw_admit_span span;
	struct gw_admit_view view;
	uint64_t newest;

	if (version == GW_WANT_ANY)
		return 0;
	pthread_mutex_lock(&g->lock);
	gw_admit_span(g->admit, gated(c)->slot, &span);
	gw_admit_view(g->admit, &view);
	pthread_mutex_unlock(&g->lock);
	gated(c)->cache_age = span.start > version ? span.start - version : 0;
	if (version < c->want.min || (c->want.single && version != span.start))
		return 1;
	newest = view.newest == GW_WANT_ANY ? span.start : view.newest;
	return newest > version && newest - version > c->want.lag;
}

void gw_gate_versioned_ask(struct gw_front_client *c)
{
	const char *salt = gw_engine_kind_salt(gate_of(c)->cfg.kind);
	struct gw_diag why = {""};
	int err = gw_splice_scan(&c->splice, c->held.p, c->held.n, salt, &why);

	if (!err && c->splice.version.from < c->splice.version.to)
		err = gw_want_json(&c->want, c->held.p + c->splice.version.from,
				   c->splice.version.to - c->splice.version.from, &why);
	if (!err)
		err = follow_prefill(c, &why);
	if (err) {
		gw_front_fail(c, GW_ANSWER_WORDS, why.text);
		return;
	}
	c->want.spans_precisions = (uint8_t)gw_run_names_are_known(&c->front->run_names);
	if (c->has_held_run && !c->want.run_digits) {
		memcpy(c->want.run, c->held_run, sizeof c->want.run);
		c->want.run_digits = 2 * sizeof c->want.run;
	}
	gw_front_abort_note(c);
	c->stage = GW_GATE_BUSY;
	c->deadline_ns = GW_GATE_NEVER; /* the machine's */
	gw_gate_adapter_take(c, submit);
}

/* Returns 0 if the request keeps no cache. An engine that computes its KV cache again at each commit keeps none. */
static int name_kept_cache(struct gw_front_client *c, char name[GW_KEPT_CACHE_NAME_BYTES])
{
	struct gw_gate *g = gate_of(c);
	struct gw_admit_span span;
	struct gw_admit_view view;
	struct gw_kept_request request = {
		.span = &span,
		.want = &c->want,
		.max_age = c->max_cache_age,
		.session = c->session,
		.prompt = {c->held.p + c->splice.prompt.from, c->splice.prompt.to - c->splice.prompt.from},
		.adapter = gated(c)->adapter ? gated(c)->adapter_label : ""};

	if (gated(c)->cache_since != GW_WANT_ANY) /* It brings its cache from a prefill server. */
		return 0;
	if (!c->max_cache_age || !g->keeps_kv_cache || !gw_engine_kind_salt(g->cfg.kind))
		return 0;
	pthread_mutex_lock(&g->lock);
	gw_admit_span(g->admit, gated(c)->slot, &span);
	gw_admit_view(g->admit, &view);
	request.epoch = g->cache_epoch;
	pthread_mutex_unlock(&g->lock);
	request.newest = view.newest;
	gated(c)->cache_since = gw_kept_cache_choose(&g->kept_caches, &request, name);
	gated(c)->cache_age = span.start - gated(c)->cache_since;
	return 1;
}

/* The engine's cache is split by what computed it. */
void gw_gate_versioned_admitted(struct gw_front_client *c)
{
	struct gw_admit_span span;
	struct gw_splice_edit edit;
	char line[64], name[40];
	int err;

	if (has_outdated_prefill(c)) {
		gw_front_fail(c, GW_ANSWER_ENDED, NULL);
		return;
	}
	gw_gate_rules_span(c, &span);
	if (!name_kept_cache(c, name))
		(void)snprintf(name, sizeof name, "%02x%02x%02x%02x:%llu", span.run[0], span.run[1], span.run[2],
			       span.run[3], (unsigned long long)span.start);
	gw_splice_edit(&edit, &c->splice, c->held.p, c->held.n, gw_engine_kind_salt(gate_of(c)->cfg.kind), name);
	err = gw_gate_bytes_add(
		&c->request, line,
		(size_t)snprintf(line, sizeof line, "Content-Length: %llu\r\n\r\n", (unsigned long long)edit.bytes));
	for (size_t i = 0; i < edit.part_n && !err; i++)
		err = gw_gate_bytes_add(&c->request, edit.parts[i].p, edit.parts[i].n);
	gw_wr_free(&c->held);
	if (err)
		gw_front_gone(c);
	else
		gw_gate_abandoned_send(c);
}

void gw_gate_versioned_ended(struct gw_front_client *c)
{
	struct gw_admit_span span;

	gw_gate_rules_span(c, &span);
	if (!c->begun) {
		gw_front_fail(c, GW_ANSWER_ENDED, NULL);
		return;
	}
	gw_front_log(c, "the request's weight version was replaced before the response was complete");
	if (gated(c)->stamp.kind == GW_STAMP_EVENTS) {
		gw_ended_event(&c->front->text, &span);
		gw_front_event(c);
	}
	gw_front_cut(c);
}
