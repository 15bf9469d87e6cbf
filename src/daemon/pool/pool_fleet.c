/* Runs the table of islands (pool/fleet.h): its clock, its orders, its slot, and what other threads may see of it. */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/pool/pool_call.h"
#include "daemon/pool/pool_request.h"
#include "io/os/clock.h"
#include "report/island_rows.h"

#define SLOT "fleet"
#define SECOND_NS UINT64_C(1000000000)
#define SAVE_AGAIN_NS (30 * SECOND_NS) /* for the islands' versions, and to show how long the pool has been down */

/* --- the slot --- */

static int write_slot(struct gw_job *job, unsigned worker)
{
	struct gw_pool_table_saver *s = (struct gw_pool_table_saver *)job;

	(void)worker;
	s->why.text[0] = 0;
	return s->record.err ? s->record.err : gw_store_put(s->store, SLOT, s->record.p, s->record.n, &s->why);
}

static void on_written(struct gw_job *job, int err)
{
	struct gw_pool_table_saver *s = (struct gw_pool_table_saver *)job;

	gw_wr_free(&s->record);
	if (err)
		GW_LOG(pool_not_saved, "error", s->why.text[0] ? s->why.text : gw_err_text(err), NULL);
	s->has_failed = err != 0;
}

static void encode(struct gw_island_pool *pool)
{
	struct gw_pool_table_saver *s = &pool->table_saver;

	s->changes = pool->fleet.changes;
	s->saved_ns = pool->fleet.now_ns;
	gw_wr_init(&s->record, GW_STORE_SLOT_MAX);
	gw_wr_u8(&s->record, (uint8_t)strlen(pool->settings.policy));
	gw_wr_bytes(&s->record, pool->settings.policy, strlen(pool->settings.policy));
	gw_wr_u16(&s->record, (uint16_t)strlen(pool->models));
	gw_wr_bytes(&s->record, pool->models, strlen(pool->models));
	gw_fleet_encode(&pool->fleet, &s->record);
}

static void save(struct gw_island_pool *pool)
{
	struct gw_pool_table_saver *s = &pool->table_saver;
	const struct gw_fleet *f = &pool->fleet;
	const int is_outdated = s->has_failed || f->scaler_ns || f->newest != s->newest;

	if (!s->writer || gw_workers_pending(s->writer))
		return;
	if (s->changes == f->changes && !(is_outdated && f->now_ns > s->saved_ns + SAVE_AGAIN_NS))
		return;
	s->newest = f->newest;
	encode(pool);
	if (gw_workers_submit(s->writer, &s->job))
		on_written(&s->job, GW_ENOMEM);
}

static int decode(struct gw_island_pool *pool, struct gw_rd *r)
{
	char policy[256] = "";
	size_t n;

	gw_rd_copy(r, policy, gw_rd_u8(r));
	if (strcmp(policy, pool->settings.policy) != 0)
		return r->err;
	n = gw_rd_u16(r);
	if (n >= sizeof pool->models)
		return GW_EMALFORMED;
	gw_rd_copy(r, pool->models, n);
	return gw_fleet_decode(&pool->fleet, r);
}

static void init_table(struct gw_island_pool *pool, const struct gw_config *cfg)
{
	const struct gw_fleet_config fleet = {.minute_ns = gw_min_u64(gw_max_u64(cfg->pool_wait / SECOND_NS, 1), 60) *
							   SECOND_NS,
					      .island_wait_ns = cfg->pool_wait,
					      .start_wait_ns = cfg->pool_update_timeout,
					      .target_requests = (uint32_t)cfg->pool_engine_requests,
					      .has_precisions = pool->settings.precision_n > 1};

	gw_fleet_init(&pool->fleet, &fleet, pool->routing, gw_loop_now_ns(pool->front.loop));
	pool->fleet.demand.trainer_islands = (double)cfg->pool_trainer_islands;
	pool->fleet.wall_offset_ns = gw_clock_wall_ns() - pool->fleet.now_ns;
	for (unsigned i = 0; i < GW_PRECISIONS_MAX + GW_POOL_CONVERSIONS_MAX; i++)
		pool->fleet.precision_names[i] = gw_pool_precision_name(pool, i);
	memset(pool->models, 0, sizeof pool->models);
}

/* The islands and the scalers tell most of it again, so a table that cannot be read does not keep the pool down. */
static void restore(struct gw_island_pool *pool, const struct gw_config *cfg)
{
	struct gw_diag why = {""};
	struct gw_rd r;
	uint8_t *record;
	size_t n;
	int err = gw_store_get(pool->table_saver.store, SLOT, &record, &n, &why);

	init_table(pool, cfg);
	if (!err) {
		gw_rd_init(&r, record, n);
		err = decode(pool, &r);
		free(record);
	}
	if (!err || err == GW_ENOENT)
		return;
	GW_LOG(pool_table_lost, "error", why.text[0] ? why.text : gw_err_text(err), NULL);
	gw_fleet_free(&pool->fleet);
	init_table(pool, cfg);
}

/* --- showing --- */

static void log_states(struct gw_fleet *f)
{
	for (uint32_t i = 0; i < f->island_n; i++) {
		struct gw_fleet_island *island = f->islands[i];
		const enum gw_fleet_state state = gw_fleet_state_of(island);
		const char *reason = gw_fleet_reason(island);

		if (state == island->logged_state)
			continue;
		island->logged_state = state;
		if (state == GW_FLEET_STUCK)
			GW_LOG(island_stuck, "island", island->name, "node", island->node, "reason", reason, NULL);
		else if (state == GW_FLEET_LEAVING)
			GW_LOG(island_leaving, "island", island->name, "reason", reason, NULL);
	}
}

/* Every island changes several times in an update, so packing all rows at each change takes quadratic time. A table
 * with more rows than this is therefore packed only once a second. */
enum { PROMPT_ROWS_MAX = 32 };

_Static_assert((int)GW_ROW_SERVING == (int)GW_FLEET_SERVING && (int)GW_ROW_LEAVING == (int)GW_FLEET_LEAVING,
	       "a health record carries the table's own states");

static void pack_row(const struct gw_island_pool *pool, const struct gw_fleet_island *island, struct gw_wr *table)
{
	const struct gw_fleet_work work = gw_fleet_work_of(&pool->fleet, island);
	const char *reason = gw_fleet_reason(island);
	const struct gw_island_row packed = {
		.name = gw_text_of(island->name),
		.precision = gw_text_of(island->has_precision ? gw_pool_precision_name(pool, island->precision) : ""),
		.reason = gw_text_of(reason ? reason : ""),
		.state = (enum gw_row_state)gw_fleet_state_of(island),
		.is_of_other_run = work.is_of_other_run,
		.has_served = island->has_served,
		.is_connected = island->gates != NULL,
		.fails = gw_fleet_engine_fails(island),
		.version = work.version == GW_WANT_ANY ? -1 : (int64_t)work.version,
		.tokens_per_s = work.tokens_per_s,
		.requests = work.requests,
		.queue = work.queue};

	gw_island_rows_add(table, &packed);
}

/* If not all rows fit, serving islands are left out, because their own hosts can say as much. */
static void show_table(struct gw_island_pool *pool)
{
	const struct gw_fleet *f = &pool->fleet;
	struct gw_wr table;

	gw_wr_init(&table, GW_RECORD_TABLE_MAX);
	gw_island_rows_begin(&table);
	for (int is_serving = 0; is_serving < 2; is_serving++)
		for (uint32_t i = 0; i < f->island_n; i++)
			if ((gw_fleet_state_of(f->islands[i]) == GW_FLEET_SERVING) == is_serving)
				pack_row(pool, f->islands[i], &table);
	pthread_mutex_lock(&pool->lock);
	gw_wr_free(&pool->shown.table);
	pool->shown.table = table;
	pthread_mutex_unlock(&pool->lock);
}

static void show_islands(struct gw_island_pool *pool)
{
	const struct gw_fleet *f = &pool->fleet;
	const struct gw_fleet_counts n = gw_fleet_count(f, NULL, 0);
	struct gw_wr names;

	pool->counters.islands = n.connected;
	pool->counters.ready_islands = n.ready;
	gw_wr_init(&names, GW_ISLAND_POOL_NAMES_BYTES);
	for (uint32_t i = 0; i < f->island_n && names.n + GW_FLEET_NAME_BYTES <= names.max; i++)
		if (!f->islands[i]->is_in_service)
			gw_wr_bytes(&names, f->islands[i]->name, strlen(f->islands[i]->name) + 1);
	pthread_mutex_lock(&pool->lock);
	gw_wr_free(&pool->shown.out_of_service);
	pool->shown.out_of_service = names;
	pthread_mutex_unlock(&pool->lock);
	if (f->island_n <= PROMPT_ROWS_MAX)
		show_table(pool);
}

static void show_demand(struct gw_island_pool *pool)
{
	const struct gw_fleet *f = &pool->fleet;
	struct gw_pool_shown *shown = &pool->shown;

	pthread_mutex_lock(&pool->lock);
	shown->wanted = f->wanted;
	gw_fleet_explain_demand(f, shown->reason);
	(void)gw_fleet_describe_shortage(f, pool->troubles.shortage_text);
	(void)gw_fleet_describe_mismatch(f, NULL, pool->troubles.mismatch_text);
	for (uint32_t i = 0; i < f->cluster_n; i++)
		memcpy(shown->clusters[i], f->clusters[i]->share.name, sizeof shown->clusters[i]);
	pthread_mutex_unlock(&pool->lock);
}

/* --- going on --- */

void gw_pool_refresh_fleet(struct gw_island_pool *pool)
{
	struct gw_fleet *f = &pool->fleet;
	struct gw_msg m = {.type = GW_MSG_island_hold};

	gw_fleet_refresh(f, gw_loop_now_ns(pool->front.loop));
	for (uint32_t i = 0; i < f->island_n; i++)
		for (struct gw_target *g = f->islands[i]->gates; g; g = g->next)
			if (gw_fleet_take_order(f, g, &m.u.island_hold))
				gw_tunnel_say(gw_link_of(g)->tunnel, &m);
	pool->kinds = 0;
	for (uint32_t i = 0; gw_routing_target(pool->routing, i); i++)
		pool->kinds |= 1u << gw_routing_target(pool->routing, i)->kind;
	show_islands(pool);
}

static int is_anybody_waiting(const struct gw_island_pool *pool, uint64_t now_ns)
{
	for (const struct gw_pool_call *call = pool->calls; call; call = call->next_waiting)
		if (!call->probed_ns || now_ns > call->probed_ns + GW_PROBE_NS)
			return 1;
	for (const struct gw_front_client *c = pool->counters.ready_islands ? NULL : pool->front.clients; c;
	     c = c->next) {
		const struct gw_pool_request *p = gw_pool_request_of(c);

		if (p && p->routed.is_probe && p->routed.wait.reasons && now_ns > p->routed.wait.first_ns + GW_PROBE_NS)
			return 1;
	}
	return 0;
}

static void tick(void *ctx)
{
	struct gw_island_pool *pool = ctx;
	const uint64_t now_ns = gw_loop_now_ns(pool->front.loop);
	const int is_active = atomic_exchange(&pool->is_needed, 0) || is_anybody_waiting(pool, now_ns);

	pool->fleet.wall_offset_ns = gw_clock_wall_ns() - now_ns;
	gw_fleet_tick(&pool->fleet, is_active, now_ns);
	gw_pool_count_tokens(pool);
	log_states(&pool->fleet);
	show_demand(pool);
	gw_pool_review_waits(pool);
	if (pool->fleet.island_n > PROMPT_ROWS_MAX)
		show_table(pool);
	save(pool);
	pool->islands_changed = 1;
	if (gw_timer_set(pool->front.loop, &pool->tick, now_ns + SECOND_NS))
		gw_abort("out of memory for the pool's timer");
	gw_front_settle(&pool->front);
}

/* --- life --- */

int gw_pool_fleet_open(struct gw_island_pool *pool, const struct gw_config *cfg, struct gw_store *store,
		       struct gw_diag *why)
{
	struct gw_pool_table_saver *s = &pool->table_saver;
	int err;

	s->store = store;
	s->job = (struct gw_job){.work = write_slot, .done = on_written};
	restore(pool, cfg);
	s->changes = pool->fleet.changes;
	show_demand(pool);
	pool->islands_changed = 1;
	pool->tick = (struct gw_timer){.fire = tick, .ctx = pool};
	err = gw_timer_set(pool->front.loop, &pool->tick, pool->fleet.now_ns + SECOND_NS);
	return err ? err : gw_workers_new(&s->writer, pool->front.loop, 1, 1, why);
}

void gw_pool_fleet_save_last(struct gw_island_pool *pool)
{
	struct gw_pool_table_saver *s = &pool->table_saver;
	struct gw_workers *writer = s->writer;

	if (!writer)
		return;
	s->writer = NULL;
	gw_workers_free(writer);
	encode(pool);
	on_written(&s->job, write_slot(&s->job, 0));
}

/* --- on other threads --- */

uint32_t gw_island_pool_demand(struct gw_island_pool *pool, char reason[GW_ISLAND_POOL_TEXT_BYTES])
{
	pthread_mutex_lock(&pool->lock);
	memcpy(reason, pool->shown.reason, sizeof pool->shown.reason);
	pthread_mutex_unlock(&pool->lock);
	return pool->shown.wanted;
}

int gw_island_pool_is_scaled(struct gw_island_pool *pool, const char *island)
{
	int found = 0;

	pthread_mutex_lock(&pool->lock);
	for (uint32_t i = 0; i < GW_FLEET_CLUSTERS_MAX; i++) {
		const size_t n = strlen(pool->shown.clusters[i]);

		found |= n && !strncmp(island, pool->shown.clusters[i], n) && island[n] == '-';
	}
	pthread_mutex_unlock(&pool->lock);
	return found;
}

void gw_island_pool_out_of_service(struct gw_island_pool *pool, struct gw_wr *names)
{
	pthread_mutex_lock(&pool->lock);
	if (pool->shown.out_of_service.n)
		gw_wr_bytes(names, pool->shown.out_of_service.p, pool->shown.out_of_service.n);
	pthread_mutex_unlock(&pool->lock);
}

void gw_island_pool_table(struct gw_island_pool *pool, struct gw_wr *table)
{
	pthread_mutex_lock(&pool->lock);
	if (pool->shown.table.n && !pool->shown.table.err)
		gw_wr_bytes(table, pool->shown.table.p, pool->shown.table.n);
	pthread_mutex_unlock(&pool->lock);
}
