#include "daemon/core_inside.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "board/board.h"
#include "daemon/common/tally.h"
#include "daemon/pool/island_pool.h"
#include "daemon/rollout/service.h"
#include "io/os/clock.h"

/* An event that waits, with copies of what it points to. Only the parts of this process give rise to such events
 * while actions are carried out, and only these kinds. */
struct gw_core_pending {
	struct gw_core_pending *next;
	struct gw_event ev;
	uint8_t run[GW_RUN_BYTES];
	uint8_t have[];
};

/* Crash-only: the machines may have lost something, the disk has not. */
static _Noreturn void fail(int err)
{
	GW_LOG(node_failed, "error", gw_err_text(err), NULL);
	gw_abort(err == GW_ENOMEM ? "out of memory for the state of the mesh" : "a state machine of the mesh failed");
}

static void wait_in_line(struct gw_core *c, const struct gw_event *ev)
{
	size_t have_n = ev->have ? ((size_t)ev->piece_count + 7) / 8 : 0;
	struct gw_core_pending *p = calloc(1, sizeof *p + have_n);

	assert(!ev->msg && !ev->head && !ev->manifest && !ev->record && !ev->identity && !ev->raw.p);
	if (!p)
		fail(GW_ENOMEM);
	p->ev = *ev;
	if (have_n)
		memcpy(p->have, ev->have, have_n);
	p->ev.have = have_n ? p->have : NULL;
	if (ev->run) {
		memcpy(p->run, ev->run, sizeof p->run);
		p->ev.run = p->run;
	}
	*c->last = p;
	c->last = &p->next;
}

/* --- actions --- */

static void fire(void *ctx, uint64_t key)
{
	struct gw_event ev = {.kind = GW_EV_TIMER, .key = key};

	gw_core_put(ctx, &ev);
}

static void log_action(struct gw_core *c, const struct gw_action *act)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(gw_node_mesh(c->env.node)), act->host);

	gw_log(act->log, "host",
	       act->host == GW_HOST_MIRROR ? "the mirror"
	       : e && e->record		   ? e->record->name
					   : "-",
	       NULL);
}

/* Returns 0, or an error after which what relies on the value must not happen. */
static int persist(struct gw_core *c, const struct gw_action *act)
{
	int err = gw_slots_put(&c->slots, act->slot, act->data);

	if (err == GW_ENOMEM)
		fail(err);
	/* A refutation is sent only once, and a host whose disk hangs must not be taken for dead. See may_say. */
	return err == GW_EAGAIN && !strcmp(act->slot, "mesh") ? 0 : err;
}

/* What the board says relies on its counters, in later steps too. That
 * the mesh's incarnation is not durable matters to a restart alone: then others know a higher one and the host hears of it. */
static int may_say(const struct gw_core *c, const struct gw_msg *m)
{
	return m->type < GW_MSG_head || m->type > GW_MSG_head_ask || gw_slots_heads_durable(&c->slots);
}

static void act_on(struct gw_core *c, const struct gw_action *act, int *not_durable)
{
	switch (act->kind) {
	case GW_ACT_TIMER:
		if (gw_loop_at(c->env.loop, act->at_ns, fire, c, act->key))
			fail(GW_ENOMEM);
		break;
	case GW_ACT_SEND:
		if (*not_durable || !may_say(c, act->msg))
			break;
		if (act->host == GW_HOST_MIRROR)
			gw_mirror_hear(c->mirror, act->msg);
		else
			gw_links_send(c->links, act->host, act->msg, act->bulk);
		break;
	case GW_ACT_CONNECT:
		gw_links_connect(c->links, act->host);
		break;
	case GW_ACT_DISCONNECT:
		gw_links_disconnect(c->links, act->host);
		break;
	case GW_ACT_PERSIST:
		*not_durable |= persist(c, act);
		break;
	case GW_ACT_VERIFY_HEAD:
	case GW_ACT_VERIFY_MANIFEST:
	case GW_ACT_VERIFY_MEMBER:
	case GW_ACT_VERIFY_NOTICE:
		gw_verify_act(&c->verify, act);
		break;
	case GW_ACT_REBUILD:
		gw_rebuilder_order(c->rebuilder, act, gw_notices_root(c->identity.notices));
		break;
	case GW_ACT_OBJECT_OPEN:
	case GW_ACT_OBJECT_DROP:
	case GW_ACT_BLOCK_SEND:
	case GW_ACT_BLOCK_STORE:
	case GW_ACT_PIECE_CHECK:
		gw_objects_act(c->objects, act);
		break;
	case GW_ACT_PATH:
	case GW_ACT_PEER_UP:
	case GW_ACT_PEER_DOWN:
	case GW_ACT_PEER_MSG:
		gw_rollout_act(c->rollout, act);
		break;
	case GW_ACT_HEALTH:
		gw_surveys_answered(c->surveys, act);
		break;
	case GW_ACT_LOG:
		log_action(c, act);
		break;
	case GW_ACT_MEMBER:
	case GW_ACT_TELL:
	case GW_ACT_HOLD:
		assert(0 && "actions that never leave the node");
	}
}

static int asks_health(const struct gw_event *ev)
{
	if (ev->kind == GW_EV_MSG)
		return ev->msg->type == GW_MSG_status_request || ev->msg->type == GW_MSG_status_gather;
	return ev->kind == GW_EV_HEALTH;
}

static void step(struct gw_core *c, const struct gw_event *given)
{
	struct gw_event ev = *given;
	int err, not_durable = 0;

	ev.now_ns = gw_clock_mono_ns();
	ev.wall_ns = gw_clock_wall_ns();
	if (ev.kind == GW_EV_PIECE_BAD)
		gw_tally_failure(GW_FAILED_PIECE);
	/* It ends the wish for the link, and io/zmq would go on dialling. Here, since events may wait while others ask anew. */
	if (ev.kind == GW_EV_LINK_DOWN)
		gw_links_disconnect(c->links, ev.host);
	if (asks_health(&ev))
		gw_rollout_report(c->rollout);
	gw_actions_reset(&c->actions);
	err = gw_node_step(c->env.node, &ev, &c->actions);
	if (err || c->actions.err)
		fail(err ? err : c->actions.err);
	for (size_t i = 0; i < c->actions.n; i++)
		act_on(c, &c->actions.v[i], &not_durable);
}

void gw_core_put(struct gw_core *c, const struct gw_event *ev)
{
	if (c->env.stopping)
		return; /* the workers are being let go: what they still answer has nowhere to lead */
	if (c->busy) {
		wait_in_line(c, ev);
		return;
	}
	c->busy = 1;
	step(c, ev);
	while (c->first) {
		struct gw_core_pending *p = c->first;

		c->first = p->next;
		if (!c->first)
			c->last = &c->first;
		if (!c->env.stopping)
			step(c, &p->ev);
		free(p);
	}
	c->busy = 0;
	gw_history_look(c->history);
	gw_members_look(&c->members);
	gw_recorders_look(c->recorders); /* The pool must watch a version before it hears of it. */
	gw_rollout_node_stepped(c->rollout);
}

void gw_core_drop_pending(struct gw_core *c)
{
	while (c->first) {
		struct gw_core_pending *p = c->first;

		c->first = p->next;
		free(p);
	}
	c->last = &c->first;
}

static void sink_put(void *ctx, const struct gw_event *ev)
{
	gw_core_put(ctx, ev);
}

struct gw_sink gw_core_sink(struct gw_core *c)
{
	return (struct gw_sink){c, sink_put};
}

struct gw_control *gw_core_control(struct gw_core *c)
{
	return c->control;
}

struct gw_monitored gw_core_monitored(struct gw_core *c)
{
	return (struct gw_monitored){&c->env, &c->identity, &c->publishers, c->links, c->surveys, c->rollout, c->island_pool};
}

struct gw_node_limits gw_core_limits(const struct gw_config *cfg)
{
	return (struct gw_node_limits){cfg->limits_rate, cfg->limits_border_rate, cfg->limits_disk,
				       cfg->limits_fallback_rate, cfg->limits_stall, cfg->limits_region_rate,
				       cfg->limits_rebuild != 0};
}

void gw_core_report_exits(struct gw_core *c, const struct gw_exits *exits)
{
	gw_node_report_exits(c->env.node, exits);
}

void gw_core_reconfigured(struct gw_core *c)
{
	const struct gw_node_limits limits = gw_core_limits(c->env.cfg);

	gw_node_limit(c->env.node, &limits);
	gw_publishers_reconfigure(&c->publishers);
	gw_rollout_node_stepped(c->rollout); /* The reply to the reload must follow the plan for the new limits. */
}

uint32_t gw_core_drain(struct gw_core *c, enum gw_leave phase)
{
	return gw_service_leave(c->rollout, GW_LEAVES_FOR_GOOD, (struct gw_text){0}, phase) +
	       gw_island_pool_drain(c->island_pool);
}

void gw_core_leave(struct gw_core *c)
{
	struct gw_event ev = {.kind = GW_EV_LEAVE};

	gw_core_put(c, &ev);
}
