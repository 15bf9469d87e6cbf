/*
 * One publication in one precision. Versions and adapters go the same way, and differ only in what their stages do:
 *
 *     plan     on the loop   checks the request, and decides its run and its number
 *     encode   on a worker   stores the signed object
 *     record   on the loop   commits the record, which publishes the object, and announces it
 *     (sync)   on a worker   makes the object durable, if it was announced before that (unsynced.h)
 *     confirm  on the loop   follows only that sync
 *     (report) on the loop   outcome.h
 *     conclude on a worker   lets the base move on
 *     release  on the loop   starts the background work that follows, and frees what the stages have allocated
 *     (mirror) on a worker   if the request names one
 *
 * After an error, the task goes on with the report.
 */
#ifndef GW_DAEMON_PUBLISH_TASK_H
#define GW_DAEMON_PUBLISH_TASK_H

#include "daemon/publish/outcome.h"
#include "daemon/publish/publish_inside.h"

struct gw_publish_task;

struct gw_publish_stages {
	size_t task_bytes; /* of the structure that begins with the task */
	int (*plan)(struct gw_publish_task *task);
	int (*encode)(struct gw_publish_task *task);
	int (*record)(struct gw_publish_task *task);
	int (*confirm)(struct gw_publish_task *task, int sync_err); /* NULL if no sync is ever deferred */
	void (*describe)(struct gw_publish_task *task, struct gw_publish_outcome *outcome);
	void (*conclude)(struct gw_publish_task *task); /* may be NULL */
	void (*release)(struct gw_publish_task *task, int has_concluded);
};

struct gw_publish_task_owner {
	void (*recorded)(void *ctx); /* The object is published, and only its mirror is left to write. */
	gw_publish_done *done;
	void *ctx;
};

struct gw_publish_task {
	struct gw_job job;
	const struct gw_publish_stages *stages;
	struct gw_publisher *publisher;
	struct gw_publish_request request; /* None of its texts is NULL. */
	struct gw_policy_facts facts;	   /* when the task began; only `plan` may use their texts */
	struct gw_publish_task_owner owner;
	struct gw_publish_job work;
	uint8_t *head; /* for the mirror */
	size_t head_bytes;
	struct gw_mirror_folder mirror;
};

extern const struct gw_publish_stages gw_version_stages, gw_adapter_stages;

/* What the request points to must last until the owner's `done`, which may come before this returns. */
void gw_publish_task_start(const struct gw_publish_stages *stages, struct gw_publisher *p,
			   const struct gw_publish_request *request, const struct gw_publish_task_owner *owner);

static inline struct gw_publish_intent gw_publish_intent_of(const struct gw_publish_request *request)
{
	return (struct gw_publish_intent){.run_name = request->run_name,
					  .has_version = request->has_version,
					  .version = request->version,
					  .rewinds = request->rewind,
					  .is_from_ranks = request->assembly != NULL,
					  .is_rollback = request->is_rollback};
}

#endif
