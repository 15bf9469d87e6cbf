#include "daemon/publish/outcome.h"

#include <assert.h>

#include "base/log.h"
#include "base/utf8.h"
#include "daemon/common/tally.h"
#include "daemon/publish/publish_inside.h"

static void set_text(struct gw_diag *out, const char *text)
{
	(void)gw_utf8_clean(out->text, sizeof out->text, text);
}

static void report_failure(struct gw_publisher *p, const struct gw_publish_outcome *outcome)
{
	const struct gw_publish_result *result = outcome->result;
	const char *text = result->why.text[0] ? result->why.text : gw_err_text(result->err);
	const uint64_t number = outcome->subject == GW_OUTCOME_OF_ADAPTER ? GW_NO_VERSION : result->version;

	GW_LOG(publish_failed, GW_LOG_VERSION(p->policy, result->run, number), "error", text, NULL);
	if (outcome->subject != GW_OUTCOME_OF_ADAPTER)
		p->from_ranks = (struct gw_digest){0};
	if (outcome->subject == GW_OUTCOME_OF_WITHDRAWAL)
		return;
	gw_tally_publish_failed(p->policy);
	if (outcome->subject == GW_OUTCOME_OF_SHARES) {
		set_text(&p->last_error, "");
		set_text(&p->lost_version, text);
		if (result->err == GW_ENOSPACE)
			gw_publisher_make_room(p);
		return;
	}
	set_text(&p->last_error, text);
	if (outcome->subject == GW_OUTCOME_OF_ADAPTER && outcome->has_diverged)
		set_text(&p->diverged_adapter, text);
	gw_sink_written(p->cfg.sink, result->err);
}

static void report_version(struct gw_publisher *p, const struct gw_publish_outcome *outcome)
{
	const struct gw_publish_result *result = outcome->result;
	const int is_anchor = result->anchor && !outcome->is_bridge;

	if (!p->unsynced.is_lost)
		set_text(&p->lost_version, "");
	if (result->already)
		return;
	gw_publisher_log(p, is_anchor ? GW_LOGGED(anchor_published) : GW_LOGGED(version_published), result->version,
			 result->object_bytes);
	gw_tally_published(p->policy, result->took_ns, result->object_bytes);
	if (!result->anchor)
		gw_tally_patch(p->policy, result->object_bytes, result->changed, result->elements);
}

static void report_adapter(struct gw_publisher *p, const struct gw_publish_outcome *outcome)
{
	const struct gw_publish_result *result = outcome->result;

	if (!result->already)
		GW_LOG(adapter_published, "policy", p->policy, "run", GW_LOG_RUN(p->rec.run), "adapter",
		       outcome->adapter, "adapter_version", GW_LOG_U64(result->version), "bytes",
		       GW_LOG_U64(result->object_bytes), NULL);
}

static void report_success(struct gw_publisher *p, const struct gw_publish_outcome *outcome)
{
	assert(outcome->subject == GW_OUTCOME_OF_VERSION || outcome->subject == GW_OUTCOME_OF_ADAPTER);
	set_text(&p->last_error, "");
	set_text(&p->diverged_adapter, "");
	gw_sink_written(p->cfg.sink, 0);
	if (outcome->subject == GW_OUTCOME_OF_VERSION)
		report_version(p, outcome);
	else
		report_adapter(p, outcome);
}

void gw_publisher_report(struct gw_publisher *p, const struct gw_publish_outcome *outcome)
{
	if (outcome->result->err)
		report_failure(p, outcome);
	else
		report_success(p, outcome);
	gw_publisher_changed(p);
}
