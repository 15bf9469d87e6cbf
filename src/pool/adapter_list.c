#include "pool/adapter_list.h"

#include <assert.h>
#include <inttypes.h>
#include <string.h>

const struct gw_adapter_history *gw_adapter_list_find(const struct gw_adapter_list *l, const char *name)
{
	for (uint32_t i = 0; i < l->n; i++)
		if (!strcmp(l->v[i].name, name))
			return &l->v[i];
	return NULL;
}

static struct gw_adapter_step newest_of(const struct gw_adapter_history *h)
{
	assert(h->n);
	return h->v[h->n - 1];
}

static void forget_oldest(struct gw_adapter_history *h)
{
	memmove(h->v, h->v + 1, --h->n * sizeof h->v[0]);
}

static void extend(struct gw_adapter_history *h, struct gw_adapter_step step)
{
	if (h->n && newest_of(h).version == step.version && newest_of(h).id == step.id)
		return;
	if (h->n && newest_of(h).version >= step.version)
		h->n = 0;
	if (h->n == GW_ADAPTER_HISTORY_MAX)
		forget_oldest(h);
	h->v[h->n++] = step;
}

static int is_listed(const struct gw_head_adapters *listed, const char *name)
{
	for (uint32_t i = 0; i < listed->count; i++)
		if (!strcmp(listed->v[i].name, name))
			return 1;
	return 0;
}

void gw_adapter_list_follow(struct gw_adapter_list *l, const uint8_t run[GW_RUN_BYTES],
			    const struct gw_head_adapters *listed)
{
	if (memcmp(l->run, run, sizeof l->run) != 0)
		l->n = 0;
	memcpy(l->run, run, sizeof l->run);
	for (uint32_t i = l->n; i--;)
		if (!is_listed(listed, l->v[i].name))
			l->v[i] = l->v[--l->n];
	for (const struct gw_head_adapter *a = listed->v; a < listed->v + listed->count; a++) {
		const struct gw_adapter_history *known = gw_adapter_list_find(l, a->name);
		struct gw_adapter_history *h = &l->v[known ? (uint32_t)(known - l->v) : l->n++];

		assert(l->n <= GW_HEAD_ADAPTERS_MAX);
		if (!known) {
			memcpy(h->name, a->name, sizeof h->name);
			h->n = 0;
		}
		extend(h, (struct gw_adapter_step){a->version, gw_adapter_id(&a->manifest)});
	}
}

void gw_adapter_list_confirm(struct gw_adapter_list *l, const char *name, uint64_t version)
{
	const struct gw_adapter_history *h = gw_adapter_list_find(l, name);

	while (h && h->n > 1 && h->v[0].version < version)
		forget_oldest(&l->v[h - l->v]);
}

static int is_in_history(const struct gw_adapter_history *h, const struct gw_adapter_name *is)
{
	for (uint32_t i = h->n; i--;)
		if (h->v[i].id == is->id && h->v[i].version == is->version)
			return 1;
	return 0;
}

/* A request that names a version from before the history may have it for as long as an engine does. */
static int satisfies(const struct gw_adapter_history *h, const struct gw_adapter_name *is,
		     const struct gw_adapter_name *wanted, uint64_t least)
{
	if (!wanted->has_version)
		return is->version >= least && is_in_history(h, is);
	if (is->version != wanted->version || (wanted->has_id && is->id != wanted->id))
		return 0;
	return is->version < h->v[0].version || is_in_history(h, is);
}

static enum gw_adapter_verdict judge_absence(const struct gw_adapter_history *h, const struct gw_adapter_entry *entry,
					     const struct gw_adapter_name *wanted, uint64_t least, struct gw_diag *why)
{
	const struct gw_adapter_step newest = newest_of(h);
	const int is_early = (wanted->has_version ? wanted->version : least) > newest.version;
	const int is_late = wanted->has_version &&
			    (wanted->version < newest.version || (wanted->has_id && wanted->id != newest.id));

	if (is_early || is_late) {
		(void)gw_diag_set(why, GW_ENOTREADY,
				  "the newest known version of the adapter is %s@%" PRIu64 ".%08" PRIx32, h->name,
				  newest.version, newest.id);
		return is_early ? GW_VERDICT_UNPUBLISHED : GW_VERDICT_NEVER;
	}
	if (!entry || entry->standing == GW_ADAPTER_AWAITED) {
		(void)gw_diag_set(why, GW_ENOTREADY, "adapter %s@%" PRIu64 " is not loaded yet", h->name,
				  newest.version);
		return GW_VERDICT_LOADING;
	}
	(void)gw_diag_set(why, GW_ENOTREADY, "%s",
			  entry->reason ? entry->reason : "the engine cannot use the adapter; see godwit health");
	return entry->standing == GW_ADAPTER_DECLINED ? GW_VERDICT_REFUSED : GW_VERDICT_NEVER;
}

/* A gate may get the head that first lists an adapter before the pool does. */
static enum gw_adapter_verdict judge_unlisted(const struct gw_adapter_report *report,
					      const struct gw_adapter_name *wanted, struct gw_diag *why)
{
	for (uint32_t i = 0; i < report->n; i++) {
		if (report->v[i].standing == GW_ADAPTER_AWAITED && !strcmp(report->v[i].is.name, wanted->name)) {
			(void)gw_diag_set(why, GW_ENOTREADY, "adapter %s is not loaded yet", wanted->name);
			return GW_VERDICT_LOADING;
		}
	}
	return GW_VERDICT_UNLISTED;
}

enum gw_adapter_verdict gw_adapter_list_judge(const struct gw_adapter_list *l, const struct gw_adapter_report *report,
					      const struct gw_adapter_name *wanted, uint64_t least, struct gw_diag *why)
{
	const struct gw_adapter_history *h = gw_adapter_list_find(l, wanted->name);
	const struct gw_adapter_entry *of_newest = NULL;

	if (!h)
		return judge_unlisted(report, wanted, why);
	for (uint32_t i = 0; i < report->n; i++) {
		const struct gw_adapter_entry *e = &report->v[i];

		if (strcmp(e->is.name, h->name) != 0)
			continue;
		if (e->standing == GW_ADAPTER_SERVED && satisfies(h, &e->is, wanted, least))
			return GW_VERDICT_SERVED;
		if (e->is.id == newest_of(h).id)
			of_newest = e;
	}
	return judge_absence(h, of_newest, wanted, least, why);
}
