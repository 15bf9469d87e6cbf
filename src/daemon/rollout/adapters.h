/*
 * The adapters that the head of the served policy lists, from the store into the engines: proto/ADAPTERS.md. Each
 * becomes a verified folder STATE/adapters/LABEL, on a worker, which goes when neither head nor engine has a use for
 * it. What an engine is asked is decided by its gate's table (gate/adapters.h). On the loop's thread.
 */
#ifndef GW_DAEMON_ADAPTERS_H
#define GW_DAEMON_ADAPTERS_H

#include "daemon/common/env.h"
#include "daemon/gate/gates.h"
#include "daemon/state/objects.h"
#include "daemon/state/slots.h"
#include "report/record.h"

struct gw_adapters;

/* gates: may be NULL; then there are folders only. */
int gw_adapters_new(struct gw_adapters **out, const struct gw_env *env, struct gw_objects *objects,
		    const struct gw_slots *slots, struct gw_gates *gates);
/* After the workers and the gates. NULL is fine, here and below. */
void gw_adapters_free(struct gw_adapters *a);
/* After each step of the node. Until a head lists an adapter no timer runs, and no engine is asked anything. */
void gw_adapters_look(struct gw_adapters *a);
/* How far each is, as health says it (proto/HEALTH.md). Returns whether one is refused, and then says why. */
int gw_adapters_pack(const struct gw_adapters *a, struct gw_wr *w, char refusal[GW_RECORD_ERROR_MAX]);
/* Whether this host loads adapters, and does not only write them. */
int gw_adapters_have_engines(const struct gw_adapters *a);

#endif
