/*
 * One attempt to have an island answer a request: proto/POOL.md, "Retries". pool/retries.h decides whether another may
 * follow.
 *
 * Invariants: a request has at most one attempt at a time, and the next one begins only after the last one's stream has
 * been closed. A reply is held back until it is whole, or until the first event of a stream is, so that another island
 * can answer in its place. A stream's client gets only whole events. If a request has a generation and its reply has
 * begun, that reply is an event stream, which a later attempt may continue.
 */
#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "daemon/pool/pool_request.h"
#include "gate/pick.h"

static struct gw_bytes bytes_of(const struct gw_gate_bytes *b)
{
	return (struct gw_bytes){b->p, b->n};
}

static void free_reply(struct gw_pool_reply *r)
{
	gw_gate_bytes_free(&r->head);
	gw_gate_bytes_free(&r->content);
	*r = (struct gw_pool_reply){0};
}

/* The gate ends a stream by itself after a whole reply. Otherwise it is told to, and then stops the engine. */
static void close_stream(struct gw_pool_request *p)
{
	gw_pool_job_cancel(p->job);
	gw_pool_body_stop(p);
	if (p->attempt.stream)
		gw_stream_close(p->attempt.stream, p->reply.body.done ? 0 : GW_FRAME_CLOSE, (struct gw_bytes){0});
	p->attempt.stream = NULL;
	gw_gate_bytes_free(&p->attempt.kept);
	gw_gate_bytes_free(&p->attempt.inbox);
}

void gw_attempt_free(struct gw_pool_request *p)
{
	close_stream(p);
	free_reply(&p->reply);
	free_reply(&p->last_error);
	gw_continuation_free(p);
	gw_pool_body_free(p);
	gw_pool_reply_pace(p);
}

/* --- passing it on --- */

static int is_followed_stream(const struct gw_pool_request *p, const struct gw_pool_reply *r)
{
	return p->continuation.generation && r->status == 200 && r->has_events;
}

static void write_head(struct gw_pool_request *p, const struct gw_pool_reply *r)
{
	struct gw_front_client *c = p->client;
	const struct gw_http_head *h = &c->front->head;
	uint64_t length = UINT64_MAX;
	size_t used;

	(void)gw_pool_reply_head(
		p, r->status == 200 && p->continuation.first_head.n ? &p->continuation.first_head : &r->head, &used);
	if (h->body == GW_BODY_LENGTH && !(r->has_events && p->continuation.generation))
		length = r->body.done ? r->content.n : h->length;
	gw_pool_rollout_reply(p, h);
	gw_front_reply_head(c, h);
	gw_wr_print(&c->front->text, "Policy-Island: %s\r\n", r->island);
	if (r->precision[0])
		gw_wr_print(&c->front->text, "Policy-Precision: %s\r\n", r->precision);
	if (p->continuation.restarts)
		gw_wr_print(&c->front->text, "Policy-Restarts: %u\r\n", p->continuation.restarts);
	gw_front_reply_begin(c, h, length);
	c->has_events = (uint8_t)r->has_events;
}

/* Sends the first n bytes of the content. Returns 0 if the request has ended. */
static int pass_on(struct gw_pool_request *p, struct gw_pool_reply *r, size_t n)
{
	struct gw_front_client *c = p->client;
	const int is_whole = r->body.done;

	if (r->precision[0] && (r->has_events || (is_whole && !c->begun)) && gw_pool_stamp_precision(r, &n)) {
		gw_front_gone(c);
		return 0;
	}
	p->routed.may_recall = 0;
	gw_pool_rollout_content(p, r, n);
	if (p->lists_models && is_whole && !c->begun) {
		if (gw_pool_take_models(gw_island_pool_of(c), r)) {
			gw_front_gone(c);
			return 0;
		}
		n = r->content.n;
	}
	if (!c->begun)
		write_head(p, r);
	if (!is_followed_stream(p, r))
		gw_continuation_free(p);
	if (!p->continuation.generation || !gw_generation_can_continue(p->continuation.generation))
		gw_pool_body_free(p);
	if (n == r->content.n && gw_front_reply_give(c, &r->content, is_whole))
		n = 0;
	else
		gw_front_reply_send(c, &(struct gw_bytes){r->content.p, n}, 1, is_whole);
	if (is_whole)
		gw_front_done(c);
	if (is_whole || c->stage == GW_GATE_GONE)
		return 0;
	r->content.n -= n;
	if (r->content.n)
		memmove(r->content.p, r->content.p + n, r->content.n);
	else
		gw_gate_bytes_free(&r->content);
	return 1;
}

/* --- trying again --- */

static struct gw_live_attempt attempt_of(struct gw_pool_request *p)
{
	const struct gw_island_pool *pool = gw_island_pool_of(p->client);

	return (struct gw_live_attempt){.crashes = &pool->crashes,
					.request = &p->routed,
					.now_ns = gw_pool_now_ns(pool),
					.status = p->reply.status,
					.run = p->attempt.gate_run,
					.is_aborted = p->client->is_aborted,
					.has_begun = p->client->begun,
					.is_continuation = p->continuation.generation && p->continuation.kept_tokens};
}

static bool may_repeat(struct gw_pool_request *p, enum gw_attempt_cause cause)
{
	const struct gw_live_attempt a = attempt_of(p);

	return gw_attempt_may_repeat(&a, cause);
}

static void end_attempt(struct gw_pool_request *p, enum gw_attempt_cause cause)
{
	const struct gw_live_attempt a = attempt_of(p);

	gw_attempt_repeat(&a, cause);
	close_stream(p);
	gw_front_under_way(p->client, 0);
	if (p->reply.body.done && p->reply.status >= 400) {
		free_reply(&p->last_error);
		p->last_error = p->reply;
		p->reply = (struct gw_pool_reply){0};
	}
	free_reply(&p->reply);
	gw_pool_reply_pace(p);
}

static void route_again(struct gw_pool_request *p, enum gw_attempt_cause cause, int has_failed)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	assert(!p->client->begun || p->continuation.generation);
	end_attempt(p, cause);
	gw_crashes_returned(&pool->crashes, &p->routed, has_failed, gw_pool_now_ns(pool));
}

static void retry(struct gw_pool_request *p, enum gw_attempt_cause cause)
{
	gw_gate_count(&gw_island_pool_of(p->client)->counters.reruns, 1);
	route_again(p, cause, cause == GW_ATTEMPT_FAILED);
}

void gw_attempt_fail(struct gw_pool_request *p, const char *text, const char *obstacle)
{
	struct gw_front_client *c = p->client;
	char both[384];

	if (!c->begun) {
		gw_front_fail(c, GW_ANSWER_FAILED, text);
		return;
	}
	(void)snprintf(both, sizeof both, "%s%s%s", text, obstacle ? "; the stream cannot be continued, because " : "",
		       obstacle ? obstacle : "");
	gw_front_log(c, both);
	gw_front_break(c, GW_ANSWER_FAILED, both);
}

/* The island will send no more of the reply. */
static void break_off(struct gw_pool_request *p, const char *text, int is_lost)
{
	struct gw_front_client *c = p->client;
	const int has_told_cause =
		p->continuation.generation ? gw_generation_error(p->continuation.generation).n != 0 : !is_lost;
	const enum gw_attempt_cause cause = is_lost ? GW_ATTEMPT_LOST : GW_ATTEMPT_FAILED;
	const char *obstacle = NULL;

	if (!is_lost && p->attempt.judged_turn != p->routed.turn)
		gw_crashes_failed(&gw_island_pool_of(c)->crashes, p->routed.target, gw_loop_now_ns(c->front->loop));
	if (!is_lost)
		gw_pool_judge_failure(p, text);
	if (c->is_aborted && !c->begun) {
		gw_front_abort_one(c);
		return;
	}
	if (p->routed.attempts.has_side_effects) {
		obstacle = "a part of the reply has been sent";
	} else if (may_repeat(p, cause) && !(obstacle = gw_continuation_interrupt(p))) {
		retry(p, cause);
		return;
	}
	gw_gate_count(&gw_island_pool_of(c)->counters.lost, (uint64_t)is_lost);
	if (c->begun && has_told_cause) {
		gw_front_log(c, text);
		gw_front_cut(c);
	} else {
		gw_attempt_fail(p, text, obstacle);
	}
}

/* Lets another island answer, without counting a retry. */
static void move(struct gw_pool_request *p)
{
	const char *obstacle = p->client->is_aborted ? "it was aborted" : gw_continuation_interrupt(p);

	if (p->client->is_aborted && !p->client->begun)
		gw_front_abort_one(p->client);
	else if (obstacle || !may_repeat(p, GW_ATTEMPT_HANDED_OVER))
		gw_attempt_fail(p, "the request has had to leave its island", obstacle);
	else
		route_again(p, GW_ATTEMPT_HANDED_OVER, 0);
}

int gw_attempt_recall(struct gw_island_pool *pool)
{
	struct gw_routed *q = gw_routing_recall(pool->routing);

	if (!q)
		return 0;
	gw_gate_count(&pool->counters.retries, 1);
	gw_pool_job_cancel(gw_pool_request_at(q)->job);
	move(gw_pool_request_at(q));
	return 1;
}

/* The attempt is over although the island is in contact. It counts as a retry only if the engine has failed. */
static void interrupt(struct gw_pool_request *p, enum gw_generation_verdict verdict)
{
	const struct gw_bytes error = gw_generation_error(p->continuation.generation);
	struct gw_pool_reply *r = &p->reply;

	r->body.done = 0;
	if (r->content.n && !pass_on(p, r, r->content.n))
		return;
	if (verdict == GW_GENERATION_AGAIN) {
		move(p);
	} else if (may_repeat(p, GW_ATTEMPT_FAILED) && !gw_continuation_interrupt(p)) {
		retry(p, GW_ATTEMPT_FAILED);
	} else if (gw_gate_bytes_add(&r->content, "data: ", strlen("data: ")) ||
		   gw_gate_bytes_add(&r->content, error.p, error.n)) {
		gw_front_gone(p->client);
	} else if (pass_on(p, r, r->content.n)) {
		gw_front_cut(p->client);
	}
}

/* An island has refused to continue a stream, or has failed at it. */
static void fail_with_reply(struct gw_pool_request *p, const struct gw_pool_reply *r)
{
	char message[160], text[320];

	(void)gw_pick_text(gw_pick(gw_pick(bytes_of(&r->content), "error"), "message"), message, sizeof message);
	(void)snprintf(text, sizeof text, "the island %s answered the stream's continuation with the status %u%s%s",
		       r->island, r->status, message[0] ? ": " : "", message);
	gw_attempt_fail(p, text, NULL);
}

void gw_attempt_give_up(struct gw_pool_request *p)
{
	if (p->last_error.status && p->client->begun)
		fail_with_reply(p, &p->last_error);
	else if (p->last_error.status)
		(void)pass_on(p, &p->last_error, p->last_error.content.n);
	else if (p->routed.attempts.retries || p->client->begun)
		gw_attempt_fail(p, "the request failed on every island that could serve it", NULL);
	else
		gw_front_fail(p->client, GW_ANSWER_NO_ISLAND,
			      "the islands that could serve the request did not take it");
}

/* --- the tunnel's stream --- */

/* Returns where the last whole event ends, or 0. The bytes before `from` are known to end none. */
static size_t end_of_events(struct gw_bytes b, size_t from)
{
	for (size_t end = b.n; end > from && end >= 2; end--)
		if (b.p[end - 1] == '\n' && (b.p[end - 2] == '\n' || (end >= 3 && !memcmp(b.p + end - 3, "\n\r", 2))))
			return end;
	return 0;
}

/* How much of the content the client can get now. `old_n` bytes of it were there before. */
static size_t ready_bytes(const struct gw_pool_request *p, size_t old_n)
{
	const struct gw_pool_reply *r = &p->reply;

	if (r->body.done || is_followed_stream(p, r))
		return r->content.n;
	if (p->continuation.generation && (p->client->begun || p->continuation.kept_tokens))
		return 0;
	if (r->content.n > gw_island_pool_of(p->client)->settings.held_max_bytes)
		return r->content.n;
	if (r->has_events)
		return end_of_events(bytes_of(&r->content), old_n);
	return p->client->begun || !gw_island_pool_of(p->client)->settings.retries_max ? r->content.n : 0;
}

/* An aborted reply that is too large to hold must run again. Its finish reason comes before its routed experts. */
static bool is_large_handover(const struct gw_pool_request *p, const struct gw_live_attempt *a)
{
	if (!p->continuation.generation || a->has_begun)
		return false;
	if (p->reply.body.done || p->reply.has_events)
		return false;
	return gw_attempt_is_handed_over(a) && gw_generation_is_aborted(bytes_of(&p->reply.content));
}

/* Lets another attempt take the place of a reply that is ready to be passed on. Returns false if the reply stands. */
static bool replace_reply(struct gw_pool_request *p)
{
	const struct gw_live_attempt a = attempt_of(p);
	const enum gw_reply_verdict verdict = gw_attempt_judge_reply(&a, gw_pool_reply_is_failure(&p->reply));

	if (verdict == GW_REPLY_RETRY && !gw_continuation_interrupt(p))
		retry(p, GW_ATTEMPT_FAILED);
	else if (verdict == GW_REPLY_MOVE || is_large_handover(p, &a))
		move(p);
	else if (verdict == GW_REPLY_RESTART && gw_continuation_restart(p))
		route_again(p, GW_ATTEMPT_HANDED_OVER, 0);
	else
		return false;
	return true;
}

/* The generation has seen the reply so far. */
static void deliver(struct gw_pool_request *p)
{
	struct gw_front_client *c = p->client;
	struct gw_pool_reply *r = &p->reply;
	/* A stream that has begun can go on only with another stream. */
	const bool is_misfit = p->continuation.generation && c->begun && !is_followed_stream(p, r);
	size_t ready;

	assert(!p->job && p->routed.target);
	if (p->err) {
		gw_front_gone(c);
		return;
	}
	if (p->continuation.verdict != GW_GENERATION_PASS) {
		interrupt(p, p->continuation.verdict);
		return;
	}
	ready = ready_bytes(p, p->attempt.earlier_bytes);
	if (!ready && !r->body.done)
		return;
	if ((!c->begun || is_misfit) && replace_reply(p))
		return;
	if (is_misfit)
		fail_with_reply(p, r);
	else
		(void)pass_on(p, r, ready);
}

/* The gate has given the request back with its own whole reply, and its engine has seen none of it. */
static void take_back(struct gw_pool_request *p, struct gw_bytes reply, int avoid)
{
	struct gw_gate_bytes copy = {0};

	if (p->client->is_aborted) {
		gw_front_abort_one(p->client);
		return;
	}
	if (reply.n && !gw_gate_bytes_add(&copy, reply.p, reply.n))
		(void)gw_pool_reply_take(p, copy.p, copy.n);
	gw_gate_bytes_free(&copy);
	if (avoid && p->reply.status == 502) /* The engine accepts no connection. */
		gw_pool_judge_reply(p);
	gw_crashes_unseen(&p->routed);
	gw_gate_count(&gw_island_pool_of(p->client)->counters.retries, 1);
	if (!avoid || !gw_attempt_finds_gate_full(&p->routed, reply)) {
		route_again(p, GW_ATTEMPT_UNSEEN, avoid);
		return;
	}
	free_reply(&p->reply);
	end_attempt(p, GW_ATTEMPT_UNSEEN);
	gw_routing_no_room(gw_island_pool_of(p->client)->routing, &p->routed, gw_loop_now_ns(p->client->front->loop));
}

void gw_attempt_abandon(struct gw_pool_request *p)
{
	char text[128];

	(void)snprintf(text, sizeof text, "the engine of the island %s hangs", p->reply.island);
	gw_pool_job_cancel(p->job);
	if (p->body.is_sent)
		break_off(p, text, 1);
	else
		take_back(p, (struct gw_bytes){0}, 0);
}

static void on_ended(void *owner, enum gw_stream_end how, struct gw_bytes reply)
{
	struct gw_pool_request *p = owner;
	char text[192];

	p->attempt.stream = NULL;
	p->attempt.end = how;
	if (p->job && p->body.is_sent)
		return;
	gw_pool_job_cancel(p->job);
	if (how == GW_STREAM_CLOSED) {
		break_off(p, "the engine's response ended prematurely", 0);
	} else if ((how != GW_STREAM_LOST || !p->body.is_sent) && !p->reply.head.n) {
		take_back(p, reply,
			  how == GW_STREAM_FAILED || (reply.n && gw_attempt_is_refusal_unexplained(&p->routed)));
	} else {
		(void)snprintf(text, sizeof text, "the connection to the island %s ended while it held the request",
			       p->reply.island);
		break_off(p, text, 1);
	}
}

static void on_followed(struct gw_pool_request *p);

static void on_data(void *owner, uint8_t *bytes, size_t n)
{
	static const struct gw_pool_task task = {gw_continuation_follow, on_followed};
	struct gw_pool_request *p = owner;
	const struct gw_pool_reply *r = &p->reply;
	struct gw_live_attempt attempt;

	if (p->job || !p->body.is_sent) {
		if (!p->body.is_sent || gw_gate_bytes_add(&p->attempt.inbox, bytes, n))
			gw_front_gone(p->client);
		return;
	}
	p->attempt.earlier_bytes = r->content.n;
	if (gw_pool_reply_take(p, bytes, n)) {
		break_off(p, "the island's response is not valid HTTP/1.1", 0);
		return;
	}
	/* A long event is collected here, so that a worker gets all of it. */
	if (p->attempt.stream && is_followed_stream(p, r) && !r->body.done && r->content.n &&
	    !memchr(r->content.p + p->attempt.earlier_bytes, '\n', r->content.n - p->attempt.earlier_bytes)) {
		gw_outliers_progress(&gw_island_pool_of(p->client)->outliers, p->routed.target,
				     gw_loop_now_ns(p->client->front->loop));
		gw_routing_answering(gw_island_pool_of(p->client)->routing, &p->routed);
		gw_pool_reply_pace(p);
		return;
	}
	gw_pool_judge_reply(p);
	attempt = attempt_of(p);
	gw_pool_job_start(&p->job, p, &task, gw_continuation_prepare(p, gw_attempt_is_handed_over(&attempt)));
}

static void on_followed(struct gw_pool_request *p)
{
	const struct gw_front_client *c = p->client;
	struct gw_gate_bytes inbox;

	deliver(p);
	if (!gw_pool_request_of(c) || !p->body.is_sent)
		return;
	inbox = p->attempt.inbox;
	p->attempt.inbox = (struct gw_gate_bytes){0};
	gw_pool_reply_pace(p);
	if (inbox.n)
		on_data(p, inbox.p, inbox.n);
	else if (!p->attempt.stream)
		on_ended(p, p->attempt.end, (struct gw_bytes){0});
	gw_gate_bytes_free(&inbox);
}

void gw_attempts_catch_up(const struct gw_target *t)
{
	for (struct gw_routed *q = t->sent.first, *next; q; q = next) {
		const struct gw_front_client *c = gw_pool_request_at(q)->client;
		const struct gw_pool_request *p;

		next = q->next;
		while ((p = gw_pool_request_of(c)) && p->job && p->body.is_sent)
			gw_pool_job_finish(p->job);
	}
}

/* A scheduler may take the last island of a precision away. No other could continue its streams, so they must be able
 * to start again. */
static void hold_if_irreplaceable(struct gw_pool_request *p)
{
	const struct gw_island_pool *pool = gw_island_pool_of(p->client);
	const struct gw_target *t = p->routed.target;

	if (!p->continuation.may_hold_stream || !p->continuation.generation || p->routed.precisions)
		return;
	if (!pool->fleet.scaler_ns || !t->island->is_last_of_precision ||
	    !gw_routing_has_precision(pool->routing, ~(1u << t->precision)))
		return;
	p->continuation.holds_stream = 1;
	gw_generation_hold(p->continuation.generation);
}

void gw_attempt_begin(struct gw_pool_request *p)
{
	static const struct gw_stream_hooks hooks = {on_data, gw_pool_body_drained, on_ended};
	const struct gw_tunnel_link *l = gw_link_of(p->routed.target);
	struct gw_front_client *c = p->client;

	assert(!p->attempt.stream && !p->reply.status && !p->body.is_sent);
	memcpy(p->reply.island, l->island, sizeof p->reply.island);
	p->reply.precision = gw_pool_precision_name(gw_island_pool_of(c), p->routed.target->precision);
	p->attempt.kind = (enum gw_engine_kind)p->routed.target->kind;
	memcpy(p->attempt.gate_run, p->routed.target->rules.run, sizeof p->attempt.gate_run);
	p->attempt.is_at_held_island = p->routed.target->is_held;
	hold_if_irreplaceable(p);
	gw_continuation_note_mobility(p);
	gw_attempts_begin(&p->routed.attempts);
	p->routed.may_recall = p->routed.attempts.retries_max && !p->routed.attempts.has_side_effects && !c->begun &&
			       !p->continuation.kept_tokens;
	gw_front_under_way(c, 1);
	if (gw_stream_open(l->tunnel, &p->attempt.stream, &hooks, p, &p->attempt.kept))
		gw_front_gone(c);
	else
		gw_pool_body_send(p);
}

void gw_attempt_resume(struct gw_front_client *c)
{
	struct gw_pool_request *p = gw_pool_request_of(c);

	if (p && p->attempt.stream)
		gw_pool_reply_pace(p);
}
