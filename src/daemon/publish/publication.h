/* A request on its way through the queue and the precisions. publish.h has the calls that make one. */
#ifndef GW_DAEMON_PUBLISH_PUBLICATION_H
#define GW_DAEMON_PUBLISH_PUBLICATION_H

#include "daemon/publish/publish.h"

/* Gives the publisher its queue, or that of its first precision. */
int gw_publications_open(struct gw_publisher *p);
/* Turns away those that have not started. */
void gw_publications_withdraw_all(struct gw_publisher *p);
/* Frees the queue of a first precision, and what still waits in it. No task may be running. */
void gw_publications_close(struct gw_publisher *p);

#endif
