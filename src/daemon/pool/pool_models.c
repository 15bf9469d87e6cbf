/* GET /v1/models at the pool, which lists the published adapters. Monitors probe it, so the pool answers it from memory
 * while its fleet is at zero. */
#include <stdio.h>
#include <string.h>

#include "base/num.h"
#include "daemon/pool/pool_request.h"
#include "gate/model_list.h"
#include "gate/pick.h"

static bool stands_for(const char *long_name, const char *name)
{
	struct gw_adapter_name shortened;

	return gw_adapter_name_shorten(&shortened, long_name, strlen(long_name)) && !strcmp(shortened.name, name);
}

/* Returns GW_HEAD_ADAPTERS_MAX if the pool knows no long name for it. */
static size_t find_long_name(const struct gw_island_pool *pool, const char *name)
{
	size_t i = 0;

	while (i < GW_HEAD_ADAPTERS_MAX && !stands_for(pool->long_names[i], name))
		i++;
	return i;
}

/* The names are kept in the order of their last loads, so that those which are forgotten have been withdrawn. */
void gw_pool_note_long_name(struct gw_island_pool *pool, const char *given, const char *name)
{
	if (!stands_for(given, name))
		return;
	memmove(pool->long_names[1], pool->long_names[0],
		gw_min_u64(find_long_name(pool, name), GW_HEAD_ADAPTERS_MAX - 1) * sizeof pool->long_names[0]);
	(void)snprintf(pool->long_names[0], sizeof pool->long_names[0], "%s", given);
}

/* A request for a published adapter waits for an island that has it, so all of those are listed. */
static void write_list(const struct gw_island_pool *pool, struct gw_bytes list, struct gw_wr *out)
{
	const struct gw_adapter_list *published = &pool->adapters[0];
	struct gw_model_card cards[GW_HEAD_ADAPTERS_MAX] = {};

	for (uint32_t i = 0; i < published->n; i++) {
		const struct gw_adapter_history *h = &published->v[i];
		const size_t known = find_long_name(pool, h->name);

		memcpy(cards[i].is.name, h->name, sizeof h->name);
		cards[i].is.version = h->v[h->n - 1].version;
		cards[i].given_name = known < GW_HEAD_ADAPTERS_MAX ? pool->long_names[known] : NULL;
	}
	gw_wr_init(out, SIZE_MAX);
	gw_model_list_edit(out, list, cards, published->n);
}

static void remember(struct gw_island_pool *pool, struct gw_bytes list)
{
	struct gw_wr models;

	gw_wr_init(&models, sizeof pool->models - 1);
	gw_model_list_edit(&models, list, NULL, 0);
	if (!models.err) {
		pool->fleet.changes += !pool->models[0];
		memcpy(pool->models, models.p, models.n);
		pool->models[models.n] = 0;
	}
	gw_wr_free(&models);
}

int gw_pool_take_models(struct gw_island_pool *pool, struct gw_pool_reply *r)
{
	const struct gw_bytes list = {r->content.p, r->content.n};
	struct gw_wr edited;
	int err;

	if (r->status != 200 || !list.n || !gw_pick_is_object(list))
		return 0;
	remember(pool, list);
	write_list(pool, list, &edited);
	r->content.n = 0;
	err = edited.err ? edited.err : gw_gate_bytes_add(&r->content, edited.p, edited.n);
	gw_wr_free(&edited);
	return err;
}

/* While an island is wanted, a job is starting, and it should get that engine's own answer. */
int gw_pool_answer_models(struct gw_front_client *c)
{
	const struct gw_island_pool *pool = gw_island_pool_of(c);
	struct gw_wr body;

	if (!pool->models[0] || !pool->fleet.scaler_ns || pool->fleet.wanted || pool->is_needed ||
	    pool->counters.ready_islands)
		return 0;
	write_list(pool, (struct gw_bytes){(const uint8_t *)pool->models, strlen(pool->models)}, &body);
	c->close |= !c->body.done;
	gw_reply_write(&c->front->text, 200, "application/json", &body, c->close);
	gw_wr_free(&body);
	gw_front_answer(c);
	return 1;
}
