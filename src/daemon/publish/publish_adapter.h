/*
 * Adapters of a publisher's run: proto/ADAPTERS.md. One at a time, beside the versions of the base, which they do not
 * hold up. As with those, the record publishes one; killed before that, it is swept at the next start. On the loop's
 * thread.
 */
#ifndef GW_DAEMON_PUBLISH_ADAPTER_H
#define GW_DAEMON_PUBLISH_ADAPTER_H

#include "daemon/publish/publish.h"

/* As gw_publisher_publish, for a request with `adapter`; other errors than GW_EAGAIN and GW_ENOMEM come by `done`. */
int gw_publisher_adapter(struct gw_publisher *p, const struct gw_m_ctl_publish *req,
			 void (*done)(void *ctx, const struct gw_publish_result *res), void *ctx);
/* Heads list it no more. */
int gw_publisher_withdraw(struct gw_publisher *p, struct gw_text name, struct gw_diag *why);

#endif
