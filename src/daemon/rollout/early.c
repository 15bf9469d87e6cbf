/* Begins work on the next patch or anchor while it arrives, and drops that work when the board chooses another. */
#include "daemon/rollout/island_inside.h"

static void follow_patch(struct gw_rollout_engine *e, const struct gw_manifest *next)
{
	struct gw_objects *objects = e->rollout->cfg.objects;
	struct gw_object *object;

	if (next && gw_digest_equal(&e->early, &next->id))
		return;
	(void)gw_attach_cancel_early(e->attach);
	e->early = (struct gw_digest){{0}};
	if (!next || !gw_attach_can_stage_early(e->attach, next))
		return;
	object = gw_objects_get(objects, &next->id);
	if (!object)
		return;
	e->early = next->id;
	if (!gw_object_complete(object))
		gw_attach_stage_early(e->attach, object);
	gw_objects_put(objects, object);
}

void gw_rollout_follow_next_step(struct gw_rollout *r)
{
	const struct gw_manifest *next;

	if (!r->upkeep)
		return;
	next = gw_board_next_step(gw_node_board(r->env->node), r->env->cfg->serve_policy);
	if (next && next->kind == GW_KIND_ANCHOR)
		gw_upkeep_expect(r->upkeep, next);
	for (uint32_t k = 0; k < gw_engines_count(r->engines); k++)
		follow_patch(&r->e[k], next);
}
