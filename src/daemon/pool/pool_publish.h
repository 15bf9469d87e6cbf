/*
 * Carries the pool's questions to the publisher, which belongs to the daemon's thread, and its answers back.
 *
 * A question is touched by one thread at a time: the daemon's from gw_pool_question_ask() until the answer is posted,
 * and the pool's otherwise. Only `answered` may be set to NULL meanwhile, by an asker that has gone.
 */
#ifndef GW_DAEMON_POOL_PUBLISH_H
#define GW_DAEMON_POOL_PUBLISH_H

#include "daemon/front/front.h"
#include "daemon/publish/publishers.h"
#include "trust/manifest.h"

enum { GW_POOL_DIRECTORY_BYTES = 1024, GW_POOL_JOB_BYTES = 256 };

struct gw_pool_publisher {
	struct gw_front *front;
	const struct gw_env *env;
	const struct gw_publishers *all;
	const char *policy;
	struct gw_pool_question *questions; /* that are on their way */
};

/* The weights that an adapter was trained on. Without a version, it is published for the newest. */
struct gw_adapter_base {
	int has_version, has_run;
	uint64_t version;
	uint8_t run[GW_RUN_BYTES];
};

struct gw_pool_question {
	char path[GW_POOL_DIRECTORY_BYTES]; /* to publish; if it is empty, the question is for the newest version */
	char adapter[GW_ADAPTER_NAME_MAX +
		     1]; /* Unless it is empty, `path` is this adapter, or else it is to be withdrawn. */
	int has_version, rewinds, withdraws;
	uint64_t version;
	struct gw_adapter_base base;
	char job[GW_POOL_JOB_BYTES]; /* that publishes the adapter, or empty */
	/* Comes on the pool's thread, and the question is freed afterwards. */
	void (*answered)(void *ctx, const struct gw_pool_question *q);
	void *ctx;

	struct gw_publish_result result; /* GW_EAGAIN if another version is being published */
	int is_publishing;
	uint64_t abandoned; /* as in gw_policy_facts */

	struct gw_pool_publisher *publisher;
	struct gw_pool_question *next;
	struct gw_post post;
};

/* Returns the copy that is on its way, or NULL without memory. */
struct gw_pool_question *gw_pool_question_ask(struct gw_pool_publisher *publisher, const struct gw_pool_question *q);
/* Neither loop may run any more. */
void gw_pool_questions_free(struct gw_pool_publisher *publisher);

#endif
