/* What scalers say of their clusters and jobs, and which islands belong to which cluster. */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "pool/fleet_inside.h"

#define SILENCE_NS (120 * SECOND_NS) /* A scaler that has not asked for so long is gone. */
#define JITTER_NS (10 * SECOND_NS)   /* A deadline that moves by less has only been reported with another delay. */

/* --- membership --- */

/* Returns the cluster with the longest name that begins the island's, or NULL. */
static struct gw_fleet_cluster *cluster_by_name(const struct gw_fleet *f, const char *name)
{
	struct gw_fleet_cluster *found = NULL;

	for (uint32_t i = 0; i < f->cluster_n; i++) {
		const char *prefix = f->clusters[i]->share.name;

		if (strncmp(name, prefix, strlen(prefix)) != 0 || name[strlen(prefix)] != '-')
			continue;
		if (!found || strlen(prefix) > strlen(found->share.name))
			found = f->clusters[i];
	}
	return found;
}

/* Whether the names are REGION-SET and OTHER-SET-N. */
static int names_the_same_set(const char *cluster, const char *name)
{
	const char *dash = strrchr(cluster, '-'), *set = dash ? dash + 1 : cluster, *end = strrchr(name, '-');
	const size_t n = strlen(set);

	return (size_t)(end - name) > n && end[-1 - (ptrdiff_t)n] == '-' && !memcmp(end - n, set, n);
}

static int have_one_prefix(const struct gw_fleet_island *a, const struct gw_fleet_island *b)
{
	const size_t n = (size_t)(strrchr(a->name, '-') - a->name) + 1;

	return !strncmp(a->name, b->name, n) && strrchr(b->name, '-') == b->name + n - 1;
}

/* A StatefulSet has one pod of each number, and all of its pods are named alike. */
static int is_shown_to_be_outside(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	if (!names_the_same_set(island->cluster->share.name, island->name) && island->cluster->has_own_islands)
		return 1;
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *other = f->islands[i];

		if (other->is_outsider && have_one_prefix(island, other))
			return 1;
		if (other->cluster != island->cluster || other->is_adopted || !other->gates || !island->gates)
			continue;
		if (gw_fleet_ordinal(other->name) == gw_fleet_ordinal(island->name))
			return 1;
	}
	return 0;
}

/* If a scaler's pods have other names than it says, they would count as supply from elsewhere, and it would be told to
 * remove them. So an island that may be such a pod is taken for one, until the cluster shows its own of that number. */
static struct gw_fleet_cluster *cluster_by_likeness(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const uint64_t ordinal = gw_fleet_ordinal(island->name);
	const int is_new = island->listed_ns && f->now_ns < island->listed_ns + 2 * SECOND_NS;

	for (uint32_t i = 0; i < f->cluster_n && !island->is_outsider; i++) {
		struct gw_fleet_cluster *c = f->clusters[i];

		if (!c->asked_ns || c->listed_ns || ordinal >= c->share.max)
			continue;
		if (names_the_same_set(c->share.name, island->name) || (is_new && ordinal < c->replicas))
			return c;
	}
	return NULL;
}

static void assign_cluster(struct gw_fleet *f, struct gw_fleet_island *island)
{
	struct gw_fleet_cluster *named = cluster_by_name(f, island->name);

	if (island->job)
		return;
	if (named) { /* A scaler that lists its jobs cannot stop any other island. */
		island->cluster = named->listed_ns ? NULL : named;
		named->has_own_islands = 1;
		island->is_adopted = 0;
		return;
	}
	if (!island->is_adopted) {
		island->cluster = cluster_by_likeness(f, island);
		island->is_adopted = island->cluster != NULL;
	}
	if (island->is_adopted && is_shown_to_be_outside(f, island)) {
		island->is_outsider = 1;
		f->changes++;
	}
	if (island->is_adopted && (island->is_outsider || island->cluster->listed_ns)) {
		island->cluster = NULL;
		island->is_adopted = 0;
	}
}

static int by_preference(const void *left, const void *right)
{
	const struct gw_demand_cluster *a = &(*(struct gw_fleet_cluster *const *)left)->share;
	const struct gw_demand_cluster *b = &(*(struct gw_fleet_cluster *const *)right)->share;

	if (a->order != b->order)
		return a->order < b->order ? -1 : 1;
	return strcmp(a->name, b->name);
}

/* Its scaler has gone, or has been replaced by one that only sets a number. */
static void forget_jobs(struct gw_fleet *f, struct gw_fleet_cluster *c)
{
	c->listed_ns = 0;
	f->changes++;
	for (uint32_t i = 0; i < f->island_n; i++)
		if (f->islands[i]->cluster == c)
			f->islands[i]->job = GW_FLEET_NO_JOB;
}

void gw_fleet_review_scalers(struct gw_fleet *f)
{
	if (f->scaler_ns && f->now_ns > f->scaler_ns + SILENCE_NS) {
		f->scaler_ns = 0;
		f->changes++;
	}
	gw_routing_expect_islands(f->routing, f->scaler_ns ? f->cfg.start_wait_ns : 0);
	qsort((void *)f->clusters, f->cluster_n, sizeof(struct gw_fleet_cluster *), by_preference);
	for (uint32_t i = 0; i < f->cluster_n; i++) {
		struct gw_fleet_cluster *c = f->clusters[i];

		if (f->now_ns > c->asked_ns + SILENCE_NS)
			c->asked_ns = 0;
		if (c->listed_ns && f->now_ns > c->listed_ns + SILENCE_NS)
			forget_jobs(f, c);
		gw_fleet_review_nodes(f, c);
	}
	for (uint32_t i = 0; i < f->island_n; i++)
		assign_cluster(f, f->islands[i]);
}

struct gw_fleet_cluster *gw_fleet_note_scaler(struct gw_fleet *f, const char *name, uint32_t max, uint32_t order,
					      uint64_t now_ns)
{
	struct gw_fleet_cluster *c = name ? gw_fleet_add_cluster(f, name) : NULL;

	if (name && !c)
		return NULL;
	f->changes += !f->scaler_ns;
	if (name)
		f->scaler_doubts = 0;
	else if (!f->scaler_ns)
		f->scaler_doubts = 2; /* A person looks once or twice, and a scaler asks again and again. */
	else if (f->scaler_doubts)
		f->scaler_doubts--;
	f->now_ns = f->scaler_ns = now_ns;
	if (c) {
		c->share.max = max;
		c->share.order = order;
		c->asked_ns = now_ns;
	}
	gw_fleet_review_scalers(f);
	return c;
}

/* --- jobs --- */

static void take_deadline(struct gw_fleet *f, struct gw_fleet_island *island, const struct gw_fleet_job *job)
{
	const int has_limit = job->state == GW_FLEET_JOB_RUNNING && job->left_ns != UINT64_MAX;
	const uint64_t deadline_ns = has_limit ? f->now_ns + job->left_ns : 0;

	if (!has_limit || deadline_ns > island->deadline_ns + JITTER_NS) {
		island->is_expiring = 0;
		island->deadline_ns = deadline_ns;
	} else if (deadline_ns + JITTER_NS < island->deadline_ns) {
		island->deadline_ns = deadline_ns;
	}
	island->life_ns = has_limit ? gw_max_u64(island->life_ns, job->left_ns) : 0;
}

/* `is_watched` says that the cluster's previous report did not have this job, so that it has just been submitted. */
static void take_job(struct gw_fleet *f, struct gw_fleet_island *island, const struct gw_fleet_job *job, int is_watched)
{
	const enum gw_fleet_job_state before = island->job;

	if (!before && !island->has_served) {
		island->listed_ns = f->now_ns;
		island->running_ns = is_watched ? f->now_ns : 0;
		island->strikes = island->cluster->strikes;
	}
	if (before == GW_FLEET_JOB_QUEUED && job->state == GW_FLEET_JOB_RUNNING)
		island->running_ns = f->now_ns;
	island->job = job->state;
	if (job->node[0] || job->state == GW_FLEET_JOB_QUEUED)
		memcpy(island->node, job->node, sizeof island->node);
	take_deadline(f, island, job);
	f->changes += before != job->state;
	/* An island that was told to stop may end in any way. */
	if (job->state == GW_FLEET_JOB_FAILED && before != GW_FLEET_JOB_FAILED &&
	    island->departure != GW_DEPARTURE_RELEASED)
		gw_fleet_blame_node(f, island);
}

static int is_listed(const struct gw_fleet_island *island, const struct gw_fleet_job *jobs, size_t n)
{
	for (size_t i = 0; i < n; i++)
		if (!strcmp(jobs[i].island, island->name))
			return 1;
	return 0;
}

int gw_fleet_note_jobs(struct gw_fleet *f, struct gw_fleet_cluster *c, const struct gw_fleet_job *jobs, size_t n)
{
	const int is_watched = c->listed_ns != 0;

	for (uint32_t i = f->island_n; i--;) {
		struct gw_fleet_island *island = f->islands[i];

		if (island->cluster != c || !island->job || is_listed(island, jobs, n))
			continue;
		island->job = GW_FLEET_NO_JOB;
		island->deadline_ns = 0;
		if (!island->gates)
			gw_fleet_remove_island(f, i);
	}
	c->listed_ns = f->now_ns;
	for (size_t i = 0; i < n; i++) {
		struct gw_fleet_island *island = gw_fleet_add_island(f, jobs[i].island);

		if (!island)
			return GW_ELIMIT;
		island->cluster = c;
		island->is_adopted = 0;
		take_job(f, island, &jobs[i], is_watched);
	}
	gw_fleet_review_scalers(f);
	return 0;
}
