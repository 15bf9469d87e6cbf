/* The table's memory: its rows and clusters, and their names. */
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "pool/fleet_inside.h"

/* Returns where the row of that name is, or would be. */
static uint32_t position_of(const struct gw_fleet *f, const char *name)
{
	return GW_PARTITION_POINT(i, f->row_n, strverscmp(f->rows[i]->name, name) < 0);
}

struct gw_fleet_row *gw_fleet_find_row(const struct gw_fleet *f, const char *name)
{
	const uint32_t at = position_of(f, name);

	return at < f->row_n && !strcmp(f->rows[at]->name, name) ? f->rows[at] : NULL;
}

struct gw_fleet_row *gw_fleet_add_row(struct gw_fleet *f, const char *name)
{
	const uint32_t at = position_of(f, name);
	struct gw_fleet_row *row = gw_fleet_find_row(f, name), **grown;

	if (row || f->row_n == GW_FLEET_ROWS_MAX)
		return row;
	grown = realloc((void *)f->rows, (f->row_n + 1) * sizeof(struct gw_fleet_row *));
	if (!grown)
		return NULL;
	f->rows = grown;
	row = calloc(1, sizeof *row);
	if (!row)
		return NULL;
	(void)snprintf(row->name, sizeof row->name, "%s", name);
	row->state = row->phase = GW_FLEET_STARTING;
	row->progress_ns = f->now_ns;
	memmove((void *)(grown + at + 1), (void *)(grown + at), (f->row_n++ - at) * sizeof(struct gw_fleet_row *));
	grown[at] = row;
	f->changes++;
	return row;
}

void gw_fleet_remove_row(struct gw_fleet *f, uint32_t index)
{
	assert(index < f->row_n && !f->rows[index]->gates);
	free(f->rows[index]);
	memmove((void *)(f->rows + index), (void *)(f->rows + index + 1),
		(--f->row_n - index) * sizeof(struct gw_fleet_row *));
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
	for (uint32_t i = 0; c && i < f->row_n; i++) {
		if (f->rows[i]->cluster != c)
			continue;
		f->rows[i]->cluster = NULL;
		f->rows[i]->job = GW_FLEET_NO_JOB;
		f->rows[i]->is_adopted = 0;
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
