#include "tools/cli/status/precisions.h"

#include <string.h>

#include "report/record.h"

static int is_precision_of(const struct gw_r_policy_state *s, struct gw_text first)
{
	uint8_t marked[sizeof s->run];

	memcpy(marked, s->run, sizeof marked);
	gw_precision_mark_run(marked, s->policy.p, s->policy.n);
	return s->policy.n > first.n && !memcmp(s->policy.p, first.p, first.n) &&
	       memrchr(s->policy.p, '.', s->policy.n) == s->policy.p + first.n &&
	       !memcmp(marked, s->run, sizeof marked);
}

size_t precisions_choose(struct precisions *out, const struct gw_m_ctl_policy_states *all, const char *name,
			 struct gw_r_policy_state *chosen)
{
	const struct gw_r_policy_state *v = all->policies.v;
	size_t found = 0;

	for (size_t i = 0; i < all->policies.n; i++) {
		int matches = !name[0] || !gw_text_order(v[i].policy, gw_text_of(name));

		for (size_t k = 0; !name[0] && k < all->policies.n; k++)
			matches &= !is_precision_of(&v[i], v[k].policy);
		if (matches && !found++)
			*chosen = v[i];
	}
	if (found != 1)
		return found;
	(void)snprintf(out->first, sizeof out->first, "%.*s", (int)chosen->policy.n, chosen->policy.p);
	out->count = 0;
	memcpy(out->run, chosen->run, sizeof out->run);
	for (size_t i = 0; i < all->policies.n && out->count < sizeof out->further / sizeof *out->further; i++)
		if (is_precision_of(&v[i], chosen->policy))
			(void)snprintf(out->further[out->count++], sizeof *out->further, "%.*s", (int)v[i].policy.n,
				       v[i].policy.p);
	return 1;
}

struct gw_text precisions_question(const struct precisions *p)
{
	return gw_text_of(p->count ? "" : p->first);
}

int precisions_adopt(const struct precisions *p, struct gw_r_host_status *h)
{
	for (size_t i = 0; h->for_engines && i < p->count; i++) {
		if (gw_text_order(h->policy, gw_text_of(p->further[i])))
			continue;
		h->policy = gw_text_of(p->first);
		if (!memcmp(h->run, p->run, GW_RUN_SHARED_BYTES))
			memcpy(h->run, p->run, sizeof h->run);
	}
	return !p->count || !h->policy.n || !gw_text_order(h->policy, gw_text_of(p->first));
}
