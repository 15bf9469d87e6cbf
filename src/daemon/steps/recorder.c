/* Follows each policy's head, and opens a record for every version of the model or of an adapter that it brings. */
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/num.h"
#include "config/keys.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/publish/publishers.h"
#include "daemon/steps/recorder_inside.h"
#include "io/os/clock.h"
#include "report/ledger.h"

struct gw_recorders {
	struct gw_recorder_sources sources;
	size_t n;
	struct gw_recorder v[];
};

/* A version that has no record yet. */
struct news {
	const struct gw_manifest *manifest;    /* NULL if there is none */
	const struct gw_head_adapter *adapter; /* or NULL */
};

static const struct gw_board *board_of(const struct gw_recorder *r)
{
	return gw_node_board(r->sources->env->node);
}

/* A later anchor or cumulative patch may end in the same version, so the earliest manifest counts. Versions are missed
 * while the daemon is down, and a host that does not publish may not hear every head. */
static const struct gw_manifest *find_next_version(const struct gw_recorder *r, const struct gw_head *head)
{
	const uint64_t from = r->newest == GW_VERSION_NONE ? head->newest : r->newest + 1;
	const struct gw_manifest *best = NULL, *m;
	size_t at = 0;

	if (from > head->newest || !gw_board_manifest(board_of(r), &head->manifest, NULL))
		return NULL;
	while ((m = gw_board_next(board_of(r), &at, NULL))) {
		if (m->to < from || m->to > head->newest || m->kind == GW_KIND_ADAPTER)
			continue;
		if (memcmp(m->run, head->run, sizeof m->run) != 0)
			continue;
		if (!best || m->to < best->to || (m->to == best->to && m->created_ns < best->created_ns))
			best = m;
	}
	return best;
}

static int has_record(const struct gw_recorder *r, const struct gw_head_adapter *a)
{
	for (size_t i = 0; i < r->adapter_n; i++)
		if (gw_digest_equal(&r->adapters[i], &a->manifest))
			return 1;
	return 0;
}

static void forget_unlisted_adapters(struct gw_recorder *r, const struct gw_head *head)
{
	struct gw_digest listed[GW_HEAD_ADAPTERS_MAX];
	size_t n = 0;

	for (uint32_t i = 0; i < head->adapters.count; i++)
		if (has_record(r, &head->adapters.v[i]))
			listed[n++] = head->adapters.v[i].manifest;
	memcpy(r->adapters, listed, n * sizeof *listed);
	r->adapter_n = n;
}

/* Returns the one that was published first. Sets *is_lacking if the head names a manifest that has yet to come. */
static struct news find_news(const struct gw_recorder *r, const struct gw_head *head, int *is_lacking)
{
	struct news first = {.manifest = find_next_version(r, head)};

	*is_lacking = !first.manifest && r->newest != head->newest;
	for (const struct gw_head_adapter *a = head->adapters.v; a < head->adapters.v + head->adapters.count; a++) {
		const struct gw_manifest *m = gw_board_manifest(board_of(r), &a->manifest, NULL);

		*is_lacking |= !m;
		if (m && !has_record(r, a) && (!first.manifest || m->created_ns < first.manifest->created_ns))
			first = (struct news){m, a};
	}
	return first;
}

/* The publisher remembers only its last version, which may be a later one by now. */
static void take_handover(const struct gw_recorder *r, uint64_t published_ns, struct gw_open_step *step)
{
	const struct gw_publisher_handover *h = r->publisher ? &r->publisher->handover : NULL;

	if (!h || !h->handed_ns || h->handed_ns > published_ns)
		return;
	step->handed_ns = h->handed_ns;
	step->released_ns = h->released_ns >= h->handed_ns ? gw_min_u64(h->released_ns, published_ns) : published_ns;
}

static void open_record(struct gw_recorder *r, const struct gw_head *head, struct news news)
{
	const struct gw_manifest *m = news.manifest;
	struct gw_open_step step = {.pool.version = m->to, .published_ns = m->created_ns};
	struct gw_step_name name = {.version = m->to};
	struct gw_step_record *record;

	if (news.adapter) {
		name = gw_step_name_of_adapter(news.adapter->name, news.adapter->version);
		memcpy(step.pool.adapter, news.adapter->name, sizeof step.pool.adapter);
		step.pool.version = news.adapter->version;
		assert(r->adapter_n < head->adapters.count);
		r->adapters[r->adapter_n++] = news.adapter->manifest;
	} else {
		r->newest = m->to;
		step.awaits_precisions = r->publisher && r->publisher->next;
	}
	record = gw_step_log_add(r->log, name.adapter, name.version, m->created_ns);
	record->figures[GW_STEP_PATCH_BYTES] = (double)gw_manifest_payload_bytes(m);
	step.pool.serial = record->serial;
	take_handover(r, m->created_ns, &step);
	/* The pool knows nothing of the time before its start. */
	if (r->pool && (m->created_ns >= r->began_ns || (r->publisher && r->has_begun)))
		gw_island_pool_end_step(r->pool, record, &step.pool);
	else if (r->pool)
		gw_island_pool_begin_steps(r->pool, r->log, head->newest);
	gw_completion_add(r, &step);
}

/* Merging may have hidden the record of a version among later ones, so the time tells whether it has had one. */
static int predates_log_end(const struct gw_recorder *r, const struct gw_digest *manifest)
{
	const struct gw_manifest *m = gw_board_manifest(board_of(r), manifest, NULL);

	return m && r->log->n && m->created_ns <= r->log->v[r->log->n - 1].published_ns;
}

/* Its last records count as they are, and all remain readable. */
static void end_run(struct gw_recorder *r)
{
	struct gw_ledger *ledger = gw_node_ledger(r->sources->env->node);

	for (size_t i = 0; i < r->log->n; i++)
		r->log->v[i].is_complete = true;
	gw_runs_count_steps(&ledger->runs, r->log);
	gw_step_logs_keep(&ledger->earlier_steps, r->log);
}

/* After a restart the log goes on where its file ends. The ledgers still know what became of the model's versions. */
static void begin_run(struct gw_recorder *r, const struct gw_head *head)
{
	const char *name = r->publisher ? gw_publisher_run_name(r->publisher) : NULL;
	const struct gw_step_record *model;

	gw_completion_stop(r);
	if (r->publisher && r->log->n && gw_step_log_is_other_run(r->log, head->run, name))
		end_run(r);
	gw_step_log_follow_run(r->log, head->run, name);
	model = gw_step_log_newest_of_model(r->log);
	if (model && model->version > head->newest) /* The state directory has been put back from a backup. */
		r->log->n = 0;
	r->newest = model && r->log->n ? model->version : GW_VERSION_NONE;
	if (predates_log_end(r, &head->manifest))
		r->newest = head->newest;
	r->adapter_n = 0;
	for (uint32_t i = 0; i < head->adapters.count; i++)
		if (predates_log_end(r, &head->adapters.v[i].manifest))
			r->adapters[r->adapter_n++] = head->adapters.v[i].manifest;
	for (struct gw_step_record *record = r->log->v; record < r->log->v + r->log->n; record++) {
		const struct gw_open_step step = {.pool = {.serial = record->serial, .version = record->version},
						  .published_ns = record->published_ns};

		record->is_complete |= record->adapter[0] || record->steps > 1;
		if (!record->is_complete)
			gw_completion_add(r, &step);
	}
	if (r->pool)
		gw_island_pool_begin_steps(r->pool, r->log, head->newest);
}

static void follow_head(struct gw_recorder *r)
{
	const struct gw_head *head = gw_board_head(board_of(r), r->log->policy);
	int has_changed = 0, is_lacking;

	if (!head || gw_digest_equal(&head->id, &r->head))
		return;
	if (!r->has_begun || memcmp(head->run, r->log->run, sizeof head->run) != 0) {
		begin_run(r, head);
		has_changed = 1;
	}
	forget_unlisted_adapters(r, head);
	for (struct news news; (news = find_news(r, head, &is_lacking)).manifest; has_changed = 1)
		open_record(r, head, news);
	r->has_begun = 1;
	if (!is_lacking)
		r->head = head->id;
	if (!has_changed)
		return;
	if (r->publisher)
		(void)snprintf(r->log->run_name, sizeof r->log->run_name, "%s", gw_publisher_run_name(r->publisher));
	gw_completion_show(r);
}

void gw_recorders_look(struct gw_recorders *all)
{
	for (size_t i = 0; all && i < all->n; i++)
		follow_head(&all->v[i]);
}

/* --- life --- */

static struct gw_publisher *find_publisher(const struct gw_recorder_sources *s, const char *policy)
{
	return policy[0] ? gw_publishers_find(s->publishers, policy) : NULL;
}

static int has_pool_for(const struct gw_recorder_sources *s, const char *policy)
{
	return s->island_pool && !strcmp(policy, gw_config_pool_policy(s->env->cfg));
}

static void drop_unused_logs(const struct gw_recorder_sources *s, struct gw_step_logs *logs)
{
	size_t kept = 0;

	for (size_t i = 0; i < logs->n; i++) {
		if (find_publisher(s, logs->v[i]->policy) || has_pool_for(s, logs->v[i]->policy))
			logs->v[kept++] = logs->v[i];
		else
			free(logs->v[i]);
	}
	logs->n = kept;
}

static int add_recorder(struct gw_recorders *all, const char *policy)
{
	const struct gw_recorder_sources *s = &all->sources;
	struct gw_step_log *log = gw_step_logs_open(&gw_node_ledger(s->env->node)->steps, policy);
	struct gw_recorder *r = &all->v[all->n];

	if (!log)
		return GW_ENOMEM;
	*r = (struct gw_recorder){.sources = s,
				  .publisher = find_publisher(s, policy),
				  .pool = has_pool_for(s, policy) ? s->island_pool : NULL,
				  .log = log,
				  .began_ns = gw_clock_wall_ns()};
	gw_completion_init(r);
	if (r->pool)
		gw_island_pool_show_steps(r->pool, log);
	all->n++;
	return 0;
}

/* A further precision has no records of its own, since those of the first cover it. */
int gw_recorders_new(struct gw_recorders **out, const struct gw_recorder_sources *sources)
{
	const struct gw_publishers *publishers = sources->publishers;
	const char *pool_policy = gw_config_pool_policy(sources->env->cfg);
	const size_t most = publishers->count + (sources->island_pool != NULL);
	struct gw_recorders *all = calloc(1, sizeof *all + most * sizeof *all->v);
	int err = 0;

	_Static_assert((int)GW_PUBLISHERS_MAX < (int)GW_STEP_LOGS_MAX, "every publisher and the pool must have a log");
	if (!all)
		return GW_ENOMEM;
	all->sources = *sources;
	drop_unused_logs(sources, &gw_node_ledger(sources->env->node)->steps);
	for (uint32_t i = 0; !err && i < publishers->count; i++)
		if (!publishers->v[i]->first || has_pool_for(sources, publishers->v[i]->policy))
			err = add_recorder(all, publishers->v[i]->policy);
	if (!err && sources->island_pool && !find_publisher(sources, pool_policy))
		err = add_recorder(all, pool_policy);
	if (err) {
		gw_recorders_free(all);
		return err;
	}
	*out = all;
	return 0;
}

void gw_recorders_free(struct gw_recorders *all)
{
	for (size_t i = 0; all && i < all->n; i++)
		gw_completion_stop(&all->v[i]);
	free(all);
}
