#include "daemon/publish/first_anchor.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "daemon/publish/publish_inside.h"

enum { SLOT_MAX = 256, SLOT_NAME_BYTES = GW_POLICY_NAME_MAX + 16 };
/* Hosts follow bridges through at most eight runs, and a chain has at most 1,024 patches. */
enum { BRIDGES_MAX = 4, STEPS_BETWEEN_BRIDGES_MAX = 100 };

static const char slot_magic[8] = "GWCHAN1";

static const char *slot_name(const struct gw_publisher *p, char name[SLOT_NAME_BYTES])
{
	(void)snprintf(name, SLOT_NAME_BYTES, "chain-%s", p->policy);
	return name;
}

int gw_publisher_may_defer_anchor(const struct gw_publisher *p)
{
	if (gw_repair_trouble(p->repair)[0])
		return 0;
	return !gw_publisher_lacks_anchor(p) ||
	       (p->first_anchor.chain.bridges < BRIDGES_MAX && p->way.steps < STEPS_BETWEEN_BRIDGES_MAX);
}

/* Another rewind changes only `base`, so the slot stays true if that rewind's record is never written. */
int gw_first_anchor_save(const struct gw_first_anchor *a, const struct gw_publisher *p, struct gw_diag *why)
{
	const struct gw_digest base = a->is_base ? a->chain.last : (struct gw_digest){0};
	char name[SLOT_NAME_BYTES];
	struct gw_wr w;
	int err;

	gw_wr_init(&w, SLOT_MAX);
	gw_wr_bytes(&w, slot_magic, sizeof slot_magic);
	gw_wr_bytes(&w, a->chain.anchor.manifest.b, sizeof base.b);
	gw_wr_bytes(&w, a->chain.cumulative.b, sizeof base.b);
	gw_wr_bytes(&w, base.b, sizeof base.b);
	err = w.err ? w.err : gw_store_put(p->cfg.store, slot_name(p, name), w.p, w.n, why);
	gw_wr_free(&w);
	return err;
}

void gw_first_anchor_load(struct gw_publisher *p)
{
	struct gw_first_anchor *a = &p->first_anchor;
	char name[SLOT_NAME_BYTES], magic[sizeof slot_magic];
	struct gw_digest id, base, at = p->rec.manifest;
	struct gw_manifest anchor, m;
	uint8_t *bytes;
	struct gw_rd r;
	size_t n;
	int err;

	if (!gw_publisher_lacks_anchor(p) || gw_store_get(p->cfg.store, slot_name(p, name), &bytes, &n, NULL))
		return;
	gw_rd_init(&r, bytes, n);
	gw_rd_copy(&r, magic, sizeof magic);
	gw_rd_copy(&r, id.b, sizeof id.b);
	gw_rd_copy(&r, a->chain.cumulative.b, sizeof id.b);
	gw_rd_copy(&r, base.b, sizeof base.b);
	err = gw_rd_end(&r);
	free(bytes);
	if (err || memcmp(magic, slot_magic, sizeof magic) != 0 || gw_stored_manifest(p->cfg.store, &id, &anchor))
		return;
	a->chain.anchor = (struct gw_head_entry){id, anchor.to, anchor.to};
	while (!gw_stored_manifest(p->cfg.store, &at, &m) && memcmp(m.run, anchor.run, sizeof m.run) != 0) {
		if (m.kind == GW_KIND_BRIDGE && !a->chain.bridges++) {
			a->chain.last = at;
			a->chain.version = m.to;
			a->source = (struct gw_head_entry){m.previous, m.from, m.from};
			a->is_base = gw_digest_equal(&at, &base);
		}
		at = m.previous;
	}
}
