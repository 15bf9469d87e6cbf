#include <stdlib.h>

#include "base/num.h"
#include "report/inside.h"
#include "report/ledger.h"

enum { PACE_HOST_NS = 500000, PACE_LEAST_NS = 50000000 };

unsigned gw_report_last(unsigned last, size_t hosts)
{
	return (unsigned)gw_min_u64(gw_min_u64(last, GW_LEDGER_POLICY_MAX), GW_REPORT_ENTRIES / gw_max_u64(hosts, 1));
}

uint64_t gw_report_pace_ns(size_t hosts)
{
	return gw_max_u64((uint64_t)hosts * PACE_HOST_NS, PACE_LEAST_NS);
}

/* Of one host's records that with a policy comes first. */
static int by_identity(const void *x, const void *y)
{
	const struct gw_r_host_status *a = x, *b = y;
	int c = memcmp(a->identity, b->identity, sizeof a->identity);

	if (!c)
		c = gw_text_order(b->policy, a->policy);
	return c ? c : b->for_engines - a->for_engines; /* A host may serve one precision, and relay another. */
}

static int by_place(const void *x, const void *y)
{
	const struct gw_r_host_status *a = x, *b = y;
	int c = gw_text_order(a->region, b->region);

	if (!c)
		c = gw_text_order(a->island, b->island);
	if (!c)
		c = gw_text_order(a->name, b->name);
	return c ? c : by_identity(a, b);
}

struct gw_r_host_status *gw_report_hosts(const struct gw_report *r, size_t *n)
{
	struct gw_r_host_status *v = calloc(r->count + 1, sizeof *v);

	*n = 0;
	if (!v)
		return NULL;
	for (size_t i = 0; i < r->count; i++) {
		v[i] = r->records[i];
		if (r->policy.policy.n && gw_record_answered(&v[i]) && gw_text_order(v[i].policy, r->policy.policy))
			gw_record_drop_policy(&v[i]);
	}
	qsort(v, r->count, sizeof *v, by_identity);
	for (size_t i = 0; i < r->count; i++)
		if (!*n || memcmp(v[*n - 1].identity, v[i].identity, sizeof v->identity))
			v[(*n)++] = v[i];
	qsort(v, *n, sizeof *v, by_place);
	return v;
}

size_t gw_report_region(const struct gw_r_host_status *v, size_t n)
{
	size_t k = 1;

	while (k < n && !gw_text_order(v[k].region, v->region))
		k++;
	return k;
}

void gw_report_begin(const struct gw_report *r, struct gw_wr *w)
{
	gw_out(w, NULL, "{");
	gw_out_text(w, "policy", r->policy.policy);
	if (r->policy.policy.n)
		gw_out_run(w, r->policy.run);
	else
		gw_out_word(w, "run", "");
	gw_out_u64(w, "asked_ns", r->wall_ns);
}
