/* What the verbs of `godwit seed` share. */
#ifndef GW_TOOLS_SEED_H
#define GW_TOOLS_SEED_H

#include <string.h>

#include "tools/cli/cmd.h"
#include "tools/cli/control.h"
#include "wire/source_match.h"

#define SEED_OPTION_POLICY                                                                                             \
	{                                                                                                              \
		"policy", "NAME", "policy to use, if this host publishes several"                                      \
	}
#define SEED_OPTION_ADAPTER {"adapter", "NAME", "publish a version of this LoRA adapter; see `godwit help adapters`"}
#define SEED_OPTION_KEEP                                                                                               \
	{"keep", "PATTERN,PATTERN", "missing tensors whose names contain a match of a shell pattern keep their previous weights"}
#define SEED_OPTION_BASES {"bases", "RANGE", "base versions that the adapter works with: 7, 7-12 or 7- (default: the newest)"}

enum { SEED_RESTART_MS = 600000 }; /* how long a daemon that has died is waited for */

/* NULL is empty. */
static inline struct gw_text seed_text(const char *s)
{
	return (struct gw_text){s ? s : "", s ? strlen(s) : 0};
}

/* Publishes the folder and prints the answer. Of `how`, paths, policy and the run's name are filled in here.
 * A rollback has no folder. */
int seed_publish(struct args *a, const char *folder, const struct gw_m_ctl_publish *how);
/* Asks the daemon whether the folder is what the run was given before. An empty `step` stands for its first checkpoint,
 * and another checkpoint is then an error. */
int seed_recognise(struct args *a, const char *folder, const struct gw_m_ctl_publish *how, enum gw_source_match *match);
/* Takes --adapter and --bases. */
int seed_adapter(struct args *a, struct gw_m_ctl_publish *how);
/* Asks for ctl_seed_state. */
int seed_state(struct args *a, struct control *c, struct gw_msg *answer);

#endif
