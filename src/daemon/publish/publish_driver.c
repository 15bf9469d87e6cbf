#include "daemon/publish/publish_driver.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "daemon/publish/outcome.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/state/kept.h"

struct gw_publish_driver {
	struct gw_publish_machine *machine;
	struct gw_publish_actions actions;
	int is_acting, is_stopped;
	struct gw_loop *loop;
	struct gw_timer timer;
	gw_ticket_handler *handle_ticket;
	unsigned count;
	struct gw_publisher *publishers[GW_PUBLISH_PRECISIONS_MAX];
	struct gw_ranks_port ranks[GW_PUBLISH_PRECISIONS_MAX];
};

_Static_assert((int)GW_PRECISIONS_MAX <= (int)GW_PUBLISH_PRECISIONS_MAX, "the machine has a lane for each precision");

void gw_publisher_describe(const struct gw_publisher *p, struct gw_policy_facts *out)
{
	*out = (struct gw_policy_facts){
		.policy = p->policy,
		.run_name = p->rec.run_name,
		.newest = p->rec.newest,
		.abandoned = p->abandoned.number,
		.origin_version = p->sources.origin_version,
		.owner = p->owners.run,
		.is_further = p->first != NULL,
		.is_from_ranks = gw_digest_equal(&p->from_ranks, &p->rec.manifest),
		.is_base_whole = p->is_base_whole,
		.is_deriving = gw_deriver_current(p->deriver) != NULL,
		.has_lost_version = p->unsynced.is_lost,
		.repair_has_base = gw_repair_has_base(p->repair),
		.store = gw_repair_store_health(p->repair),
	};
	memcpy(out->run, p->rec.run, sizeof out->run);
	if (p->first) {
		out->has_origin = gw_precision_has_origin(p);
		out->has_run = gw_precision_has_run(p);
		out->is_current = gw_precision_is_current(p);
	} else {
		out->has_tokens = gw_publisher_ranks_of_newest(p, &out->tokens);
	}
}

static void report_failure(struct gw_publisher *p, int is_withdrawn)
{
	const struct gw_publish_lane *lane = &p->machine->lanes[p->lane];
	struct gw_publish_result result = {
		.err = lane->outcome.err, .why = lane->outcome.why, .version = lane->version.number};

	memcpy(result.run, p->rec.run, sizeof result.run);
	gw_kept_explain(p->cfg.kept, result.err, &result.why);
	gw_publisher_report(p, &(struct gw_publish_outcome){.subject = is_withdrawn ? GW_OUTCOME_OF_WITHDRAWAL
										    : GW_OUTCOME_OF_SHARES,
							    .result = &result});
}

static void act(struct gw_publish_driver *driver, const struct gw_publish_action *action)
{
	struct gw_publisher *p = driver->publishers[action->precision];
	const struct gw_ranks_port *ranks = &driver->ranks[action->precision];

	switch (action->kind) {
	case GW_DO_RUN:
	case GW_DO_FINISH:
	case GW_DO_TURN_AWAY:
	case GW_DO_CATCH_UP:
		driver->handle_ticket(p, action);
		break;
	case GW_DO_REPORT_FAILURE:
		report_failure(p, action->is_withdrawn);
		break;
	case GW_DO_RELEASE:
		gw_publisher_keep_base(p);
		gw_publisher_changed(p);
		break;
	case GW_DO_STOP_DERIVING:
		(void)gw_deriver_stop(p->deriver);
		break;
	case GW_DO_SET_TIMER:
		(void)gw_timer_set(driver->loop, &driver->timer, action->at_ns);
		break;
	default:
		ranks->act(ranks->ctx, action);
	}
}

void gw_publish_driver_step(struct gw_publish_driver *driver, struct gw_publish_event event)
{
	struct gw_policy_facts facts[GW_PUBLISH_PRECISIONS_MAX];
	struct gw_publish_action action;

	if (driver->is_stopped)
		return;
	assert(driver->count == driver->machine->precisions);
	for (unsigned i = 0; i < driver->count; i++)
		gw_publisher_describe(driver->publishers[i], &facts[i]);
	event.now_ns = gw_loop_now_ns(driver->loop);
	event.facts = facts;
	event.has_unread_input = driver->ranks->has_unread_input;
	gw_publish_step(driver->machine, &event, &driver->actions);
	if (driver->is_acting)
		return;
	driver->is_acting = 1;
	while (gw_publish_actions_next(&driver->actions, &action))
		act(driver, &action);
	driver->is_acting = 0;
}

static void on_timer(void *driver)
{
	gw_publish_driver_step(driver, (struct gw_publish_event){.kind = GW_PUBLISH_TIMER});
}

int gw_publish_driver_new(struct gw_publish_driver **out, struct gw_loop *loop, unsigned precisions,
			  gw_ticket_handler *handle_ticket)
{
	struct gw_publish_driver *driver = calloc(1, sizeof *driver);

	if (!driver || gw_publish_new(&driver->machine, precisions)) {
		free(driver);
		return GW_ENOMEM;
	}
	driver->loop = loop;
	driver->timer = (struct gw_timer){.fire = on_timer, .ctx = driver};
	driver->handle_ticket = handle_ticket;
	*out = driver;
	return 0;
}

void gw_publish_driver_add(struct gw_publish_driver *driver, struct gw_publisher *p)
{
	assert(driver->count < driver->machine->precisions);
	p->driver = driver;
	p->machine = driver->machine;
	p->lane = driver->count++;
	driver->publishers[p->lane] = p;
	if (p->lane)
		driver->publishers[p->lane - 1]->next = p;
}

void gw_publish_driver_attach_ranks(const struct gw_publisher *p, const struct gw_ranks_port *port)
{
	p->driver->ranks[p->lane] = *port;
}

void gw_publish_driver_stop(struct gw_publish_driver *driver)
{
	driver->is_stopped = 1;
	gw_timer_stop(driver->loop, &driver->timer);
}

void gw_publish_driver_free(struct gw_publish_driver *driver)
{
	if (!driver)
		return;
	gw_publish_driver_stop(driver);
	gw_publish_actions_free(&driver->actions);
	free(driver->machine);
	free(driver);
}
