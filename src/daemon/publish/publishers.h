/* The publishers of this host, one for each policy in publish.policy, and the release key that they share. */
#ifndef GW_DAEMON_PUBLISHERS_H
#define GW_DAEMON_PUBLISHERS_H

#include "daemon/common/env.h"
#include "daemon/publish/publish.h"
#include "daemon/publish/release.h"

enum { GW_PUBLISHERS_MAX = 8 };

/* A zeroed structure is an empty set. Only publishers.c changes it. */
struct gw_publishers {
	const struct gw_env *env;
	struct gw_release *release; /* NULL if this host publishes nothing */
	struct gw_publisher *v[GW_PUBLISHERS_MAX];
	uint32_t count;
	const struct gw_root *root;    /* the newest that gw_publishers_trust was given */
	struct gw_workers *key_reader; /* NULL until the key has to be read again */
};

/* Call gw_publishers_close even if this fails. */
int gw_publishers_open(struct gw_publishers *all, const struct gw_env *env, const struct gw_root *root,
		       struct gw_diag *why);
/* Call this after the node has started. */
void gw_publishers_start(struct gw_publishers *all);
/* Turns the waiting requests away, and ends the uploads to buckets. Call this while requests can still be answered. */
void gw_publishers_stop(struct gw_publishers *all);
/* Call this after the workers have ended. */
void gw_publishers_close(struct gw_publishers *all);

/* Returns NULL if this host does not publish the policy. A NULL or empty name selects the only publisher. */
struct gw_publisher *gw_publishers_find(const struct gw_publishers *all, const char *policy);
/* Tells a user why that has returned NULL. */
const char *gw_publishers_why_none(const struct gw_publishers *all, const char *policy);
/* Switches to a new root. If the root no longer allows the release key, the key is read again. */
void gw_publishers_trust(struct gw_publishers *all, const struct gw_root *root);
/* Applies the settings that SIGHUP can change. */
void gw_publishers_reconfigure(struct gw_publishers *all);

#endif
