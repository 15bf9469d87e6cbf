/*
 * What a rank tells the daemon about the job that it belongs to (proto/PUBLISH.md, "Jobs"): the job's name if it has
 * one, this process, and the process that launched it. The daemon draws the conclusions, in src/publish/newcomers.c.
 */
#ifndef GW_LIB_PUBLISHER_IDENTITY_H
#define GW_LIB_PUBLISHER_IDENTITY_H

#include "lib/godwit.h"
#include "wire/msg.h"

struct gw_put_process {
	uint64_t id;	   /* differs from that of every other process on any host; 0 if the process is hidden */
	uint64_t start_ms; /* since the host's boot */
};

struct gw_put_identity {
	uint64_t name, loose_name; /* `launch` and `loose_launch` of pub_hello */
	int is_name_given;	   /* by the user or a hook */
	int is_name_reused;	   /* A restart keeps the name, so the launcher's age tells the starts apart. */
	struct gw_put_process process, launcher;
	int is_forked;
	uint64_t job; /* as in pub_begin: rank 0 chooses it, and the others learn it from pub_begun */
};

/* It reads the environment, which the trainer may change, so only the caller's thread may call it. */
void gw_put_identity_init(struct gw_put_identity *identity, const struct godwit_publisher_info *info);
/* For a child of fork that goes on with its parent's publisher. The job and its name stay. */
void gw_put_identity_find_process(struct gw_put_identity *identity);
void gw_put_identity_describe(const struct gw_put_identity *identity, struct gw_m_pub_hello *hello);

#endif
