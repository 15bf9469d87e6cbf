/* Step records as JSON (proto/HEALTH.md, "Step records"). */
#include <stdio.h>
#include <stdlib.h>

#include "report/inside.h"
#include "report/steps.h"

static const char *const names[GW_STEP_FIGURES] = {
	[GW_STEP_PATCH_BYTES] = "patch_bytes",
	[GW_STEP_ENCODE_S] = "encode_s",
	[GW_STEP_DELIVER_S] = "deliver_s",
	[GW_STEP_STAGE_S] = "stage_s",
	[GW_STEP_PAUSE_S] = "pause_s",
	[GW_STEP_SERVED_S] = "served_s",
	[GW_STEP_UPDATE_WAIT_S] = "update_wait_s",
	[GW_STEP_ROLLOUT_WAIT_S] = "rollout_wait_s",
	[GW_STEP_STEP_S] = "step_s",
	[GW_STEP_ROLLOUTS] = "rollouts",
	[GW_STEP_STALENESS_MEAN] = "staleness_mean",
	[GW_STEP_STALENESS_MAX] = "staleness_max",
	[GW_STEP_TOKENS_PER_S] = "tokens_per_s",
	[GW_STEP_ISLANDS] = "islands",
	[GW_STEP_WANTED_ISLANDS] = "wanted_islands",
	[GW_STEP_TOKENS] = "tokens",
};

/* Writes at most six decimals, and a whole number without a point. */
static void put_figure(struct gw_wr *w, const char *name, double value)
{
	char text[32] = "null";

	if (value < 1e18) {
		size_t n = (size_t)snprintf(text, sizeof text, "%.6f", value);

		while (text[n - 1] == '0')
			n--;
		text[text[n - 1] == '.' ? n - 1 : n] = 0;
	}
	gw_out(w, name, text);
}

void gw_step_record_json(const struct gw_step_record *record, struct gw_wr *w)
{
	gw_out(w, NULL, "{");
	gw_out_run(w, record->run);
	gw_out_u64(w, "version", record->version);
	gw_out_text_or_null(w, "adapter", gw_text_of(record->adapter));
	gw_out_u64(w, "steps", record->steps);
	gw_out_flag(w, "complete", record->is_complete);
	gw_out_flag(w, "rewind", record->is_rewind);
	gw_out_u64(w, "published_ns", record->published_ns);
	for (size_t i = 0; i < GW_STEP_FIGURES; i++)
		put_figure(w, names[i], record->figures[i]);
	gw_out_end(w, "}");
}

static void put_records(const struct gw_step_log *log, bool are_abandoned, const char *adapter, uint64_t from,
			struct gw_wr *w)
{
	gw_out(w, are_abandoned ? "abandoned" : "steps", "[");
	for (const struct gw_step_record *r = log->v; r < log->v + log->n; r++)
		if (r->is_abandoned == are_abandoned && r->version >= from &&
		    (!adapter || !strcmp(r->adapter, adapter)))
			gw_step_record_json(r, w);
	gw_out_end(w, "]");
}

void gw_step_log_json(const struct gw_step_log *log, const char *adapter, uint64_t from, struct gw_wr *w)
{
	static const uint8_t no_run[GW_RUN_BYTES];

	gw_out(w, NULL, "{");
	gw_out_word(w, "policy", log->policy);
	if (memcmp(log->run, no_run, sizeof no_run) != 0)
		gw_out_run(w, log->run);
	else
		gw_out_word(w, "run", "");
	gw_out_text_or_null(w, "run_name", gw_text_of(log->run_name));
	put_records(log, false, adapter, from, w);
	put_records(log, true, adapter, from, w);
	gw_out_end(w, "}");
}

/* The publisher's log is preferred, since it has the figures of a pool too. */
static int rank_of(const struct gw_r_host_status *h, const struct gw_step_log *log)
{
	if (!log->n)
		return 0;
	return h->publishes ? 2 : 1;
}

/* Only a log of the run that was asked for counts, which is the head's unless the query names one. */
int gw_report_steps(const struct gw_report *r, struct gw_wr *w)
{
	struct gw_step_log *logs = calloc(2, sizeof *logs), *best = logs, *other;
	const uint64_t asked = r->history_query > GW_STEPS_QUERY ? r->history_query : gw_steps_query_of(r->policy.run);
	int best_rank = -1;

	if (!logs)
		return GW_ENOMEM;
	other = logs + 1;
	memcpy(best->run, r->policy.run, sizeof best->run);
	for (const struct gw_r_host_status *h = r->records; h < r->records + r->count; h++) {
		struct gw_step_log *const replaced = best;

		if (!gw_step_log_unpack(other, h->ledger) || gw_steps_query_of(other->run) != asked)
			continue;
		if (rank_of(h, other) <= best_rank)
			continue;
		best_rank = rank_of(h, other);
		best = other;
		other = replaced;
	}
	(void)snprintf(best->policy, sizeof best->policy, "%.*s", (int)r->policy.policy.n,
		       r->policy.policy.n ? r->policy.policy.p : "");
	gw_step_log_json(best, NULL, 0, w);
	free(logs);
	return w->err;
}
