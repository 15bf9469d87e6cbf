/*
 * Requests that name an adapter: the engine is told one version of it, which stays loaded until they end. A request for one
 * that may yet come waits here, by the same limits as for a version, before the version rules see it.
 */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "daemon/gate/gate_inside.h"

static int relabel(struct gw_front_client *c, struct gw_splice_range word)
{
	size_t n = strlen(gated(c)->adapter_label), rest = c->held.n - word.to;

	gated(c)->reply_name = gw_reply_name_new(gated(c)->adapter_label,
						 (struct gw_bytes){c->held.p + word.from, word.to - word.from});
	c->held.max += n;
	if (!gated(c)->reply_name || !gw_wr_reserve(&c->held, n))
		return GW_ENOMEM;
	memmove(c->held.p + word.from + n, c->held.p + word.to, rest);
	memcpy(c->held.p + word.from, gated(c)->adapter_label, n);
	c->held.n = word.from + n + rest;
	return gw_splice_scan(&c->splice, c->held.p, c->held.n, gw_engine_kind_salt(gate_of(c)->cfg.kind), NULL);
}

static void refuse(struct gw_front_client *c, int err, const char *text)
{
	if (err == GW_ENOTREADY || err == GW_EUNSUP || err == GW_EBASE) {
		gated(c)->is_refused = err != GW_EBASE; /* The gate's state explains it to a pool. */
		gw_front_log(c, text);
		gw_adapter_refusal_write(&c->front->text, text, err == GW_EBASE, gate_of(c)->cfg.unmet_status, c->close);
		gw_front_answer(c);
	} else {
		gw_front_fail(c, err == GW_ENOMEM ? GW_ANSWER_BUDGET : GW_ANSWER_WORDS, text);
	}
}

/* --- waiting --- */

static void stop_waiting(struct gw_front_client *c)
{
	if (!gated(c)->awaits_adapter)
		return;
	TAILQ_REMOVE(&gate_of(c)->adapter_waiters.list, gated(c), among_adapter_waiters);
	gate_of(c)->adapter_waiters.n--;
	gated(c)->awaits_adapter = 0;
}

static void start_waiting(struct gw_front_client *c, uint64_t until_ns)
{
	struct gw_gate_adapter_waiters *w = &gate_of(c)->adapter_waiters;

	if (!gated(c)->awaits_adapter) {
		TAILQ_INSERT_TAIL(&w->list, gated(c), among_adapter_waiters);
		w->n++;
		gated(c)->awaits_adapter = 1;
	}
	if (until_ns >= w->due_ns)
		return;
	w->due_ns = until_ns;
	if (gw_timer_set(c->front->loop, &w->timer, until_ns))
		gw_abort("out of memory for a gate's timer");
}

/* A name that no head has listed may be anything, so only a request that asks to wait does. A pool's request waits at the
 * pool, except for such a name, which the pool could not judge either. */
static uint64_t wait_limit_ns(const struct gw_front_client *c, int err)
{
	const struct gw_gate *g = gate_of(c);
	const int has_asked = c->want.wait_ns != GW_WANT_ANY;

	if (g->drained || (!gated(c)->awaits_adapter && g->adapter_waiters.n >= g->cfg.admit.waiting))
		return 0;
	if (err == GW_ENOENT ? !has_asked : err != GW_ENOTREADY || c->is_of_pool)
		return 0;
	return has_asked ? gw_min_u64(c->want.wait_ns, g->cfg.admit.wait_max_ns) : g->cfg.admit.wait_ns;
}

static void try_to_take(struct gw_front_client *c)
{
	const uint64_t waited_ns = gw_loop_now_ns(c->front->loop) - gated(c)->asked_ns;
	struct gw_splice_range word;
	struct gw_diag why = {""};
	int err;

	pthread_mutex_lock(&gate_of(c)->lock);
	err = gw_adapter_table_take(&gate_of(c)->adapters, &c->splice, c->held.p, &c->want, &word, &gated(c)->adapter, &why);
	if (gated(c)->adapter)
		memcpy(gated(c)->adapter_label, gated(c)->adapter->is.label, sizeof gated(c)->adapter_label);
	gate_of(c)->adapters.is_awaited |= err == GW_ENOENT && wait_limit_ns(c, err);
	pthread_mutex_unlock(&gate_of(c)->lock);
	if (waited_ns < wait_limit_ns(c, err)) {
		start_waiting(c, gated(c)->asked_ns + wait_limit_ns(c, err));
		return;
	}
	stop_waiting(c);
	if (c->want.wait_ns != GW_WANT_ANY) /* The request's own time covers its adapter and its version together. */
		c->want.wait_ns -= gw_min_u64(c->want.wait_ns, waited_ns);
	if (gated(c)->adapter)
		err = relabel(c, word);
	if (err && err != GW_ENOENT)
		refuse(c, err, why.text);
	else
		gated(c)->submit(c);
}

void gw_gate_adapter_take(struct gw_front_client *c, void (*submit)(struct gw_front_client *c))
{
	gated(c)->submit = submit;
	gated(c)->asked_ns = gw_loop_now_ns(c->front->loop);
	try_to_take(c);
}

static void pass(struct gw_front_client *c)
{
	const int err = gw_front_request_append(c);

	gw_wr_free(&c->held);
	if (err) {
		gw_front_gone(c);
		return;
	}
	gw_front_under_way(c, 1);
	gw_gate_engine_push(c);
}

void gw_gate_adapter_pass(struct gw_front_client *c)
{
	c->stage = GW_GATE_BUSY;
	c->deadline_ns = GW_GATE_NEVER;
	if (gw_splice_scan(&c->splice, c->held.p, c->held.n, NULL, NULL)) /* The engine says what is wrong with it. */
		pass(c);
	else
		gw_gate_adapter_take(c, pass);
}

int gw_gate_has_adapters(struct gw_gate *g)
{
	int has_any;

	pthread_mutex_lock(&g->lock);
	has_any = g->adapters.n != 0;
	pthread_mutex_unlock(&g->lock);
	return has_any;
}

void gw_gate_adapters_list(struct gw_gate *g, struct gw_bytes answer, struct gw_wr *out)
{
	struct gw_model_card cards[GW_ADAPTER_ROWS];
	size_t n;

	pthread_mutex_lock(&g->lock);
	n = gw_adapter_table_cards(&g->adapters, cards);
	pthread_mutex_unlock(&g->lock);
	gw_model_list_edit(out, answer, cards, n);
}

void gw_gate_adapters_look(struct gw_gate *g)
{
	g->adapter_waiters.due_ns = UINT64_MAX;
	for (struct gw_gate_client *w = TAILQ_FIRST(&g->adapter_waiters.list), *next; w; w = next) {
		next = TAILQ_NEXT(w, among_adapter_waiters);
		try_to_take(&w->front);
	}
}

static void on_timer(void *ctx)
{
	struct gw_gate *g = ctx;

	gw_gate_adapters_look(g);
	gw_front_settle(&g->front);
}

void gw_gate_adapters_init(struct gw_gate *g)
{
	TAILQ_INIT(&g->adapter_waiters.list);
	g->adapter_waiters.timer = (struct gw_timer){.fire = on_timer, .ctx = g};
	g->adapter_waiters.due_ns = UINT64_MAX;
}

void gw_gate_adapter_end(struct gw_front_client *c)
{
	stop_waiting(c);
	free(gated(c)->reply_name);
	gated(c)->reply_name = NULL;
	if (!gated(c)->adapter)
		return;
	pthread_mutex_lock(&gate_of(c)->lock);
	gated(c)->adapter->users--;
	pthread_mutex_unlock(&gate_of(c)->lock);
	gated(c)->adapter = NULL;
}
