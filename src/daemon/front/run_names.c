#include "daemon/front/run_names.h"

#include <string.h>

#include "base/num.h"
#include "gate/want.h"

void gw_run_names_init(struct gw_run_names *names)
{
	names->noted = 0;
	pthread_mutex_init(&names->lock, NULL);
}

void gw_run_names_free(struct gw_run_names *names)
{
	pthread_mutex_destroy(&names->lock);
}

static const uint8_t *find_name(const struct gw_run_names *names, const uint8_t run[16])
{
	for (uint64_t i = 0; i < gw_min_u64(names->noted, GW_RUN_NAMES_MAX); i++)
		if (gw_is_same_job(names->runs[i], run))
			return names->runs[i];
	return NULL;
}

void gw_run_names_note(struct gw_run_names *names, const uint8_t run[16])
{
	pthread_mutex_lock(&names->lock);
	if (!find_name(names, run))
		memcpy(names->runs[names->noted++ % GW_RUN_NAMES_MAX], run, sizeof names->runs[0]);
	pthread_mutex_unlock(&names->lock);
}

int gw_run_names_are_known(struct gw_run_names *names)
{
	int are_known;

	pthread_mutex_lock(&names->lock);
	are_known = names->noted != 0;
	pthread_mutex_unlock(&names->lock);
	return are_known;
}

void gw_run_names_apply(struct gw_run_names *names, uint8_t run[16])
{
	const uint8_t *name;

	pthread_mutex_lock(&names->lock);
	name = find_name(names, run);
	if (name)
		memcpy(run, name, sizeof names->runs[0]);
	pthread_mutex_unlock(&names->lock);
}
