/* Requests that wait for memory before their bodies are read (proto/POOL.md, "Memory"). */
#include "daemon/front/front.h"

/* The length of a chunked body is a guess, and it is charged as it grows. */
static uint64_t needed_by(const struct gw_front_client *c)
{
	enum { STATE_BYTES = 8192 };
	const uint64_t guess = c->body.kind == GW_BODY_LENGTH ? UINT64_MAX : c->front->cfg.body_budget_bytes / 64;

	return c->request.cap + gw_min_u64(c->held.max, guess) + STATE_BYTES;
}

/* A request that generates nothing must get in during a pause, when generations keep their memory. */
static int has_priority(const struct gw_front_client *c)
{
	return c->route != GW_ROUTE_VERSIONED;
}

/* A quarter of the budget is left for what requests need later. One request is admitted however large it is. */
static int has_room(const struct gw_front_client *c)
{
	const struct gw_front *f = c->front;

	/* Paused rollouts keep their memory, and the trainer may resume them only after its evaluation. */
	if (c->is_evaluation &&
	    (!f->evaluation_bytes || f->evaluation_bytes + needed_by(c) <= f->cfg.body_budget_bytes / 8))
		return 1;
	if (c->is_evaluation && !TAILQ_EMPTY(&f->queues[0]))
		return 0;
	return !f->charged_bytes ||
	       f->charged_bytes + needed_by(c) <= f->cfg.body_budget_bytes / 4 * (has_priority(c) ? 4 : 3);
}

static void admit(struct gw_front_client *c)
{
	c->stage = GW_GATE_HOLD;
	if (c->waits_for_room) {
		gw_front_charge(c, needed_by(c));
		c->deadline_ns = gw_loop_now_ns(c->front->loop) + c->front->cfg.idle_ns;
	}
	if (c->body.kind == GW_BODY_LENGTH && gw_wr_reserve(&c->held, c->held.max))
		c->held.n = 0; /* Its pages are touched only as the body comes. */
}

void gw_front_room_ask(struct gw_front_client *c)
{
	struct gw_front *f = c->front;
	struct gw_front_client *overtaken = has_priority(c) ? TAILQ_FIRST(&f->queues[0]) : NULL;

	if (!c->waits_for_room || ((TAILQ_EMPTY(&f->queues[c->is_evaluation]) || has_priority(c)) && has_room(c))) {
		admit(c);
		return;
	}
	c->stage = GW_GATE_QUEUED;
	c->queued_ns = gw_loop_now_ns(f->loop);
	c->deadline_ns = GW_GATE_NEVER;
	while (overtaken && has_priority(overtaken))
		overtaken = TAILQ_NEXT(overtaken, in_queue);
	if (overtaken)
		TAILQ_INSERT_BEFORE(overtaken, c, in_queue);
	else
		TAILQ_INSERT_TAIL(&f->queues[c->is_evaluation], c, in_queue);
	f->queue_n++;
}

void gw_front_room_leave(struct gw_front_client *c)
{
	if (c->stage != GW_GATE_QUEUED)
		return;
	TAILQ_REMOVE(&c->front->queues[c->is_evaluation], c, in_queue);
	c->front->queue_n--;
	c->stage = GW_GATE_BUSY;
}

struct gw_front_client *gw_front_room_next(struct gw_front *f)
{
	struct gw_front_client *c = TAILQ_FIRST(&f->queues[1]);

	if (!c || !has_room(c))
		c = TAILQ_FIRST(&f->queues[0]);
	if (!c || !has_room(c))
		return NULL;
	gw_front_room_leave(c);
	admit(c);
	return c;
}
