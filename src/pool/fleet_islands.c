/* The table's memory: its islands and clusters, and their names. */
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "pool/fleet_inside.h"

/* Returns where the island of that name is, or would be. */
static uint32_t position_of(const struct gw_fleet *f, const char *name)
{
	return GW_PARTITION_POINT(i, f->island_n, strverscmp(f->islands[i]->name, name) < 0);
}

struct gw_fleet_island *gw_fleet_find_island(const struct gw_fleet *f, const char *name)
{
	const uint32_t at = position_of(f, name);

	return at < f->island_n && !strcmp(f->islands[at]->name, name) ? f->islands[at] : NULL;
}

struct gw_fleet_island *gw_fleet_add_island(struct gw_fleet *f, const char *name)
{
	const uint32_t at = position_of(f, name);
	struct gw_fleet_island *island = gw_fleet_find_island(f, name), **grown;

	if (island || f->island_n == GW_FLEET_ISLANDS_MAX)
		return island;
	grown = realloc((void *)f->islands, (f->island_n + 1) * sizeof(struct gw_fleet_island *));
	if (!grown)
		return NULL;
	f->islands = grown;
	island = calloc(1, sizeof *island);
	if (!island)
		return NULL;
	(void)snprintf(island->name, sizeof island->name, "%s", name);
	island->phase = GW_FLEET_STARTING;
	island->progress_ns = f->now_ns;
	memmove((void *)(grown + at + 1), (void *)(grown + at),
		(f->island_n++ - at) * sizeof(struct gw_fleet_island *));
	grown[at] = island;
	f->changes++;
	return island;
}

void gw_fleet_remove_island(struct gw_fleet *f, uint32_t index)
{
	assert(index < f->island_n && !f->islands[index]->gates);
	free(f->islands[index]);
	memmove((void *)(f->islands + index), (void *)(f->islands + index + 1),
		(--f->island_n - index) * sizeof(struct gw_fleet_island *));
	f->changes++;
}

uint64_t gw_fleet_ordinal(const char *name)
{
	const char *dash = strrchr(name, '-');
	const size_t digits = dash ? strspn(dash + 1, "0123456789") : 0;

	return digits && digits < 19 && !dash[1 + digits] ? strtoull(dash + 1, NULL, 10) : UINT64_MAX;
}

/* Returns a cluster whose scaler is gone, after taking all references to it away, or NULL. */
static struct gw_fleet_cluster *reclaim_cluster(struct gw_fleet *f)
{
	struct gw_fleet_cluster *c = NULL;

	for (uint32_t i = 0; i < f->cluster_n && !c; i++)
		c = f->clusters[i]->asked_ns ? NULL : f->clusters[i];
	for (uint32_t i = 0; c && i < f->island_n; i++) {
		if (f->islands[i]->cluster != c)
			continue;
		f->islands[i]->cluster = NULL;
		f->islands[i]->job = GW_FLEET_NO_JOB;
		f->islands[i]->is_adopted = 0;
	}
	for (uint32_t i = 0; i < f->hold_n; i++)
		if (f->holds[i].cluster == c)
			f->holds[i].cluster = NULL;
	return c;
}

struct gw_fleet_cluster *gw_fleet_add_cluster(struct gw_fleet *f, const char *name)
{
	struct gw_fleet_cluster *c;

	for (uint32_t i = 0; i < f->cluster_n; i++)
		if (!strcmp(f->clusters[i]->share.name, name))
			return f->clusters[i];
	if (f->cluster_n == GW_FLEET_CLUSTERS_MAX)
		c = reclaim_cluster(f);
	else if ((c = malloc(sizeof *c)))
		f->clusters[f->cluster_n++] = c;
	if (!c)
		return NULL;
	memset(c, 0, sizeof *c);
	(void)snprintf(c->share.name, sizeof c->share.name, "%s", name);
	f->changes++;
	return c;
}
