/*
 * Carries out pool/quarantine.h: finds out whether an engine has crashed, probes trials, and reports convictions.
 *
 * A failed request does not show a crash. When vLLM's core dies, its server sends the same status 500 or error event as
 * for a harmless error. When SGLang's scheduler dies, its server is silent for up to 65 s, and `godwit serve` may hand
 * its requests over meanwhile. The pool therefore doubts such an engine until it has answered /health.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/map.h"
#include "daemon/pool/pool_request.h"

#define POLL_NS 100000000ull
#define ANSWER_NS 5000000000ull	  /* how long interrupted requests wait for the answer to /health */
#define HOST_END_NS 1000000000ull /* A host that is killed may lose its engine this long before its daemon. */

/* A stream that has come in more parts is past its prompt, and past the tokens that an earlier crash has lost. */
enum { FIRST_PARTS = 4 };

static uint64_t now_at(const struct gw_pool_island *l)
{
	return gw_loop_now_ns(gw_pool_at(l)->front.loop);
}

/* A large body may wait at the pool after it has been routed. */
static int has_left_pool(struct gw_routed *q)
{
	const struct gw_pool_request *p = gw_pool_request_at(q);

	return p->body.is_sent && !(p->attempt.stream && gw_stream_is_sending(p->attempt.stream));
}

/* --- whether an engine has crashed --- */

static void set_down(struct gw_pool_island *l, int is_down)
{
	gw_routing_set_down(gw_pool_at(l)->routing, &l->target, is_down);
	gw_pool_at(l)->islands_changed = 1;
}

/* A crash costs a request no retry, and it may return to the island's next engine. */
static void release(struct gw_pool_request *p, const struct gw_pool_island *l, int is_lost)
{
	const struct gw_attempt_end loss = gw_attempt_end_at(p, l, GW_ATTEMPT_LOST);

	p->routed.doubted = NULL;
	if (l->doubt.crash)
		gw_attempts_refund(&p->attempts);
	else if (!is_lost || !gw_attempts_refund_loss(&p->attempts, &loss))
		return;
	p->routed.avoided_n -= p->routed.avoided_n && p->routed.avoided[p->routed.avoided_n - 1] == l->target.serial;
	p->routed.has_seen_crash |= l->doubt.crash != 0;
}

static void release_all(struct gw_pool_island *l, int is_lost)
{
	for (struct gw_front_client *c = gw_pool_at(l)->front.clients; c && l->doubt.interrupted_ns; c = c->next)
		if (gw_pool_request_of(c) && gw_pool_request_of(c)->routed.doubted == &l->target)
			release(gw_pool_request_of(c), l, is_lost);
	l->target.doubted_n = 0;
	gw_routing_review(gw_pool_at(l)->routing);
}

void gw_pool_end_doubt(struct gw_pool_island *l, int is_lost)
{
	if (!l->doubt.present)
		return;
	if (is_lost && l->doubt.crash && now_at(l) - l->doubt.interrupted_ns < HOST_END_NS)
		gw_quarantine_acquit(gw_routing_quarantine(gw_pool_at(l)->routing), l->doubt.crash);
	release_all(l, is_lost);
	set_down(l, 0);
	free(l->doubt.present);
	l->doubt = (struct gw_pool_doubt){0};
}

void gw_pool_note_crash(struct gw_pool_island *l)
{
	gw_pool_doubt(l);
	if (l->doubt.crash || !l->doubt.present)
		return;
	l->doubt.crash = gw_quarantine_crashed(gw_routing_quarantine(gw_pool_at(l)->routing), &l->doubt.site,
					       l->doubt.present, l->doubt.n, now_at(l));
	release_all(l, 0);
}

/* A drained gate refuses the question with 503, which means a crash only if a request had failed before. */
static void on_health(struct gw_pool_island *l, unsigned status)
{
	const char *line = l->crash_check.line;

	if (!l->doubt.present || !line[0])
		return;
	/* vLLM's server also answers while its core hangs, so a gate that is not ready knows better. */
	if (status && status < 500 && !l->target.rules.takes_requests)
		return;
	if (!strstr(line, " 5") || (!status && strstr(line, " 503") && !l->doubt.has_failed && !l->target.is_down))
		gw_pool_end_doubt(l, 0);
	else
		set_down(l, 1);
	if (l->target.is_down && l->doubt.interrupted_ns)
		gw_pool_note_crash(l);
}

void gw_pool_check_engine(struct gw_pool_island *l)
{
	gw_pool_send_probe(l, &l->crash_check, &(struct gw_engine_control_ask){"GET", "/health", ""}, on_health);
}

void gw_pool_doubt(struct gw_pool_island *l)
{
	struct gw_pool_doubt *d = &l->doubt;

	if (d->present || l->is_leaving || !l->target.outstanding)
		return;
	d->present = calloc(l->target.outstanding, sizeof *d->present);
	for (struct gw_routed *q = l->target.sent.first; q && d->present; q = q->next) {
		struct gw_pool_request *p = gw_pool_request_at(q);

		if (!has_left_pool(q))
			continue;
		p->attempt.present_turn = q->turn;
		d->present[d->n++] = (struct gw_presence){q->fingerprint, now_at(l) - q->sent_ns, q->is_streamed,
							  p->reply.parts > FIRST_PARTS, q->trial != NULL};
	}
	d->site = l->target.trials;
	l->target.doubted = d->present;
	l->target.doubted_n = d->n;
	l->target.is_interrupted = 0;
	gw_pool_check_engine(l);
}

static void note_interruption(struct gw_pool_island *l)
{
	if (l->doubt.present && !l->doubt.interrupted_ns && !l->doubt.crash) {
		l->doubt.interrupted_ns = now_at(l);
		l->target.is_interrupted = 1;
	}
	if (l->target.is_down)
		gw_pool_note_crash(l);
}

void gw_pool_note_failure(struct gw_pool_island *l)
{
	gw_pool_doubt(l);
	l->doubt.has_failed |= l->doubt.present && !l->is_leaving;
	note_interruption(l);
}

void gw_pool_note_leaving(struct gw_pool_island *l, int is_planned)
{
	if (is_planned && l->doubt.crash)
		gw_quarantine_acquit(gw_routing_quarantine(gw_pool_at(l)->routing), l->doubt.crash);
	if (is_planned)
		gw_pool_end_doubt(l, 0);
	else if (!l->target.outstanding)
		note_interruption(l);
}

void gw_pool_note_unseen(const struct gw_pool_request *p)
{
	struct gw_pool_doubt *d = &gw_pool_island_of(p->routed.target)->doubt;

	for (uint32_t i = d->n; p->attempt.present_turn == p->routed.turn && i--;)
		if (d->present[i].fingerprint == p->routed.fingerprint) {
			d->present[i].fingerprint = 0;
			return;
		}
}

void gw_pool_note_return(struct gw_pool_request *p, struct gw_pool_island *l, int has_failed)
{
	if (l->is_leaving)
		note_interruption(l);
	if (l->doubt.crash)
		release(p, l, 0);
	else if (l->doubt.interrupted_ns && (has_failed || l->is_leaving))
		p->routed.doubted = &l->target;
}

/* --- trials and verdicts --- */

void gw_pool_note_weights(struct gw_pool_island *l)
{
	const struct gw_admit_rules *r = &l->target.rules;

	gw_trials_place(&l->target.trials, l->target.serial, gw_siphash13(r->served, 0, r->run, sizeof r->run));
}

/* The weights may change while a suspect runs, and then need another witness. */
static int needs_witness(const struct gw_pool_island *l)
{
	const struct gw_trials *site = &l->target.trials;

	if (l->doubt.present)
		return 0;
	for (const struct gw_routed *q = l->target.sent.first; q && !site->survivors.probe_epoch; q = q->next)
		if (q->trial && !gw_suspect_has_witness(q->trial, site))
			return 1;
	return site->wants_probe;
}

static struct gw_suspect *trial_due(struct gw_pool_island *l, uint64_t by_ns)
{
	static const struct gw_trials none;

	if (l->doubt.present || !memcmp(l->target.trials.n, none.n, sizeof none.n))
		return NULL;
	for (struct gw_routed *q = l->target.sent.first; q; q = q->next)
		if (q->trial && q->trial->site == &l->target.trials && q->trial->due_ns <= by_ns && has_left_pool(q))
			return q->trial;
	return NULL;
}

/* An engine that refuses the probe, for example because it lacks the route, has still survived. */
static void on_trial_probed(struct gw_pool_island *l, unsigned status)
{
	struct gw_routed *q = l->target.sent.first;
	struct gw_presence oldest = {0};

	if (!status || status >= 500)
		return;
	if (q && q->sent_ns < l->trial_probed_ns && has_left_pool(q))
		oldest = (struct gw_presence){.fingerprint = q->fingerprint, .ran_ns = l->trial_probed_ns - q->sent_ns};
	if (l->probed_weights == l->target.trials.weights)
		gw_quarantine_probed(gw_routing_quarantine(gw_pool_at(l)->routing), &l->target.trials, oldest);
	for (struct gw_suspect *s; (s = trial_due(l, l->trial_probed_ns));)
		gw_suspect_set(s, GW_PASSED);
}

static void poll_island(struct gw_pool_island *l, int has_suspects, uint64_t now_ns)
{
	struct gw_engine_control_ask ask;

	if (l->doubt.interrupted_ns && !l->doubt.crash && now_ns - l->doubt.interrupted_ns > ANSWER_NS) {
		if (l->target.rules.takes_requests)
			gw_pool_end_doubt(l, 0);
		else
			gw_pool_note_crash(l);
	}
	if (!has_suspects || !l->target.rules.takes_requests)
		return;
	if (gw_target_serves(&l->target))
		gw_quarantine_hear_appeals(gw_routing_quarantine(gw_pool_at(l)->routing), &l->target.trials);
	if (l->trial_probe.stream || (!trial_due(l, now_ns) && !needs_witness(l)))
		return;
	l->target.trials.wants_probe = 0;
	l->trial_probed_ns = now_ns;
	l->probed_weights = l->target.trials.weights;
	gw_engine_control_token_ask(l->target.kind, &ask);
	gw_pool_send_probe(l, &l->trial_probe, &ask, on_trial_probed);
}

static void report(struct gw_island_pool *pool, const struct gw_suspect *s)
{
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

uint64_t gw_pool_poll_crashes(struct gw_island_pool *pool, uint64_t now_ns)
{
	struct gw_quarantine *q = gw_routing_quarantine(pool->routing);
	const int has_suspects = q->crashes && now_ns < q->crashed_ns + GW_QUARANTINE_NS;
	const struct gw_suspect *s;
	struct gw_target *t;

	if (now_ns >= pool->poll_ns) {
		pool->poll_ns = now_ns + POLL_NS;
		for (uint32_t i = 0; (t = gw_routing_target(pool->routing, i)); i++)
			poll_island(gw_pool_island_of(t), has_suspects, now_ns);
		while (has_suspects && (s = gw_quarantine_convict(q, pool->counters.ready_islands != 0, now_ns)))
			report(pool, s);
		gw_routing_review(pool->routing);
	}
	return has_suspects ? pool->poll_ns : UINT64_MAX;
}

void gw_pool_refuse_convicted(struct gw_pool_request *p)
{
	char text[192];

	(void)snprintf(text, sizeof text,
		       "this request (fingerprint %016" PRIx64 ") crashes engines, so the pool refuses it for an hour; "
		       "drop it, or change its prompt or parameters",
		       p->routed.fingerprint);
	(p->client->begun ? gw_front_break : gw_front_fail)(p->client, GW_ANSWER_QUARANTINED, text);
}
