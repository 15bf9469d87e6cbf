/*
 * After a sticky CUDA error, this process cannot touch GPU memory again, so it cannot even undo a write. The engine's
 * process still can. The daemon therefore closes the connections of all ranks, as its death would: they restore one
 * whole version from their lists and attach again. The daemon then refuses to open their memory, so they read and
 * write it themselves.
 */
#include <stdio.h>
#include <string.h>

#include "base/log.h"
#include "base/utf8.h"
#include "daemon/attach/attach_inside.h"
#include "gpu/driver.h"

void gw_attach_blame(struct gw_attach_group *g, const char *text, size_t n)
{
	char raw[sizeof g->a->last_error];

	(void)snprintf(raw, sizeof raw, "%.*s", (int)n, n ? text : "");
	(void)gw_utf8_clean(g->a->last_error, sizeof g->a->last_error, raw);
	memset(&g->no, 0, sizeof g->no);
	(void)gw_refuse(&g->no, GW_ECLOSED, NULL, "%s", g->a->last_error);
}

int gw_attach_faulted(struct gw_attach_group *g)
{
	for (uint32_t i = 0; gw_cu_fault() && i < g->ranks; i++)
		g->faulted |= g->mem[i].dev.dev && gw_decl_info(g->conns[i]->decl)->kind != GW_SHARE_OWN;
	return g->faulted;
}

void gw_attach_abandon(struct gw_attach_group *g)
{
	const struct gw_engine_event proved = {.kind = GW_EE_PROVED, .key = g->proof_key, .err = GW_ECLOSED};
	char text[256];

	(void)snprintf(text, sizeof text,
		       "the daemon's CUDA context has failed with %s; the engine attaches again to be verified, and "
		       "then writes its weights itself",
		       gw_cu_fault());
	GW_LOG(engine_refused, "error", text, NULL);
	gw_attach_blame(g, text, strlen(text));
	g->a->let_go_ns = gw_loop_now_ns(g->a->loop);
	for (uint32_t i = 0; i < g->ranks; i++)
		gw_attach_conn_let_go(g->conns[i], text);
	for (uint32_t i = 0; !g->dead && i < g->ranks; i++)
		(void)gw_attach_feed(g->a, &(struct gw_engine_event){.kind = GW_EE_RANK_DOWN, .rank = i});
	if (!g->dead) /* Inside a commit, the machine waits for a verification even if no rank is left. */
		(void)gw_attach_feed(g->a, &proved);
}
