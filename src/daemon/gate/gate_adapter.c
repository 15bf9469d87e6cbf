/* Requests that name an adapter: the engine is told one version of it, which stays loaded until they end. */
#include <string.h>

#include "daemon/gate/gate_inside.h"

static int relabel(struct gw_gate_client *c, struct gw_splice_range word)
{
	size_t n = strlen(c->adapter_label), rest = c->held.n - word.to;

	c->held.max += n;
	if (!gw_wr_reserve(&c->held, n))
		return GW_ENOMEM;
	memmove(c->held.p + word.from + n, c->held.p + word.to, rest);
	memcpy(c->held.p + word.from, c->adapter_label, n);
	c->held.n = word.from + n + rest;
	return gw_splice_scan(&c->splice, c->held.p, c->held.n, gw_engine_kind_salt(c->g->cfg.kind), NULL);
}

static void refuse(struct gw_gate_client *c, int err, const char *text)
{
	if (err == GW_ENOTREADY || err == GW_EBASE) {
		gw_gate_request_log(c, text);
		gw_adapter_refusal_write(&c->g->text, text, err == GW_EBASE, c->g->cfg.unmet_status, c->close);
		gw_gate_client_answer(c);
	} else {
		gw_gate_request_fail(c, err == GW_ENOMEM ? GW_ANSWER_BUDGET : GW_ANSWER_WORDS, text);
	}
}

int gw_gate_adapter_take(struct gw_gate_client *c)
{
	struct gw_splice_range word;
	struct gw_diag why = {""};
	int err;

	pthread_mutex_lock(&c->g->lock);
	err = gw_adapter_table_take(&c->g->adapters, &c->splice, c->held.p, &c->want, &word, &c->adapter, &why);
	if (c->adapter)
		memcpy(c->adapter_label, c->adapter->is.label, sizeof c->adapter_label);
	pthread_mutex_unlock(&c->g->lock);
	if (c->adapter)
		err = relabel(c, word);
	if (err)
		refuse(c, err, why.text);
	return err;
}

void gw_gate_adapter_end(struct gw_gate_client *c)
{
	if (!c->adapter)
		return;
	pthread_mutex_lock(&c->g->lock);
	c->adapter->users--;
	pthread_mutex_unlock(&c->g->lock);
	c->adapter = NULL;
}
