/* Reads an island's reply from its stream, as fast as the client and the memory allow. */
#include <string.h>

#include "daemon/pool/pool_request.h"
#include "gate/pick.h"

#define STALL_MAX_NS 1000000000ull

int gw_pool_reply_head(const struct gw_pool_request *p, const struct gw_gate_bytes *head, size_t *used)
{
	const char *method = p->client->only_head ? "HEAD" : "GET";

	return gw_http_response(&p->client->front->head, (struct gw_http_text){method, strlen(method)}, head->p,
				head->n, used, NULL);
}

static int is_event_stream(const struct gw_http_head *h)
{
	static const char events[] = "text/event-stream";
	const struct gw_http_field *type = gw_http_find(h, "content-type");

	return h->body != GW_BODY_NONE && !gw_http_find(h, "content-encoding") && type &&
	       type->value.n >= strlen(events) &&
	       gw_http_is((struct gw_http_text){type->value.p, strlen(events)}, events);
}

/* Makes room for as much of a reply as will be held. */
static void reserve(struct gw_pool_request *p, uint64_t length)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	p->reply.reused_bytes = gw_spare_buffers_take(&pool->front.spares, &p->reply.content,
						      gw_min_u64(length, pool->settings.held_max_bytes));
}

static uint64_t count_events(struct gw_bytes b)
{
	uint64_t n = 0;

	for (const uint8_t *at = b.p, *end = b.p + b.n; at && end - at > 5; at = memchr(at, '\n', (size_t)(end - at))) {
		at += *at == '\n';
		n += !memcmp(at, "data:", 5);
	}
	return n;
}

/* A gate sends no interim heads to a pool, which never asks for them. */
int gw_pool_reply_take(struct gw_pool_request *p, uint8_t *bytes, size_t n)
{
	const struct gw_http_head *h = &p->client->front->head;
	struct gw_pool_reply *r = &p->reply;
	struct gw_bytes content;
	size_t used = 0;
	int err, err_of_memory;

	if (!r->status) {
		err = gw_gate_bytes_add(&r->head, bytes, n);
		if (!err)
			err = gw_pool_reply_head(p, &r->head, &used);
		if (err || h->upgrade || h->status < 200)
			return err == GW_EAGAIN ? 0 : GW_EMALFORMED;
		r->status = h->status;
		r->has_events = is_event_stream(h);
		gw_http_body_init(&r->body, h);
		gw_continuation_head(p, h);
		if (h->body == GW_BODY_LENGTH && h->length >= GW_POOL_LARGE_BYTES)
			reserve(p, h->length);
		bytes = r->head.p + used;
		n = r->head.n - used;
		r->head.n = used;
	}
	err = gw_front_gather(&r->body, bytes, n, &content, &used);
	r->parts += r->has_events ? count_events(content) : 0;
	err_of_memory = gw_gate_bytes_add(&r->content, content.p, content.n);
	return err ? err : err_of_memory;
}

/* The error object of a whole reply or of a stream's first event, if it has one. */
static struct gw_bytes error_of(const struct gw_pool_reply *r)
{
	struct gw_bytes json = {r->content.p, r->content.n};

	if (r->has_events) {
		const uint8_t *end = json.n ? memchr(json.p, '\n', json.n) : NULL;

		if (!end || end - json.p < 5 || memcmp(json.p, "data:", 5) != 0)
			return (struct gw_bytes){0};
		json = (struct gw_bytes){json.p + 5, (size_t)(end - json.p) - 5};
	}
	return gw_pick(json, "error");
}

/* Engines report a failure in an event if they have sent the status 200. */
int gw_pool_reply_is_failure(const struct gw_pool_reply *r)
{
	const struct gw_bytes error = r->status >= 500 || r->has_events ? error_of(r) : (struct gw_bytes){0};
	uint64_t code = r->status;
	char type[32];

	(void)gw_pick_text(gw_pick(error, "type"), type, sizeof type);
	/* The engine may have another key or model name than the others. */
	if (code == 401 || code == 403 || code == 404)
		return 1;
	if (code == 200)
		(void)gw_pick_count(gw_pick(error, "code"), &code);
	return code >= 500 && strcmp(type, "WeightVersionEnded") != 0 && strcmp(type, "RequestAborted") != 0;
}

/* --- memory --- */

/* The gate will soon cut the reply off, because it leaves or must serve another version. */
static int is_urgent(const struct gw_pool_request *p)
{
	const struct gw_admit_rules *r = &p->routed.target->rules;
	const int is_bound = p->routed.want.single || p->routed.want.max != GW_WANT_ANY;

	return p->routed.target->stop || (is_bound && (r->changing || (r->any_newest && r->newest != r->served)));
}

static void set_stalled(struct gw_pool_request *p, int is_stalled)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	if (is_stalled && !p->pace.is_stalled)
		TAILQ_INSERT_TAIL(&pool->replies.stalled, p, pace.among_stalled);
	else if (p->pace.is_stalled && !is_stalled)
		TAILQ_REMOVE(&pool->replies.stalled, p, pace.among_stalled);
	p->pace.is_stalled = is_stalled;
	if (!is_stalled && p->attempt.stream && !gw_gate_bytes_left(&p->client->out))
		gw_stream_consumed(p->attempt.stream);
}

void gw_pool_reply_pace(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	int is_large;

	if (p->job)
		return;
	gw_pool_recount(p);
	is_large = p->reply.content.n >= GW_POOL_LARGE_BYTES;
	if (is_large && p->pace.may_exceed_budget)
		pool->replies.grown_ns = gw_loop_now_ns(pool->front.loop);
	/* A held stream waits too, but it may last for minutes, so no other reply waits for its end. */
	is_large |= p->continuation.holds_stream && p->reply.has_events && p->continuation.generation &&
		    !p->client->begun && gw_generation_bytes(p->continuation.generation) >= GW_POOL_LARGE_BYTES;
	pool->replies.exceeding -= p->pace.may_exceed_budget && !is_large;
	p->pace.may_exceed_budget &= is_large;
	set_stalled(p,
		    is_large && !p->pace.may_exceed_budget && gw_front_is_over_budget(&pool->front) && !is_urgent(p));
}

/* Beyond the budget, large replies are read one at a time, as fast as clients take them. Neither a silent island nor a
 * client that reads in another order holds up the next one for long. */
void gw_pool_replies_resume(struct gw_island_pool *pool)
{
	for (struct gw_pool_request *p; (p = TAILQ_FIRST(&pool->replies.stalled)); set_stalled(p, 0)) {
		if (!gw_front_is_over_budget(&pool->front))
			continue;
		if ((pool->replies.exceeding || pool->front.unread_bytes > pool->settings.held_max_bytes) &&
		    gw_loop_now_ns(pool->front.loop) < pool->replies.grown_ns + STALL_MAX_NS)
			return;
		p->pace.may_exceed_budget = 1;
		pool->replies.exceeding++;
		pool->replies.grown_ns = gw_loop_now_ns(pool->front.loop);
	}
}
