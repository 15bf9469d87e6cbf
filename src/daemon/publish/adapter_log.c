#include "daemon/publish/adapter_log.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/common/bounded.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/state/kept.h"

enum { SLOT_BYTES = sizeof "adapters-" + GW_POLICY_NAME_MAX, ENTRY_BYTES = 8 + 8 + GW_ADAPTER_NAME_MAX };
static const char magic[8] = "GWADPT1";

static_assert(sizeof magic + (size_t)GW_ADAPTER_LOG_MAX * ENTRY_BYTES <= GW_STORE_SLOT_MAX);
static_assert(GW_ADAPTER_LOG_MAX > GW_KEPT_OBJECTS_MAX + GW_HEAD_ADAPTERS_MAX);

static const char *slot_of(char name[SLOT_BYTES], const struct gw_publisher *p)
{
	(void)snprintf(name, SLOT_BYTES, "adapters-%s", p->policy);
	return name;
}

static int describes(const struct gw_logged_adapter *entry, const struct gw_digest *id)
{
	return !memcmp(entry->id, id->b, sizeof entry->id);
}

const struct gw_logged_adapter *gw_adapter_log_find(const struct gw_adapter_log *log, const struct gw_digest *id)
{
	for (size_t i = log->count; i--;)
		if (describes(&log->entries[i], id))
			return &log->entries[i];
	return NULL;
}

static int is_listed_or_kept(const struct gw_publisher *p, const struct gw_logged_adapter *entry)
{
	const struct gw_digest *id;

	for (uint32_t i = 0; i < p->rec.adapters.count; i++)
		if (describes(entry, &p->rec.adapters.v[i].manifest))
			return 1;
	for (size_t at = 0; (id = gw_kept_next_version(p->cfg.kept, &at));)
		if (describes(entry, id))
			return 1;
	return 0;
}

static void forget_oldest(struct gw_publisher *p)
{
	struct gw_adapter_log *log = &p->adapter_log;
	size_t i = 0;

	while (is_listed_or_kept(p, &log->entries[i]))
		i++;
	assert(i < log->count);
	memmove(&log->entries[i], &log->entries[i + 1], (--log->count - i) * sizeof log->entries[0]);
}

static int save(const struct gw_publisher *p)
{
	const struct gw_adapter_log *log = &p->adapter_log;
	char slot[SLOT_BYTES];
	struct gw_wr w;
	int err;

	gw_wr_init(&w, GW_STORE_SLOT_MAX);
	gw_wr_bytes(&w, magic, sizeof magic);
	for (const struct gw_logged_adapter *e = log->entries; e < log->entries + log->count; e++) {
		gw_wr_bytes(&w, e->id, sizeof e->id);
		gw_wr_u64(&w, e->version);
		gw_wr_bytes(&w, e->name, GW_ADAPTER_NAME_MAX);
	}
	err = w.err ? w.err : gw_bounded_put(p->cfg.store, slot_of(slot, p), w.p, w.n, NULL);
	if (err)
		GW_LOG(state_not_durable, "slot", slot_of(slot, p), "error", gw_err_text(err), NULL);
	gw_wr_free(&w);
	return err;
}

void gw_adapter_log_update(struct gw_publisher *p)
{
	struct gw_adapter_log *log = &p->adapter_log;

	for (const struct gw_head_adapter *a = p->rec.adapters.v; a < p->rec.adapters.v + p->rec.adapters.count; a++) {
		struct gw_logged_adapter entry = {.version = a->version};

		if (gw_adapter_log_find(log, &a->manifest))
			continue;
		if (log->count == GW_ADAPTER_LOG_MAX)
			forget_oldest(p);
		memcpy(entry.id, a->manifest.b, sizeof entry.id);
		memcpy(entry.name, a->name, strlen(a->name));
		log->entries[log->count++] = entry;
		log->is_unsaved = 1;
	}
	if (log->is_unsaved)
		log->is_unsaved = save(p) != 0;
}

int gw_adapter_log_load(struct gw_publisher *p, struct gw_diag *why)
{
	struct gw_adapter_log *log = &p->adapter_log;
	char slot[SLOT_BYTES];
	uint8_t *record;
	struct gw_rd rd;
	size_t n = 0;
	const int err = gw_store_get(p->cfg.store, slot_of(slot, p), &record, &n, why);

	if (err && err != GW_ENOENT)
		return err;
	*log = (struct gw_adapter_log){0};
	if (!err && n >= sizeof magic && !memcmp(record, magic, sizeof magic)) {
		gw_rd_init(&rd, record + sizeof magic, n - sizeof magic);
		while (gw_rd_left(&rd) >= ENTRY_BYTES && log->count < GW_ADAPTER_LOG_MAX) {
			struct gw_logged_adapter *e = &log->entries[log->count++];

			gw_rd_copy(&rd, e->id, sizeof e->id);
			e->version = gw_rd_u64(&rd);
			gw_rd_copy(&rd, e->name, GW_ADAPTER_NAME_MAX);
		}
	}
	free(record);
	gw_adapter_log_update(p);
	return 0;
}
