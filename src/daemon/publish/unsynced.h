/*
 * The version that heads name although its patch is not durable yet (proto/PUBLISH.md, "Durability").
 *
 * The record on the disk names that version, so its number is never signed again. But p->rec stays at the version
 * before it until the patch is durable. No trainer is therefore told of it, and nothing is derived from it.
 *
 * If a power failure or the disk loses the patch, the version is *lost*, and heads say so. It is restored if peers or
 * the mirror have the patch, or if the trainer's next publication has the same bytes. Any other one begins a new run.
 *
 * Everything here is called on the loop's thread, unless it says otherwise.
 */
#ifndef GW_DAEMON_PUBLISH_UNSYNCED_H
#define GW_DAEMON_PUBLISH_UNSYNCED_H

#include "daemon/derive/new_object.h"
#include "daemon/publish/publish_record.h"
#include "io/os/threads/loop.h"

struct gw_publisher;

struct gw_unsynced {
	uint8_t *signed_manifest; /* NULL if there is no such version */
	size_t signed_bytes;
	struct gw_manifest manifest;
	int is_lost;
	/* These belong to lost_version.c. */
	struct gw_timer timer;
	uint64_t salvage_ns;
	int is_restoring;
};

/* --- unsynced.c --- */

/* On a worker: makes the signed manifest durable, which must happen before a record names it. */
int gw_unsynced_save_manifest(const struct gw_workspace *ws, const struct gw_new_object *made, int is_first,
			      struct gw_diag *why);
/* Calls gw_unsynced_begin if the record names the saved manifest. */
int gw_unsynced_load(struct gw_publisher *p, struct gw_diag *why);

/* The record has just named this manifest. Takes the malloced bytes, and sets p->rec back by one version. */
void gw_unsynced_begin(struct gw_publisher *p, uint8_t *signed_manifest, size_t signed_bytes);
/* The patch is durable, so p->rec moves on to its version. */
void gw_unsynced_confirm(struct gw_publisher *p);
/* The version is confirmed, or its run has ended. */
void gw_unsynced_forget(struct gw_publisher *p);
/* Returns the record as the disk and the heads must have it. */
struct gw_publish_record gw_unsynced_record(const struct gw_publisher *p, const struct gw_publish_record *record);

/* --- lost_version.c --- */

/* At the start: confirms the unsynced version if its patch has survived, and otherwise declares it lost. */
int gw_lost_version_load(struct gw_publisher *p, struct gw_diag *why);
/* Says that the unsynced version is lost, and keeps trying to restore it. */
void gw_lost_version_declare(struct gw_publisher *p, const char *reason);

#endif
