/*
 * Steps the machine of one policy (publish/machine.h), with the time and the facts of its publishers, and hands out the
 * actions. It runs on the loop's thread. A handler may step the machine again; those actions follow the ones that are
 * left.
 */
#ifndef GW_DAEMON_PUBLISH_PUBLISH_DRIVER_H
#define GW_DAEMON_PUBLISH_PUBLISH_DRIVER_H

#include "daemon/publish/publish.h"
#include "publish/machine.h"

struct gw_publish_driver;

/* Carries out the actions for a ticket. `p` is the publisher of the action's precision. */
typedef void gw_ticket_handler(struct gw_publisher *p, const struct gw_publish_action *action);

/* What serves the ranks of one precision. */
struct gw_ranks_port {
	void (*act)(void *ctx, const struct gw_publish_action *action); /* for a rank, or for their version */
	int (*has_unread_input)(const struct gw_rank *rank);
	void *ctx;
};

int gw_publish_driver_new(struct gw_publish_driver **out, struct gw_loop *loop, unsigned precisions,
			  gw_ticket_handler *handle_ticket);
void gw_publish_driver_free(struct gw_publish_driver *driver);
/* Gives the publisher the next precision's lane. All must be added before the first step. */
void gw_publish_driver_add(struct gw_publish_driver *driver, struct gw_publisher *p);
void gw_publish_driver_attach_ranks(const struct gw_publisher *p, const struct gw_ranks_port *port);
/* Later events are ignored, so the machine's ranks may be freed. */
void gw_publish_driver_stop(struct gw_publish_driver *driver);

/* Fills in the event's time and facts. */
void gw_publish_driver_step(struct gw_publish_driver *driver, struct gw_publish_event event);
/* The facts point into the publisher. */
void gw_publisher_describe(const struct gw_publisher *p, struct gw_policy_facts *out);

#endif
