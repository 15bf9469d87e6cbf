/*
 * What a publisher has published: the value of the store's slot "publish-POLICY". Format: proto/STORE.md.
 */
#ifndef GW_DAEMON_PUBLISH_RECORD_H
#define GW_DAEMON_PUBLISH_RECORD_H

#include "io/os/store/store.h"
#include "publish/request.h"

struct gw_publish_record {
	uint8_t run[GW_RUN_BYTES];
	char run_name[GW_RUN_NAME_MAX + 1]; /* as its trainer calls it, or empty */
	uint64_t newest;          /* UINT64_MAX before the first */
	struct gw_digest manifest;
	uint64_t sequence_limit;  /* no head had a sequence at or above */
	uint32_t anchor_count, skip_count;
	struct gw_head_entry anchors[GW_HEAD_LIST_MAX]; /* newest last */
	struct gw_head_entry skips[GW_HEAD_LIST_MAX];   /* each from a listed anchor's version, at most one of each */
	struct gw_head_adapters adapters;
};

int gw_publish_record_put(const struct gw_publish_record *r, struct gw_store *store, const char *slot, struct gw_diag *why);
/* GW_ENOENT where there is none. */
int gw_publish_record_get(struct gw_publish_record *r, struct gw_store *store, const char *slot, struct gw_diag *why);

/* An anchor more: of those before it the newest stays, and the skips from what stays. */
void gw_publish_record_anchor(struct gw_publish_record *r, const struct gw_digest *manifest, uint64_t version);
/* The newest is spread: those before it go. */
void gw_publish_record_retire(struct gw_publish_record *r);
/* In place of the one from the same version. */
void gw_publish_record_skip(struct gw_publish_record *r, const struct gw_digest *manifest, uint64_t from, uint64_t to);
/* The newest anchor's version; UINT64_MAX where there is none. */
uint64_t gw_publish_record_start(const struct gw_publish_record *r);
/* The skip from there, or NULL. */
const struct gw_head_entry *gw_publish_record_skip_from_start(const struct gw_publish_record *r);

#endif
