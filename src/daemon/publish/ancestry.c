#include "daemon/publish/ancestry.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "daemon/publish/publish_inside.h"

enum { SLOT_BYTES = sizeof "ancestry-" + GW_POLICY_NAME_MAX, ENTRY_BYTES = 2 * GW_RUN_BYTES + 3 * 8 };
static const char magic[8] = "GWANCS1";

static_assert(sizeof magic + (size_t)GW_ANCESTRY_MAX * ENTRY_BYTES <= GW_STORE_SLOT_MAX);

static const char *slot_of(char name[SLOT_BYTES], const struct gw_publisher *p)
{
	(void)snprintf(name, SLOT_BYTES, "ancestry-%s", p->policy);
	return name;
}

int gw_ancestry_load(struct gw_publisher *p, struct gw_diag *why)
{
	struct gw_ancestry *a = &p->ancestry;
	char slot[SLOT_BYTES];
	uint8_t *record = NULL;
	struct gw_rd rd;
	size_t n = 0;
	const int err = gw_store_get(p->cfg.store, slot_of(slot, p), &record, &n, why);

	if (!err && n >= sizeof magic && !memcmp(record, magic, sizeof magic)) {
		gw_rd_init(&rd, record + sizeof magic, n - sizeof magic);
		while (gw_rd_left(&rd) >= ENTRY_BYTES && a->count < GW_ANCESTRY_MAX) {
			struct gw_branch_point *point = &a->points[a->count++];

			gw_rd_copy(&rd, point->run, sizeof point->run);
			gw_rd_copy(&rd, point->parent, sizeof point->parent);
			point->version = gw_rd_u64(&rd);
			point->fingerprint.lane[0] = gw_rd_u64(&rd);
			point->fingerprint.lane[1] = gw_rd_u64(&rd);
		}
	}
	free(record);
	return err == GW_ENOENT ? 0 : err;
}

static int save(const struct gw_publisher *p, struct gw_diag *why)
{
	const struct gw_ancestry *a = &p->ancestry;
	char slot[SLOT_BYTES];
	struct gw_wr w;
	int err;

	gw_wr_init(&w, GW_STORE_SLOT_MAX);
	gw_wr_bytes(&w, magic, sizeof magic);
	for (const struct gw_branch_point *point = a->points; point < a->points + a->count; point++) {
		gw_wr_bytes(&w, point->run, sizeof point->run);
		gw_wr_bytes(&w, point->parent, sizeof point->parent);
		gw_wr_u64(&w, point->version);
		gw_wr_u64(&w, point->fingerprint.lane[0]);
		gw_wr_u64(&w, point->fingerprint.lane[1]);
	}
	err = w.err ? w.err : gw_store_put(p->cfg.store, slot_of(slot, p), w.p, w.n, why);
	gw_wr_free(&w);
	return err;
}

int gw_ancestry_add(struct gw_publisher *p, const struct gw_digest *first, const uint8_t parent[GW_RUN_BYTES],
		    struct gw_diag *why)
{
	struct gw_ancestry *a = &p->ancestry;
	struct gw_branch_point *point;
	struct gw_manifest m;
	const int err = gw_stored_manifest(p->cfg.store, first, &m);

	assert(!p->first);
	if (err)
		return gw_diag_set(why, err, "cannot read the new run's first manifest: %s", gw_err_text(err));
	if (a->count == GW_ANCESTRY_MAX)
		memmove(a->points, a->points + 1, --a->count * sizeof *a->points);
	point = &a->points[a->count++];
	*point = (struct gw_branch_point){.version = m.to, .fingerprint = m.after};
	memcpy(point->run, m.run, sizeof point->run);
	memcpy(point->parent, parent, sizeof point->parent);
	return save(p, why);
}

void gw_ancestry_mark_lineage(const struct gw_publisher *p, struct gw_archive *archive)
{
	const struct gw_publisher *first = p->first ? p->first : p;

	gw_archive_mark_lineage(archive, first->rec.run, first->ancestry.points, first->ancestry.count);
}
