/* What the verbs of `godwit seed` share. */
#ifndef GW_TOOLS_SEED_H
#define GW_TOOLS_SEED_H

#include <string.h>

#include "tools/cmd.h"
#include "tools/control.h"

#define SEED_OPTION_POLICY                                                                                             \
	{                                                                                                              \
		"policy", "NAME", "which policy, where this host publishes several"                                    \
	}

/* NULL is empty. */
static inline struct gw_text seed_text(const char *s)
{
	return (struct gw_text){s ? s : "", s ? strlen(s) : 0};
}

/* Publishes the folder and prints the answer. Of `how`, paths, policy and the run's name are filled in here. */
int seed_publish(struct args *a, const char *folder, const struct gw_m_ctl_publish *how);
/* Asks for ctl_seed_state. */
int seed_state(struct args *a, struct control *c, struct gw_msg *answer);

#endif
