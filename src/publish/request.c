#include "publish/request.h"

#include <assert.h>
#include <string.h>

static int repeats_number(const struct gw_policy_facts *facts, const struct gw_publish_intent *intent)
{
	return intent->has_version && intent->version == facts->newest;
}

/* A further precision only follows what the first has decided. */
static enum gw_run_change change_in_further(const struct gw_policy_facts *facts, const struct gw_publish_intent *intent)
{
	if (!facts->has_origin)
		return GW_RUN_IS_REPLACED;
	if (!facts->has_run)
		return GW_RUN_REWINDS;
	return repeats_number(facts, intent) ? GW_RUN_REPEATS : GW_RUN_ADVANCES;
}

enum gw_run_change gw_run_change_of(const struct gw_policy_facts *facts, const struct gw_publish_intent *intent)
{
	assert(facts->run_name && intent->run_name);
	if (facts->newest == GW_NO_VERSION)
		return GW_RUN_BEGINS;
	if (facts->is_further)
		return change_in_further(facts, intent);
	if (intent->is_rollback)
		return repeats_number(facts, intent) ? GW_RUN_REWINDS_OR_REPEATS : GW_RUN_REWINDS;
	if (intent->run_name[0] && strcmp(intent->run_name, facts->run_name))
		return GW_RUN_IS_REPLACED;
	if (!intent->has_version || intent->version > facts->newest)
		return GW_RUN_ADVANCES;
	if (!intent->rewinds)
		return repeats_number(facts, intent) ? GW_RUN_REPEATS : GW_RUN_ADVANCES;
	/* A directory that goes back to the run's first version sets the files and the format, as that one did. */
	if (!intent->is_from_ranks && intent->version <= facts->origin_version)
		return GW_RUN_STARTS_OVER;
	return repeats_number(facts, intent) ? GW_RUN_REWINDS_OR_REPEATS : GW_RUN_REWINDS;
}

/* A later number may be stored from before a resume, but the trainer has yet to publish it. */
static int check_rollback(const struct gw_policy_facts *facts, uint64_t version, struct gw_diag *why)
{
	const uint64_t last = gw_trainers_newest(facts->newest, facts->abandoned);

	if (facts->newest == GW_NO_VERSION)
		return gw_diag_set(why, GW_ENOENT, "the policy %s has no version yet", facts->policy);
	if (version > last)
		return gw_diag_set(why, GW_EINVAL,
				   "cannot go back to version %llu, because the run has only reached %llu",
				   (unsigned long long)version, (unsigned long long)last);
	return 0;
}

int gw_run_number(const struct gw_policy_facts *facts, const struct gw_publish_intent *intent, uint64_t *version,
		  struct gw_diag *why)
{
	const enum gw_run_change change = gw_run_change_of(facts, intent);

	if (intent->has_version)
		*version = intent->version;
	else
		*version =
			gw_run_change_sets_origin(change) ? 0 : gw_trainers_newest(facts->newest, facts->abandoned) + 1;
	if (intent->is_rollback && !facts->is_further)
		return check_rollback(facts, *version, why);
	if (intent->rewinds && !intent->has_version)
		return gw_diag_set(why, GW_EINVAL, "rewinding needs the number of the version to go back to");
	if (*version == GW_NO_VERSION || (change == GW_RUN_ADVANCES && *version < facts->newest))
		return gw_diag_set(
			why, GW_EINVAL,
			"version %llu is not higher than %llu, the newest version of policy %s; versions "
			"cannot go back, so publish older weights under a new version number. " GW_REWIND_HINT,
			(unsigned long long)*version, (unsigned long long)facts->newest, facts->policy);
	return 0;
}
