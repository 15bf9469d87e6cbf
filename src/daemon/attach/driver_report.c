/* What others learn about an engine: reports to the owner, its last error, the log and the metrics. */
#include "base/utf8.h"
#include "daemon/attach/inner.h"
#include "daemon/common/tally.h"

struct queued_report {
	struct queued_report *next;
	struct gw_engine_report report;
};

static void queue_report(struct gw_attach_driver *d, enum gw_engine_report_kind kind, const struct gw_engine_action *a,
			 const char *text)
{
	struct queued_report *q = calloc(1, sizeof *q);

	if (!q) {
		d->actions.err = GW_ENOMEM;
		return;
	}
	q->report =
		(struct gw_engine_report){.kind = kind, .version = a->version, .attempt = a->attempt, .err = a->err};
	q->report.state = gw_engine_state(d->machine);
	if (kind == GW_ER_VERIFIED)
		memcpy(q->report.run, gw_table_run(d->instance->table), sizeof q->report.run);
	(void)snprintf(q->report.text, sizeof q->report.text, "%s", text);
	*d->reports_end = q;
	d->reports_end = &q->next;
}

void gw_driver_deliver_reports(struct gw_attach_driver *d)
{
	for (struct queued_report *q; (q = d->reports); free(q)) {
		d->reports = q->next;
		if (!d->reports)
			d->reports_end = &d->reports;
		if (q->report.kind != GW_ER_VERIFIED || d->instance)
			d->cfg->report(d->cfg->ctx, d->index, &q->report);
	}
}

struct gw_host_checkpoint gw_driver_ask_for_checkpoint(const struct gw_attach_driver *d)
{
	struct gw_host_checkpoint host = {0};
	const struct gw_engine_report question = {.kind = GW_ER_NEEDS_CHECKPOINT, .checkpoint = &host};

	d->cfg->report(d->cfg->ctx, d->index, &question);
	return host;
}

void gw_driver_explain_disconnect(struct gw_attach_driver *d, const char *reason)
{
	(void)gw_utf8_clean(d->history.last_error, sizeof d->history.last_error, reason);
	d->instance->refusal.err = 0;
	(void)gw_refuse(&d->instance->refusal, GW_ECLOSED, NULL, "%s", d->history.last_error);
}

void gw_driver_explain_mismatch(struct gw_refusal *no, const struct gw_engine_event *ev)
{
	const char *when = ev->op == GW_OP_WRITE ? "after the write" : ev->op == GW_OP_UNDO ? "after the undo" : NULL;
	const struct gw_list_found *f = &ev->found;
	const unsigned long long wrong =
		f->neither_n + (ev->op == GW_OP_WRITE || ev->op == GW_OP_SWAP ? f->old_n : f->new_n);

	no->err = 0;
	(void)gw_refuse(no, when ? GW_EDEVICE : GW_EBASE, NULL,
			"rank %u: %s, %llu elements hold unexpected values, of which %llu are neither the old nor the "
			"new value; the first is at byte %llu of segment %u",
			ev->rank, when ? when : "before the write", wrong, (unsigned long long)f->neither_n,
			(unsigned long long)f->bad_at, f->bad_segment);
}

void gw_driver_record_action(struct gw_attach_driver *d, const struct gw_engine_action *a)
{
	const struct gw_instance *in = d->instance;
	const char *reason = in->refusal.err == a->err ? in->refusal.why.text : gw_err_text(a->err);
	struct gw_engine_status *h = &d->history;
	char pause_ms[24];

	switch (a->kind) {
	case GW_EA_STATE:
		queue_report(d, GW_ER_CHANGED, a, "");
		if (gw_engine_state(d->machine) == GW_ENGINE_STAGED)
			queue_report(d, GW_ER_STAGED, &(struct gw_engine_action){.version = in->lists->to}, "");
		break;
	case GW_EA_VERIFIED:
		h->last_error[0] = 0;
		queue_report(d, GW_ER_VERIFIED, a, "");
		break;
	case GW_EA_REPORTED:
	case GW_EA_ADOPTED:
	case GW_EA_DOUBT:
		queue_report(d, GW_ER_ATTEMPT, a, "");
		break;
	case GW_EA_SCRUBBED:
		if (a->err == GW_ECLOSED && in->refusal.err != a->err)
			reason = "the engine disconnected";
		queue_report(d, GW_ER_SCRUBBED, a, a->err ? reason : "");
		break;
	case GW_EA_FAILED:
		gw_tally_failure(GW_FAILED_APPLY);
		if (!d->is_late || a->err != GW_ETIMEOUT)
			(void)snprintf(h->last_error, sizeof h->last_error, "version %llu: %.480s",
				       (unsigned long long)a->version, reason);
		GW_LOG(commit_failed, GW_LOG_VERSION(d->cfg->policy, d->ordered_run, a->version), "error", reason,
		       NULL);
		queue_report(d, GW_ER_FAILED, a, reason);
		break;
	case GW_EA_SERVED:
		gw_tally_time(GW_TIME_APPLY, a->apply_ns);
		gw_tally_time(GW_TIME_PAUSE, a->pause_ns);
		h->commits++;
		h->last_apply_ns = a->apply_ns;
		h->last_pause_ns = a->pause_ns;
		h->last_lost_ns = a->lost_ns;
		(void)snprintf(pause_ms, sizeof pause_ms, "%.3f", (double)a->pause_ns / 1e6);
		GW_LOG(commit_done, GW_LOG_VERSION(d->cfg->policy, d->ordered_run, a->version), "pause_ms", pause_ms,
		       NULL);
		break;
	case GW_EA_REFUSE:
		(void)snprintf(h->last_error, sizeof h->last_error, "%s", in->refusal.why.text);
		GW_LOG(engine_refused, "error", h->last_error, NULL);
		break;
	case GW_EA_POISON:
		reason = gw_attach_explain(&in->refusal.why, a->err);
		(void)snprintf(h->last_error, sizeof h->last_error, "%s%.480s",
			       in->files.outdated[0] ? "" : "poisoned: ", reason);
		if (!in->files.outdated[0])
			GW_LOG(engine_poisoned, "error", reason, NULL);
		break;
	case GW_EA_PAUSE:
		h->last_records = in->lists->records;
		break;
	case GW_EA_LET_GO:
		h->let_go_ns = gw_loop_now_ns(d->cfg->loop);
		break;
	default:
		break;
	}
}
