/* Chooses among the documents. */
#include "report/report.h"
#include "report/steps.h"

int gw_report_document(const struct gw_report *r, struct gw_wr *w)
{
	if (r->history_query == GW_RUNS_QUERY)
		return gw_report_runs(r, w);
	if (r->history_query)
		return gw_report_steps(r, w);
	return r->last ? gw_report_ledger(r, w) : gw_report_health(r, w);
}
