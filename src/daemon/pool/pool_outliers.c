/* Carries out pool/outlier.h: tells it what the islands' replies mean, sends its probes, and reports ejections. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/pool/pool_request.h"
#include "gate/control.h"
#include "gate/pick.h"
#include "pool/json_text.h"
#include "wire/poll_header.h"

enum { PROBE_REPLY_MAX = 1 << 20 };

/* --- replies --- */

/* Returns 1 at most once for each attempt, and only if its outcome says something about the engine. */
static int is_evidence(struct gw_pool_request *p)
{
	const int is_new = p->attempt.judged_turn != p->routed.turn;

	p->attempt.judged_turn = p->routed.turn;
	return is_new && !p->routed.is_light && !p->client->is_aborted;
}

void gw_pool_judge_failure(struct gw_pool_request *p, const char *text)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	if (is_evidence(p))
		gw_outliers_failed(&pool->outliers, &p->routed, text, gw_pool_now_ns(pool));
}

/* Returns the JSON of the first event that reports an error, or nothing. */
static struct gw_bytes error_event(struct gw_bytes events)
{
	const uint8_t *end;

	while (events.n && (end = memchr(events.p, '\n', events.n))) {
		const size_t n = (size_t)(end - events.p);

		if (n && gw_bytes_begin(events, "data: {\"error\""))
			return (struct gw_bytes){events.p + strlen("data: "), n - strlen("data: ")};
		events = (struct gw_bytes){end + 1, events.n - n - 1};
	}
	return (struct gw_bytes){0};
}

static void judge_error(struct gw_pool_request *p, unsigned status, struct gw_bytes body)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	const struct gw_bytes error = gw_pick(body, "error"), message = gw_pick(error, "message");
	const struct gw_bytes shown = message.n ? message : body;
	char type[32], text[sizeof p->routed.target->record.last_error];

	(void)gw_pick_text(gw_pick(error, "type"), type, sizeof type);
	(void)snprintf(text, sizeof text, "status %u: %.*s", status, (int)gw_min_u64(shown.n, sizeof text - 32),
		       shown.n ? (const char *)shown.p : "");
	if (status == 409 || status == 429 || !strcmp(type, "WeightVersionEnded") || !strcmp(type, "RequestAborted") ||
	    !strcmp(type, "EngineUnavailable")) {
		(void)is_evidence(p);
		return;
	}
	gw_pool_judge_failure(p, text);
	if (status / 100 != 4)
		gw_crashes_failed(&pool->crashes, p->routed.target, gw_pool_now_ns(pool));
}

void gw_pool_judge_reply(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	const struct gw_pool_reply *r = &p->reply;
	const struct gw_bytes content = {r->content.p, r->content.n};
	const struct gw_bytes event = r->has_events ? error_event(content) : (struct gw_bytes){0};

	if (event.n || (r->status >= 400 && r->body.done)) {
		judge_error(p, r->status, event.n ? event : content);
	} else if (r->body.done && is_evidence(p)) {
		gw_outliers_succeeded(&pool->outliers, &p->routed, gw_pool_now_ns(pool));
		gw_routing_succeeded(pool->routing, &p->routed, gw_pool_now_ns(pool));
		gw_crashes_answered(&pool->crashes, &p->routed);
	} else if (gw_engine_output_is_work(content.p, content.n) && r->status < 400 && !p->routed.is_light) {
		gw_outliers_progress(&pool->outliers, p->routed.target, gw_pool_now_ns(pool));
		gw_routing_answering(pool->routing, &p->routed);
	}
}

/* --- probes --- */

static void on_probe_data(void *owner, uint8_t *p, size_t n)
{
	struct gw_pool_probe *probe = owner;
	const size_t had = strlen(probe->line);

	(void)snprintf(probe->line + had, sizeof probe->line - had, "%.*s", (int)n, (const char *)p);
	gw_wr_bytes(&probe->reply, p, n);
	gw_stream_consumed(probe->stream);
}

unsigned gw_pool_probe_status(const struct gw_pool_probe *probe)
{
	const char *status = strchr(probe->line, ' ');

	return status ? (unsigned)strtoul(status, NULL, 10) : 0;
}

static void on_probe_ended(void *owner, enum gw_stream_end how, struct gw_bytes refusal)
{
	struct gw_pool_probe *probe = owner;
	const unsigned status = how == GW_STREAM_CLOSED ? gw_pool_probe_status(probe) : 0;

	if (refusal.n)
		(void)snprintf(probe->line, sizeof probe->line, "%.*s", (int)refusal.n, (const char *)refusal.p);
	probe->stream = NULL;
	gw_gate_bytes_free(&probe->kept);
	probe->done(probe->link, status);
	gw_wr_free(&probe->reply);
}

/* It replaces the one that is under way. */
void gw_pool_send_probe(struct gw_pool_link *l, struct gw_pool_probe *probe, const struct gw_engine_control_ask *ask,
			void (*done)(struct gw_pool_link *l, unsigned status))
{
	static const struct gw_stream_hooks hooks = {on_probe_data, NULL, on_probe_ended};
	char request[256];
	const int n = snprintf(request, sizeof request,
			       "%s %s HTTP/1.1\r\nHost: pool\r\nContent-Type: application/json\r\n" GW_POLL_HEADER
			       "Content-Length: %zu\r\n\r\n%s",
			       ask->method, ask->path, strlen(ask->body), ask->body);

	if (probe->stream)
		gw_stream_close(probe->stream, GW_FRAME_CLOSE, (struct gw_bytes){0});
	gw_gate_bytes_free(&probe->kept);
	gw_wr_free(&probe->reply);
	*probe = (struct gw_pool_probe){.link = l, .done = done};
	gw_wr_init(&probe->reply, PROBE_REPLY_MAX);
	if (l->is_lost || gw_stream_open(l->link.tunnel, &probe->stream, &hooks, probe, &probe->kept))
		on_probe_ended(probe, GW_STREAM_UNSENT, (struct gw_bytes){0});
	else
		(void)gw_stream_write(probe->stream, &(struct iovec){request, (size_t)n}, 1);
}

static void on_probed(struct gw_pool_link *l, unsigned status)
{
	struct gw_island_pool *pool = gw_pool_at(l);

	gw_outliers_probed(&pool->outliers, &l->target, status, gw_pool_now_ns(pool));
}

static void on_health_checked(struct gw_pool_link *l, unsigned status)
{
	l->target.lacks_health_check = status / 100 == 4;
	if (status == 200)
		gw_outliers_alive(&l->target, gw_pool_now_ns(gw_pool_at(l)));
}

/* The scheduler of vLLM and of SGLang answers /health_generate between two steps, however long its queue is. Token
 * counters do not replace that, because vLLM counts a prompt only when it has read all of it. */
int gw_pool_judge_silence(struct gw_pool_link *l)
{
	static const struct gw_engine_control_ask health_check = {"GET", "/health_generate", ""};
	struct gw_island_pool *pool = gw_pool_at(l);
	struct gw_target *t = &l->target;
	struct gw_engine_control_ask ask;
	enum gw_outlier_action action;

	action = gw_outliers_tick(&pool->outliers, t, gw_pool_now_ns(pool));
	if (action == GW_OUTLIER_PROBE) {
		gw_engine_control_token_ask(t->kind, &ask);
		gw_pool_send_probe(l, &l->silence_probe, &ask, on_probed);
	}
	if (gw_outliers_doubts(t) && !l->health_check.stream && (!t->lacks_health_check || action == GW_OUTLIER_PROBE))
		gw_pool_send_probe(l, &l->health_check, &health_check, on_health_checked);
	return action == GW_OUTLIER_HANGS;
}

/* --- reporting --- */

void gw_pool_report_ejections(struct gw_island_pool *pool)
{
	char text[sizeof pool->troubles.ejected_text] = "";
	uint32_t ejected = 0;
	struct gw_target *t;

	for (uint32_t i = 0; (t = gw_routing_target(pool->routing, i)); i++) {
		struct gw_pool_link *l = gw_pool_link_of(t);

		if (t->is_ejected && !l->is_ejection_logged)
			GW_LOG(island_ejected, "island", t->island->name, "host", l->link.host, "error",
			       t->record.last_error, NULL);
		if (!t->is_ejected && l->is_ejection_logged)
			GW_LOG(island_restored, "island", t->island->name, "host", l->link.host, NULL);
		l->is_ejection_logged = t->is_ejected;
		ejected += t->is_ejected != 0;
	}
	/* The errors share the room, so that more of the names fit. */
	for (uint32_t i = 0; ejected && (t = gw_routing_target(pool->routing, i)); i++)
		if (t->is_ejected)
			(void)snprintf(text + strlen(text), sizeof text - strlen(text), "%sisland %s: %.*s",
				       text[0] ? "; " : "", t->island->name,
				       (int)(sizeof t->record.last_error / ejected), t->record.last_error);
	pthread_mutex_lock(&pool->lock);
	memcpy(pool->troubles.ejected_text, text, sizeof text);
	pthread_mutex_unlock(&pool->lock);
	pool->counters.ejected_islands = ejected;
}
