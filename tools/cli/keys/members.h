/* The members of the mesh, as this host's daemon knows them, and what the verbs tell all of them through it. */
#ifndef GW_TOOLS_MEMBERS_H
#define GW_TOOLS_MEMBERS_H

#include "tools/cli/control.h"
#include "tools/cli/keys/records.h"
#include "trust/member.h"
#include "trust/notice.h"

struct member_line {
	uint8_t identity[32], curve[32], token[32];
	char name[65], region[65], island[65];
	uint32_t roles;
	uint64_t issued_ns, expires_ns;
	const char *state; /* "alive", "suspect", "dead", "left" */
	int left_long_ago;
};

struct member_list {
	struct member_line *v;
	size_t n;
	uint64_t root_version;
};

/* Asks the daemon that --run names. GW_EUNREACH where there is none. */
int members_ask(struct args *a, const char *region, struct member_list *out);
void members_free(struct member_list *l);
/* By name, key id or key in hexadecimal. GW_ENOENT, or GW_EINVAL where several have that name. */
int members_find(struct args *a, const struct member_list *l, const char *what, const struct member_line **out);

/* Has the daemon tell these signed bytes, one notice, to all hosts. */
int members_tell(struct args *a, const void *notice, size_t n);

/* The admission key of a mesh folder (--dir), which its newest root must allow. */
int members_admission_key(struct args *a, struct gw_root *root, struct gw_key *k);

#endif
