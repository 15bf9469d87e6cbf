#include "report/precisions.h"

#include <stdio.h>
#include <string.h>

#include "report/record.h"
#include "trust/precision_run.h"

static int is_precision_of(const struct gw_r_policy_state *s, struct gw_text first)
{
	uint8_t marked[sizeof s->run];

	memcpy(marked, s->run, sizeof marked);
	gw_precision_mark_run(marked, s->policy.p, s->policy.n);
	return s->policy.n > first.n && !memcmp(s->policy.p, first.p, first.n) &&
	       memrchr(s->policy.p, '.', s->policy.n) == s->policy.p + first.n &&
	       !memcmp(marked, s->run, sizeof marked);
}

const struct gw_r_policy_state *gw_precisions_first(const struct gw_r_policy_state *known, size_t n,
						    const struct gw_r_policy_state *s)
{
	for (size_t i = 0; i < n; i++)
		if (is_precision_of(s, known[i].policy))
			return &known[i];
	return s;
}

size_t gw_precisions_choose(struct gw_report_precisions *out, const struct gw_r_policy_state *known, size_t n,
			    struct gw_text name, struct gw_r_policy_state *chosen)
{
	size_t found = 0;

	for (const struct gw_r_policy_state *s = known; s < known + n; s++) {
		const int matches = name.n ? !gw_text_order(s->policy, name) : gw_precisions_first(known, n, s) == s;

		if (matches && !found++)
			*chosen = *s;
	}
	if (found != 1)
		return found;
	(void)snprintf(out->first, sizeof out->first, "%.*s", (int)chosen->policy.n, chosen->policy.p);
	out->count = 0;
	memcpy(out->run, chosen->run, sizeof out->run);
	for (size_t i = 0; i < n && out->count < GW_REPORT_FURTHER_MAX; i++)
		if (is_precision_of(&known[i], chosen->policy))
			(void)snprintf(out->further[out->count++], sizeof *out->further, "%.*s", (int)known[i].policy.n,
				       known[i].policy.p);
	return 1;
}

struct gw_text gw_precisions_question(const struct gw_report_precisions *p)
{
	return gw_text_of(p->count ? "" : p->first);
}

static int is_first(const struct gw_report_precisions *p, struct gw_text policy)
{
	return !gw_text_order(policy, gw_text_of(p->first));
}

int gw_precisions_is_further(const struct gw_report_precisions *p, struct gw_text policy)
{
	for (size_t i = 0; i < p->count; i++)
		if (!gw_text_order(policy, gw_text_of(p->further[i])))
			return 1;
	return 0;
}

int gw_precisions_adopt(const struct gw_report_precisions *p, struct gw_r_host_status *h)
{
	if (!h->for_engines || !gw_precisions_is_further(p, h->policy))
		return !p->count || !h->policy.n || is_first(p, h->policy);
	if (!memcmp(h->run, p->run, GW_RUN_SHARED_BYTES))
		memcpy(h->run, p->run, sizeof h->run);
	return 1;
}

struct gw_text gw_precisions_name(const struct gw_report_precisions *p, struct gw_text policy)
{
	const size_t prefix = strlen(p->first) + 1;

	if (gw_precisions_is_further(p, policy))
		return (struct gw_text){policy.p + prefix, policy.n - prefix};
	/* The others are made from the first, so publish.precisions accepts no other format for it. */
	return gw_text_of(p->count && is_first(p, policy) ? "bf16" : "");
}

/* A record may be lost on its way, so only one that is there counts as proof. */
int gw_precisions_is_dropped(const struct gw_report_precisions *p, const struct gw_r_host_status *records, size_t n,
			     struct gw_text policy)
{
	const struct gw_r_host_status *trainer = NULL;
	int is_dropped = 0;

	for (const struct gw_r_host_status *h = records; h < records + n; h++)
		if (h->publishes && is_first(p, h->policy))
			trainer = h;
	for (const struct gw_r_host_status *h = records; trainer && h < records + n; h++) {
		if (gw_text_order(h->policy, policy))
			continue;
		if (h->publishes)
			return 0;
		is_dropped |= !memcmp(h->identity, trainer->identity, sizeof h->identity);
	}
	return is_dropped;
}
