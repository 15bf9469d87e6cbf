/* What the calls that publish a directory and wait for islands have in common. pool_update.c has it. */
#ifndef GW_DAEMON_POOL_UPDATE_H
#define GW_DAEMON_POOL_UPDATE_H

#include "daemon/pool/pool_call.h"

struct gw_update_lookup;

struct gw_update {
	struct gw_pool_call *call;
	char path[GW_POOL_DIRECTORY_BYTES];	 /* to publish; empty if the version must be published already */
	char pulled_to[GW_POOL_DIRECTORY_BYTES]; /* what the update that follows a pull will name */
	char note[256];				 /* the daemon's remark on the version */
	char answer[1024];
	int has_version, has_run, rewinds, must_be_newest, is_published, awaits_islands, starts_job;
	int is_abandoned; /* A rollback has replaced the version, and has begun `run`. */
	uint64_t version;
	uint64_t began_ns; /* since the epoch */
	uint8_t run[16];
	struct gw_pool_question *question; /* that is on its way, or NULL */
	struct gw_update_lookup *lookup;   /* the same */

	/* Of pool_adapter_calls.c: */
	char adapter[GW_ADAPTER_NAME_MAX + 1]; /* Unless it is empty, `path` and `version` are this adapter's. */
	struct gw_adapter_base base;
	char job[GW_POOL_JOB_BYTES];
	int withdraws;
	uint64_t arrivals; /* of requests, when the call came */
};

/* Returns NULL if the call has ended. `version_name` is the member that may hold the version. */
struct gw_update *gw_update_begin(struct gw_pool_call *call, const char *version_name, int needs_version);
/* Begins to look for the directory below pool.root. Returns an error if the call has ended. */
int gw_update_find_directory(struct gw_update *u, const char *named);
/* Reads N from the name of a directory such as step_N. Returns 0 if it has none. */
int gw_update_number_in_name(const char *path, uint64_t *out);
/* Asks the publisher until u->is_published is set. Returns 1 if the call has failed. */
int gw_update_await_publisher(struct gw_pool_call *call);
/* Whether the call should count the islands now. */
int gw_update_is_due(struct gw_pool_call *call);
int gw_update_has_share(const struct gw_island_pool *pool, uint32_t islands, uint32_t in_service);
/* Fails the call with the reason for its wait. */
void gw_update_time_out(struct gw_update *u);
void gw_update_fail(struct gw_pool_call *call, unsigned status, const char *fmt, ...)
	__attribute__((format(printf, 3, 4)));

#endif
