/* Sends step records to each rank 0 that wants them (proto/PUBLISH.md). */
#include "daemon/ranks/server.h"
#include "report/ledger.h"
#include "report/record.h"

/* A trainer may leave its socket alone for long, and the messages of a version must never find it full. */
enum { UNCONFIRMED_MAX = 16 };

static const struct gw_step_log *log_of(const struct gw_rank_connection *c)
{
	return gw_step_logs_find(&gw_node_ledger(c->server->env->node)->steps, gw_text_of(c->driver->publisher->policy),
				 GW_STEPS_QUERY);
}

void gw_connection_begin_steps(struct gw_rank_connection *c, const struct gw_m_pub_hello *m)
{
	const struct gw_step_log *log = log_of(c);

	c->steps.is_wanted = m->wants_steps && log;
	c->steps.after = m->steps_after;
	/* A new trainer gets no records of earlier jobs. The cursor is never 0, so that it can be told from a new one.
	 */
	if (log && !m->steps_after)
		c->steps.after = log->last_serial ? log->last_serial : 1;
}

void gw_connection_send_steps(struct gw_rank_connection *c)
{
	const struct gw_step_record *record;

	if (!c->steps.is_wanted || !c->has_arrived || !c->channel || c->rank.phase == GW_RANK_REFUSED)
		return;
	while (c->steps.unconfirmed < UNCONFIRMED_MAX && (record = gw_step_log_next(log_of(c), c->steps.after))) {
		struct gw_msg m = {.type = GW_MSG_pub_step, .u.pub_step.serial = record->serial};
		struct gw_wr json;

		gw_wr_init(&json, GW_STEP_JSON_MAX);
		gw_step_record_json(record, &json);
		m.u.pub_step.json = (struct gw_text){(const char *)json.p, json.n};
		if (!json.err) {
			gw_connection_send(c, &m, -1);
			c->steps.unconfirmed++;
		}
		c->steps.after = record->serial;
		gw_wr_free(&json);
	}
}

int gw_connection_confirm_step(struct gw_rank_connection *c)
{
	if (!c->steps.unconfirmed)
		return GW_ESTATE;
	c->steps.unconfirmed--;
	gw_connection_send_steps(c);
	return 0;
}
