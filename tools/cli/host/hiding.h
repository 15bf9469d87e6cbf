/*
 * Hides a user's keys and tokens from an engine that runs as that user (proto/THREATS.md, "A local user").
 *
 * A mount namespace is preferred, because it changes nothing but the hidden paths. Docker and Ubuntu deny it by
 * default, and allow Landlock. Landlock can only grant access, so it gets a rule for everything beside the way to each
 * secret, and a file that is later created directly in a directory on that way is unreadable too.
 */
#ifndef GW_TOOLS_HOST_HIDING_H
#define GW_TOOLS_HOST_HIDING_H

#include <sys/types.h>

#include "config/config.h"
#include "tools/cli/cmd.h"

enum hiding_method { HIDING_NONE, HIDING_MOUNTS, HIDING_MOUNTS_AS_USER, HIDING_LANDLOCK };

/* It begins as zeros. The lists are the keys of JSON objects, and have each path as it is named and as it resolves. */
struct hiding {
	enum hiding_method method;
	json_t *hidden; /* files and directories */
	json_t *kept;	/* the directories that the engine needs, which may lie in hidden ones */
	const struct gw_config *cfg;
};

/* Finds the secrets, and tries the methods in a child process. `cfg` must outlive the plan. `shares_memory` says that
 * the engine reads the memory of other programs, which only a namespace made by root leaves possible. Returns NULL, or
 * why the engine will be able to read the secrets. */
const char *hiding_plan(struct hiding *h, struct args *a, const struct gw_config *cfg, uid_t daemon, int shares_memory);
/* Confines this process, which must have one thread, and all that it starts. Returns 0, or -1 with errno. */
int hiding_apply(const struct hiding *h);
void hiding_close(struct hiding *h);

#endif
