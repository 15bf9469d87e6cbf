/*
 * Carries out what one gate's table of adapters (gate/adapters.h) wants to ask its engine. Apart from the gate's own
 * questions, since a load may take minutes. On the daemon's loop; the table is shared with the gate's thread, behind
 * its lock.
 */
#ifndef GW_DAEMON_ADAPTERS_ENGINE_H
#define GW_DAEMON_ADAPTERS_ENGINE_H

#include "daemon/gate/gate.h"
#include "gate/adapters.h"
#include "io/os/threads/loop.h"
#include "report/record.h"

struct gw_adapter_engine;

/* dir: stays the caller's. */
int gw_adapter_engine_new(struct gw_adapter_engine **out, struct gw_loop *loop, struct gw_gate *gate, const char *dir);
void gw_adapter_engine_free(struct gw_adapter_engine *e);
/* Several times a second: it is the clock as well. */
void gw_adapter_engine_offer(struct gw_adapter_engine *e, const struct gw_adapter *listed, size_t n);
int gw_adapter_engine_uses(struct gw_adapter_engine *e, const char *label);
/* Of one that is verified. `refusal` is written if the engine has refused it. */
enum gw_adapter_state gw_adapter_engine_state(struct gw_adapter_engine *e, const char *label,
					      char refusal[GW_RECORD_ERROR_MAX]);
/* Whether the table needs the engine's list although no head has listed an adapter. */
int gw_adapter_engine_is_awaited(struct gw_adapter_engine *e);

#endif
