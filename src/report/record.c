#include "report/record.h"

int gw_text_order(struct gw_text a, struct gw_text b)
{
	int c = a.n && b.n ? memcmp(a.p, b.p, a.n < b.n ? a.n : b.n) : 0;

	return c ? c : (a.n > b.n) - (a.n < b.n);
}

void gw_text_pack(struct gw_wr *w, struct gw_text t)
{
	gw_wr_varint(w, t.n);
	gw_wr_bytes(w, t.p, t.n);
}

struct gw_text gw_text_unpack(struct gw_rd *r)
{
	size_t n = (size_t)gw_rd_varint(r);
	const uint8_t *p = gw_rd_bytes(r, n);

	return p ? (struct gw_text){(const char *)p, n} : gw_text_of("");
}

int gw_record_answered(const struct gw_r_host_status *r)
{
	return r->state != GW_HOST_UNREACHABLE && r->state != GW_HOST_SUSPECT;
}

void gw_record_drop_policy(struct gw_r_host_status *h)
{
	if (h->trouble != GW_TROUBLE_CLONED && h->trouble != GW_TROUBLE_CRASHED)
		h->last_error.n = h->trouble = 0;
	h->policy.n = h->island.n = h->engine.n = h->adapters.n = h->notice.n = 0;
	h->bytes_in_place = h->bytes_by_loader = h->bytes_unverified = h->bytes_unused = 0;
	h->done_bytes = h->total_bytes = h->done_bytes_per_s = h->activity = 0;
	h->head = h->served = h->staged = h->fetched = -1;
	h->last_apply_ns = h->last_pause_ns = h->last_lost_ns = h->ranks = h->for_engines = h->has_pool = 0;
	h->loads_adapters = 0;
	h->state = GW_HOST_IDLE;
}

size_t gw_record_extra(const struct gw_r_host_status *r)
{
	return r->name.n + r->region.n + r->island.n + r->policy.n + r->engine.n + r->last_error.n + r->release.n +
	       r->flows.n + r->adapters.n + r->ledger.n + r->notice.n + r->crash_cause.n + r->pool_demand_reason.n;
}

static void *put(uint8_t **at, const void *p, size_t n)
{
	if (n)
		memcpy(*at, p, n);
	*at += n;
	return *at - n;
}

void gw_record_move(struct gw_r_host_status *r, void *room)
{
	struct gw_text *texts[] = {&r->name,   &r->region,     &r->island, &r->policy, &r->pool_demand_reason,
				   &r->engine, &r->last_error, &r->release, &r->notice, &r->crash_cause};
	struct gw_bytes *lists[] = {&r->flows, &r->adapters, &r->ledger};
	uint8_t *at = room;

	for (size_t i = 0; i < sizeof texts / sizeof *texts; i++)
		texts[i]->p = put(&at, texts[i]->p, texts[i]->n);
	for (size_t i = 0; i < sizeof lists / sizeof *lists; i++)
		lists[i]->p = put(&at, lists[i]->p, lists[i]->n);
}
