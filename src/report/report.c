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

static int is_about_policy(const struct gw_report *r, const struct gw_r_host_status *h)
{
	return !gw_text_order(h->policy, r->policy.policy) ||
	       (h->for_engines && gw_precisions_is_further(&r->precisions, h->policy));
}

/* A host that serves a further precision may also publish the first, or run its pool. */
static void add_other_roles(struct gw_r_host_status *h, const struct gw_r_host_status *other)
{
	const int is_worse = gw_trouble_is_unhealthy(other->trouble) > gw_trouble_is_unhealthy(h->trouble);

	if (other->has_pool)
		gw_record_copy_pool(h, other);
	if (other->run_name.n)
		h->run_name = other->run_name;
	if ((other->has_pool || other->publishes) && (is_worse || (!h->trouble && !h->last_error.n))) {
		h->trouble = other->trouble;
		h->last_error = other->last_error;
	}
}

struct gw_r_host_status *gw_report_hosts(const struct gw_report *r, size_t *n)
{
	struct gw_r_host_status *v = calloc(r->count + 1, sizeof *v);

	*n = 0;
	if (!v)
		return NULL;
	for (size_t i = 0; i < r->count; i++) {
		v[i] = r->records[i];
		(void)gw_precisions_adopt(&r->precisions, &v[i]);
		if (r->policy.policy.n && gw_record_answered(&v[i]) && !is_about_policy(r, &v[i]))
			gw_record_drop_policy(&v[i]);
	}
	qsort(v, r->count, sizeof *v, by_identity);
	for (size_t i = 0; i < r->count; i++)
		if (!*n || memcmp(v[*n - 1].identity, v[i].identity, sizeof v->identity))
			v[(*n)++] = v[i];
		else if (r->precisions.count)
			add_other_roles(&v[*n - 1], &v[i]);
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
