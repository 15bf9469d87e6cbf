/* Chooses among the documents. */
#include "report/report.h"

int gw_report_document(const struct gw_report *r, struct gw_wr *w)
{
	if (r->of_steps)
		return gw_report_steps(r, w);
	return r->last ? gw_report_ledger(r, w) : gw_report_health(r, w);
}
