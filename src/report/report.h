/*
 * The documents of `health --json` and `ledger --json` (proto/HEALTH.md), made of the records that a query brought: by
 * the tool and by the daemon alike. All in the records is hostile; the texts of a document hold no control characters.
 */
#ifndef GW_REPORT_REPORT_H
#define GW_REPORT_REPORT_H

#include "base/buf.h"
#include "report/precisions.h"
#include "wire/msg.h"

enum {
	GW_REPORT_LAST = 10,	    /* versions of a ledger, where nobody says */
	GW_REPORT_ROWS = 16,	    /* hosts named for each */
	GW_REPORT_ENTRIES = 100000, /* of all hosts together */
	GW_REPORT_BYTES_MAX = 128 << 20,
};

struct gw_report {
	struct gw_r_policy_state policy; /* as the asker knows it; without a name where nothing is published */
	struct gw_report_precisions precisions; /* of that policy, if the records cover them */
	uint64_t wall_ns;
	const struct gw_r_host_status *records; /* the asker's first; of a host's the one about the policy counts */
	size_t count;
	unsigned last; /* ledger: versions, as asked for */
	int all;       /* ledger: a row for every host */
	uint64_t history_query; /* report/steps.h, or 0 */
};

/* Append the document to w. GW_ENOMEM, or w's error. */
int gw_report_health(const struct gw_report *r, struct gw_wr *w);
int gw_report_ledger(const struct gw_report *r, struct gw_wr *w);
int gw_report_steps(const struct gw_report *r, struct gw_wr *w);
int gw_report_runs(const struct gw_report *r, struct gw_wr *w);
/* Appends the one of these four for which the hosts were asked. */
int gw_report_document(const struct gw_report *r, struct gw_wr *w);
/* One HOST of the health document, by the head that it knows itself. */
int gw_report_host(const struct gw_r_host_status *h, struct gw_wr *w);
/* Makes a text as harmless as those of a document, in place. */
void gw_report_clean(char *text);

/* How many versions so many hosts are asked for, where `last` are wished. */
unsigned gw_report_last(unsigned last, size_t hosts);
/* How long to leave so many hosts alone between two queries. */
uint64_t gw_report_pace_ns(size_t hosts);

#endif
