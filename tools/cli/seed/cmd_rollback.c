/* `godwit rollback`: makes an earlier stored version the newest again (proto/PUBLISH.md, "Rolling back"). */
#include <stdlib.h>
#include <string.h>

#include "tools/cli/seed/seed.h"

static int run(struct args *a)
{
	struct gw_m_ctl_publish how = {.has_version = 1, .is_rollback = 1};
	const char *number = a->pos[0];
	char *end;

	if (strchr(number, '@'))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "this command takes back the model; for an adapter, run `godwit export NAME@N DIR` "
				   "and then `godwit seed publish DIR --adapter NAME --version N --rewind`");
	how.version = strtoull(number, &end, 10);
	if (number[0] < '0' || number[0] > '9' || *end || how.version > INT64_MAX)
		return gw_diag_set(&a->why, GW_EINVAL, "%s: expected the number of the version to go back to", number);
	return seed_publish(a, NULL, &how);
}

static const struct opt opts[] = {
	SEED_OPTION_POLICY,
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_rollback = {
	"rollback", "VERSION", "make the islands serve an earlier version again, until the next one is published", 1, 1,
	opts,	    run,
};
