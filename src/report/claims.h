/* Which versions a ledger shows, of those that the hosts tell of: no liar's crowd out the true (proto/HEALTH.md). */
#ifndef GW_REPORT_CLAIMS_H
#define GW_REPORT_CLAIMS_H

#include "report/ledger.h"
#include "report/report.h"

/* One entry of one host. */
struct gw_claim {
	uint8_t run[GW_RUN_BYTES];
	uint64_t version, published_ns;
	size_t host;
	struct gw_rd entry; /* for gw_ledger_unpack */
};

struct gw_claimed {
	const struct gw_claim *claims, *believed; /* one a host; the one that says how it was published */
	size_t n;
	uint64_t order_ns;
	int sure;
};

struct gw_claims {
	struct gw_claim *all;
	struct gw_claimed *versions; /* newest first */
	size_t n;
};

/* GW_ENOMEM; to be freed in any case. */
int gw_claims_weigh(struct gw_claims *c, const struct gw_report *r, const struct gw_r_host_status *hosts, size_t n);
/* Returns the same version, in whichever precision, or NULL. */
const struct gw_claimed *gw_claims_find(const struct gw_claims *c, const struct gw_claim *version);
void gw_claims_free(struct gw_claims *c);

#endif
