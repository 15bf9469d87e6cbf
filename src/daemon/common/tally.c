#include "daemon/common/tally.h"

#include <stdio.h>
#include <string.h>

#include "daemon/common/metrics.h"
#include "trust/manifest.h"

enum { POLICIES_MAX = 64, HEADS = 4 };

struct policy {
	char name[GW_POLICY_NAME_MAX + 1];
	uint64_t heads, sequence; /* seen; of the last */
	double ages_s[HEADS];
	int publishes;
	struct gw_histogram took;
	uint64_t failures, bytes, patch_bytes;
	double changed;
};

static struct gw_histogram times[GW_TIME_CONVERGENCE + 1];
static uint64_t failures[GW_FAILED_APPLY + 1];
static struct policy policies[POLICIES_MAX];

void gw_tally_time(enum gw_tally_time what, uint64_t ns)
{
	gw_histogram_ns(&times[what], ns);
}

void gw_tally_span(enum gw_tally_time what, uint64_t from_ns, uint64_t to_ns)
{
	gw_tally_time(what, to_ns > from_ns ? to_ns - from_ns : 0);
}

void gw_tally_failure(enum gw_tally_failure what)
{
	failures[what]++;
}

static struct policy *find(const char *name)
{
	for (struct policy *p = policies; p < policies + POLICIES_MAX; p++) {
		if (!p->name[0])
			(void)snprintf(p->name, sizeof p->name, "%s", name);
		if (!strcmp(p->name, name))
			return p;
	}
	return NULL;
}

void gw_tally_head(const struct gw_head *h, uint64_t wall_ns)
{
	struct policy *p = find(h->policy);

	if (!p || (p->heads && p->sequence == h->sequence))
		return;
	p->sequence = h->sequence;
	p->ages_s[p->heads++ % HEADS] = ((double)wall_ns - (double)h->created_ns) / 1e9;
}

void gw_tally_publisher(const char *policy)
{
	struct policy *p = find(policy);

	if (p)
		p->publishes = 1;
}

void gw_tally_publish_failed(const char *policy)
{
	struct policy *p = find(policy);

	if (p)
		p->failures++;
}

void gw_tally_published(const char *policy, uint64_t took_ns, uint64_t object_bytes)
{
	struct policy *p = find(policy);

	if (!p)
		return;
	gw_histogram_ns(&p->took, took_ns);
	p->bytes += object_bytes;
}

void gw_tally_patch(const char *policy, uint64_t object_bytes, uint64_t changed, uint64_t elements)
{
	struct policy *p = find(policy);

	if (!p)
		return;
	p->patch_bytes = object_bytes;
	p->changed = elements ? (double)changed / (double)elements : 0;
}

/* --- samples --- */

static void skew(struct gw_scrape *s, const struct policy *p)
{
	double least = p->ages_s[0];

	if (p->heads < HEADS) /* the first ones may have lain about for long */
		return;
	for (size_t i = 1; i < HEADS; i++)
		least = p->ages_s[i] < least ? p->ages_s[i] : least;
	gw_scrape_real(s, GW_M_godwit_clock_skew_seconds, GW_LABELS(p->name), least);
}

static void published(struct gw_scrape *s, const struct policy *p)
{
	const struct gw_labels l = {{p->name}};

	gw_scrape_histogram(s, GW_M_godwit_publish_seconds, l, &p->took);
	gw_scrape_u64(s, GW_M_godwit_publish_failures_total, l, p->failures);
	gw_scrape_u64(s, GW_M_godwit_published_bytes_total, l, p->bytes);
	if (p->patch_bytes) {
		gw_scrape_u64(s, GW_M_godwit_patch_bytes, l, p->patch_bytes);
		gw_scrape_real(s, GW_M_godwit_patch_changed_ratio, l, p->changed);
	}
}

void gw_tally_metrics(struct gw_scrape *s)
{
	static const char *const phases[] = {"fetch", "verify", "stage", "apply"};
	static const char *const stages[] = {"head", "manifest", "member", "notice", "piece", "weights", "chain"};

	for (size_t i = 0; i <= GW_TIME_APPLY; i++)
		gw_scrape_histogram(s, GW_M_godwit_phase_seconds, GW_LABELS(phases[i]), &times[i]);
	gw_scrape_histogram(s, GW_M_godwit_pause_seconds, GW_NO_LABELS, &times[GW_TIME_PAUSE]);
	gw_scrape_histogram(s, GW_M_godwit_convergence_seconds, GW_NO_LABELS, &times[GW_TIME_CONVERGENCE]);
	for (size_t i = 0; i <= GW_FAILED_CHAIN; i++)
		gw_scrape_u64(s, GW_M_godwit_verify_failures_total, GW_LABELS(stages[i]), failures[i]);
	gw_scrape_u64(s, GW_M_godwit_apply_failures_total, GW_NO_LABELS, failures[GW_FAILED_APPLY]);
	for (const struct policy *p = policies; p < policies + POLICIES_MAX; p++)
		if (p->publishes)
			published(s, p);
		else
			skew(s, p);
}
