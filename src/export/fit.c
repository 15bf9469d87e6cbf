#include "export/fit.h"

#include "base/publish.h"

static int needs_converting(const struct gw_checkpoint *base, const struct gw_checkpoint *given)
{
	for (uint32_t i = 0; i < gw_checkpoint_tensors(given); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(given, i);

		if (gw_project_would_convert(base, t))
			return 1;
	}
	return 0;
}

int gw_fit(struct gw_checkpoint **converted, const struct gw_checkpoint *base, const struct gw_checkpoint *given,
	   struct gw_fs *fs, struct gw_pool *pool, const char *scratch, struct gw_diag *why)
{
	struct gw_project_options options = {.like = base, .weights_only = 1};
	struct gw_project_report report;
	int err;

	*converted = NULL;
	if (!needs_converting(base, given))
		return 0;
	(void)gw_publish_remove(fs, scratch);
	err = gw_project(given, fs, pool, &options, scratch, &report, why);
	if (!err)
		err = gw_checkpoint_open(converted, fs, scratch, why);
	(void)gw_publish_remove(fs, scratch);
	return err;
}
