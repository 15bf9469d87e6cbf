/*
 * The names and numbers of the adapters that a publisher has listed, in the order of their publication. Only a head
 * says what an adapter's object is called, so a past version could not be found without them. They are saved in the
 * slot `adapters-POLICY` (proto/STORE.md). All functions run on the loop's thread.
 */
#ifndef GW_DAEMON_PUBLISH_ADAPTER_LOG_H
#define GW_DAEMON_PUBLISH_ADAPTER_LOG_H

#include "trust/manifest.h"

enum { GW_ADAPTER_LOG_MAX = 1280 }; /* more than the objects that a store may have */

struct gw_publisher;

struct gw_logged_adapter {
	uint8_t id[8]; /* the beginning of its manifest's ID */
	uint64_t version;
	char name[GW_ADAPTER_NAME_MAX + 1];
};

struct gw_adapter_log {
	struct gw_logged_adapter entries[GW_ADAPTER_LOG_MAX];
	size_t count;
	int is_unsaved;
};

/* Reads the slot, and then updates the log. */
int gw_adapter_log_load(struct gw_publisher *p, struct gw_diag *why);
/* Adds the listed adapters that the log lacks. A write that fails is repeated by the next call. */
void gw_adapter_log_update(struct gw_publisher *p);
/* Returns NULL if the object is not in the log. */
const struct gw_logged_adapter *gw_adapter_log_find(const struct gw_adapter_log *log, const struct gw_digest *id);

#endif
