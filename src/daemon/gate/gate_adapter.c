/* Requests that name an adapter: the engine is told one version of it, which stays loaded until they end. */
#include <string.h>

#include "daemon/gate/gate_inside.h"

static int relabel(struct gw_front_client *c, struct gw_splice_range word)
{
	size_t n = strlen(gated(c)->adapter_label), rest = c->held.n - word.to;

	c->held.max += n;
	if (!gw_wr_reserve(&c->held, n))
		return GW_ENOMEM;
	memmove(c->held.p + word.from + n, c->held.p + word.to, rest);
	memcpy(c->held.p + word.from, gated(c)->adapter_label, n);
	c->held.n = word.from + n + rest;
	return gw_splice_scan(&c->splice, c->held.p, c->held.n, gw_engine_kind_salt(gate_of(c)->cfg.kind), NULL);
}

static void refuse(struct gw_front_client *c, int err, const char *text)
{
	if (err == GW_ENOTREADY || err == GW_EBASE) {
		gw_front_log(c, text);
		gw_adapter_refusal_write(&c->front->text, text, err == GW_EBASE, gate_of(c)->cfg.unmet_status, c->close);
		gw_front_answer(c);
	} else {
		gw_front_fail(c, err == GW_ENOMEM ? GW_ANSWER_BUDGET : GW_ANSWER_WORDS, text);
	}
}

int gw_gate_adapter_take(struct gw_front_client *c)
{
	struct gw_splice_range word;
	struct gw_diag why = {""};
	int err;

	pthread_mutex_lock(&gate_of(c)->lock);
	err = gw_adapter_table_take(&gate_of(c)->adapters, &c->splice, c->held.p, &c->want, &word, &gated(c)->adapter, &why);
	if (gated(c)->adapter)
		memcpy(gated(c)->adapter_label, gated(c)->adapter->is.label, sizeof gated(c)->adapter_label);
	pthread_mutex_unlock(&gate_of(c)->lock);
	if (gated(c)->adapter)
		err = relabel(c, word);
	if (err)
		refuse(c, err, why.text);
	return err;
}

void gw_gate_adapter_end(struct gw_front_client *c)
{
	if (!gated(c)->adapter)
		return;
	pthread_mutex_lock(&gate_of(c)->lock);
	gated(c)->adapter->users--;
	pthread_mutex_unlock(&gate_of(c)->lock);
	gated(c)->adapter = NULL;
}
