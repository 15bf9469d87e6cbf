/* What a daemon says about its base and its disk space (proto/STORE.md). */
#ifndef GW_TOOLS_BASE_STATUS_H
#define GW_TOOLS_BASE_STATUS_H

#include "tools/cli/cmd.h"
#include "tools/cli/control.h"

#define BASE_REJECTED "no base is used, because %s"

struct base_status {
	int is_reported, is_checking, has_head;
	char path[1025];       /* of the base, or of the directory that is being checked */
	char converting[1025]; /* the directory that is being converted to this host's precision */
	char rejection[512], disk_refusal[256];
	uint64_t model_bytes, needed_bytes, allowance_bytes;
};

void base_status_of(const struct gw_m_ctl_policy_states *m, struct base_status *out);
int base_status_ask(struct control *c, const char *policy, int timeout_ms, struct base_status *out);
/* Adds "base" and "disk" to a JSON object. */
void base_status_add(json_t *doc, const struct base_status *s);
/* Prints a line about each of the two, if there is something to say. */
void base_status_print(const struct base_status *s, const char *base_label, const char *disk_label);

#endif
