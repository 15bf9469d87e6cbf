/* Carries out pool/crashes.h: sends its health checks and probes, and reports convictions. */
#include <inttypes.h>
#include <stdio.h>

#include "base/log.h"
#include "daemon/pool/pool_request.h"

static bool has_left_pool(struct gw_routed *q)
{
	const struct gw_pool_request *p = gw_pool_request_at(q);

	return p->body.is_sent && !(p->attempt.stream && gw_stream_is_sending(p->attempt.stream));
}

static uint64_t count_events(struct gw_routed *q)
{
	return gw_pool_request_at(q)->reply.parts;
}

static void on_health(struct gw_pool_link *l, unsigned status)
{
	gw_crashes_checked(&gw_pool_at(l)->crashes, &l->target, gw_pool_probe_status(&l->crash_check), !status,
			   gw_pool_now_ns(gw_pool_at(l)));
}

static void check_health(struct gw_target *t)
{
	struct gw_pool_link *l = gw_pool_link_of(t);

	gw_pool_send_probe(l, &l->crash_check, &(struct gw_engine_control_ask){"GET", "/health", ""}, on_health);
}

static void on_probed(struct gw_pool_link *l, unsigned status)
{
	gw_crashes_probed(&gw_pool_at(l)->crashes, &l->target, status);
}

static void probe(struct gw_target *t)
{
	struct gw_pool_link *l = gw_pool_link_of(t);
	struct gw_engine_control_ask ask;

	gw_engine_control_token_ask(t->kind, &ask);
	gw_pool_send_probe(l, &l->trial_probe, &ask, on_probed);
}

static void report(void *owner, const struct gw_suspect *s)
{
	struct gw_island_pool *pool = owner;
	const char *id = "";
	char name[17];

	for (struct gw_front_client *c = pool->front.clients; c; c = c->next)
		if (c->can_abort && gw_pool_request_of(c) &&
		    gw_pool_request_of(c)->routed.fingerprint == s->last.fingerprint)
			id = c->request_id;
	(void)snprintf(name, sizeof name, "%016" PRIx64, s->last.fingerprint);
	GW_LOG(request_quarantined, "fingerprint", name, "crashes", GW_LOG_U64(s->strikes), NULL);
	pthread_mutex_lock(&pool->lock);
	(void)snprintf(pool->troubles.convicted_text, sizeof pool->troubles.convicted_text,
		       "the request with the fingerprint %s%s%.100s has crashed %u engines", name,
		       id[0] ? " and the id " : "", id, s->strikes);
	pool->troubles.convicted_until_ns = s->crashed_ns + GW_QUARANTINE_NS;
	pthread_mutex_unlock(&pool->lock);
}

const struct gw_crash_ports gw_pool_crash_ports = {has_left_pool, count_events, check_health, probe, report};

void gw_pool_refuse_convicted(struct gw_pool_request *p)
{
	char text[192];

	(void)snprintf(text, sizeof text,
		       "this request (fingerprint %016" PRIx64 ") crashes engines, so the pool refuses it for an hour; "
		       "drop it, or change its prompt or parameters",
		       p->routed.fingerprint);
	(p->client->begun ? gw_front_break : gw_front_fail)(p->client, GW_ANSWER_QUARANTINED, text);
}
