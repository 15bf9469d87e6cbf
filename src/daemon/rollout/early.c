/* Begins work on the next patch while it arrives, and drops that work when the board chooses another. */
#include <string.h>

#include "daemon/rollout/island_inside.h"

static void follow_patch(struct gw_rollout_engine *e, const struct gw_manifest *next)
{
	const struct gw_rollout *r = e->rollout;
	struct gw_engine_command c = {.kind = GW_EC_CANCEL_EARLY};
	struct gw_engine_status st;

	if (next && gw_digest_equal(&e->early, &next->id))
		return;
	(void)gw_engines_command(r->engines, e->index, &c, NULL);
	e->early = (struct gw_digest){{0}};
	if (!next || next->kind != GW_KIND_TRANSITION)
		return;
	gw_engines_status(r->engines, e->index, &st);
	if (st.state != GW_ENGINE_SERVING || st.holds != next->from || memcmp(st.run, next->run, sizeof st.run) != 0)
		return;
	c = (struct gw_engine_command){.kind = GW_EC_STAGE_EARLY, .run = next->run, .version = next->to};
	c.object = gw_objects_get(r->cfg.objects, &next->id);
	if (!c.object)
		return;
	e->early = next->id;
	if (!gw_object_complete(c.object))
		(void)gw_engines_command(r->engines, e->index, &c, NULL);
	gw_objects_put(r->cfg.objects, c.object);
}

void gw_rollout_follow_next_step(struct gw_rollout *r)
{
	const struct gw_manifest *next;

	if (!r->folders)
		return;
	next = gw_board_next_step(gw_node_board(r->env->node), r->env->cfg->serve_policy);
	if (next && r->hold.left_ns && next->to > r->hold.version)
		next = NULL;
	for (uint32_t k = 0; k < gw_engines_count(r->engines); k++)
		follow_patch(&r->e[k], next);
}
