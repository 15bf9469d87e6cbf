/* Collects the actions of a step. */
#include <stdio.h>
#include <stdlib.h>

#include "base/array.h"
#include "publish/rules.h"

enum { FIRST_CAPACITY = 64 };

struct gw_publish_action *gw_act(struct gw_publish_machine *m, enum gw_publish_action_kind kind, unsigned precision)
{
	struct gw_publish_actions *out = m->out;

	assert(out && precision < m->precisions);
	/* Half a step cannot be taken back, and the ranks send their version again to the next daemon. */
	if (GW_ARRAY_ROOM(out->v, out->count, out->capacity, FIRST_CAPACITY))
		gw_abort("there is no memory for the actions of a publication");
	out->v[out->count] = (struct gw_publish_action){.kind = kind, .precision = precision};
	return &out->v[out->count++];
}

struct gw_publish_action *gw_act_on_rank(struct gw_publish_machine *m, enum gw_publish_action_kind kind,
					 struct gw_rank *rank)
{
	struct gw_publish_action *action = gw_act(m, kind, rank->precision);

	action->rank = rank;
	return action;
}

void gw_rank_refuse(struct gw_publish_machine *m, struct gw_rank *rank, int err, const char *format, ...)
{
	va_list arguments;

	assert(err && rank->phase != GW_RANK_REFUSED);
	assert(m->lanes[rank->precision].version.places[rank->index].rank != rank);
	va_start(arguments, format);
	(void)vsnprintf(rank->why.text, sizeof rank->why.text, format, arguments);
	va_end(arguments);
	rank->err = err;
	rank->phase = GW_RANK_REFUSED;
	gw_act_on_rank(m, GW_DO_REFUSE, rank);
}

int gw_publish_actions_next(struct gw_publish_actions *actions, struct gw_publish_action *out)
{
	if (actions->next == actions->count) {
		actions->next = actions->count = 0;
		return 0;
	}
	*out = actions->v[actions->next++];
	return 1;
}

void gw_publish_actions_free(struct gw_publish_actions *actions)
{
	free(actions->v);
	*actions = (struct gw_publish_actions){0};
}
